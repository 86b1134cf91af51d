"""``gossamer demo``: runs three real processes on this machine through a scenario, and checks every step."""

import asyncio
import contextlib
import shutil
import sys
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import click

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.cli.input.group import Command
from gossamer.mesh.cli.output.printer import Output, complain
from gossamer.mesh.cli.process.stopping import handle_signals
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.extensions.demo import web as demo_web
from gossamer.mesh.extensions.demo.failover import failover
from gossamer.mesh.extensions.demo.nodes import Cluster, NodeProcess, eventually
from gossamer.mesh.extensions.observe.cli.web import ADDRESS
from gossamer.transport.system.paths import relative
from gossamer.transport.system.processes import KILLED

WAIT_S = 60.0  # time limit of a condition: it usually takes under a second, but 7 s on a busy machine
WRITES_BEFORE_KILL = 60  # acknowledged increments before the process is killed


class StepFailed(ControlError):
    """A step of the demo failed. The message has what the nodes answered."""


class Reporter:
    """Prints chapters, and steps with their durations. The first step that fails ends the demo."""

    def __init__(self, out: Output) -> None:
        self._out = out
        self._loop = asyncio.get_running_loop()
        self._began = self._loop.time()
        self._chapter = ""
        self.steps = 0

    def say(self, text: str) -> None:
        """Print a line, unless the output is JSON."""
        self._out.note(text)

    def chapter(self, name: str, text: str) -> None:
        self._chapter = name
        if self._out.json:
            self._out.value({"event": "chapter", "name": name, "text": text})
        self.say(f"\n{click.style(name, bold=True) if sys.stdout.isatty() else name}  {text}")

    async def step(self, text: str, claim: Callable[[], Awaitable[Any]]) -> Any:
        """Run ``claim`` and print how long it took. It raises ``StepFailed`` if ``text`` is not true."""
        began = self._loop.time()
        found = await claim()
        took = self._loop.time() - began
        self.steps += 1
        line = text.format(found) if isinstance(found, str | int) and "{}" in text else text
        if self._out.json:
            self._out.value({"event": "step", "chapter": self._chapter, "text": line, "seconds": round(took, 4)})
        self.say(f"  {took * 1000:7.0f} ms  {line}")
        return found

    def end(self) -> None:
        took = self._loop.time() - self._began
        if self._out.json:
            self._out.value({"event": "done", "ok": True, "steps": self.steps, "seconds": round(took, 3)})
        self.say(f"\nAll {self.steps} steps passed in {took:.1f} s. Your turn: {_as_typed()} up")


def _as_typed() -> str:
    """Return the command to type on this machine: ``make demo`` installs it in a folder that is not on the PATH."""
    program = Path(sys.argv[0])
    found = shutil.which("gossamer")
    if program.name != "gossamer" or (found and program.exists() and Path(found).samefile(program)):
        return "gossamer"
    return relative(program)


async def run_chapters(reporter: Reporter, cluster: Cluster) -> None:
    ann, ben, cal = all_nodes = [cluster.add_node(name) for name in ("ann", "ben", "cal")]

    reporter.chapter("discover", "Three processes start with nothing in common but a secret file.")
    await reporter.step("all three are ready", lambda: _started(all_nodes))
    await reporter.step("each of them lists all three as alive", lambda: _all_alive(all_nodes))

    reporter.chapter("share", "A counter, a set and a map, written on three nodes.")
    await reporter.step("ann, ben and cal each add to the counter 'visits'", lambda: _visits(all_nodes))
    await reporter.step("one adds to a set, one writes a map", lambda: _set_and_map(ben, cal))
    # a set reads in canonical order: of its elements' bytes, so shorter words come first
    shared = {"visits": 6, "colours": ["red", "green"], "lights": {"hall": "on", "porch": "off"}}
    await reporter.step("all three read the same values, and their digests match", lambda: _agree(all_nodes, shared))

    reporter.chapter("cut", "A network partition separates ann from ben and cal.")
    await reporter.step("deny lists block the links between the two sides", lambda: _partition([ann], [ben, cal]))
    await reporter.step("each side reports the other as down", lambda: _seen_down([ann], [ben, cal]))
    await reporter.step("both sides keep writing, even to the same keys", lambda: _write_apart(ann, ben, cal))
    await reporter.step("neither side sees the other's writes", lambda: _apart(ann, ben, cal))

    reporter.chapter("heal", "The partition heals. The replicas converge without a leader.")
    await reporter.step("all three list each other as alive again", lambda: _heal(all_nodes))
    joined = {
        "visits": 6 + 100 + 20 + 3, "colours": ["red", "blue", "green", "yellow"],
        "lights": {"attic": "on", "hall": "on", "porch": "off", "shed": "on"},
    }  # fmt: skip
    await reporter.step("no write is lost: 6 + 100 + 20 + 3 = 129", lambda: _agree(all_nodes, joined))

    reporter.chapter("kill", "ben counts as fast as it can, and is killed with -9 while it writes.")
    acknowledged = await reporter.step(
        "{} increments were acknowledged, then kill -9", lambda: _kill_while_writing(ben)
    )
    await reporter.step("ann and cal detect that ben is down", lambda: _seen_down([ben], [ann, cal], both_ways=False))
    await reporter.step("and continue without it", lambda: _write(cal, "incr", key="visits", amount=1))

    reporter.chapter("recover", "ben restarts with the same data directory.")
    before = ben.id
    await reporter.step("it is ready, with the same identity", lambda: _restarted(ben, before))
    await reporter.step("all three list each other as alive", lambda: _all_alive(all_nodes))
    total = await reporter.step(
        "every acknowledged increment is on all three: {}", lambda: _recovered(all_nodes, acknowledged)
    )
    await reporter.step(
        "all three read the same values, and their digests match",
        lambda: _agree(all_nodes, {**joined, "visits": 130, "kept": total}),
    )
    await failover(reporter, cluster, ann)
    await reporter.step("on a stop request, each leaves and exits with 0", lambda: _all_leave(all_nodes))


# -- the checks: each queries the nodes, and raises ``StepFailed`` with their answers ----------------------------------


async def _started(nodes: Sequence[NodeProcess]) -> None:
    await asyncio.gather(*(each.start() for each in nodes))


async def _restarted(node: NodeProcess, before: str) -> None:
    await node.start()
    if node.id != before:
        raise StepFailed(f"{node.name} restarted with the id {node.id}, expected {before}")


async def _until(what: str, holds: Callable[[], Awaitable[Any]], describe: Callable[[], Awaitable[Any]]) -> Any:
    found = await eventually(holds, WAIT_S)
    if not found:
        raise StepFailed(f"timed out after {WAIT_S:.0f} s: {what}; the nodes report {await describe()}")
    return found


async def _views(nodes: Sequence[NodeProcess]) -> dict[str, dict[str, str]]:
    return {each.name: await each.states() for each in nodes}


async def _all_alive(nodes: Sequence[NodeProcess]) -> None:
    wanted = {each.name: "alive" for each in nodes}

    async def holds() -> bool:
        return all(view == wanted for view in (await _views(nodes)).values())

    await _until("all nodes list each other as alive", holds, lambda: _views(nodes))


async def _write(node: NodeProcess, do: str, **fields: Any) -> None:
    await node.ask(do, **fields)


async def _visits(nodes: Sequence[NodeProcess]) -> None:
    await asyncio.gather(*(_write(each, "incr", key="visits", amount=at) for at, each in enumerate(nodes, 1)))


async def _set_and_map(one: NodeProcess, other: NodeProcess) -> None:
    await _write(one, "add", key="colours", value="red")
    await _write(one, "add", key="colours", value="green")
    await _write(other, "field", key="lights", field="hall", value="on")
    await _write(other, "field", key="lights", field="porch", value="off")


async def _dumps(nodes: Sequence[NodeProcess]) -> list[dict[str, Any]]:
    dumps: list[dict[str, Any]] = await asyncio.gather(*(each.ask("dump") for each in nodes))
    return dumps


async def _values(nodes: Sequence[NodeProcess]) -> dict[str, Any]:
    return {each.name: dump["value"] for each, dump in zip(nodes, await _dumps(nodes), strict=True)}


async def _agree(nodes: Sequence[NodeProcess], wanted: dict[str, Any]) -> None:
    async def holds() -> bool:
        dumps = await _dumps(nodes)
        return all(each["value"] == wanted for each in dumps) and len({each["digest"] for each in dumps}) == 1

    await _until(f"all read {wanted}, with one digest", holds, lambda: _values(nodes))


async def _partition(one: Sequence[NodeProcess], other: Sequence[NodeProcess]) -> None:
    for here, there in ((one, other), (other, one)):
        for node in here:
            await node.ask("cut", nodes=[each.id for each in there])


async def _seen_down(one: Sequence[NodeProcess], other: Sequence[NodeProcess], *, both_ways: bool = True) -> None:
    """Wait until ``other`` sees all of ``one`` as down, and the reverse unless those were killed."""
    pairs = [(here, away) for here in other for away in one]
    if both_ways:
        pairs += [(here, away) for here in one for away in other]

    async def holds() -> bool:
        views = await _views(list({here.name: here for here, _ in pairs}.values()))
        return all(views[here.name].get(away.name) == "down" for here, away in pairs)

    await _until(
        "each side reports the other as down", holds, lambda: _views(list({h.name: h for h, _ in pairs}.values()))
    )


async def _write_apart(ann: NodeProcess, ben: NodeProcess, cal: NodeProcess) -> None:
    await _write(ann, "incr", key="visits", amount=100)
    await _write(ann, "add", key="colours", value="blue")
    await _write(ann, "field", key="lights", field="attic", value="on")
    await _write(ben, "incr", key="visits", amount=20)
    await _write(cal, "incr", key="visits", amount=3)
    await _write(ben, "add", key="colours", value="yellow")
    await _write(cal, "field", key="lights", field="shed", value="on")


async def _apart(ann: NodeProcess, ben: NodeProcess, cal: NodeProcess) -> None:
    async def holds() -> bool:
        one, two, three = await _dumps([ann, ben, cal])
        visits = [each["value"]["visits"] for each in (one, two, three)]
        return visits == [106, 29, 29] and one["digest"] != two["digest"] and two["digest"] == three["digest"]

    await _until("ann reads 106, ben and cal read 29", holds, lambda: _values([ann, ben, cal]))


async def _heal(nodes: Sequence[NodeProcess]) -> None:
    for each in nodes:
        await each.ask("heal")
    await _all_alive(nodes)


async def _kill_while_writing(node: NodeProcess) -> int:
    """Increment until the node is killed. Returns how many increments it acknowledged."""
    acknowledged = 0
    enough = asyncio.Event()

    async def write() -> None:
        nonlocal acknowledged
        with contextlib.suppress(ControlError):  # the end of the node ends the loop
            while True:
                await node.ask("incr", key="kept", amount=1)
                acknowledged += 1
                if acknowledged == WRITES_BEFORE_KILL:
                    enough.set()

    writing = asyncio.create_task(write())
    try:
        if not await wait_for_event(enough, WAIT_S):
            raise StepFailed(f"{node.name} acknowledged {acknowledged} increments in {WAIT_S:.0f} s")
    finally:
        code = await node.kill()
        await writing
    if code != KILLED:
        raise StepFailed(f"{node.name} was not killed but ended with {code}")
    return acknowledged


async def _recovered(nodes: Sequence[NodeProcess], acknowledged: int) -> int:
    """Return the count on all nodes: the acknowledged increments, or one more that was durable but not answered."""

    async def holds() -> int | None:
        counts = {dump["value"].get("kept", 0) for dump in await _dumps(nodes)}
        return next(iter(counts)) if len(counts) == 1 and counts <= {acknowledged, acknowledged + 1} else None

    found: int = await _until(f"{acknowledged} (or one more, unacknowledged)", holds, lambda: _values(nodes))
    return found


async def _all_leave(nodes: Sequence[NodeProcess]) -> None:
    *leaving, last = nodes
    codes = [await each.leave() for each in leaving]

    async def holds() -> bool:
        states = await last.states()
        return all(states[each.name] == "left" for each in leaving)

    await _until(f"{last.name} sees the others as left", holds, last.states)
    codes.append(await last.leave())
    if any(codes):
        raise StepFailed(f"exit codes {codes}")


# -- the command -----------------------------------------------------------------------------------------------------


async def play(out: Output) -> None:
    """Run the demo on a temporary cluster. Raises ``ControlError`` if a step fails."""
    task = asyncio.current_task()
    assert task is not None
    loop = asyncio.get_running_loop()
    handle_signals(task.cancel, lambda _: loop.call_soon_threadsafe(task.cancel))
    reporter = Reporter(out)
    reporter.say("Three real nodes on this machine: real sockets, TLS, signatures and disks.")
    async with Cluster() as cluster:
        try:
            await run_chapters(reporter, cluster)
        except ControlError:
            for each in cluster.nodes:
                for line in each.stderr_tail().splitlines():
                    out.note(f"  {each.name}: {escape(line)}")
            raise
    reporter.end()


@click.command(cls=Command)
@click.option("--json", "as_json", is_flag=True, help="Print each step as a line of JSON.")
@click.option(
    "--web", metavar="[HOST:PORT]", is_flag=False, flag_value=ADDRESS,
    help=f"Keep five nodes running, with a web page to watch them and inject faults. Default: {ADDRESS}.",
)  # fmt: skip
def demo(as_json: bool, web: str | None) -> int:
    """Watch three local nodes survive a partition and a crash, and a task outlive its process.

    Exit 0 only if every step passed.
    """
    out = Output(json=as_json)
    try:
        asyncio.run(play(out) if web is None else demo_web.play(web, out))
    except ControlError as failed:
        if as_json:
            out.value({"event": "done", "ok": False, "text": failed.text})
        raise
    except KeyboardInterrupt, asyncio.CancelledError:
        complain("the demo was interrupted; its processes and files were removed", "run it again: gossamer demo")
        return 1
    return 0
