"""A node's life in its program: several loops, forks, a handler that ends it, starts and stops that cross."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import shutil
import socket
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from gossamer import Agent, Node, NodeConfig
from gossamer.mesh.base.errors import AnotherLoop, Closed, MeshError
from gossamer.mesh.core.timers import Timers
from gossamer.mesh.protocol.facts import EventLoopBlocked, PeerRefused
from gossamer.mesh.state.disk.sqlite import SqliteStorage
from gossamer.mesh.state.spaces import Spaces
from gossamer.sim import World
from gossamer.transport.base import MILLISECOND, SECOND
from tests.fake_env import FakeEnv

WAIT_S = 60.0  # what has not come after a minute never will


def quiet(name: str, **more: Any) -> Node:
    """A node on loopback that looks for nobody by itself."""
    return Node(name, **{"secret": "a secret", "listen": "127.0.0.1:0", "discovery": False, **more})


def is_free(address: str) -> bool:
    host, _, port = address.rpartition(":")
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, int(port)))
        except OSError:
            return False
    return True


# -- loops -----------------------------------------------------------------------------------------------------------


async def _each_call(node: Node, held: dict[str, Any]) -> dict[str, str]:
    """What each call of the public surface raises, by its name."""

    async def turned(what: Any) -> object:
        return await what if asyncio.iscoroutine(what) or hasattr(what, "__await__") else what

    space = held["space"]
    calls: dict[str, Callable[[], Any]] = {
        "members": node.members, "explain": node.explain, "space": node.space, "spaces": node.spaces,
        "counter": lambda: node.counter("n"), "events": node.events, "start": node.start,
        "wait_for_members": lambda: node.wait_for_members(1), "dead_letters": node.dead_letters,
        "send": lambda: node.send("n", 1), "durable": lambda: node.send("n", 1, durable=True),
        "request": lambda: node.request("n", "x"), "stream": lambda: node.stream("n", "x"),
        "publish": lambda: node.publish("t", 1), "broadcast": lambda: node.broadcast(1),
        "subscribe": lambda: node.subscribe("t"), "group": lambda: node.group("g"),
        "increment": held["counter"].increment, "add": lambda: held["set"].add(1), "flush": space.flush,
        "confirm": space.confirm, "watch": space.watch, "transaction": space.transaction, "actor": lambda: space.actor,
        "next event": held["events"].__anext__, "next change": held["changes"].__anext__,
        "next message": held["messages"].__anext__,
    }  # fmt: skip
    raised = {}
    for name, call in calls.items():
        try:
            async with asyncio.timeout(WAIT_S):
                await turned(call())
            raised[name] = "nothing"
        except Exception as wrong:  # noqa: BLE001 - which one is the question
            raised[name] = type(wrong).__name__
    return raised


@pytest.fixture
def collected() -> Iterator[None]:
    """The tasks of a closed loop are logged when they are collected. That must not happen in another test."""
    yield
    gc.collect()


@pytest.mark.usefixtures("collected")
@pytest.mark.parametrize("is_closed", [False, True])
def test_another_loop_is_turned_away_from_each_call(is_closed: bool, tmp_path: Path) -> None:
    """With a loop for each test and a node for all of them, `flush`, `stop` and durable messages waited for ever, and
    writes were lost in silence."""
    node = quiet("n", data=tmp_path)
    first, second = asyncio.new_event_loop(), asyncio.new_event_loop()
    held: dict[str, Any] = {}

    async def begin() -> None:
        await node.start()
        held.update(space=node.space(), counter=node.counter("n"), set=node.set("s"), events=node.events())
        held["changes"] = held["space"].watch("another key")
        held["messages"] = await node.subscribe("t").__aenter__()

    first.run_until_complete(begin())
    address = node.addresses[0]
    held["counter"].increment()  # no loop runs: the node's own will take it up
    if is_closed:
        first.close()
    raised = second.run_until_complete(_each_call(node, held))
    assert {name: what for name, what in raised.items() if what != "AnotherLoop"} == {}
    with pytest.raises(AnotherLoop, match="are released now" if is_closed else "event loop other than") as told:
        second.run_until_complete(node.stop())
    assert told.value.is_closed is is_closed
    if not is_closed:
        assert held["counter"].value == 1
        first.run_until_complete(node.stop())
        first.close()
    assert is_free(address)
    with pytest.raises(Closed):
        held["counter"].increment() if not is_closed else node.members()
    second.run_until_complete(node.start())  # the directory is free, too
    second.run_until_complete(node.stop())
    second.close()


async def test_a_start_after_a_stop_says_nothing(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    node, agent = quiet("n", data=tmp_path), Agent("echoes")

    @agent.task("echo")
    async def echo(number: int) -> int:
        return number

    node.add(agent)
    for number in range(2):
        async with node:
            assert await (await node.submit("echo", number)) == number
            assert await node.blobs.get(await node.blobs.put(b"tea")) == b"tea"
    assert [each.message for each in caplog.records if each.name.startswith("gossamer")] == []
    node.on("mesh/records")(print)
    assert "'mesh/records' are now answered by" in caplog.text  # somebody takes it from the node


# -- a handler ends it -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("way", ["request", "key", "message", "ack", "durable", "broadcast", "stream", "in a task"])
async def test_a_handler_may_stop_its_node_and_goes_on(way: str, tmp_path: Path) -> None:
    async with quiet("boss") as boss:
        worker = quiet("worker", bootstrap=boss.addresses, data=tmp_path)
        ended: asyncio.Queue[int] = asyncio.Queue()

        async def end(_: Any) -> None:
            worker.counter("ends").increment()
            if way == "in a task":
                await asyncio.gather(worker.stop(), worker.stop())
            await worker.stop()
            ended.put_nowait(1)

        async def items(request: Any) -> Any:
            yield 1
            await end(request)

        worker.on("end")(items if way == "stream" else end)
        worker.on_message(end)
        await worker.start()
        await boss.wait_for_members(2, timeout=WAIT_S)
        with contextlib.suppress(MeshError):  # it stopped before it could answer
            match way:
                case "message" | "ack" | "durable":
                    await boss.send("worker", 1, **{} if way == "message" else {way: True})  # type: ignore[arg-type]
                case "broadcast":
                    await boss.broadcast(1)
                case "stream":
                    assert [each async for each in boss.stream("worker", "end")] == [1]
                case _:
                    await boss.request("worker", "end", timeout=WAIT_S, key="k" if way == "key" else "")
        await asyncio.wait_for(ended.get(), WAIT_S)
        with pytest.raises(Closed):
            worker.members()
        async with worker:
            await boss.wait_for_members(2, timeout=WAIT_S)
            assert worker.counter("ends").value == 1


def test_a_durable_message_that_ends_a_node_ends_it_once() -> None:
    """It came again after each start, and ended the node again."""
    with World(seed=5) as world:
        boss, worker = world.spawn(2)
        world.run_until(lambda: len(boss.node.members()) == 2, within=10)
        runs = []

        def listen() -> None:
            @worker.node.on_message
            async def end(_: Any) -> None:
                runs.append(1)
                await worker.node.stop()

        listen()
        world.run(boss.node.send(worker.node.id, "end", durable=True))
        world.run_until(lambda: len(runs) == 1, within=10)
        world.run_for(5)
        worker.crash()
        worker.restart()
        listen()
        world.run_for(20)
        assert len(runs) == 1 and len(worker.node.members()) == 2


# -- starts and stops that cross -------------------------------------------------------------------------------------


@pytest.fixture
async def slow_starter(tmp_path: Path) -> AsyncIterator[Node]:
    """A node whose start lasts until it is called off: it waits for the word of a peer that says nothing."""
    async with quiet("n", data=tmp_path) as node:
        node.counter("n").increment()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        yield quiet("n", data=tmp_path, bootstrap=address, config=NodeConfig(startup_peer_wait_s=WAIT_S))


@pytest.mark.parametrize("turns", [0, 1, 2, 5, 10, 1000])
async def test_a_stop_during_the_start_ends_it(slow_starter: Node, turns: int, tmp_path: Path) -> None:
    """It did nothing, and the node went on running."""
    node = slow_starter
    starting = asyncio.ensure_future(node.start())
    for _ in range(turns):
        await asyncio.sleep(0)
    await asyncio.gather(node.stop(), node.stop())
    with pytest.raises(Closed, match=r"stopped.*starting"):
        await starting
    async with quiet("n", data=tmp_path) as again:
        assert again.counter("n").value == 1


@pytest.mark.parametrize("turns", [1, 10, 1000])
async def test_a_start_that_is_called_off_leaves_nothing_behind(slow_starter: Node, turns: int, tmp_path: Path) -> None:
    node = slow_starter
    starting = asyncio.ensure_future(node.start())
    for _ in range(turns):
        await asyncio.sleep(0)
    starting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await starting
    await node.stop()  # nothing to do, and no harm
    async with quiet("n", data=tmp_path) as again:
        assert again.counter("n").value == 1


async def test_the_disk_is_closed_when_nothing_reads_it_any_more(monkeypatch, tmp_path: Path) -> None:
    """Called off while a thread read its spaces, a start closed the database under it: the process crashed."""
    begun, go_on, steps = threading.Event(), threading.Event(), []

    def read(spaces: Spaces) -> None:
        begun.set()
        go_on.wait(60)
        steps.append("read")

    close = SqliteStorage.close
    monkeypatch.setattr(Spaces, "read", read)
    monkeypatch.setattr(SqliteStorage, "close", lambda storage: (steps.append("closed"), close(storage)))
    starting = asyncio.create_task(Node(data=str(tmp_path), listen="127.0.0.1:0", discovery=False).start())
    await asyncio.to_thread(begun.wait, 60)
    for _ in range(2):  # also when somebody is impatient
        starting.cancel()
        for _ in range(1000):
            await asyncio.sleep(0)
    go_on.set()
    with pytest.raises(asyncio.CancelledError):
        await starting
    assert steps == ["read", "closed"]


async def test_a_start_waits_for_the_stop_that_is_under_way(tmp_path: Path) -> None:
    node = quiet("n", data=tmp_path)
    await node.start()
    stopping = asyncio.ensure_future(node.stop())
    await asyncio.sleep(0)
    await node.start()
    assert stopping.done()
    await node.stop()


# -- a copied data directory -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("by", ["an address", "a third member"])
async def test_two_nodes_with_a_copied_data_directory_are_both_told(by: str, tmp_path: Path) -> None:
    """They were told that nobody else was heard of; with a third member they replaced each other's link for ever."""
    async with quiet("one", data=tmp_path / "one"):
        pass
    shutil.copytree(tmp_path / "one", tmp_path / "two")
    refusals: dict[str, asyncio.Event] = {name: asyncio.Event() for name in ("one", "two")}
    async with quiet("one", data=tmp_path / "one") as one, quiet("third", bootstrap=one.addresses) as third:
        await one.wait_for_members(2, timeout=WAIT_S)
        way = one.addresses if by == "an address" else third.addresses
        two = quiet("two", data=tmp_path / "two", bootstrap=way)
        refuser, reason = (one, "copied-key") if by == "an address" else (third, "key-in-use")
        for node, name in ((refuser, "one"), (two, "two")):

            def look(fact: Any, told: asyncio.Event = refusals[name]) -> None:
                if isinstance(fact, PeerRefused) and fact.reason == reason:
                    told.set()

            node.observe(look)
        async with two:
            for told in refusals.values():
                await asyncio.wait_for(told.wait(), WAIT_S)
            cause = "copy of this node's key.*own data directory" if refuser is one else "a member that runs elsewhere"
            for node in (one, two) if refuser is one else (two,):
                with pytest.raises(TimeoutError, match=rf"127\.0\.0\.1.*{cause}"):
                    await node.wait_for_members(4, timeout=0.01)


# -- forks -----------------------------------------------------------------------------------------------------------

PROGRAM = """
import asyncio, multiprocessing, os, sys
from gossamer import Node

common = {"secret": "x", "discovery": False}

def own(addresses):
    async def live():
        async with Node("own", listen="127.0.0.1:0", bootstrap=addresses, **common) as node:
            await node.wait_for_members(3, timeout=60)
    asyncio.run(live())

async def main(data, how):
    async with Node("ann", listen="127.0.0.1:0", **common) as ann:
        events = ann.events()
        ben = Node("ben", listen="127.0.0.1:0", bootstrap=ann.addresses, data=data, **common)
        async with ben:
            await ben.wait_for_members(2, timeout=60)
            place = ben.addresses[0]
            stay, end = os.pipe()
            if how == "own":
                child = multiprocessing.get_context("fork").Process(target=own, args=(ann.addresses,))
                child.start()
                await asyncio.to_thread(child.join)
                assert child.exitcode == 0
            elif not (child := os.fork()):
                os.close(end)
                os.read(stay, 1)  # until the parent ends
                os._exit(0)
            ben.counter("n").increment()
            await ben.space().flush()
            assert {each.state for each in ann.members() if each.name != "own"} == {"alive"}
        async with Node("ben", listen=place, data=data, **common) as again:
            assert again.counter("n").value == 1
    assert [each.cause for each in [fact async for fact in events] if each.name == "link.down"][:1] in ([], ["left"])

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="the system has no fork")
@pytest.mark.parametrize("how", ["stays", "own"])
def test_a_fork_does_the_node_no_harm(how: str, tmp_path: Path) -> None:
    """A child said goodbye for its parent, kept its port and its directory, and made the parent's own stop wait."""
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", PROGRAM, str(tmp_path / "ben"), how]
    done = subprocess.run(command, capture_output=True, text=True, timeout=2 * WAIT_S)
    assert (done.returncode, done.stderr) == (0, "")


# -- standing still ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("busy_s", "says"), [(3.0, "event loop was blocked"), (0.1, "the process was suspended")])
def test_a_node_that_stood_still_says_what_is_known_of_the_cause(busy_s: float, says: str) -> None:
    """After a SIGSTOP of some seconds it said that the program had held the loop."""

    class Env(FakeEnv):
        used = 0

        def busy(self) -> int:
            return self.used

    env, told = Env(), []
    timers = Timers(env, on_due=lambda key: None, on_late=lambda *late: told.append(late))
    timers.set("probe", SECOND)
    env.world.mono, env.used = 4 * SECOND, int(busy_s * SECOND)  # both clocks after the standstill
    env.run_for(0)
    ((by_ns, busy_ns),) = told
    assert says in EventLoopBlocked(by_ns // MILLISECOND, busy_ns // MILLISECOND).line()
