"""The example of ``docs/guides/extensions.md``, in the simulator and behind the command of ``CONTRIBUTING.md``."""

from __future__ import annotations

import asyncio
import json
import re
import sys
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType

import pytest
from click.testing import CliRunner

from gossamer import Agent, Closed, Extension, Node
from gossamer.mesh.cli.commands import messages as message_commands
from gossamer.mesh.control.machine.connection import Client
from gossamer.mesh.control.server.socket_server import ControlServer
from gossamer.sim import World
from gossamer.sim.convergence import everybody_sees_everybody

ROOT = Path(__file__).resolve().parent.parent
PAGES = "".join((ROOT / page).read_text(encoding="utf-8") for page in ("docs/guides/extensions.md", "CONTRIBUTING.md"))
BLOCKS = dict(re.findall(r"```python\n# (.*?)\n(.*?)```", PAGES, re.DOTALL))


@pytest.fixture
def greetings(monkeypatch: pytest.MonkeyPatch) -> type[Extension]:
    for name, block in (("extension", "greetings.py"), ("control", "mesh/extensions/greetings/control.py")):
        module = ModuleType(f"gossamer.mesh.extensions.greetings.{name}")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(compile(BLOCKS[block], name, "exec", dont_inherit=True), vars(module))
    module.Greetings.control = (module.__name__,)
    return module.Greetings


def test_it_works_without_asyncio(greetings) -> None:
    with Node("ann", listen="127.0.0.1:0", discovery=False, extensions=[greetings]) as node:
        assert greetings.of(node).greet("hi") == {"ann": 1}


def test_an_instance_is_refused_with_the_remedy(greetings) -> None:
    with pytest.raises(TypeError, match="own instance"):
        Node(extensions=[greetings()])


@pytest.mark.parametrize("phase", ["open", "start", "close"])
def test_a_phase_that_would_never_be_awaited_is_refused(phase) -> None:
    async def method(self): ...

    with pytest.raises(TypeError, match=f"Write `def {phase}`"):
        type("Mine", (Extension,), {phase: method})


def test_the_phases_of_a_stop_may_be_plain_functions() -> None:
    phases = []

    class Plain(Extension):
        def drain(self, grace_s):
            phases.append("drain")

        def hand_over(self, deadline):
            phases.append("hand_over")

    with World(seed=1) as world:
        (one,) = world.spawn(1, extensions=[Plain])
        one.stop()
    assert phases == ["drain", "hand_over"]


def test_a_subclass_stands_in_for_its_base(greetings) -> None:
    class Polite(greetings): ...

    node = Node(extensions=[Polite])
    assert greetings.of(node) is Polite.of(node)


def test_it_serves_stores_and_reports_over_a_restart(greetings) -> None:
    with World(seed=1) as world:
        one, other = world.spawn(2, extensions=[greetings])
        world.run_until(everybody_sees_everybody)
        assert world.run_in(one, greetings.of(one.node).greet("hi")) == {"n1": 1, "n2": 1}
        stopped = other.node
        other.stop()
        with pytest.raises(Closed):
            world.run(greetings.of(stopped).greet("hi"))
        other.restart()
        world.run_until(everybody_sees_everybody)
        events = []
        other.node.observe(events.append)
        assert world.run_in(one, greetings.of(one.node).greet("again")) == {"n1": 2, "n2": 2}
        assert "greeting.received text=again" in [each.line() for each in events]


@pytest.mark.parametrize("phase", ["drain", "hand_over"])
@pytest.mark.parametrize("trouble", [TimeoutError, asyncio.CancelledError, None])
def test_an_extension_that_fails_or_hangs_in_a_stop_holds_up_no_other(phase: str, trouble, caplog) -> None:
    handed_over = []

    async def misbehave(self, _):
        if trouble is not None:
            raise trouble
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            await asyncio.sleep(1000.0)

    def close(self):
        raise KeyError

    class Good(Extension):
        async def hand_over(self, deadline):
            await asyncio.sleep(1.0)
            handed_over.append(True)

    with World(seed=1) as world:
        (one,) = world.spawn(1)
        Good.of(one.node), type("Bad", (Extension,), {phase: misbehave, "close": close}).of(one.node)
        stop = one.begin_stop()
        world.run_until(stop.done, within=90.0)
        assert handed_over and stop.exception() is None
        assert f"Bad.misbehave {'failed' if trouble else 'was cancelled'}" in caplog.text
        assert "Bad.close failed" in caplog.text


async def test_its_command_reaches_it_and_its_metric_is_shown(greetings, tmp_path: Path) -> None:
    cli = dict(vars(message_commands))
    exec(BLOCKS["mesh/extensions/greetings/cli/commands.py"], cli)

    def status() -> dict:
        with Client(tmp_path) as client:
            return client.ask("status")

    async with Node("ann", extensions=[greetings], listen="127.0.0.1:0", discovery=False, data=tmp_path) as node:
        server = ControlServer(node, tmp_path, leave=lambda: None, version="0")
        await server.start()
        try:
            done = await asyncio.to_thread(CliRunner().invoke, cli["greet"], ["hi", "--json", "--data", str(tmp_path)])
            assert json.loads(done.output) == {"ann": 1}
            assert (await asyncio.to_thread(status))["metrics"]["greetings_sent_total"] == 1
        finally:
            await server.stop()


def test_hooks_and_lists_show_only_what_the_program_does(greetings) -> None:
    with World(seed=1) as world:
        nodes = world.spawn(3, extensions=[greetings])
        world.run_until(everybody_sees_everybody)
        seen, agent, node = set(), Agent("worker"), nodes[0].node

        @contextmanager
        def hook(call):
            seen.add(call.name)
            yield

        @agent.task("job", cron="* * * * *")
        async def job() -> None: ...

        @agent.capability("echo")
        async def echo() -> None: ...

        async def use_everything() -> None:
            await (await node.submit("job"))
            await node.call("echo")
            await greetings.of(node).greet("hi")
            await node.blobs.put(b"x" * 100_000)
            node.namespace().quota("api").grant(1)
            node.counter("visits").increment()

        for each in nodes:
            each.node.instrument(hook)
        nodes[1].node.add(agent)
        world.run_for(1.0)
        world.run_in(nodes[0], use_everything())
        world.run_for(70.0)
        assert seen == {"default/worker/echo"}
        assert [each.node.spaces() for each in nodes] == [["main"]] * 3
