"""What new neighbours tell each other when many members have ended."""

from __future__ import annotations

import hashlib
from collections import deque
from functools import cache

from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.mesh.base.messages import Records
from gossamer.mesh.protocol.effects import Send
from gossamer.mesh.protocol.members import ALIVE, DOWN, LEFT, MEMBERS_FEW
from gossamer.mesh.protocol.record import sign
from gossamer.mesh.protocol.roster import Roster
from gossamer.transport.identity import Identity
from tests.core_node import MESH, QuickSuite

OTHERS = 6 * MEMBERS_FEW


@cache
def identity(name):
    return Identity(hashlib.sha256(name.encode()).digest(), QuickSuite())


@cache
def record(number, incarnation, left, durable):
    name = f"n{number}"
    return sign(identity(name), MESH, name=name, incarnation=incarnation, left=left, addresses=(), durable=durable)


def roster(name, known):
    """``known``: for each other member its incarnation and state, or None, and whether it has a disk."""
    made = Roster(identity(name), MESH, name=name, incarnation=1, durable=True, members_max=4096)
    for number, (rank, durable) in enumerate(known):
        if rank is not None:
            made.table.learn(record(number, rank[0], rank[1] is LEFT, durable), rank[1], "closed", 0)
    return made


def link(one, other):
    """Deliver what they send until both are silent, and return how many members ``one`` has named."""
    one.peers, other.peers = [other.me], [one.me]
    queue, named = deque(), 0

    def send(sender, effects):
        queue.extend((sender, each.message) for each in effects if isinstance(each, Send))

    send(one, one.greet(other.me))
    send(other, other.greet(one.me))
    for _ in range(10 * OTHERS):
        if not queue:
            return named
        sender, message = queue.popleft()
        receiver = other if sender is one else one
        if isinstance(message, Records):
            send(receiver, receiver.on_records(sender.me, message.records, 0))
            send(receiver, receiver.compare(sender.me, message.table))
        else:
            send(receiver, receiver.on_rumour(sender.me, message, 0, heard=False))
        named += (len(message.records) if isinstance(message, Records) else 1) * (sender is one)
    raise AssertionError("they do not stop talking")


def states(of):
    return {each.record.name: each.state for each in of.table}


def test_a_new_node_hears_of_few_former_members_and_of_all_that_have_a_disk():
    def named(former):
        known = [((1, ALIVE), True)] * 5 + [((1, DOWN), True), ((1, LEFT), True)] * 40
        known += [((1, LEFT), False), ((1, DOWN), False)] * former
        new = roster("new", [])
        count = link(roster("old", known), new)
        assert all(states(new)[f"n{number}"] is known[number][0][1] for number in (*range(85), len(known) - 1))
        return count

    assert named(2 * MEMBERS_FEW) == named(20 * MEMBERS_FEW)


def test_a_node_that_joins_a_minority_does_not_take_it_for_the_mesh():
    new = roster("new", [])
    link(roster("old", [((1, ALIVE), False)] * 50 + [((1, DOWN), False)] * 150), new)
    assert 2 * new.table.size < len(new.table)


RANKS = [None, *((incarnation, state) for incarnation in (1, 2) for state in (ALIVE, DOWN, LEFT))]


@settings(max_examples=30)
@given(st.randoms(use_true_random=True), st.lists(st.sampled_from(RANKS), min_size=1), st.integers(1, OTHERS))
def test_neighbours_agree_on_who_is_present_or_may_return_with_data(rng, common, count):
    members = [(rng.choice([*common, *RANKS]), rng.choice(RANKS), rng.random() < 0.3) for _ in range(count)]
    one = roster("one", [(first, durable) for first, _, durable in members])
    other = roster("other", [(second, durable) for _, second, durable in members])
    link(one, other)
    for number, (*ranks, durable) in enumerate(members):
        _, state = max(filter(None, ranks), default=(0, None))
        seen = {states(each).get(f"n{number}") for each in (one, other)}
        if state is ALIVE or (state is DOWN and durable):
            assert seen == {state}
        else:
            assert seen <= {None, LEFT} if durable else ALIVE not in seen
    assert one.table.digest() == other.table.digest()
