"""What a crew's file says, and what it is told when it says it wrongly."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from itertools import permutations

import pytest

from mesh import Agent, ProvidersBusy
from mesh.cli.crew import Crew, Member, Role, read_crew
from mesh.control.errors import Misused
from sim import World
from tests.test_docs import environment

WORKER = """
from mesh import Agent
agent = Agent("any")

@agent.capability("times")
async def times(n: int) -> int:
    return n * agent.config["factor"]
"""
CREW = """
topology = "star"
center = "boss"
[agents.boss]
file = "boss.py"
[agents.worker]
file = "worker.py"
config = { factor = 3 }
"""


@pytest.fixture
def crew(tmp_path):
    (tmp_path / "worker.py").write_text(WORKER)
    (tmp_path / "boss.py").write_text(WORKER.replace("times", "plan"))
    (tmp_path / "crew.toml").write_text(CREW)
    return tmp_path / "crew.toml"


def test_who_may_call_whom() -> None:
    roles = {name: Role("x.py", layer=layer) for name, layer in (("a", 0), ("b", 1), ("c", 2))}
    assert Crew(roles).callers("a") is None
    star = Crew(roles, topology="star", center="a")
    assert star.callers("a") is None and star.callers("b") == ["a"]
    layers = Crew(roles, topology="layers")
    assert layers.callers("a") == ["a", "b"] and layers.callers("b") == ["a", "b", "c"]


def test_layers_with_gateways_meet_only_there() -> None:
    roles = {
        "sales": Role("x.py"), "door": Role("x.py", gateway=True),
        "stock": Role("x.py", layer=1), "hatch": Role("x.py", layer=1, gateway=True),
        "works": Role("x.py", layer=2),
    }  # fmt: skip
    crew = Crew(roles, topology="layers")
    assert crew.callers("sales") == ["sales", "door", "hatch"]
    assert crew.callers("stock") == ["door", "stock", "hatch"]
    assert crew.callers("hatch") == ["sales", "door", "stock", "hatch", "works"]
    assert crew.callers("works") == ["hatch", "works"]


@pytest.mark.parametrize(
    ("topology", "allowed"),
    [
        ("mesh", {"ab", "ac", "ba", "bc", "ca", "cb"}),
        ("star", {"ab", "ac", "ba", "ca"}),
        ("layers", {"ab", "ba", "bc", "cb"}),
    ],
)
def test_a_call_that_the_topology_forbids_is_refused_by_name(world: World, topology, allowed) -> None:
    crew = Crew({name: Role("x.py", layer=at) for at, name in enumerate("abc")}, topology=topology, center="a")
    nodes = dict(zip("abc", world.spawn(3), strict=True))
    for name, each in nodes.items():
        agent = Agent(name, callers=crew.callers(name))
        agent.capability(f"work of {name}")(lambda: "done")
        each.node.add(agent)
    world.run_for(1.0)
    done = set()
    for caller, callee in permutations("abc", 2):
        try:
            assert world.run_in(nodes[caller], nodes[caller].node.call(f"work of {callee}")) == "done"
            done.add(caller + callee)
        except ProvidersBusy as refused:
            assert f"the agent {callee!r} may be called by {', '.join(crew.callers(callee) or [])} only" in str(refused)
    assert done == allowed


@pytest.mark.parametrize(
    "was, now, said",
    [
        ('center = "boss"', "", "needs a center"),
        ("worker.py", "nobody.py", "there is no nobody.py"),
        ("config", "confg", "confg"),
        ('"star"', '"ring"', "topology"),
        ("[agents.boss]", "[agents.boss", "line 4"),
    ],
)
def test_a_mistake_is_named(crew, was, now, said) -> None:
    crew.write_text(CREW.replace(was, now, 1))
    with pytest.raises(Misused, match=said):
        read_crew(crew)


async def test_a_line_that_is_too_long_ends_nothing(capsys) -> None:
    program = "print('x' * (3 << 20)); print('after it')"
    await Member("long", Role("x.py", restart="never"), [sys.executable, "-c", program], os.environ, 31).run()
    out = capsys.readouterr().out
    assert "after it" in out and "left out" in out and "exit code 0" in out


def test_a_crew_runs_and_ends_together(crew) -> None:
    home = {**environment(), "XDG_STATE_HOME": str(crew.parent)}
    command = [sys.executable, "-m", "mesh.cli"]
    with subprocess.Popen(
        [*command, "run", str(crew), "--mesh", "crew"], env=home, stdout=subprocess.PIPE, text=True
    ) as run:
        try:
            assert run.stdout is not None
            alive = (line for line in run.stdout if "alive: boss" in line or "alive: worker" in line)
            assert next(alive) and next(alive)

            def call(capability: str, node: str) -> subprocess.CompletedProcess[str]:
                options = ["4", "--mesh", "crew", "--data", node]
                return subprocess.run(
                    [*command, "call", capability, *options], env=home, capture_output=True, text=True
                )

            while "no agent offers" in (answer := call("times", "boss")).stderr:
                pass  # the worker's record is on its way
            assert answer.stdout == "12\n", answer.stderr
            assert "may be called by boss only" in call("times", "worker").stderr
        finally:
            os.kill(run.pid, signal.SIGINT)
    assert run.returncode == 0
