"""Durable messages: none lost, none handled twice while the window lasts, in order, given up only with a word."""

from __future__ import annotations

import asyncio
import itertools
from typing import Any

import pytest

from gossamer.mesh.base.errors import NoSuchLetter, OutboxFull
from gossamer.mesh.base.messages import Post, Receipt
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.mesh.protocol.facts import MessageDeadLettered
from gossamer.sim.world import SimNode, World
from tests import inside
from tests.mesh.messaging.conftest import Start, fill
from tests.sim.scenarios import away


def collect(node: SimNode) -> list[Any]:
    """What the handler of ``node`` gets, in this life of it."""
    got: list[Any] = []

    @node.node.on_message
    async def take(message: Any) -> None:
        got.append(message.body)

    return got


async def send(node: SimNode, to: Any, bodies: Any, **options: Any) -> list[str]:
    return [await node.node.send(to, body, durable=True, **options) for body in bodies]


def test_it_is_handled_once_and_in_order_and_leaves_the_disk(world: World, start: Start) -> None:
    a, b = start(2)
    got = collect(b)
    ids = world.run(send(a, b.node.id, range(300)))
    world.run_until(lambda world: len(got) == 300, within=10.0)
    world.run_for(2.0)
    assert got == list(range(300)) and len(set(ids)) == 300
    assert list(inside.storage(inside.outbox(a.node)).scan("outbox", b"")) == []
    assert inside.shares(inside.outbox(a.node)).size == 0 and not inside.boxes(inside.outbox(a.node))


def test_who_is_away_gets_it_all_when_it_returns(world: World, start: Start) -> None:
    a, b = start(2)
    there = b.node.id
    b.crash()
    world.run_for(10.0)
    world.run(send(a, there, range(50)))
    a.crash("kept")
    world.run_for(100.0)
    a.restart()
    world.run(send(a, there, range(50, 100)))
    world.run_for(100.0)
    b.restart()
    got = collect(b)
    world.run_until(lambda world: len(got) == 100, within=60.0)
    world.run_for(10.0)
    assert got == list(range(100))


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_nine_days_away_are_as_half_an_hour(monkeypatch: pytest.MonkeyPatch) -> None:
    """Longer than the lease of a week, after which a member counts no more for compaction."""
    monkeypatch.setattr(away, "AWAY_S", 9 * 86_400.0)
    outcome = away.away.run(2)
    assert outcome.error is None and outcome.seconds > 9 * 86_400


def test_nobody_to_handle_it_is_no_fault_of_the_letter(world: World, start: Start) -> None:
    a, b = start(2)
    world.run(send(a, b.node.id, [1, 2]))
    world.run_for(100.0)
    got = collect(b)
    world.run_until(lambda world: got == [1, 2], within=60.0)
    assert a.node.dead_letters() == []


def test_a_handler_that_fails_is_tried_again_and_holds_up_those_behind(world: World, start: Start) -> None:
    a, b = start(2)
    tries: list[Any] = []

    @b.node.on_message
    async def moody(message: Any) -> None:
        tries.append(message.body)
        if message.body == 1 and tries.count(1) < 4:
            raise RuntimeError("not today")

    world.run(send(a, b.node.id, range(5)))
    world.run_until(lambda world: 4 in tries, within=60.0)
    assert tries == [0, 1, 1, 1, 1, 2, 3, 4] and a.node.dead_letters() == []


def test_after_a_handler_that_failed_the_next_letter_is_handled_on_the_same_link(world: World, start: Start) -> None:
    """Once all letters to a receiver were handled, attempts were counted from 0 again, and the receiver took them for
    earlier ones, as long as the link lasted. (Found by ``keys``, seed 1.)"""
    a, b = start(2)
    got: list[Any] = []

    @b.node.on_message
    async def moody(message: Any) -> None:
        got.append(message.body)
        if got.count("first") < 3:
            raise RuntimeError("not today")

    world.run(send(a, b.node.id, ["first"]))
    world.run_until(lambda world: got.count("first") == 3, within=60.0)
    world.run_for(1.0)
    world.run(send(a, b.node.id, ["second"]))
    world.run_until(lambda world: got[-1] == "second", within=10.0)


def test_what_never_succeeds_dies_is_told_and_can_be_sent_again(world: World, start: Start) -> None:
    a, b = start(2)
    facts = a.node.events()
    died: list[MessageDeadLettered] = []

    async def watch() -> None:
        async for fact in facts:
            if isinstance(fact, MessageDeadLettered):
                died.append(fact)

    world.start_in(a, watch())
    broken, got = True, []

    @b.node.on_message
    async def moody(message: Any) -> None:
        if broken and message.body == "bad":
            raise RuntimeError("no tea")
        got.append(message.body)

    ids = world.run(send(a, b.node.id, ["good", "bad", "later"]))
    world.run_until(lambda world: got == ["good", "later"], within=100.0)
    (dead,) = a.node.dead_letters()
    assert (dead.id, dead.to, dead.body, dead.tries) == (ids[1], b.node.id, "bad", 5) and "no tea" in dead.reason
    assert [(each.letter, each.to) for each in died] == [(ids[1], b.node.id)]
    assert a.node.dropped == {"dead_letter": 1}
    world.run_for(1.0)
    a.crash("kept")
    a.restart()
    assert [each.id for each in a.node.dead_letters()] == [dead.id]
    broken = False
    world.run(a.node.redeliver(dead.id))
    world.run_until(lambda world: got[-1] == "bad", within=60.0)
    assert a.node.dead_letters() == []
    with pytest.raises(NoSuchLetter):
        world.run(a.node.redeliver(dead.id))


def test_what_outlives_its_time_is_a_dead_letter(world: World, start: Start) -> None:
    a, b = start(2)
    there = b.node.id
    b.crash()
    world.run_for(10.0)
    world.run(send(a, there, ["late"], ttl=5.0))
    world.run(send(a, there, ["patient"]))
    world.run_for(10.0)
    assert [(each.body, each.reason) for each in a.node.dead_letters()] == [("late", "expired")]
    b.restart()
    got = collect(b)
    world.run_until(lambda world: got == ["patient"], within=60.0)


def test_an_outbox_has_an_end(world: World, start: Start) -> None:
    config = NodeConfig(messaging=MessagingConfig(outbox_bytes_max=100_000))
    a, b = start(2, config=config)
    there = b.node.id
    b.crash()
    world.run(send(a, there, [bytes(50_000)]))
    with pytest.raises(OutboxFull):
        world.run(send(a, there, [bytes(50_000)]))

    async def at_once() -> list[Any]:
        sending = [a.node.send(there, bytes(1_000), durable=True) for _ in range(100)]
        return await asyncio.gather(*sending, return_exceptions=True)

    told = world.run(at_once())  # what is on its way to the disk counts too
    taken = [each for each in told if isinstance(each, str)]
    assert 30 < len(taken) < 50 and all(isinstance(each, OutboxFull) for each in told if each not in taken)
    b.restart()
    got = collect(b)
    world.run_until(lambda world: len(got) == 1 + len(taken), within=60.0)
    world.run_for(1.0)
    world.run(send(a, there, [bytes(50_000)]))


def test_dead_letters_have_an_end_too_and_one_that_finds_no_room_stays_dead(world: World, start: Start) -> None:
    a, b = start(2, config=NodeConfig(messaging=MessagingConfig(outbox_bytes_max=100_000)))
    there = b.node.id
    b.crash()
    for each in range(5):
        world.run(a.node.send(there, [each, bytes(40_000)], durable=True, ttl=0.5))
        world.run_for(3.0)
    dead = a.node.dead_letters()
    assert [each.body[0] for each in dead] == [3, 4] and a.node.dropped["dead_letter_forgotten"] == 3
    assert not inside.boxes(inside.outbox(a.node))
    world.run(send(a, there, [bytes(80_000)]))
    with pytest.raises(OutboxFull):
        world.run(a.node.redeliver(dead[0].id))
    assert len(a.node.dead_letters()) == 2
    a.crash()
    a.restart()
    assert sorted(each.body[0] for each in a.node.dead_letters()) == [3, 4]


def test_a_disk_that_refuses_takes_the_handling_back(world: World, start: Start) -> None:
    a, b = start(2)

    @b.node.on_message
    async def count(message: Any) -> None:
        b.node.counter("n").increment()

    with b.failing_disk():
        world.run(send(a, b.node.id, range(10)))
        world.run_for(10.0)
    world.run_until(lambda world: b.node.counter("n").value == 10, within=100.0)
    world.run_for(60.0)
    assert b.node.counter("n").value == 10


def test_receipts_and_letters_out_of_turn_change_nothing(world: World, start: Start) -> None:
    a, b = start(2)
    got = collect(b)
    with world.partition([a], [b]):
        world.run(send(a, b.node.id, range(3)))
        outbox = inside.outbox(a.node)
        life = inside.life(outbox)
        for wrong in (
            Receipt(b"x" * 8, 9, 0, "", ""),
            Receipt(life, 2, 0, "failed", ""),
            Receipt(life, 1, 99, "x", ""),
        ):
            inside.receive(outbox, b.node.id, wrong)
        assert len(inside.boxes(outbox)[b.node.id].messages) == 3
    world.run_until(lambda world: got == [0, 1, 2], within=60.0)
    for number in (1, 2, 3):  # a replay
        inside.send(a.node, b.node.id, Post(life, number, 5, b"\x09"))
    world.run_for(5.0)
    assert got == [0, 1, 2]


def test_over_others_too_a_sender_that_starts_again_is_heard_at_once(world: World, start: Start) -> None:
    """It counts its attempts anew, and there is no link that would say so."""
    a, b, _ = start(3)
    there, got = b.node.id, collect(b)
    with world.partition([a], [b]):
        world.run_for(10.0)
        inside.put(inside.outbox(a.node), rounds=itertools.count(1000))  # as after some days

        @b.node.on_message
        async def refuse(message: Any) -> None:
            raise RuntimeError("not today")

        world.run(send(a, there, [1]))
        world.run_for(60.0)
        a.crash("kept")
        a.restart()
        got = collect(b)
        world.run(send(a, there, [2]))
        world.run_until(lambda: got == [2], within=10.0)


def test_an_acknowledgement_that_finds_no_room_goes_when_there_is_some(world: World, start: Start) -> None:
    a, b = start(2)
    got = collect(b)
    with world.clog(b, a):
        fill(world, b, a)
        world.run(send(a, b.node.id, [1, 2]))
        world.run_for(1.0)
    world.run_until(lambda: not inside.boxes(inside.outbox(a.node)), within=10.0)
    assert got == [1, 2]
