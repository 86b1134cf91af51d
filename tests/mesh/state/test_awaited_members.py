"""Whose disks a confirmation and a compaction wait for, and what a restart keeps of that."""

from __future__ import annotations

import asyncio
from itertools import product
from types import SimpleNamespace

import pytest

from gossamer.mesh.base.messages import Durable, Have
from gossamer.mesh.protocol.record import PROTOCOL_VERSION
from gossamer.transport.frame import parse
from gossamer.transport.identity import NodeId
from tests import inside
from tests.mesh.state.harness import Disk, Peer, Table, frames_of, slot_of
from tests.mesh.state.test_slow_disks import turn

NODES = [NodeId(bytes([number]) * 32) for number in range(1, 5)]


def listed(*, keeping="yes", durable=True, machine=""):
    fields = {"version": PROTOCOL_VERSION, "status": "", "name": "", "incarnation": 1, "is_guest": False}
    return SimpleNamespace(record=SimpleNamespace(keeping=keeping, durable=durable, machine=machine, **fields))


def start(table, disk=None, members=(), **config):
    """A node whose member table has only ``members``."""
    peer = Peer(table, "a", disk, **config)
    peer.network.table.get = dict(members).get
    return peer


def hear(peer, states, durable=True):
    peer.spaces.members([(node, state, durable, peer.env.mono()) for node, state in states.items()])


def report(peer, node, seq, head=bytes(16)):
    slot = slot_of(peer)
    inside.receive(peer.spaces, node, Durable(0, [Have(slot.stream, slot.origin, seq, head)]))


async def reports_needed(members, level, disks=0):
    """After how many reports, in the order of ``members``, a confirmation returns. None if it never does."""
    table = Table()
    peer = start(table, members=members)
    peer.network.table.get = {**members, peer.id: listed(machine="here")}.get
    peer.spaces.members([(node, "alive", each.record.durable, 0) for node, each in members.items()])
    first, second = map(parse, frames_of(peer, 2))
    call = asyncio.ensure_future(peer.space().confirm(level, timeout=None, disks=disks))
    for node in members:
        report(peer, node, 1, first.digest)
    report(peer, NodeId(b"stranger".ljust(32)), 2, second.digest)
    for count, node in enumerate([None, *members]):
        if node is not None:
            report(peer, node, 2, second.digest)
        await turn(table, 0.01)
        if call.done():
            call.result()
            return count
    call.cancel()
    return None


def test_each_level_returns_with_exactly_the_report_that_completes_it():
    async def story():
        for others, (one, quorum, everyone) in {1: (1, 1, 1), 2: (1, 1, 2), 3: (1, 2, 3), 4: (1, 2, 4)}.items():
            members = {node: listed() for node in NODES[:others]}
            assert [await reports_needed(members, each) for each in ("one", "quorum", "all")] == [one, quorum, everyone]

        members = dict(zip(NODES, [listed(keeping=each) for each in ("no", "no", "ending", "yes")], strict=True))
        assert [await reports_needed(members, each) for each in ("one", "quorum", "all")] == [1, 3, 4]

        places = [listed(machine="here"), listed(machine="x", durable=False), listed(machine="y"), listed(machine="y")]
        members = dict(zip(NODES, places, strict=True))
        assert [await reports_needed(members, "one", disks) for disks in (1, 2, 3)] == [1, 3, None]

    asyncio.run(story())


@pytest.mark.parametrize(
    ("reported", "floor"),
    [((12, 12), 12), ((12, 9), 9), ((9, 12), 9), ((12, None), 0), ((12, "other 12"), 0), ((12, "other 9"), 0)],
)
def test_a_log_is_compacted_only_as_far_as_every_member_has_reported_the_same_history(reported, floor):
    table = Table()
    peer = start(table, fold_frames=4)
    hear(peer, dict.fromkeys(NODES[:2], "alive"))
    frames = [*map(parse, frames_of(peer, 12))]
    for node, seq in zip(NODES, reported, strict=False):
        if isinstance(seq, int):
            report(peer, node, seq, frames[seq - 1].digest)
        elif seq is not None:
            report(peer, node, int(seq.removeprefix("other")), bytes(16))
    table.env.run_for(3.0)
    assert peer.spaces.logs.floor_of(slot_of(peer)) == floor
    assert peer.spaces.logs.frames_after(slot_of(peer), floor, 1 << 20) == [frame.raw for frame in frames[floor:]]
    if floor:
        assert peer.spaces.logs.frames_after(slot_of(peer), floor - 1, 1 << 20) is None, "only a snapshot has it"


def test_a_restart_keeps_who_counts_who_votes_and_who_has_a_disk():
    node = NODES[0]
    histories = product(("alive", "down", "left"), repeat=2)
    for states, durable, keeping in product(histories, (True, False), ("yes", "no")):
        table, disk = Table(), Disk()
        peer = start(table, disk, {node: listed()})
        hear(peer, {node: "alive"}, durable)
        peer.network.table.get = {node: listed(keeping=keeping)}.get
        for state in states:
            table.env.run_for(0.1)
            hear(peer, {node: state}, durable)
        for _ in range(3):
            table.env.run_for(0.1)
            quorum = peer.spaces.quorum
            counts = states[-1] != "left"
            assert quorum.counted() == [node] * counts
            assert quorum.disks() == [node] * durable
            assert quorum.knows_other_disk() == durable
            if counts:
                assert (quorum.has_disk(node), quorum.votes(node)) == (durable, keeping == "yes")
                assert not quorum.former.names()
            peer.crash()
            peer = start(table, disk)
            hear(peer, {})
            assert peer.spaces.quorum.has_majority() == (not counts or keeping == "no")


@pytest.mark.parametrize(("durable", "lease_s"), [(True, 400), (False, 200)])
def test_a_lease_continues_after_a_power_cut_and_no_late_report_renews_it(durable, lease_s):
    table, disk, node = Table(), Disk(), NODES[0]
    config = {"lease_s": 400, "diskless_lease_s": 200}
    peer = start(table, disk, **config)
    hear(peer, {node: "alive"}, durable)
    hear(peer, {node: "down"}, durable)
    table.env.run_for(121)
    peer.crash()
    table.env.run_for(1000)  # it has not seen this absence
    peer = start(table, disk, **config)
    hear(peer, {node: "down"}, durable)
    table.env.run_for(lease_s - 122)
    assert peer.spaces.quorum.is_expected(node)
    table.env.run_for(3)
    assert not peer.spaces.quorum.is_expected(node)
    peer.crash()
    peer = start(table, disk, **config)
    hear(peer, {})
    table.env.run_for(31)  # the stored absence may be behind by half a minute
    peer.spaces.quorum.learn([(bytes(node), durable, 0)])
    assert not peer.spaces.quorum.is_expected(node)
    assert peer.spaces.quorum.counted() == [node] * durable
    assert peer.spaces.quorum.disks() == [node] * durable


def test_a_member_that_is_known_only_from_a_report_counts_also_after_a_restart():
    table, disk = Table(), Disk()
    peer = start(table, disk, lease_s=100)
    absent = [(NODES[0], True, 10), (NODES[1], False, 10), (NODES[2], False, 101), (peer.id, True, 0)]
    inside.receive(peer.spaces, NODES[3], Durable(0, [], absent, [NODES[1]]))
    for _ in range(2):
        quorum = peer.spaces.quorum
        assert quorum.counted() == NODES[:2]
        assert [*map(quorum.votes, NODES[:2])] == [True, False]
        assert quorum.absent(10) == absent[:2]
        table.env.run_for(0.1)
        peer.crash()
        peer = start(table, disk, lease_s=100)
