"""Idempotency keys: repeats are answered from memory, on disk too."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.mesh.base.errors import Busy, HandlerFailed, RequestTimeout
from gossamer.mesh.messaging.calls.idempotency import (
    ANSWERS_MAX,
    ASKERS_MAX,
    BYTES_MAX,
    EXTRA,
    SHARE,
    WINDOW_NS,
    IdempotencyTable,
    Slot,
)
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.world import SimNode, World
from gossamer.transport.identity import NodeId
from tests import inside
from tests.mesh.messaging.conftest import Start


@dataclass
class Dumb:
    """What is remembered, as a plain list: number, slot, until when, body."""

    rows: list[tuple[int, Slot, int, bytes]] = field(default_factory=list)

    def keep(self, number: int, slot: Slot, until: int, body: bytes) -> None:
        self.rows = [row for row in self.rows if row[1] != slot] + [(number, slot, until, body)]
        for share, sender in ((SHARE, slot[0]), (1, None)):
            mine = [row for row in self.rows if sender in (None, row[1][0])]
            while len(mine) * share > ANSWERS_MAX or sum(len(row[3]) + EXTRA for row in mine) * share > BYTES_MAX:
                self.rows.remove(mine.pop(0))

    def answer(self, slot: Slot, now: int) -> bytes | None:
        self.rows = [row for row in self.rows if row[2] > now]
        return next((row[3] for row in self.rows if row[1] == slot), None)


SENDERS = [NodeId(bytes((each,)) * 32) for each in range(3)]
SLOTS = st.builds(lambda sender, key: (SENDERS[sender], "sum", key), st.integers(0, 2), st.sampled_from("abc"))


@given(st.lists(st.tuples(SLOTS, st.integers(-1, 20), st.integers(0, 3 * 10**11), st.booleans())))
def test_a_key_is_answered_as_long_as_its_window_and_a_restart_changes_nothing(
    events: list[tuple[Slot, int, int, bool]],
) -> None:
    """Against a dumb list; ``disk`` is what an answer's row and the numbers that are gone make of one."""
    once, now, dumb, asker = IdempotencyTable(), 0, Dumb(), (SENDERS[0], 7)
    disk: dict[int, tuple[Slot, bytes, int]] = {}
    for slot, size, passes, falls in events:
        now += passes
        if falls:
            once = IdempotencyTable()
            for number, row in sorted(disk.items()):
                once.restore(number, *row)
        wanted = dumb.answer(slot, now)
        assert once.answer(slot, now) == wanted
        if wanted is None:
            once.begin(slot)
            assert once.is_under_way(slot) and once.join(slot, asker)
            if size >= 0:
                body = bytes(size * 200_000)
                number = once.keep(slot, body, now)
                assert number not in disk
                disk[number] = slot, body, now + WINDOW_NS
                dumb.keep(number, slot, now + WINDOW_NS, body)
            assert once.end(slot) == [asker] and not once.is_under_way(slot)
        for number in once.take_forgotten():
            disk.pop(number, None)
        assert sorted(disk) == [row[0] for row in dumb.rows]


def test_one_sender_has_half_of_the_window_and_pushes_nobody_else_out() -> None:
    once = IdempotencyTable()
    once.keep((SENDERS[0], "", "mine"), b"", 0)
    for number in range(ANSWERS_MAX):
        once.keep((SENDERS[1], "", str(number)), b"", 0)
    assert once.answer((SENDERS[0], "", "mine"), 0) == b""
    assert len(once.take_forgotten()) == ANSWERS_MAX // SHARE
    kept = [once.answer((SENDERS[1], "", str(number)), 0) is not None for number in range(ANSWERS_MAX)]
    assert kept == [False] * (ANSWERS_MAX // SHARE) + [True] * (ANSWERS_MAX // SHARE)


def test_so_many_may_wait_for_one_answer_and_the_next_is_told() -> None:
    once, slot = IdempotencyTable(), (SENDERS[0], "", "k")
    once.begin(slot)
    assert [once.join(slot, (SENDERS[0], number)) for number in range(ASKERS_MAX + 1)] == [True] * ASKERS_MAX + [False]
    once.leave(slot, (SENDERS[0], 3))
    assert once.join(slot, (SENDERS[0], 99))
    assert len(once.end(slot)) == ASKERS_MAX


def test_two_questions_under_one_key_run_one_handler(world: World, start: Start) -> None:
    a, b, c = start(3)
    ran: list[Any] = []

    @b.node.on("book")
    async def book(request: Any) -> Any:
        ran.append((request.sender, request.key, request.body))
        await asyncio.sleep(1.0)
        if request.body == "bad":
            raise RuntimeError("sold out")
        return len(ran)

    async def ask(node: Any, key: str, body: Any = None, timeout: float = 10.0) -> Any:
        return await node.node.request(b.node.id, "book", body, key=key, timeout=timeout)

    async def story() -> None:
        asked = await asyncio.gather(*(ask(a, "k") for _ in range(ASKERS_MAX + 1)), return_exceptions=True)
        assert asked.count(1) == ASKERS_MAX and sum(isinstance(each, Busy) for each in asked) == 1
        assert await ask(a, "k") == 1 and len(ran) == 1  # much later too
        assert await ask(c, "k") == 2  # another's key is another key
        assert await ask(a, "other") == 3
        with pytest.raises(RequestTimeout):
            await ask(a, "hurry", timeout=0.3)
        assert await ask(a, "hurry") == 4 == len(ran)  # the first one ran to its end
        for _ in range(2):
            with pytest.raises(HandlerFailed, match="sold out"):
                await ask(a, "again", "bad")
        assert len(ran) == 6  # what failed is tried again
        await asyncio.sleep(WINDOW_NS / 1e9)
        assert await ask(a, "k") == 7  # forgotten

    world.run_in(a, story(), within=2000.0)
    assert not inside.waiting(inside.handlers(b.node).once) and not inside.keyed(inside.handlers(b.node))


def serve(node: SimNode, ran: list[str], pause: float = 0.0) -> None:
    """A handler on this life of ``node`` that answers with how often it ran, on all lives."""

    @node.node.on("book")
    async def book(request: Any) -> int:
        ran.append(request.key)
        answer = len(ran)
        await asyncio.sleep(pause)
        node.node.counter("booked").increment()
        return answer


def fall(world: World, node: SimNode, ran: list[str], disk: Any) -> None:
    """Crash, and come back."""
    node.crash(disk)
    node.restart()
    serve(node, ran)
    world.run_until(everybody_sees_everybody, within=60.0)


@pytest.mark.parametrize("disk", ["kept", "lost"])
def test_a_key_outlives_the_fall_of_whoever_answered(world: World, start: Start, disk: Any) -> None:
    a, b = start(2)
    ran: list[str] = []
    serve(b, ran)
    there = b.node.id
    assert world.run(a.node.request(there, "book", key="k")) == 1
    fall(world, b, ran, disk)
    assert world.run(a.node.request(there, "book", key="k")) == 1 and ran == ["k"]
    assert world.run(a.node.request(there, "book", key="l")) == 2
    fall(world, b, ran, disk)
    b.skew(3600.0)  # while it runs the window is monotonic time; over a restart it is the wall clock's
    assert world.run(a.node.request(there, "book", key="k")) == 1
    fall(world, b, ran, disk)
    assert world.run(a.node.request(there, "book", key="k")) == 3 and ran == ["k", "l", "k"]
    world.run_for(2.0)
    assert len(list(inside.storage(inside.answers(b.node)).scan("answers", b""))) == 1  # the others have left the disk


def test_a_handler_that_had_not_ended_when_its_node_fell_runs_again(world: World, start: Start) -> None:
    a, b = start(2)
    ran: list[str] = []
    serve(b, ran, pause=1.0)
    there = b.node.id
    with pytest.raises(RequestTimeout):
        world.run(a.node.request(there, "book", key="k", timeout=0.5))
    fall(world, b, ran, "kept")
    assert world.run(a.node.request(there, "book", key="k")) == 2
    assert b.node.counter("booked").value == 1  # what it wrote after its last await had not been written


def test_what_the_disk_refuses_to_remember_is_taken_back_and_told_and_nothing_runs_until_it_can(
    world: World, start: Start
) -> None:
    a, b = start(2)
    ran: list[str] = []
    serve(b, ran)
    there = b.node.id

    @b.node.on_message
    async def take(message: Any) -> None:
        ran.append(message.body)

    with b.failing_disk():
        with pytest.raises(HandlerFailed, match=r"recorded.*rolled back"):
            world.run(a.node.request(there, "book", key="k"))
        assert b.node.counter("booked").value == 0
        with pytest.raises(Busy):
            world.run(a.node.request(there, "book", key="k"))
        world.run(a.node.send(there, "told", key="m"))
        world.run(a.node.send(there, "written", durable=True))
        world.run_for(5.0)
        assert ran == ["k"] and b.node.dropped == {"disk_refused": 1}
    world.run_until(lambda world: ran == ["k", "written"], within=60.0)
    assert world.run(a.node.request(there, "book", key="k")) == 3
    assert b.node.counter("booked").value == 1


def test_many_answers_of_one_moment_are_one_commit(world: World, start: Start) -> None:
    a, b = start(2)
    ran: list[str] = []
    serve(b, ran)

    async def ask() -> list[int]:
        return await asyncio.gather(*(a.node.request(b.node.id, "book", key=str(each)) for each in range(100)))

    disk = b.machine.disk
    before = disk.commits
    assert sorted(world.run_in(a, ask())) == list(range(1, 101))
    assert disk.commits - before <= 4


@pytest.mark.parametrize("durable", [False, True])
def test_two_messages_under_one_key_run_one_handler(world: World, start: Start, durable: bool) -> None:
    a, b = start(2)
    got: list[Any] = []

    @b.node.on_message
    async def take(message: Any) -> None:
        got.append((message.key, message.body))
        await asyncio.sleep(0.5)

    async def story() -> None:
        for body in (1, 2, 3):
            await a.node.send(b.node.id, body, key="k", durable=durable)
        await asyncio.sleep(5.0)
        await a.node.send(b.node.id, 4, key="k", durable=durable)
        await a.node.send(b.node.id, 5, key="l", durable=durable)
        with pytest.raises(ValueError, match="128"):
            await a.node.send(b.node.id, 5, key="l" * 129, durable=durable)

    world.run_in(a, story())
    world.run_for(60.0)
    assert [key for key, _ in got] == ["k", "l"] and (not durable or got == [("k", 1), ("l", 5)])
    assert b.node.dropped == {} and not inside.boxes(inside.outbox(a.node))
