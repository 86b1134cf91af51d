"""What a crew's file says, and what it is told when it says it wrongly."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import tomllib
from contextlib import contextmanager
from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer import Agent, ProvidersBusy
from gossamer.mesh.control.errors import Misused
from gossamer.mesh.core.config import PORTS_TRIED
from gossamer.mesh.extensions.agents.cli.crew import Crew, Member, Role, listen_options, read_crew
from gossamer.mesh.extensions.agents.cli.crew_data import Plan, plan
from gossamer.mesh.extensions.agents.cli.crew_file import node_names
from gossamer.mesh.extensions.agents.cli.crew_settings import AgentSettings, NodeSettings
from gossamer.sim import World
from gossamer.transport.address import DEFAULT_PORT
from tests.mesh.cli.nodes import SHOP, Nodes, read_until, until
from tests.test_docs import environment

WORKER = """
from gossamer import Agent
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
            assert "retrying is safe" not in str(refused) and "topology" in str(refused)
    assert done == allowed


@pytest.mark.parametrize(
    "was, now, said",
    [
        ('center = "boss"', "", "center of a star"),
        ("worker.py", "nobody.py", "there is no nobody.py"),
        ("config", "confg", "agents.worker.confg is not a setting.*did you mean 'config'"),
        ('"star"', '"ring"', "topology cannot be 'ring'.*mesh, star, layers"),
        ("config =", "restart = 'no'\nconfig =", "agents.worker.restart .*on-failure, always, never"),
        ("config =", "count = 0\nconfig =", "agents.worker.count.*from 1 to 256"),
        ('file = "worker.py"', "", "agents.worker.file is missing"),
        ("[agents.worker]", "[agents.worker-2]\nfile = 'boss.py'\n[agents.worker]\ncount = 2", "a node worker-2"),
        ("[agents.boss]", "[agents.boss", "line 4"),
    ],
)
def test_a_mistake_is_named(crew, was, now, said) -> None:
    crew.write_text(CREW.replace(was, now, 1))
    with pytest.raises(Misused) as refused:
        read_crew(crew)
    assert re.search(said, f"{refused.value.text} {refused.value.remedy}")


@pytest.mark.parametrize(
    ("listen", "addresses"),
    [
        ("127.0.0.1:7000", ["127.0.0.1:7000", "127.0.0.1:7001", "127.0.0.1:0"]),
        ("[::1]:65534", ["[::1]:65534", "[::1]:65535", "[::1]:0"]),
        ("127.0.0.1:0", ["127.0.0.1:0"] * 3),
    ],
)
def test_each_process_listens_at_a_port_of_its_own(listen: str, addresses: list[str]) -> None:
    found = listen_options(listen, NodeSettings("", ["a", "b"], ["former"]))
    assert [found[each] for each in ("a", "b", "former")] == [[f"--listen={each}"] for each in addresses]


@pytest.mark.parametrize(("listen", "said"), [("7000", "has no host"), ("127.0.0.1:65535", "65535 to 65536")])
def test_an_address_that_a_process_could_not_use_is_refused_first(listen: str, said: str) -> None:
    with pytest.raises(Misused, match=said):
        listen_options(listen, NodeSettings("", ["a", "b"], []))


def test_every_value_of_toml_reaches_the_agent() -> None:
    config = tomllib.loads("a = [2026-01-01, 07:30:00, 2026-01-01T07:30:00.5]\nb.c = [2026-01-01T07:30:00+02:00, inf]")
    settings = AgentSettings("worker", "default", None, config)
    assert AgentSettings.decode(settings.encode()) == settings


@given(st.integers(1, 4), st.sets(st.sampled_from(["w", "w-1", "w-2", "w-3", "w-4", "w-5"])))
def test_whatever_the_count_was_each_data_directory_is_used_or_handed_over(count: int, stopped: set[str]) -> None:
    names = node_names("w", Role("x.py", count=count))
    found = plan({"w": names, "w-9": ["w-9"]}, {*stopped, "w-9", "web", "w-x"})
    assert sorted([*stopped.intersection(names), *found.renamed.values(), *found.leaving]) == sorted(stopped)
    assert set(found.renamed) <= set(names) - stopped


def test_the_only_node_and_the_first_of_several_are_the_same() -> None:
    assert plan({"w": ["w-1", "w-2"]}, ["w"]) == Plan({"w-1": "w"}, {})
    assert plan({"w": ["w"]}, ["w-1", "w-2"]) == Plan({"w": "w-1"}, {"w-2": "w"})


@pytest.mark.slow
def test_tasks_blobs_and_state_survive_each_change_of_count(tmp_path) -> None:
    file, data = tmp_path / "crew.toml", str(tmp_path / "volume")

    @contextmanager
    def running(count: int):
        file.write_text(f"[agents.shop]\nfile = '{SHOP}'\ncount = {count}")
        process = nodes.spawn("run", str(file), "--no-discovery")
        try:
            until(
                lambda: (
                    json.loads(nodes.run("status", "--json").stdout or "{}").get("members", {}).get("alive", 0) >= count
                )
            )
            yield process
        finally:
            process.terminate()  # a kill would leave its processes behind
            process.communicate()

    def submit() -> list[str]:
        return [nodes.json("task", "submit", "confirm")["id"] for _ in range(3)]

    with Nodes(tmp_path) as nodes:
        nodes.home["GOSSAMER_DATA"] = data
        with running(1):
            ids = submit()
        with running(4):
            ids += submit()
            nodes.json("put", "word", "tea", "--data", "shop-4")
            blob = nodes.json("blob", "put", SHOP, "--copies", "1", "--data", "shop-3")["ref"]
        with running(1) as process:
            for _ in range(3):
                assert "handed over;" in read_until(process, "handed over")
        with running(1):
            assert nodes.json("get", "word") == "tea"
            assert nodes.run("blob", "get", blob, "-o", str(tmp_path / "copy")).returncode == 0
            for id in ids:
                nodes.show_when(id, lambda task: task["questions"])
                nodes.json("task", "answer", id, "true")
            assert [each["name"] for each in nodes.json("members") if each["state"] == "alive"] == ["shop"]


async def test_a_line_that_is_too_long_ends_nothing(capsys) -> None:
    program = "print('x' * (3 << 20)); print('after it')"
    await Member("long", Role("x.py", restart="never"), [sys.executable, "-c", program], os.environ, 31).run()
    out = capsys.readouterr().out
    assert "after it" in out and "left out" in out and "exit code 0" in out


@pytest.mark.slow
def test_a_command_that_names_no_node_of_a_star_may_call_all_agents(crew) -> None:
    roles = "[agents.analyst]\nfile = 'worker.py'\nconfig.factor = 3\n[agents.manager]\nfile = 'boss.py'"
    crew.write_text(f"topology = 'star'\ncenter = 'manager'\n{roles}")  # the first node is not the center
    volume = str(crew.parent / "volume")
    with Nodes(crew.parent) as nodes:
        process = nodes.spawn("run", str(crew), "--no-discovery", "--data", volume, "--listen", "127.0.0.1:0")
        try:
            until(lambda: nodes.run("call", "times", "4", "--data", "manager").stdout == "12\n")
            address = nodes.json("status", "--data", "analyst")["addresses"][0]
            assert int(address.removeprefix("127.0.0.1:")) not in range(DEFAULT_PORT, DEFAULT_PORT + PORTS_TRIED)
            for options in ((), ("--data", volume), ("--join", address)):
                assert nodes.json("call", "times", "4", *options) == 12
            assert "only" not in nodes.run("call", "times", "--explain").stdout
            assert "manager only" in nodes.run("call", "times", "--explain", "--data", "analyst").stdout
        finally:
            process.terminate()  # a kill would leave its processes behind
            process.communicate()


@pytest.mark.slow
def test_a_crew_runs_and_ends_together(crew) -> None:
    home = {**environment(), "XDG_STATE_HOME": str(crew.parent)}
    command = [sys.executable, "-m", "gossamer"]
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
            assert "boss only" in call("times", "worker").stderr
        finally:
            os.kill(run.pid, signal.SIGINT)
    assert run.returncode == 0
