"""Who counts for a confirmation and for compaction: for how long one that is away does, whoever restarts meanwhile."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.base.errors import NotConfirmed
from gossamer.mesh.state.base import records
from gossamer.transport.base import SECOND
from gossamer.transport.identity import NodeId
from tests.mesh.state.harness import Disk, Peer, Table
from tests.mesh.state.test_waiting import run

LEASE_S = 1000.0
GONE = NodeId(b"gone".ljust(32, b"."))


def has_lease(peer: Peer) -> bool:
    """Whether its lease lasts. With a disk it counts beyond that, but compaction no longer waits for it."""
    quorum = peer.spaces.quorum
    assert quorum.counts(GONE) == (quorum.is_expected(GONE) or quorum.has_disk(GONE))
    return quorum.is_expected(GONE)


def hear(peer: Peer, state: str, durable: bool = True) -> None:
    """Others tell of it as of news: they cannot say since when it is so."""
    peer.spaces.members([(GONE, state, durable, peer.env.mono())])


@settings(max_examples=40, deadline=None)
@given(runs=st.lists(st.floats(1.0, 400.0), min_size=1, max_size=12), falls=st.booleans(), durable=st.booleans())
def test_a_lease_ends_after_so_much_time_whatever_restarts_there_were(
    runs: list[float], falls: bool, durable: bool
) -> None:
    """Each run was a lease of its own: a member that was gone counted for ever where nodes restart weekly."""
    table, disk, away = Table(), Disk(), 0.0
    lease_s = LEASE_S if durable else 60.0
    peer = Peer(table, "a", disk, lease_s=LEASE_S)
    hear(peer, "alive", durable)
    hear(peer, "down", durable)
    for seconds in runs:
        table.env.run_for(seconds)
        away += seconds
        unsure_s = 61.0 * len(runs) if falls else len(runs)  # what a power cut may have taken of each run
        assert has_lease(peer) or away > lease_s
        assert not has_lease(peer) or away <= lease_s + unsure_s
        if not falls:
            run(table, peer.spaces.close())
        peer.crash()
        peer = Peer(table, "a", disk, lease_s=LEASE_S)
        hear(peer, "down", durable)


def test_who_comes_back_has_its_whole_lease_again() -> None:
    table, disk = Table(), Disk()
    a = Peer(table, "a", disk, lease_s=LEASE_S)
    for _ in range(3):
        hear(a, "down")
        table.env.run_for(0.9 * LEASE_S)
        assert has_lease(a)
        hear(a, "alive")
    hear(a, "down")
    table.env.run_for(1.1 * LEASE_S)
    assert not has_lease(a)


def test_who_waits_for_all_is_told_when_a_lease_ends() -> None:
    table = Table()
    a = Peer(table, "a", lease_s=LEASE_S / 20)
    hear(a, "down", durable=False)
    a.space().counter("n").increment()
    run(table, a.space().confirm("all", timeout=None), within=1.1 * LEASE_S / 20)


def test_a_newcomer_learns_for_how_long_a_member_has_been_away() -> None:
    """Rumours say that it is down, not since when: with nodes that come and go its lease never ended."""
    table = Table()
    a = Peer(table, "a", lease_s=LEASE_S)
    hear(a, "alive")
    hear(a, "down")
    table.env.run_for(0.9 * LEASE_S)
    b = Peer(table, "b", lease_s=LEASE_S)
    hear(b, "down")
    b.spaces.quorum.learn(a.spaces.quorum.absent(100))
    a.spaces.quorum.learn([(bytes(GONE), True, 10**6)])  # who has met it knows better
    assert has_lease(a) and has_lease(b)
    table.env.run_for(0.2 * LEASE_S)
    assert not has_lease(a) and not has_lease(b)
    a.spaces.quorum.learn([(bytes(GONE), True, 0)])  # somebody who heard of it yesterday
    assert not has_lease(a)


def test_what_release_0_1_wrote_is_read() -> None:
    disk = Disk()
    disk.commit([(records.COUNTED, bytes(GONE), b"\1"), (records.COUNTED, b"x" * 32, b"\0")])
    table = Table()
    a = Peer(table, "a", disk, lease_s=LEASE_S)
    assert len(a.spaces.quorum.counted()) == 2
    table.env.run_for(61.0)
    assert a.spaces.quorum.counted() == [GONE]


def test_who_is_retired_counts_nowhere_until_it_is_back() -> None:
    table = Table()
    a, b, c = (Peer(table, name) for name in "abc")  # c has written nothing: there is no log of it to close
    table.link_all()
    table.isolate(c)
    since = table.env.mono()
    for one, other in ((a, b), (b, a)):
        one.spaces.members([(other.id, "alive", True, since), (c.id, "down", True, since)])
    a.space().counter("n").increment()
    with pytest.raises(NotConfirmed):
        run(table, a.space().confirm("all", timeout=1.0))
    a.spaces.retire(c.id, Danger("member.retired", {}))
    assert a.spaces.quorum.counted() == [b.id]
    run(table, a.space().confirm("all", timeout=1.0))
    table.env.run_for(0.1)
    assert b.spaces.quorum.counted() == [a.id]
    a.crash()
    a = Peer(table, "a", a.disk)
    assert a.spaces.quorum.counted() == [b.id], "it is on disk"
    table.heal()
    table.link_all()
    table.repair()
    for one, other in ((a, b), (b, a)):
        one.spaces.members([(other.id, "alive", True, since), (c.id, "down", True, table.env.mono())])
    assert a.spaces.quorum.counted() == [b.id, c.id] and b.spaces.quorum.counted() == [a.id, c.id]


def test_monotonic_time_alone_ends_a_lease() -> None:
    table, disk = Table(), Disk()
    a = Peer(table, "a", disk, lease_s=LEASE_S)
    hear(a, "down")
    table.env.run_for(10.0)
    a.env.skew_ns = 10**9 * SECOND  # type: ignore[attr-defined]
    table.env.run_for(10.0)
    assert has_lease(a)
