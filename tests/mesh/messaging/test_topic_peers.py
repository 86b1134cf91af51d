"""Topics among peers that lie, and logs with two histories."""

from __future__ import annotations

import pytest

from gossamer.mesh.base.messages import Evidence, Gone, Had, Have, IHave, Past
from gossamer.mesh.messaging.topics.topic import TOPICS
from gossamer.mesh.protocol.effects import Slot
from gossamer.mesh.protocol.facts import LogForked
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.world import SimNode, World
from gossamer.transport.base import Lane
from gossamer.transport.frame import GENESIS, KIND_TOPIC, parse, seal
from gossamer.transport.identity import Identity
from tests import inside
from tests.mesh.messaging.conftest import Start
from tests.mesh.messaging.test_topics import Reader, publish

# -- peers that lie ----------------------------------------------------------------------------------------------------


def hostile(world: World, node: SimNode, items: list[bytes], count: int, *, seed: bytes = b"h" * 32) -> bytes:
    runtime = inside.runtime(node.node)
    identity = Identity(seed, runtime.env.suite)
    return seal(
        identity, runtime.mesh, kind=KIND_TOPIC, stream=TOPICS, log=b"l" * 8, first=1, count=count, hlc=0,
        previous=GENESIS, items=items,
    ).raw  # fmt: skip


def receive(world: World, a: SimNode, b: SimNode, raw: bytes) -> None:
    """``a`` sends ``raw`` to ``b`` as a topic frame."""
    inside.links(a.node)[b.node.id].try_send(Lane.BROADCAST, raw)
    world.run_for(1.0)


def test_an_origins_garbage_is_counted_and_hurts_no_relay(world: World, start: Start) -> None:
    a, b = start(2)
    reader = Reader(world, b, "**")
    receive(world, a, b, hostile(world, a, [b"\x92\xa1t\xc4\x01\xc1", b"\xc0"], 2))
    assert reader.got == [] and reader.messages.dropped == 2
    assert b.node.dropped["invalid_message"] == 2 and a.node.id in inside.links(b.node)


def test_a_body_that_is_no_value_is_counted_and_skipped(world: World, start: Start) -> None:
    a, b = start(2)
    reader = Reader(world, b, "**")
    receive(world, a, b, hostile(world, a, [b"\x92\xa1t\xc4\x01\xc1", b"\x92\xa1t\xc4\x01\x07"], 2))
    assert reader.bodies == [7] and reader.messages.dropped == 1 and b.node.dropped["invalid_value"] == 1


def test_one_member_with_many_logs_crowds_out_none_but_its_own(world: World, start: Start) -> None:
    a, b = start(2)
    world.run(publish(a, "t", [1]))
    world.run_for(1.0)
    reader = Reader(world, b, "t")
    runtime = inside.runtime(a.node)
    for each in range(100):
        identity = Identity(b"h" * 32, runtime.env.suite)
        raw = seal(
            identity, runtime.mesh, kind=KIND_TOPIC, stream=TOPICS, log=each.to_bytes(8, "big"), first=1, count=1,
            hlc=0, previous=GENESIS, items=[b"\x92\xa1t\xc4\x01\x07"],
        ).raw  # fmt: skip
        runtime.dialer.links[b.node.id].try_send(Lane.BROADCAST, raw)
        world.run_for(0.05)
    topics = inside.topics(b.node)
    assert len(inside.logs(topics)) == 2 + 16 and len(inside.lives(inside.logs(topics))) == 2 and len(reader.got) == 100
    stack = inside.stack(b.node)
    assert sum(slot.stream == TOPICS for slot in stack.logs.heads) == 17 == len(inside.sources(stack.tree))
    world.run(publish(a, "t", [2]))
    world.run_for(1.0)
    assert reader.bodies[-1] == 2 and reader.messages.dropped == 0


def test_a_forged_frame_costs_its_bringer_the_link(world: World, start: Start) -> None:
    a, b = start(2)
    reader = Reader(world, b, "**")
    raw = bytearray(hostile(world, a, [b"\x92\xa1t\xc4\x01\x07"], 1))
    raw[-70] ^= 1
    link = inside.links(a.node)[b.node.id]
    receive(world, a, b, bytes(raw))
    assert reader.got == [] and inside.links(a.node).get(b.node.id) is not link


@pytest.mark.parametrize("is_signed", [True, False])
def test_an_origin_is_believed_by_its_link_and_relayed_by_its_signature(
    world: World, start: Start, is_signed: bool
) -> None:
    """Who hears it from the origin itself reads it before the signature is checked. Nobody else ever hears of it
    without, and the origin that sent it so loses its link."""
    a, b, c = start(3)
    world.run(publish(a, "t", [1]))
    world.run_for(1.0)
    near, far = Reader(world, b, "t"), Reader(world, c, "t")
    runtime = inside.runtime(a.node)
    own = inside.logs(runtime.topics).own
    raw = bytearray(seal(
        runtime.identity, runtime.mesh, kind=KIND_TOPIC, stream=TOPICS, log=own.slot.origin.log, first=2, count=1,
        hlc=0, previous=own.head.hash, items=[ONE],
    ).raw)  # fmt: skip
    raw[-1] ^= not is_signed
    link = runtime.dialer.links[b.node.id]
    receive(world, a, b, bytes(raw))
    assert near.bodies == [7] and far.bodies == [7] * is_signed
    assert (runtime.dialer.links.get(b.node.id) is link) == is_signed


# -- logs with two histories -------------------------------------------------------------------------------------------


def told(node: SimNode) -> list[LogForked]:
    """The forks that ``node`` is told of from now on."""
    forks: list[LogForked] = []
    node.node.observe(lambda fact: forks.append(fact) if isinstance(fact, LogForked) else None)
    return forks


ONE, OTHER = b"\x92\xa1t\xc4\x01\x07", b"\x92\xa1t\xc4\x01\x08"


def test_whoever_meets_both_histories_proves_it_to_all(world: World, start: Start) -> None:
    a, b, c = start(3)
    forks, reader = told(c), Reader(world, c, "**")
    receive(world, a, b, hostile(world, a, [ONE], 1))
    assert reader.bodies == [7] and forks == []
    receive(world, a, b, hostile(world, a, [OTHER], 1))
    assert [(each.stream, each.seq) for each in forks] == [("topics", 1)]
    assert all(inside.logs(inside.topics(each.node)).get(Slot(TOPICS, forks[0].origin)).fork == 1 for each in (a, b, c))
    receive(world, a, c, hostile(world, a, [OTHER] * 3, 3))
    assert reader.bodies == [7] and c.node.dropped["log_forked"] == 3
    d = world.spawn(1)[0]
    late = told(d)
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_for(1.0)
    assert [each.origin for each in late] == [forks[0].origin] and len(forks) == 1


def test_evidence_that_proves_nothing_costs_the_link(world: World, start: Start) -> None:
    a, b = start(2)
    stub = parse(hostile(world, a, [ONE], 1)).stub()
    link, forks = inside.links(b.node)[a.node.id], told(b)
    inside.send(a.node, b.node.id, Evidence(stub, stub))
    world.run_for(1.0)
    assert inside.links(b.node).get(a.node.id) is not link and forks == []


def test_who_learns_that_another_signs_with_its_key_goes_on_in_a_new_log(world: World, start: Start) -> None:
    a, b, c = start(3)
    reader = Reader(world, c, "t")
    world.run(publish(a, "t", [1]))
    world.run_for(1.0)
    runtime = inside.runtime(a.node)
    stolen = seal(
        runtime.identity, runtime.mesh, kind=KIND_TOPIC, stream=TOPICS, log=inside.publisher(runtime.topics).log,
        first=1, count=1, hlc=0, previous=GENESIS, items=[OTHER],
    ).raw  # fmt: skip
    receive(world, b, c, stolen)
    world.run(publish(a, "t", [2, 3]))
    world.run_for(1.0)
    assert reader.bodies == [1, 2, 3] and len({each.origin for each in reader.got}) == 2


def test_a_neighbour_that_lies_about_where_a_log_stood_makes_no_fork_of_it(world: World, start: Start) -> None:
    """A hole that ends within a frame: the frame that spans it was held to be a second history."""
    a, b = start(2)
    forks, reader = told(b), Reader(world, b, "**")
    raw = hostile(world, a, [ONE] * 4, 4)
    inside.receive(inside.topics(b.node), a.node.id, Past([Had(parse(raw).origin, 2, 1 << 40)]))
    receive(world, a, b, raw)
    assert reader.bodies == [7] * 4 and forks == []


def test_gone_is_believed_only_from_whom_was_asked(world: World, start: Start) -> None:
    a, b = start(2)
    world.run(publish(a, "t", [1]))
    world.run_for(1.0)
    reader = Reader(world, b, "t")
    own = inside.logs(inside.topics(a.node)).own.slot
    inside.send(a.node, b.node.id, Gone(own.stream, own.origin, 1000))
    world.run(publish(a, "t", [2]))
    world.run_for(1.0)
    assert reader.bodies == [2] and reader.messages.dropped == 0


def test_gone_counts_before_any_frame_of_its_log_came(world: World, start: Start) -> None:
    """The neighbour joined after the first message, and says so. The reader waited for that message for ever."""
    a, b = start(2)
    world.run_for(10.0)
    reader, origin = Reader(world, b, "**"), parse(hostile(world, a, [ONE], 1)).origin
    inside.send(a.node, b.node.id, IHave([Have(TOPICS, origin, 3, GENESIS)]))
    world.run_for(0.1)
    inside.send(a.node, b.node.id, Gone(TOPICS, origin, 3))
    world.run_for(3.0)
    assert reader.messages.dropped == 3
