"""What one server makes of late, repeated and foreign messages. Random runs seldom bring them at the right moment."""

from __future__ import annotations

from dataclasses import replace
from itertools import combinations, product
from random import Random

import pytest

from gossamer.mesh.extensions.consensus.raft.interface import Busy, Role, Settings, Stored
from gossamer.mesh.extensions.consensus.raft.machine import Raft
from gossamer.mesh.extensions.consensus.raft.wire import (
    Append,
    Appended,
    Config,
    HardState,
    LogEntry,
    Message,
    PreVote,
    RequestPreVote,
    RequestVote,
    Snapshot,
    SnapshotPart,
    TimeoutNow,
    Vote,
)

pytestmark = pytest.mark.pure

A, B, C, D, E, LEARNER = b"a", b"b", b"c", b"d", b"e", b"l"
THREE = Config((A, B, C), (LEARNER,))
FIVE = Config((A, B, C, D, E), (LEARNER,))


class Server:
    """The server ``A``. Its log has entries of these ``terms`` from index 2 on."""

    def __init__(self, *terms: int, config: Config = THREE) -> None:
        entries = [LogEntry(index, term) for index, term in enumerate(terms, 2)]
        self.disk = Stored(HardState(max(terms, default=1)), Snapshot(1, 1, config), entries)
        self.now = 0
        self.reads: list[object] = []
        self.failed_reads: list[object] = []
        self.restart()

    def restart(self) -> None:
        self.raft = Raft(A, replace(self.disk, entries=[*self.disk.entries]), Settings(), Random(0), self.now)
        self.settle()

    def settle(self) -> list[tuple[bytes, Message]]:
        """Do all work, and return the messages that were sent."""
        sent = []
        while True:
            ready = self.raft.ready(self.now)
            sent += ready.messages
            self.reads += ready.reads
            self.failed_reads += ready.failed_reads
            if ready.write is None:
                return sent
            self.disk.apply(ready.write)
            self.raft.written(self.now)

    def hear(self, sender: bytes, message: Message) -> list[Message]:
        """Return what it answers."""
        self.raft.receive(sender, message, self.now)
        return [answer for receiver, answer in self.settle() if receiver == sender]

    def time_out(self) -> None:
        self.now = self.raft.deadline
        self.raft.tick(self.now)
        self.settle()

    def lead(self) -> int:
        """Win an election, and return the round of its last message."""
        self.hear(B, TimeoutNow(self.raft.term))
        answers = [each for voter in self.raft.config.voters[1:] for each in self.hear(voter, Vote(self.raft.term))]
        assert self.raft.role is Role.LEADER
        return answers[-1].round


def test_it_votes_only_for_a_log_that_is_at_least_as_new_as_its_own() -> None:
    for last_term, last_index in product((2, 3, 4), (2, 3, 4)):
        is_new_enough = last_term > 3 or (last_term == 3 and last_index >= 3)
        server = Server(2, 3)
        assert server.hear(B, RequestPreVote(5, last_index, last_term))[0].is_granted == is_new_enough
        assert server.disk.state == HardState(3)
        assert server.hear(B, RequestVote(5, last_index, last_term)) == [Vote(5)] * is_new_enough


@pytest.mark.parametrize("event", ["nothing", "restart", "leader", "timeout"])
@pytest.mark.parametrize("first", [A, B])
def test_nothing_frees_its_vote_within_a_term(first: bytes, event: str) -> None:
    server = Server()
    server.hear(B, TimeoutNow(1) if first == A else RequestVote(2, 1, 1))
    if event == "restart":
        server.restart()
    elif event == "leader":
        server.hear(B, Append(2, 1, 1, 1, 1, 0))
    elif event == "timeout":
        server.time_out()
    assert server.hear(C, RequestVote(2, 9, 1, True)) == []
    assert server.hear(C, RequestVote(3, 9, 1, True)) == [Vote(3)]


def test_only_votes_of_distinct_voters_for_this_very_election_count() -> None:
    server = Server(config=FIVE)
    server.time_out()
    for sender, term in ((B, 2), (B, 2), (LEARNER, 2), (C, 1), (D, 3)):
        server.hear(sender, PreVote(term, True))
    server.hear(E, Vote(1))
    assert server.raft.role is Role.PRE_CANDIDATE
    server.hear(C, PreVote(2, True))
    for sender, message in ((D, Vote(2)), (D, Vote(2)), (LEARNER, Vote(2)), (E, Vote(1)), (E, PreVote(3, True))):
        server.hear(sender, message)
    assert server.raft.role is Role.CANDIDATE
    server.hear(B, TimeoutNow(2))
    server.hear(E, Vote(3))
    assert server.raft.role is Role.CANDIDATE
    server.hear(B, Vote(3))
    assert server.raft.role is Role.LEADER


def test_a_candidate_that_hears_the_winner_counts_no_further_vote() -> None:
    server = Server()
    server.hear(B, TimeoutNow(1))
    server.hear(B, Append(2, 1, 1, 1, 1, 0))
    server.hear(C, Vote(2))
    assert (server.raft.role, server.raft.leader) == (Role.FOLLOWER, B)


def test_a_learner_begins_no_election() -> None:
    server = Server(config=Config((B,), (A,)))
    server.time_out()
    server.hear(B, TimeoutNow(1))
    assert (server.raft.role, server.raft.term) == (Role.FOLLOWER, 1)


def test_it_reports_and_commits_only_what_it_has_compared_with_the_present_leader() -> None:
    server = Server()
    assert server.hear(B, Append(2, 7, 1, 1, 1, 0, (LogEntry(2, 2), LogEntry(3, 2))))[-1] == Appended(2, 7, 3)
    assert server.hear(C, Append(3, 1, 2, 2, 3, 0))[-1] == Appended(3, 1, 2)
    assert server.raft.commit == 2
    server.hear(C, Append(3, 1, 1, 1, 1, 0, (LogEntry(2, 2),)))  # late
    assert (server.raft.commit, server.raft.log.last_index) == (2, 3)


@pytest.mark.parametrize(
    "message",
    [Append(3, 1, 1, 1, 1, 0, (LogEntry(2, 3),)), SnapshotPart(3, 1, Snapshot(2, 3, THREE), 0, 0)],
    ids=["entry", "snapshot"],
)
def test_what_replaces_its_entries_is_reported_only_from_the_disk(message: Message) -> None:
    server = Server(2, 2)
    server.hear(C, Append(3, 1, 1, 1, 1, 0))
    server.raft.receive(C, message, 0)
    ready = server.raft.ready(0)
    assert all(answer.match < 2 for _, answer in ready.messages)
    server.disk.apply(ready.write)
    server.raft.written(0)
    assert server.settle() == [(C, Appended(3, 1, 2))]
    server.restart()
    assert (server.raft.log.last_index, server.raft.log.last_term) == (2, 3)


def test_a_snapshot_of_what_it_has_removes_no_later_entry() -> None:
    server = Server(2, 2, 2)
    server.hear(B, SnapshotPart(2, 1, Snapshot(3, 2, THREE), 0, 0))
    assert (server.raft.commit, server.raft.log.last_index) == (3, 4)


def test_a_snapshot_is_not_mixed_from_two_leaders_or_two_snapshots() -> None:
    server = Server()
    for term, index, data, offset in (
        (2, 9, b"xx", 0),
        (3, 8, b"yy", 0),
        (3, 9, b"zz", 2),
        (3, 9, b"ab", 0),
        (3, 8, b"yy", 2),
        (3, 9, b"bc", 1),
        (3, 9, b"d", 3),
    ):
        assert server.disk.snapshot.index == 1
        server.hear(B, SnapshotPart(term, 1, Snapshot(index, 2, THREE, data), offset, 4))
    assert server.disk.snapshot == Snapshot(9, 2, THREE, b"abcd")


def test_its_own_snapshot_covers_what_was_applied_and_the_rest_stays_on_disk() -> None:
    server = Server(2, 3, 3)
    server.hear(B, Append(3, 1, 4, 3, 2, 0))
    server.raft.receive(B, Append(3, 1, 4, 3, 3, 0), 0)  # committed, but not applied yet
    server.raft.compact(b"state")
    server.settle()
    assert (server.disk.snapshot, server.disk.entries) == (
        Snapshot(2, 2, THREE, b"state"),
        [LogEntry(3, 3), LogEntry(4, 3)],
    )


@pytest.mark.parametrize("size", [2, 3, 4, 5])
def test_a_commit_and_a_read_need_more_than_half_of_the_voters(size: int) -> None:
    voters = FIVE.voters[:size]
    for answering in (each for count in range(size) for each in combinations(voters[1:], count)):
        server = Server(config=Config(voters, (LEARNER,)))
        round = server.lead()
        server.raft.read("read")
        server.settle()
        for sender in (LEARNER, *answering, *answering):
            server.hear(sender, Appended(2, round + 1, 2))
        has_majority = 2 * (len(answering) + 1) > size
        assert (server.raft.commit == 2, server.reads == ["read"]) == (has_majority, has_majority)


def test_a_read_waits_for_a_round_that_began_after_it_and_fails_with_the_leadership() -> None:
    server = Server()
    round = server.lead()
    server.hear(B, Appended(2, round, 2))
    for read in ("first", "second"):
        server.raft.read(read)
        server.settle()
    for message in (Appended(2, round, 2), Appended(1, round + 2, 2), Appended(2, round + 3, 2)):
        server.hear(B, message)
    assert server.reads == []
    server.hear(B, Appended(2, round + 1, 2))
    server.hear(B, Appended(3, 0, 0))
    assert (server.reads, server.failed_reads, server.raft.role) == (["first"], ["second"], Role.FOLLOWER)


def test_a_leader_that_is_elected_again_forgets_what_its_followers_had() -> None:
    server = Server(config=FIVE)
    round = server.lead()
    server.raft.propose(b"x")
    server.raft.propose(b"y")
    server.hear(B, Appended(2, round, 4))
    server.hear(C, Append(3, 1, 1, 1, 1, 0, (LogEntry(2, 3),)))
    round = server.lead()
    server.hear(C, Appended(4, round, 3))
    assert server.raft.commit == 1
    server.hear(D, Appended(4, round, 3))
    assert server.raft.commit == 3


def test_a_change_is_of_one_voter_and_is_committed_by_the_new_voters() -> None:
    server = Server()
    round = server.lead()
    server.hear(B, Appended(2, round, 2))
    for voters in ((A, B, D), (A,), (A, B, C, D, E), (A, B, C, C)):
        with pytest.raises(ValueError, match="only"):
            server.raft.change(Config(voters), 0)
    index = server.raft.change(Config((B, C)), 0)
    with pytest.raises(Busy):
        server.raft.propose(b"x")
    server.hear(B, Appended(2, round, index))
    assert server.raft.commit < index
    server.hear(C, Appended(2, round, index))
    assert (server.raft.commit, server.raft.role) == (index, Role.FOLLOWER)
