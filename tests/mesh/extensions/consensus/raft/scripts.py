"""Scripted runs of the core: cases that other implementations got wrong, and promises that no invariant states."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

import pytest

from gossamer.mesh.extensions.consensus.raft.interface import Busy, NotLeader, Role
from gossamer.mesh.extensions.consensus.raft.wire import (
    Append,
    Appended,
    Message,
    PreVote,
    RequestPreVote,
    RequestVote,
    SnapshotPart,
    Vote,
)
from tests.mesh.extensions.consensus.raft.cluster import MS, SETTINGS, Cluster, Server

SCRIPTS: dict[str, Callable[[], None]] = {}
ELECTION = (RequestPreVote, PreVote, RequestVote, Vote)


def script(function: Callable[[], None]) -> Callable[[], None]:
    SCRIPTS[function.__name__] = function
    return function


def led_by_first(voters: str = "abc", spares: str = "", **settings: int) -> tuple[Cluster, list[Server]]:
    """A calm group in which only ``elect`` begins an election."""
    cluster = Cluster(voters, spares, settings=replace(SETTINGS, **settings))
    servers = list(cluster.servers.values())
    for each in servers:
        each.has_timer = False
    assert elect(cluster, servers[0], servers)
    cluster.connect(servers)
    cluster.run(100)
    return cluster, servers


def elect(cluster: Cluster, candidate: Server, voters: list[Server]) -> bool:
    """Let ``candidate`` try to win with ``voters``. Nothing else passes, not even its first entry."""
    cluster.passes = lambda *_: False
    cluster.run(300)  # any leader steps down
    side = [candidate, *voters]
    cluster.passes = lambda one, other, message: one in side and other in side and isinstance(message, ELECTION)
    for _ in range(3):  # its first attempts may only teach it the term
        cluster.tick(candidate)
        if cluster.run(200, lambda: candidate.is_leader):
            cluster.run(5)  # it writes its first entry
            return True
    return False


def start_timers(cluster: Cluster) -> None:
    for each in cluster.servers.values():
        each.has_timer = True
        cluster.tick(each)


@script
def an_old_terms_entry_is_not_committed_by_counting() -> None:
    """Figure 3.7 of the thesis: an entry is on a majority, and is overwritten all the same."""
    cluster, (a, b, c) = led_by_first()
    cluster.connect()
    index = cluster.propose(a)
    assert elect(cluster, c, [b])  # it has another entry at that index, of a later term
    assert elect(cluster, a, [b])

    def without_new_entries(sender: Server, receiver: Server, message: Message) -> bool:
        is_new = isinstance(message, Append) and any(each.index > index for each in message.entries)
        return c not in (sender, receiver) and not is_new

    cluster.passes = without_new_entries
    cluster.run(100)
    assert a.raft.followers[b.id].match == index and a.raft.commit < index
    old_term = b.raft.log.term_at(index)
    assert elect(cluster, c, [b])
    cluster.connect([a, b, c])
    cluster.run(200)
    assert a.applied > index and a.raft.log.term_at(index) != old_term


@script
def a_removed_voter_does_not_disturb() -> None:
    """It never learns of its removal, and has begun a higher term. Its requests and answers depose no leader."""
    cluster, (a, b, c) = led_by_first()
    cluster.connect([b, c])
    cluster.run(110)  # b has missed the leader for long enough to grant a pre-vote
    cluster.passes = lambda one, other, message: a not in (one, other) and not isinstance(message, RequestVote)
    cluster.report_end(a, c)
    cluster.run(10)
    cluster.tick(c)
    cluster.run(10)
    assert c.raft.term > a.raft.term and a.is_leader
    cluster.connect([a, b])
    cluster.run(40)
    cluster.change(a, [a, b])
    cluster.run(40)
    term = a.raft.term
    cluster.connect([a, b, c])
    for packet in list(cluster.dropped):
        cluster.deliver(*packet)
    start_timers(cluster)
    cluster.run(2000)
    assert c.id in c.raft.config.voters and c.raft.role is Role.PRE_CANDIDATE
    assert a.is_leader and a.raft.term == b.raft.term == term


@script
def a_snapshot_replaces_an_uncommitted_configuration() -> None:
    """The case of openraft's issue 1808. The configuration must go with its entry, also from the disk."""
    cluster, (a, b, c, x) = led_by_first("abc", "x")
    cluster.connect()
    for _ in range(5):
        cluster.propose(a)
    index = cluster.change(a, [a, b, c, x])
    assert elect(cluster, b, [c])
    cluster.connect([b, c])
    cluster.run(100)
    cluster.propose(b)
    cluster.run(20)
    cluster.compact(b)
    assert b.raft.log.snapshot.index < index and len(a.raft.config.voters) == 4
    cluster.connect([a, b, c])
    cluster.run(200)
    assert a.raft.log.snapshot == b.raft.log.snapshot and a.raft.config == b.raft.config
    cluster.crash(a)
    cluster.start(a)
    assert elect(cluster, a, [c])  # two of three; they would not be a majority of four


@script
def two_leaders_change_the_voters_in_different_ways() -> None:
    """The bug in the thesis: majorities of a+d+x and of b+c have no voter in common."""
    cluster, (a, b, c, d, x) = led_by_first("abcd", "x")
    cluster.connect([a, x])
    cluster.change(a, [a, b, c, d, x])
    cluster.run(100)
    assert elect(cluster, b, [c, d])
    cluster.connect([b, c])
    with suppress(Busy):
        cluster.change(b, [b, c, d])
    cluster.run(100)
    assert elect(cluster, a, [d, x])
    cluster.connect([a, b, c, d, x])
    cluster.run(200)
    assert b.raft.config == a.raft.config


@script
def changes_come_one_at_a_time() -> None:
    cluster, (a, b, c, x, y) = led_by_first("abc", "xy")
    for voters, learners in (([a, b, c, x, y], ()), ([a, b, x], ()), ([a, b, c], (c,))):
        with pytest.raises(ValueError, match="only"):
            cluster.change(a, voters, learners)
    cluster.connect([a, x, y])
    cluster.change(a, [a, b, c, x])
    with suppress(Busy):
        cluster.change(a, [a, b, c, x, y])
    cluster.run(100)
    assert elect(cluster, b, [c])


@script
def a_learner_catches_up_and_does_not_count() -> None:
    cluster, (a, b, c, x, y) = led_by_first("abc", "xy")
    cluster.change(a, [a, b, c], (x, y))
    cluster.run(100)
    assert x.state == y.state == a.state
    cluster.connect([a, x, y])
    index, read = cluster.propose(a), cluster.read(a)
    start_timers(cluster)
    cluster.run(1000)
    assert x.raft.log.last_index == index > a.raft.commit and read.outcome == "failed"
    assert x.raft.role is Role.FOLLOWER


@script
def a_leader_that_removes_itself_finishes_the_change() -> None:
    """Only its log can win, so it must campaign although it is no voter in its own configuration."""
    cluster, (a, b) = led_by_first("ab")
    cluster.connect()
    cluster.change(a, [b])
    assert elect(cluster, a, [b])
    cluster.connect([a, b])
    cluster.run(100)
    assert b.is_leader and not a.is_leader and b.raft.config.voters == (b.id,)


@script
def a_frozen_leader_answers_no_read() -> None:
    cluster, (a, b, c) = led_by_first()
    a.is_frozen = True
    assert elect(cluster, b, [c])
    cluster.connect([a], [b, c])
    cluster.run(100)
    a.is_frozen = False
    read = cluster.read(a)  # before its timer runs
    cluster.resume(a)
    assert read.outcome == "failed"
    with pytest.raises(NotLeader):
        cluster.read(a)


@script
def a_new_leader_answers_no_read_before_its_first_commit() -> None:
    cluster, (a, b, c) = led_by_first()
    index = cluster.propose(a)
    cluster.run(20, lambda: a.raft.commit == index)
    cluster.crash(a)
    cluster.crash(b)
    cluster.start(b)  # it has the entry, and has forgotten that it is committed
    assert b.raft.commit < index and elect(cluster, b, [c])
    c.is_disk_stalled = True
    cluster.connect([b, c])
    read = cluster.read(b)
    cluster.run(100)
    assert read.outcome == "waiting"
    cluster.resume(c)
    cluster.run(10)
    assert read.outcome == "answered"


@script
def a_voter_that_returns_from_a_cut_deposes_no_leader() -> None:
    cluster, (a, b, c) = led_by_first()
    term = a.raft.term
    start_timers(cluster)
    for groups in ([[a, b]], [[a, b], [b, c]], [[a, b, c]]):
        cluster.connect(*groups)
        cluster.run(600)
    cluster.report_end(a, b)  # a false report
    cluster.run(300)
    assert a.is_leader and a.raft.term == c.raft.term == term


@script
def a_leader_that_cannot_receive_is_replaced() -> None:
    cluster, (a, b, c) = led_by_first()
    start_timers(cluster)
    cluster.passes = lambda sender, receiver, _: receiver is not a
    cluster.demand("an election", 1000, lambda: b.is_leader or c.is_leader)


@script
def a_killed_leader_is_replaced_without_an_election_timeout() -> None:
    """Whichever voter notices first, and whichever has the longer log."""
    for lagging in (0, 1, 2):
        for first, second in ((0, 0), (0, 5), (5, 0), (0, 30), (30, 0)):
            cluster, servers = led_by_first()
            a, b, c = servers
            start_timers(cluster)
            cluster.connect([each for each in servers if not lagging or each is not servers[lagging]])
            index = cluster.propose(a)
            cluster.run(10)
            cluster.crash(a)
            cluster.connect(servers)
            for delay, each in ((first, b), (second, c)):
                cluster.after(delay * MS, lambda cluster=cluster, a=a, each=each: cluster.report_end(a, each))
            within = max(first, second) + 40
            cluster.demand("a commit", within, lambda cluster=cluster, index=index: cluster.invariants.commit > index)


@script
def a_transfer_waits_for_the_successor_or_gives_up() -> None:
    cluster, (a, b, c) = led_by_first()
    cluster.connect([a, b])
    cluster.propose(a)
    a.raft.transfer(c.id, cluster.now)
    with pytest.raises(Busy):
        cluster.propose(a)
    cluster.run(150)
    cluster.propose(a)
    cluster.connect([a, b, c])
    a.raft.transfer(c.id, cluster.now)
    cluster.demand("the transfer", 60, lambda: c.raft.is_established)


@script
def the_leader_sends_while_it_writes() -> None:
    cluster, (a, b, c) = led_by_first()
    a.is_disk_stalled = True
    index = cluster.propose(a)
    cluster.run(5)
    assert a.applied == index > a.stored_last[1]  # two followers are a majority
    cluster.connect([a, b])
    index = cluster.propose(a)
    cluster.run(50)
    assert a.applied < index == b.stored_last[1] > c.stored_last[1]
    cluster.resume(a)
    cluster.run(5)
    assert a.applied == index


@script
def data_in_flight_is_bounded() -> None:
    cluster, (a, b, c) = led_by_first(message_bytes_max=300, in_flight_bytes_max=1000, uncommitted_bytes_max=5000)
    b.is_disk_stalled = c.is_disk_stalled = True
    cluster.sent.clear()
    for _ in range(50):
        a.raft.propose(bytes(68))  # 100 bytes with its overhead
    with pytest.raises(Busy):
        a.raft.propose(b"more")
    cluster.step(a)
    cluster.run(300)
    batches = [len(each.entries) for _, to, each in cluster.sent if to is b and isinstance(each, Append)]
    assert [each for each in batches if each] == [3, 3, 3, 3]
    cluster.resume(b)
    cluster.run(30)
    assert a.applied == a.raft.log.last_index


@script
def a_snapshot_continues_after_a_lost_part_and_a_newer_snapshot() -> None:
    cluster, (a, b, c) = led_by_first(message_bytes_max=10, in_flight_bytes_max=20)
    cluster.connect([a, b])
    cluster.propose(a)
    cluster.run(10)
    cluster.compact(a)
    first = a.raft.log.snapshot
    cluster.passes = lambda one, other, message: not isinstance(message, SnapshotPart) or message.offset != 50
    cluster.run(200)
    cluster.propose(a)
    cluster.run(10)
    cluster.compact(a)
    cluster.sent.clear()
    cluster.connect([a, b, c])
    cluster.run(200)
    parts = [each for _, _, each in cluster.sent if isinstance(each, SnapshotPart) and each.part.index == first.index]
    assert min(each.offset for each in parts) == 50 and c.state == a.state


@script
def a_voter_from_a_backup_stops_when_the_leader_proves_it() -> None:
    cluster, (a, b, c) = led_by_first()
    backup = replace(c.disk, entries=list(c.disk.entries))
    cluster.propose(a)
    cluster.run(10)
    cluster.crash(c)
    c.disk = backup
    cluster.start(c)
    cluster.sent.clear()
    cluster.run(50)
    assert c.raft.has_lost_data and not b.raft.has_lost_data
    assert not elect(cluster, b, [c]) and not elect(cluster, c, [b])
    assert all(sender is not c for sender, _, _ in cluster.sent)


@script
def entries_are_not_reported_before_the_term_is_stored() -> None:
    cluster, (a, b, c) = led_by_first()
    assert elect(cluster, b, [a])
    c.is_disk_stalled = True
    cluster.sent.clear()
    cluster.connect([b, c])
    cluster.run(100)
    assert {each.match for _, _, each in cluster.sent if isinstance(each, Appended)} == {0}


@script
def a_voter_votes_once_also_across_a_restart() -> None:
    cluster, (a, b, c) = led_by_first()
    cluster.connect()
    cluster.run(300)
    cluster.passes = lambda one, other, message: a in (one, other) and not isinstance(message, RequestVote)
    cluster.tick(b)
    cluster.tick(c)
    cluster.run(10)
    assert b.raft.role is c.raft.role is Role.CANDIDATE
    requests = [each for each in cluster.dropped if each[1] is a and each[2].term == b.raft.term]
    cluster.passes = lambda one, other, message: isinstance(message, Vote)
    for packet in requests:
        cluster.deliver(*packet)
        cluster.run(5)
        cluster.crash(a)
        cluster.start(a)
    assert len(requests) == 2 and b.is_leader != c.is_leader


@script
def entries_of_a_deposed_leader_are_refused() -> None:
    cluster, (a, b, c) = led_by_first()
    a.is_frozen = True
    assert elect(cluster, b, [c])
    cluster.connect([a, c])
    a.is_frozen = False
    index = cluster.propose(a)
    cluster.run(5)
    assert c.raft.log.last_index < index and not a.is_leader
