"""What the sender and the receiver of durable messages remember across restarts, beside plain lists."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Any

import pytest

from gossamer.mesh.base.errors import OutboxFull, StorageFailed
from gossamer.mesh.base.messages import Post, Receipt
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.mesh.messaging.durable import inbox
from gossamer.mesh.messaging.durable.outbox import WINDOW_MESSAGES
from gossamer.sim.world import SimNode, World
from tests import inside
from tests.mesh.messaging.conftest import Start
from tests.mesh.messaging.test_durable import collect, send

RECOVERY_S = 2.0  # until a node has tried its disk again


def restart(node: SimNode) -> None:
    node.crash("lost")
    node.restart()


def waiting(node: SimNode, to: Any = None) -> list[Any]:
    return node.node.pending_letters(to)


def receipt(id: str, round: int = 0, error: str = "") -> Receipt:
    life, number = id.split("-")
    return Receipt(bytes.fromhex(life), int(number), round, error, "")


def test_each_message_waits_is_dead_or_is_gone_as_before_a_restart(world: World, start: Start) -> None:
    a, *receivers = start(3, config=NodeConfig(messaging=MessagingConfig(dead_max=3)))
    boxes: dict[Any, list[tuple[str, int]]] = {each.node.id: [] for each in receivers}
    dead: list[tuple[str, Any, int]] = []
    for each in receivers:
        each.kill()
    world.run_for(10.0)
    rng = Random(1)
    for body in range(70):
        to = rng.choice([*boxes])
        box = boxes[to]
        match rng.choice(["send", "send", "send", "expire", "expire", "redeliver", "receipt", "discard", "restart"]):
            case "send":
                box.append((world.run(send(a, to, [body], ttl=rng.choice([None, 9999.0])))[0], body))
            case "expire":
                dead = [*dead[-2:], (world.run(send(a, to, [body], ttl=0.1))[0], to, body)]
                if rng.random() < 0.3:
                    restart(a)
                world.run_for(1.2)
            case "redeliver" if dead:
                id, to, old = dead.pop(rng.randrange(len(dead)))
                with a.failing_disk(), pytest.raises(StorageFailed):
                    world.run(a.node.redeliver(id))
                world.run_for(RECOVERY_S)
                boxes[to].append((world.run(a.node.redeliver(id)), old))
            case "receipt" if box:
                life = box[0][0].split("-")[0]
                count = rng.randint(1, sum(id.startswith(life) for id, _ in box))
                inside.receive(inside.outbox(a.node), to, receipt(box[count - 1][0]))
                del box[:count]
            case "discard":
                assert a.node.discard_letters(to) == len(box)
                box.clear()
            case "restart":
                restart(a)
        world.run_for(0.2)
        assert {to: [(each.id, each.body) for each in waiting(a, to)] for to in boxes} == boxes
        assert [(each.id, each.to, each.body) for each in a.node.dead_letters()] == dead
    restart(a)
    got = {}
    for each in receivers:
        each.restart()
        got[each.node.id] = collect(each)
    world.run_until(lambda: not waiting(a), within=60.0)
    assert got == {to: [body for _, body in box] for to, box in boxes.items()}


def test_a_receipt_removes_from_the_disk_only_the_messages_that_it_covers(world: World, start: Start) -> None:
    a, b = start(2)
    there = b.node.id
    b.kill()
    ids = world.run(send(a, there, range(4)))
    inside.receive(inside.outbox(a.node), there, receipt(ids[1]))
    world.run_for(1.0)
    restart(a)
    assert [each.id for each in waiting(a)] == ids[2:]


def test_a_dead_letter_replaces_none_from_before_a_restart(world: World, start: Start) -> None:
    a, b = start(2)
    there = b.node.id
    b.kill()
    for body in range(3):
        world.run(send(a, there, [body], ttl=0.1))
        world.run_for(2.0)
        restart(a)
    assert [each.body for each in a.node.dead_letters()] == [0, 1, 2]


def test_the_limit_counts_what_waits_from_before_a_restart_and_not_what_is_gone(world: World, start: Start) -> None:
    a, b = start(2, config=NodeConfig(messaging=MessagingConfig(outbox_bytes_max=100_000)))
    there, large = b.node.id, [bytes(60_000)]
    b.kill()
    with a.failing_disk(), pytest.raises(StorageFailed):
        world.run(send(a, there, large))
    world.run_for(RECOVERY_S)
    world.run(send(a, there, large))
    a.node.discard_letters(there)
    world.run(send(a, there, large))
    restart(a)
    with pytest.raises(OutboxFull):
        world.run(send(a, there, large))


@pytest.mark.parametrize("failures", [1, 2, 3, 4])
def test_a_sender_that_restarts_after_a_refusal_is_heard_and_counts_on(
    world: World, start: Start, failures: int
) -> None:
    """It counts its rounds anew, so one of these cases repeats the round that was refused."""
    a, b = start(2, config=NodeConfig(messaging=MessagingConfig(retry_min_s=2.0, retry_max_s=2.0)))
    tried: list[str] = []

    @b.node.on_message
    async def take(message: Any) -> None:
        tried.append(message.body)
        if message.body == "bad":
            raise RuntimeError("no")

    world.run(send(a, b.node.id, ["bad", "good"]))
    world.run_until(lambda: waiting(a)[0].tries == failures, within=30.0)
    a.stop()
    a.restart()
    world.run_until(lambda: not waiting(a), within=30.0)
    assert tried == ["bad"] * 5 + ["good"]
    assert [(each.body, each.tries) for each in a.node.dead_letters()] == [("bad", 5)]


def test_a_receiver_recognises_repeats_from_earlier_lives_of_a_sender_after_restarts(
    world: World, start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inbox, "LIVES_MAX", 16)
    a, b = start(2)
    rng, got, handled = Random(1), collect(b), {}
    for step in range(inbox.LIVES_MAX + 4):
        handled[bytes([step]) * 8] = 0
        remembered = [*handled][-inbox.LIVES_MAX :]
        expected = []
        for life in reversed(remembered):
            last = handled[life] + (rng.randint(1, 2) if life == remembered[-1] else 0)
            for number in (*range(1, last + 1), last):
                inside.receive(inside.inbox(b.node), a.node.id, Post(life, number, 0, bytes([number])))
            expected += range(handled[life] + 1, last + 1)
            handled[life] = last
            world.run_for(0.02)
        world.run_for(0.2)
        assert got == expected
        got.clear()
        if step % 3 == 0:
            restart(b)
            got = collect(b)


def test_a_repeated_window_is_recognised_if_each_message_is_from_another_life(world: World, start: Start) -> None:
    a, b = start(2)
    got = collect(b)
    for _ in range(2):
        for life in range(WINDOW_MESSAGES):
            inside.receive(inside.inbox(b.node), a.node.id, Post(life.to_bytes(8), 1, 0, bytes([1])))
            world.run_for(0.02)
    assert len(got) == WINDOW_MESSAGES


def test_a_message_in_a_slow_handler_neither_expires_nor_pays_for_other_refusals(world: World, start: Start) -> None:
    a, b = start(2)
    got: list[int] = []

    @b.node.on_message
    async def take(message: Any) -> None:
        got.append(message.body)
        await asyncio.sleep(3.0)

    first, second = world.run(send(a, b.node.id, [1, 2], ttl=1.5))
    for stray in (receipt(second, 0, "failed"), receipt(first, 0, "failed")):  # the first one ends round 0
        inside.receive(inside.outbox(a.node), b.node.id, stray)
    assert [each.tries for each in waiting(a)] == [0, 0]
    world.run_until(lambda: not waiting(a), within=10.0)
    assert (got, a.node.dead_letters()) == ([1, 2], [])


def test_nothing_is_acknowledged_or_given_up_while_the_receiver_cannot_store_it(world: World, start: Start) -> None:
    a, b = start(2, config=NodeConfig(messaging=MessagingConfig(tries_max=1, retry_max_s=0.5)))
    collect(b)
    with b.failing_disk():
        world.run(send(a, b.node.id, [1, 2]))
        world.run_for(3.0)
        assert [(each.body, each.tries) for each in waiting(a)] == [(1, 0), (2, 0)]
        b.crash("lost")
    b.restart()
    got = collect(b)
    world.run_until(lambda: not waiting(a), within=30.0)
    assert got == [1, 2]
