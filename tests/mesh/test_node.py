"""The facade: what its arguments mean, how it begins and ends, and what it says when it is used wrongly."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path
from typing import Any

import pytest

from gossamer import Member, Node, Request
from gossamer.mesh.base.errors import (
    AmbiguousName,
    AnotherThread,
    Closed,
    NoHandler,
    NotReached,
    SpaceReadOnly,
    UnknownMember,
)
from gossamer.mesh.base.messages import Send
from gossamer.mesh.base.wire import encode
from gossamer.mesh.protocol.facts import MemberDown, MemberUp, StateLost
from gossamer.sim import World
from gossamer.transport.base import Lane
from gossamer.transport.identity import NodeId
from tests import inside


def quiet(name: str, *, secret: str | None = "a secret", bootstrap: tuple[str, ...] = ()) -> Node:
    """A node on loopback that looks for nobody by itself."""
    return Node(name, secret=secret, listen="127.0.0.1:0", discovery=False, bootstrap=bootstrap)


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        ({"secret": "x", "open": True}, "cannot be combined"),
        ({"secret": "  \n"}, "empty"),
        ({"data": ""}, "data is empty"),  # an unset variable: key and state appeared in the current folder
        ({"listen": "0.0.0.0:0"}, "would admit anyone"),
        ({"listen": "nonsense"}, "HOST:PORT"),
        ({"listen": "nonsense", "secret": "x"}, "HOST:PORT"),
        ({"listen": "8000", "secret": "x"}, "0.0.0.0:8000"),
        ({"bootstrap": ("10.0.0.1", "17470")}, "HOST:PORT"),
    ],
)
def test_contradictory_arguments_are_refused_before_anything_starts(arguments: dict[str, object], says: str) -> None:
    with pytest.raises(ValueError, match=says):
        Node("n", **arguments)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "arguments", [{"name": 5}, {"secret": Path("file")}, {"listen": 8000}, {"data": 1}, {"config": {}}, {"mesh": None}]
)
def test_an_argument_of_another_type_is_named(arguments: dict[str, Any]) -> None:
    ((what, _),) = arguments.items()
    with pytest.raises(TypeError, match=f"{what} must be"):
        Node(**arguments)


async def test_another_thread_is_turned_away_before_anything_changes() -> None:
    """A synchronous handler of FastAPI runs in a thread of its own: its writes used to race with the node's."""
    async with quiet("n") as node:
        counter = node.counter("x")
        for use in (counter.increment, lambda: node.counter("x").increment(), lambda: node.set("s").add(1)):
            with pytest.raises(AnotherThread, match="async def"):
                await asyncio.to_thread(use)
        assert node.space("main").value == {}
        counter.increment()


async def test_who_waits_in_vain_is_told_why() -> None:
    async with quiet("ann") as ann:
        with pytest.raises(TimeoutError, match=r"alive: ann;.*discovery.*off.*secret=…"):
            await ann.wait_for_members(2, timeout=0.01)


async def test_a_node_that_does_not_run_says_so() -> None:
    node = quiet("n")
    for use in (node.members, node.explain, node.space, lambda: node.addresses, lambda: node.counter("x")):
        with pytest.raises(Closed):
            use()
    await node.stop()  # nothing to do, and no harm


async def test_a_node_may_start_again_and_is_another_one_without_a_disk() -> None:
    node = quiet("n")
    async with node:
        first = node.id
        node.counter("x").increment()
    async with node:
        assert node.id != first
        assert node.counter("x").value == 0


def test_a_node_may_start_again_on_another_loop() -> None:
    """As a test client does with the node of a web app, for each test: the second one failed."""
    node = quiet("n")

    async def live() -> None:
        async with node:
            with pytest.raises(TimeoutError):
                await node.wait_for_members(2, timeout=0.01)

    asyncio.run(live())
    asyncio.run(live())
    with node as blocking:
        assert len(blocking.members()) == 1


async def test_a_data_folder_that_is_moved_makes_the_node_read_only(tmp_path: Path) -> None:
    """``flush`` reported success, and after a restart everything was gone."""
    data = tmp_path / "data"
    async with Node("n", listen="127.0.0.1:0", discovery=False, data=data) as node:
        node.counter("x").increment()
        await node.space().flush()
        data.rename(tmp_path / "elsewhere")
        with pytest.raises(SpaceReadOnly, match="disappeared"):
            await node.space().flush()  # of what it said before that it was there
        (tmp_path / "elsewhere").rename(data)
    async with Node("n", listen="127.0.0.1:0", discovery=False, data=data) as node:
        events = node.events()
        node.counter("x").increment()
        data.rename(tmp_path / "elsewhere")
        with pytest.raises(SpaceReadOnly, match="disappeared"):
            await node.space().flush()
        async for event in events:
            if isinstance(event, StateLost):
                break
        assert node.counter("x").value == 1
        (tmp_path / "elsewhere").rename(data)
        space = node.space()
    with pytest.raises(Closed):
        space.rejected_writes()
    async with Node("n", listen="127.0.0.1:0", discovery=False, data=data) as node:
        assert node.counter("x").value == 1


async def test_a_failed_start_leaves_nothing_behind(tmp_path: object) -> None:
    async with quiet("first") as first:
        taken = first.addresses[0]
        second = Node("second", secret="s", listen=taken, discovery=False, data=tmp_path)
        with pytest.raises(OSError, match=f"cannot listen at {taken}: .*next free port"):
            await second.start()
        with pytest.raises(Closed):
            second.members()
    async with Node("third", secret="s", listen=taken, discovery=False, data=tmp_path):
        pass  # the directory and the port are free again


async def test_who_is_here_who_left_and_whom_a_name_means() -> None:
    async with quiet("ann") as ann:
        events = ann.events()
        async with quiet("ben", bootstrap=ann.addresses) as ben:
            members = await ann.wait_for_members(2, timeout=60)
            assert {each.name for each in members} == {"ann", "ben"}
            assert all(isinstance(each, Member) and isinstance(each.id, NodeId) for each in members)
            async for fact in events:
                if isinstance(fact, MemberUp):
                    assert fact.member == ben.id
                    break
            with pytest.raises(UnknownMember):
                await ann.send("nobody", 1)
            with pytest.raises(TimeoutError, match="alive: ann, ben"):
                await ann.wait_for_members(3, timeout=0)
            async with quiet("ben", bootstrap=ann.addresses) as other:
                await ann.wait_for_members(3, timeout=60)
                with pytest.raises(AmbiguousName) as ambiguous:
                    await ann.send("ben", 1)
                assert set(ambiguous.value.nodes) == {ben.id, other.id}
                assert other.id.short in str(ambiguous.value)
                with pytest.raises(NoHandler):  # the error says to use an id, and shows them short
                    await ann.request(other.id.short, "anything")
        async for fact in events:
            if isinstance(fact, MemberDown) and fact.member == ben.id:
                assert fact.cause == "left"
                break
        with pytest.raises(NotReached):
            await ann.request(ben.id, "anything", timeout=5.0)


async def test_events_end_with_the_node() -> None:
    node = quiet("n")
    async with node:
        events = node.events()
    assert [fact async for fact in events] == []


async def test_a_message_of_an_unknown_kind_is_refused_by_name_and_the_link_stays_up() -> None:
    """A newer version may say what we do not know (M11): it is told so, and everything else goes on."""
    async with quiet("ann") as ann, quiet("ben", bootstrap=ann.addresses) as ben:
        await ben.wait_for_members(2, timeout=60)

        @ann.on("echo")
        async def echo(request: Request) -> object:
            return request.body

        assert await ben.request("ann", "echo", 1, timeout=60) == 1
        assert inside.runtime(ben) is not None
        link = inside.links(ben)[ann.id]
        assert link.try_send(Lane.CONTROL, bytes((0x92, 99, 1)))  # an array of kind 99, and something
        assert await ben.request("ann", "echo", 2, timeout=60) == 2  # control went first, so it was handled by now
        assert inside.links(ben)[ann.id] is link
        assert ann.dropped == {"unknown_kind": 1}
        assert ben.dropped == {"unknown_to_peer": 1}


async def test_a_node_starts_once_however_often_it_is_asked_at_once() -> None:
    node = quiet("n")
    first, second = await asyncio.gather(node.start(), node.start(), return_exceptions=True)
    assert first is None and isinstance(second, RuntimeError)
    address = node.addresses[0]
    await node.stop()
    async with Node("other", secret="s", listen=address, discovery=False):
        pass  # nothing of a second start holds the port
    async with node:
        pass


async def test_nodes_that_ended_leave_nothing_on_the_loop(tmp_path: Path) -> None:
    """No task, and no timer that would go on ringing in a program that lives longer than its node."""
    loop: Any = asyncio.get_running_loop()
    before = {*asyncio.all_tasks(), *inside.scheduled(loop)}
    async with (
        Node("ann", secret="s", listen="127.0.0.1:0", discovery=False, data=tmp_path / "ann") as ann,
        Node("ben", secret="s", listen="127.0.0.1:0", bootstrap=ann.addresses, data=tmp_path / "ben") as ben,
    ):
        await ben.wait_for_members(2, timeout=60)
        ben.counter("n").increment()
        await ben.space().confirm("all", timeout=60)
        await ben.send("ann", "a letter that nobody handles", durable=True)
        await ben.publish("news", 1)
    await asyncio.sleep(0)
    left = [each for each in {*asyncio.all_tasks(), *inside.scheduled(loop)} - before if not each.cancelled()]
    assert left == []


def test_after_a_power_cut_all_find_those_they_knew_though_the_bootstrap_node_is_gone() -> None:
    """They were written down at an orderly end only."""
    with World(seed=3) as world:
        (a,) = world.spawn(1, discovery=False)
        (b,) = world.spawn(1, discovery=False, bootstrap=a.node.addresses)
        (c,) = world.spawn(1, discovery=False, bootstrap=b.node.addresses)
        world.run_until(lambda: len(c.node.members()) == 3, within=10)
        world.run_for(5)
        for each in (a, b, c):
            each.crash()
        a.restart()
        c.restart()
        world.run_until(lambda: len(c.node.members()) == 2, within=30)


async def test_a_members_words_stay_on_their_line_of_the_log(caplog: pytest.LogCaptureFixture) -> None:
    """Why a member is down, and what a space is called, others say: by a new line in it they wrote lines of our log."""
    caplog.set_level("INFO", "gossamer")
    async with quiet("ann") as node:
        assert inside.runtime(node) is not None
        inside.runtime(node).emit(MemberDown(node.id, "ben", "gone\n12:00 gossamer: all is lost \x1b[2J"))
    (line,) = [record.getMessage() for record in caplog.records if "ben" in record.getMessage()]
    assert line.isprintable() and "member=" in line


@pytest.mark.parametrize("patience", [0.0, 0.03, 0.5])
def test_a_stop_that_is_called_off_still_ends_and_says_goodbye(patience: float) -> None:
    """A second Ctrl-C while it waited for a slow neighbour, and the program hung for ever."""
    with World(seed=3) as world:
        a, b, c = world.spawn(3)
        world.run_until(lambda: len(a.node.members()) == len(b.node.members()) == 3, within=10)

        async def stop() -> None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(patience):
                    await a.node.stop()

        a.slow_disk(0.02)
        a.node.counter("n").increment()
        with world.clog(a, c):
            link = inside.links(a.node)[c.node.id]
            while link.try_send(Lane.DIRECT, encode(Send(bytes(200_000)))):
                pass
            stopping = world.start_in(a, stop())
            world.run_until(stopping.done, within=5)
            world.run_until(lambda: "left" in {each.state for each in b.node.members()}, within=1)
