"""Durable messages to members that do not come back: they stop nobody else's, and do not wait in silence."""

from __future__ import annotations

from typing import Any

import pytest

from gossamer.mesh.base.errors import MemberGone, NotConfirmed, OutboxFull, UnknownMember
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.mesh.protocol.facts import MessageDeadLettered
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.world import SimNode, World
from gossamer.transport.identity import NodeId
from tests.mesh.messaging.conftest import Start
from tests.mesh.messaging.test_durable import collect, send
from tests.sim.scenarios.retired import hear

SMALL = NodeConfig(messaging=MessagingConfig(outbox_bytes_max=1 << 20))


def fill(world: World, node: SimNode, to: Any, size: int = 10_000) -> int:
    """Send until there is no more room; how many."""

    async def until_full() -> int:
        for count in range(10_000):
            try:
                await node.node.send(to, bytes(size), durable=True)
            except OutboxFull as full:
                assert full.to == to and str(full.to)[:8] in str(full) and full.pending <= full.pending_max
                return count
        raise AssertionError("there is always room")

    return int(world.run(until_full()))


def test_who_never_returns_stops_nobody_else(world: World, start: Start) -> None:
    """One bound for all: what waited for one dead member stopped the messages to all others for days."""
    a, b = start(2, config=SMALL)
    strangers = [NodeId(bytes([each]) * 32) for each in range(200)]
    assert fill(world, a, strangers[0]) > 90, "one alone has what it always had"
    got = collect(b)
    world.run(send(a, b.node.id, [bytes(10_000)] * 30))  # at one moment, before any was handled
    world.run_until(lambda: len(got) == 30, within=10.0)
    for each in strangers[1:]:
        fill(world, a, each, 1_000)
    world.run(send(a, b.node.id, range(100)))
    world.run_until(lambda: got[-1] == 99, within=10.0)
    assert a.node.discard_letters(strangers[0]) > 90 and a.node.dropped["discarded"] > 90
    assert a.node.pending_letters(strangers[0]) == [] and len(a.node.pending_letters(strangers[1])) > 10
    for each in strangers[2:]:
        a.node.discard_letters(each)
    assert fill(world, a, strangers[0]) > 70
    world.run_for(1.0)
    left = len(a.node.pending_letters())
    a.crash("kept")
    a.restart()
    assert len(a.node.pending_letters()) == left, "what was discarded is not on disk either"


def test_what_waits_for_one_that_is_retired_is_dead_and_can_be_given_to_another(world: World, start: Start) -> None:
    a, b, c = start(3)
    gone = b.node.id
    got = collect(c)
    b.crash()
    world.run_for(10.0)
    world.run(send(a, gone, range(1000)))
    died = hear(a, MessageDeadLettered)
    a.node.retire(gone)
    assert a.node.pending_letters() == [] and len(died) == 1000
    dead = a.node.dead_letters()
    assert [each.body for each in dead] == list(range(1000)) and {each.reason for each in dead} == {"it was retired"}
    with pytest.raises(MemberGone, match="retired"):
        world.run(a.node.redeliver(dead[0].id))
    world.run(a.node.redeliver(dead[0].id, to=c.node.id))
    world.run_until(lambda: got == [0], within=10.0)
    world.run_for(2.0)
    with pytest.raises(MemberGone):  # all members know
        world.run(send(c, gone, ["x"]))
    b.restart()
    world.run_until(everybody_sees_everybody, within=20.0)
    got = collect(b)
    world.run(send(a, gone, ["back"]))
    world.run_until(lambda: got == ["back"], within=10.0)
    world.run_for(2.0)
    b.crash()
    world.run_for(10.0)
    world.run(send(a, gone, ["it is waited for again"]))


def forgetful(world: World, name: str, **options: Any) -> SimNode:
    """A node that keeps nothing on disk: after each start it has another id."""
    (node,) = world.spawn(1, names=[name], data=None, **options)
    return node


def test_a_letter_to_a_name_reaches_who_has_it_after_a_restart(world: World, start: Start) -> None:
    """It was sent to the id of a past life, and waited for it for ever."""
    (office,) = start(1)
    worker = forgetful(world, "worker")
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run(send(office, worker.name, ["job 1"]))  # nobody handles it
    worker.crash()
    world.run_for(5.0)
    world.run(send(office, worker.name, ["job 2"]))
    worker.restart()
    got = collect(worker)
    world.run_until(lambda: got == ["job 1", "job 2"], within=10.0)
    world.run_for(1.0)
    assert office.node.pending_letters() == [] and office.node.dead_letters() == []


def test_one_to_an_id_that_died_with_its_process_is_a_dead_letter(world: World, start: Start) -> None:
    (office,) = start(1)
    worker = forgetful(world, "worker")
    world.run_until(everybody_sees_everybody, within=10.0)
    gone = worker.node.id
    world.run(send(office, gone, ["job"]))
    worker.crash()
    world.run_for(5.0)
    assert len(office.node.pending_letters(gone)) == 1, "it may have been cut off for a moment"
    office.crash("kept")
    office.restart()
    world.run_until(lambda: bool(office.node.dead_letters()), within=130.0)
    assert "keeps nothing on disk" in office.node.dead_letters()[0].reason
    world.run_for(1000.0)
    with pytest.raises(MemberGone):
        world.run(send(office, gone, ["job"]))


def test_two_past_lives_of_one_name_are_not_ambiguous(world: World, start: Start) -> None:
    (office,) = start(1)
    worker = forgetful(world, "worker")
    for _ in range(2):
        world.run_until(everybody_sees_everybody, within=10.0)
        world.run(worker.node.stop())
        world.run_for(1.0)
        with pytest.raises(MemberGone, match="left"):
            world.run(send(office, worker.name, ["job"]))
        worker.crash()
        worker.restart()


def test_one_that_leaves_while_a_letter_is_on_its_way_to_the_disk(world: World, start: Start) -> None:
    """Nobody came or went after that, so nobody looked again."""
    (office,) = start(1)
    worker = forgetful(world, "worker")
    world.run_until(everybody_sees_everybody, within=10.0)
    office.slow_disk(1.0)
    sending = world.start_in(office, office.node.send("worker", "job", durable=True))
    world.run_for(0.1)
    world.run(worker.node.stop())
    world.run_until(lambda: bool(office.node.dead_letters()), within=10.0)
    assert sending.done() and office.node.pending_letters() == []


def test_a_member_that_only_this_disk_remembers_can_be_retired(world: World, start: Start) -> None:
    """It counted, was named as missing, and was unknown to whoever wanted to retire it."""
    a, b = start(2)
    b.crash()
    world.run_for(1.0)
    a.crash("kept")
    a.restart()
    a.node.counter("n").increment()
    with pytest.raises(NotConfirmed) as missing:
        world.run(a.node.space().confirm("all", timeout=1.0))
    (gone,) = missing.value.missing
    a.node.retire(gone.short)
    world.run(a.node.space().confirm("all", timeout=1.0))
    with pytest.raises(UnknownMember):
        a.node.retire(NodeId(b"x" * 32))
