"""One Raft server: elections, replication, reads and changes of the configuration.

The shell calls any of the methods, then ``ready``, and does what that returns. Calling ``ready`` once after many
inputs puts their entries into one write and one message. It calls ``tick`` at ``deadline``. Times are nanoseconds of a
monotonic clock.
"""

from collections import deque
from collections.abc import Callable
from operator import attrgetter
from random import Random
from typing import assert_never

from gossamer.mesh.extensions.consensus.raft.interface import (
    Busy,
    Diverged,
    NotLeader,
    Ready,
    Role,
    Settings,
    Stored,
    Write,
)
from gossamer.mesh.extensions.consensus.raft.log import Log
from gossamer.mesh.extensions.consensus.raft.progress import Progress
from gossamer.mesh.extensions.consensus.raft.wire import (
    Append,
    Appended,
    Config,
    HardState,
    LogEntry,
    Message,
    PartReceived,
    PreVote,
    Rejected,
    RequestPreVote,
    RequestVote,
    ServerId,
    Snapshot,
    SnapshotPart,
    TimeoutNow,
    Vote,
)


class Raft:
    """One Raft server. The shell may read its public attributes, and changes none.

    After a start, the first ``Ready`` has the stored snapshot and the entries that are known to be committed.
    """

    def __init__(self, me: ServerId, stored: Stored, settings: Settings, rng: Random, now: int) -> None:
        self.me = me
        self.settings = settings
        self._rng = rng
        self.log = Log(stored.snapshot, stored.entries)
        self.term = max(stored.state.term, stored.snapshot.term)
        self.voted_for = stored.state.voted_for
        self.commit = max(stored.state.commit, stored.snapshot.index)
        self.applied = 0  # what `ready` has returned so far
        self.role = Role.FOLLOWER
        self.leader: ServerId | None = None
        self.has_lost_data = False
        """The leader has proved that this server forgot entries. It takes no part any more, and needs a new id."""

        self._outbox: list[tuple[ServerId, Message]] = []
        self._held: list[tuple[ServerId, Message]] = []  # until the term and the vote are on disk
        self._durable_vote = (self.term, self.voted_for)
        self._write: Write | None = None

        # State of a follower or candidate.
        self._election_at = now if self.config.voters == (me,) else now + self._election_timeout()
        self._heard_at = now  # from the leader
        self._hurry_until = now
        self._votes: set[ServerId] = set()
        self._verified = 0  # up to here the log is known to equal that of this term's leader
        self._leader_round = 0
        self._answered = (0, 0)  # the round and match of the last `Appended`
        self._incoming: tuple[int, bytearray] | None = None  # the index of a snapshot, and its bytes so far

        # State of a leader.
        self.followers: dict[ServerId, Progress] = {}
        self.successor: ServerId | None = None
        self._transfer_until = now
        self._term_start = 0  # the index of its first entry
        self._heartbeat_at = now
        self._announce_at: int | None = None  # when followers receive the commit index at the latest
        self._round = 0
        self._needs_round = False
        self._reads: deque[tuple[int, object]] = deque()  # the round that a majority must answer, and the token
        self._failed_reads: list[object] = []

    @property
    def config(self) -> Config:
        """The newest configuration in the log. It applies whether it is committed or not (section 4.1)."""
        return self.log.config

    @property
    def is_established(self) -> bool:
        """Whether this is a leader that has committed an entry of its term, and so knows all that is committed."""
        return self.role is Role.LEADER and self.commit >= self._term_start

    @property
    def deadline(self) -> int:
        """When to call ``tick``. An earlier call does no harm, so a timer need only be moved if this is sooner."""
        if self.role is not Role.LEADER:
            return self._election_at
        return self._heartbeat_at if self._announce_at is None else min(self._heartbeat_at, self._announce_at)

    # What the shell asks for

    def propose(self, data: bytes) -> int:
        """Append a command, and return its index. Raises ``NotLeader`` or ``Busy``.

        It has taken effect if the entry that is committed at this index has the current term.
        """
        self._check_accepts_entries()
        if self.log.bytes_between(self.commit, self.log.last_index) >= self.settings.uncommitted_bytes_max:
            raise Busy("too many log entries are waiting to be committed")
        return self._append(data)

    def change(self, config: Config, now: int) -> int:
        """Append a configuration that adds or removes at most one voter, and return its index.

        Raises ``NotLeader``, ``Busy`` or ``ValueError``. Add a server as a learner first, and make it a voter when it
        has caught up: a majority of the new voters is needed at once.
        """
        self._check_accepts_entries()
        # Any majority of the old voters then shares a server with any majority of the new ones.
        if len(set(config.voters) ^ set(self.config.voters)) > 1:
            raise ValueError("a change may add or remove only one voter: make several changes")
        if not config.voters or len(set(config.servers)) < len(config.servers):
            raise ValueError("a configuration needs a voter, and may name each server only once")
        # Otherwise two configurations that are two steps apart could both be in use.
        if self.log.config_index > self.commit:
            raise Busy("the previous membership change is not committed yet")
        # An earlier leader may have left a different change on a server that we do not know of. That one and ours are
        # two steps apart. Once a majority has an entry of our term, that server can no longer win an election. The
        # thesis lacks this rule; its author added it in 2015.
        if not self.is_established:
            raise Busy("the leader has not committed an entry of its term yet")
        index = self._append(config=config)
        self._track_followers(now)
        return index

    def read(self, token: object) -> None:
        """Begin a read (section 6.4). A later ``Ready`` has ``token``. Raises ``NotLeader`` or ``Busy``."""
        self._check_is_leader()
        if len(self._reads) >= self.settings.reads_max:
            raise Busy("too many reads wait for a majority")
        # Only answers to a round that begins after now prove that no newer leader had been elected by now.
        self._reads.append((self._round + 1, token))
        self._needs_round = True

    def transfer(self, successor: ServerId, now: int) -> None:
        """Hand the leadership to another voter (section 3.10). Raises ``NotLeader`` or ``ValueError``.

        New entries are refused meanwhile, so that it can catch up. After ``election_ns`` the leader gives up.
        """
        self._check_is_leader()
        if successor == self.me or successor not in self.config.voters:
            raise ValueError("leadership can only be transferred to another voter")
        self.successor = successor
        self._transfer_until = now + self.settings.election_ns
        self._offer_leadership()

    def best_successor(self) -> ServerId | None:
        """The other voter that has most of this leader's log, and among equals the one that answered last."""
        others = [each for each in self.followers if each in self.config.voters]
        return max(others, key=lambda each: (self.followers[each].match, self.followers[each].round), default=None)

    def compact(self, data: bytes) -> None:
        """Replace the entries up to ``applied`` with ``data``, the state of the state machine after them."""
        if self.applied > self.log.snapshot.index:
            self.log.compact(self.applied, data, self.settings.trailing_bytes_max)

    def peer_ended(self, peer: ServerId, now: int) -> None:
        """The process of ``peer`` seems to have ended. If it was the leader, elect another without the usual wait.

        A false report does no harm: voters that still hear the leader refuse the pre-vote.
        """
        if peer != self.leader or peer == self.me:
            return
        self.leader = None
        self._hurry_until = now + self.settings.election_ns
        # All voters notice at the same moment. They take turns, so that the votes do not split.
        turn = sum(each < self.me for each in self.config.voters if each != peer)
        self._election_at = now + turn * self.settings.takeover_ns

    def tick(self, now: int) -> None:
        if self.role is Role.LEADER:
            if now >= self._heartbeat_at:
                self._on_heartbeat_due(now)
        elif now >= self._election_at:
            self._election_at = now + self._election_timeout()
            self.leader = None
            if self._may_campaign():
                self._begin_pre_vote(now)

    def written(self, now: int) -> None:
        """The last ``Write`` is on disk. If a write fails, stop the server instead."""
        assert self._write is not None, "no write is under way"
        self._durable_vote = (self._write.state.term, self._write.state.voted_for)
        self._write = None
        self.log.end_write()
        if self.role is Role.LEADER:
            self._advance_commit(now)

    def ready(self, now: int) -> Ready:
        """Return all that there is to do, once."""
        if self._held and self._is_vote_durable():
            self._release_held(now)
        reads: list[object] = []
        if self.role is Role.LEADER:
            self._replicate(now)
            reads = self._confirmed_reads()
        elif self.leader is not None:
            self._acknowledge(self.leader)

        write = None
        if self._write is None and (self.log.has_unwritten or not self._is_vote_durable()):
            write = self._write = self.log.begin_write(HardState(self.term, self.voted_for, self.commit))

        snapshot = None
        if self.applied < self.log.snapshot.index:
            snapshot = self.log.snapshot
            self.applied = snapshot.index
        # A committed entry is on the disks of a majority, so it need not be on ours.
        committed = self.log.between(self.applied, self.commit)
        self.applied = self.commit

        ready = Ready(self._outbox, write, snapshot, committed, reads, self._failed_reads)
        self._outbox = []
        self._failed_reads = []
        return ready

    def receive(self, sender: ServerId, message: Message, now: int) -> None:
        """Handle a message of another server of this group. Raises ``Diverged``.

        The sender need not be in the configuration, since ours may be out of date (section 4.1).
        """
        if self.has_lost_data or not self._accept_term(sender, message, now):
            return
        match message:
            case Append():
                self._hear_leader(sender, message.round, now)
                self._on_append(sender, message)
            case Appended() | Rejected() | PartReceived():
                self._on_answer(sender, message, now)
            case SnapshotPart():
                self._hear_leader(sender, message.round, now)
                self._on_snapshot_part(sender, message)
            case RequestPreVote():
                self._on_request_pre_vote(sender, message, now)
            case PreVote():
                if self.role is Role.PRE_CANDIDATE and message.is_granted and message.term == self.term + 1:
                    self._count_vote(sender, now)
            case RequestVote():
                self._on_request_vote(sender, message, now)
            case Vote():
                if self.role is Role.CANDIDATE:
                    self._count_vote(sender, now)
            case TimeoutNow():
                if self.role is not Role.LEADER and self._may_campaign():
                    self._begin_election(now, is_transfer=True)
            case _:
                assert_never(message)

    # Terms

    def _accept_term(self, sender: ServerId, message: Message, now: int) -> bool:
        """Enter the message's term if it is newer. Returns whether to handle the message."""
        if isinstance(message, RequestPreVote) or (isinstance(message, PreVote) and message.is_granted):
            return True  # its term has not begun
        if message.term < self.term:
            if isinstance(message, Append | SnapshotPart):
                self._outbox.append((sender, Appended(self.term, 0, 0)))  # the old leader steps down
            return False
        if message.term > self.term:
            # A server that was removed or partitioned must not depose a leader that works (section 4.2.3).
            if isinstance(message, RequestVote) and not message.is_transfer and self._has_live_leader(now):
                return False
            if self.role is Role.LEADER and sender not in self.followers and isinstance(message, Appended | PreVote):
                return False
            self._enter_term(message.term, now)
        return True

    def _enter_term(self, term: int, now: int) -> None:
        self._become_follower(now)
        self.term = term
        self.voted_for = None
        self._held.clear()
        self._verified = 0
        self._leader_round = 0
        self._answered = (0, 0)
        self._incoming = None

    def _become_follower(self, now: int) -> None:
        # Only a leader's timer starts again. A candidate that cannot win must not delay the ones that can.
        if self.role is Role.LEADER:
            self._election_at = now + self._election_timeout()
            self._failed_reads += [token for _, token in self._reads]
            self._reads.clear()
            self.followers = {}
            self.successor = None
            self._announce_at = None
        self.role = Role.FOLLOWER
        self.leader = None

    def _is_vote_durable(self) -> bool:
        return self._durable_vote == (self.term, self.voted_for)

    def _release_held(self, now: int) -> None:
        held = self._held
        self._held = []
        for receiver, message in held:
            if receiver == self.me:
                self.receive(receiver, message, now)
            else:
                self._outbox.append((receiver, message))

    # Elections

    def _election_timeout(self) -> int:
        return self._rng.randrange(self.settings.election_ns, 2 * self.settings.election_ns)

    def _has_live_leader(self, now: int) -> bool:
        return self.role is Role.LEADER or (
            self.leader is not None and now - self._heard_at < self.settings.election_ns
        )

    def _may_campaign(self) -> bool:
        # Until its removal is committed, a voter may be the only one whose log can win (section 4.2.2).
        is_voter = self.me in self.config.voters or self.me in self.log.config_at(self.commit).voters
        return is_voter and not self.has_lost_data

    def _other_voters(self) -> list[ServerId]:
        return [each for each in self.config.voters if each != self.me]

    def _begin_pre_vote(self, now: int) -> None:
        """Ask before raising the term, so that a server that cannot win disturbs no other (section 9.6)."""
        self.role = Role.PRE_CANDIDATE
        self._votes = set()
        if now < self._hurry_until:  # the others may not have noticed the leader's end yet
            self._election_at = now + len(self.config.voters) * self.settings.takeover_ns
        request = RequestPreVote(self.term + 1, self.log.last_index, self.log.last_term)
        self._outbox += [(each, request) for each in self._other_voters()]
        self._count_vote(self.me, now)

    def _begin_election(self, now: int, *, is_transfer: bool = False) -> None:
        self._enter_term(self.term + 1, now)
        self.role = Role.CANDIDATE
        self.voted_for = self.me
        self._votes = set()
        self._election_at = now + self._election_timeout()
        # The requests wait for the disk. Otherwise we could crash, campaign for the same term with a shorter log, and
        # count votes that were given for the longer one.
        request = RequestVote(self.term, self.log.last_index, self.log.last_term, is_transfer)
        self._held += [(each, request) for each in self._other_voters()]
        self._held.append((self.me, Vote(self.term)))

    def _is_up_to_date(self, request: RequestPreVote | RequestVote) -> bool:
        # A committed entry is on a majority, so on one of the winner's voters. That one votes only for a log that has
        # all its committed entries (section 3.6.1).
        return (request.last_term, request.last_index) >= (self.log.last_term, self.log.last_index)

    def _on_request_pre_vote(self, sender: ServerId, request: RequestPreVote, now: int) -> None:
        if request.term <= self.term or self._has_live_leader(now) or not self._is_up_to_date(request):
            self._outbox.append((sender, PreVote(self.term, False)))
            return
        self._outbox.append((sender, PreVote(request.term, True)))
        # Give the sender time to win. Of two that ask at once, the one with the higher id withdraws.
        self._election_at = max(self._election_at, now + self.settings.heartbeat_ns)
        if self.role is Role.PRE_CANDIDATE and sender < self.me:
            self._become_follower(now)

    def _on_request_vote(self, sender: ServerId, request: RequestVote, now: int) -> None:
        # One vote in a term, and any two majorities share a voter: so a term has at most one leader. A learner votes
        # too, since it may not know yet that it has become a voter.
        if self.voted_for in (None, sender) and self._is_up_to_date(request):
            self.voted_for = sender
            self._election_at = now + self._election_timeout()
            if self.role is Role.PRE_CANDIDATE:
                self._become_follower(now)
            if not self._held:
                self._held.append((sender, Vote(self.term)))  # a vote that a crash erases could be given twice

    def _count_vote(self, voter: ServerId, now: int) -> None:
        self._votes.add(voter)
        if 2 * len(self._votes.intersection(self.config.voters)) <= len(self.config.voters):
            return
        if self.role is Role.PRE_CANDIDATE:
            self._begin_election(now)
        else:
            self._become_leader(now)

    def _become_leader(self, now: int) -> None:
        self.role = Role.LEADER
        self.leader = self.me
        self._track_followers(now)
        self._term_start = self._append()  # committing it commits all entries of earlier terms
        self._heartbeat_at = now + self.settings.heartbeat_ns
        self._needs_round = True

    # The follower

    def _hear_leader(self, leader: ServerId, round: int, now: int) -> None:
        self._become_follower(now)
        self._election_at = now + self._election_timeout()
        self.leader = leader
        self._heard_at = now
        self._leader_round = max(self._leader_round, round)

    def _on_append(self, leader: ServerId, message: Append) -> None:
        log = self.log
        # Entries with the same index and term have the same log before them (section 3.5). Those before our base are
        # committed, so every leader that we still accept has them.
        is_match = message.prev_index < log.base or log.term_at(message.prev_index) == message.prev_term
        # No leader of this or an earlier term removes what we have reported to this one. So the disk has lost it.
        if message.match > log.last_index or (not is_match and message.prev_index <= message.match):
            self.has_lost_data = True
            self.leader = None
            self._held.clear()
            return
        if not is_match:
            self._check_uncommitted(message.prev_index)
            index = log.last_up_to(message.prev_index - 1, message.prev_term)
            self._outbox.append((leader, Rejected(self.term, message.round, index, log.term_at(index) or 0)))
            return
        for position, entry in enumerate(message.entries):
            # Only a conflict removes entries. A late message must not remove newer ones that we have acknowledged.
            if entry.index > log.base and log.term_at(entry.index) != entry.term:
                if entry.index <= log.last_index:
                    self._check_uncommitted(entry.index)
                    log.truncate(entry.index - 1)
                log.extend(message.entries[position:])
                break
        self._verify(message.prev_index + len(message.entries), message.commit)

    def _check_uncommitted(self, index: int) -> None:
        if index <= self.commit:
            raise Diverged(f"the leader of term {self.term} does not have the committed entry {index}")

    def _verify(self, index: int, commit: int) -> None:
        self._verified = max(self._verified, index)
        # Beyond `_verified` our log may still have entries of an old leader, which this one has not committed.
        self.commit = max(self.commit, min(commit, self._verified))

    def _on_snapshot_part(self, leader: ServerId, message: SnapshotPart) -> None:
        part = message.part
        # If we have its last entry we need no snapshot, and must keep the entries after it: we may have reported them.
        if part.index <= self.commit or self.log.term_at(part.index) == part.term:
            self._verify(part.index, part.index)
            return
        if self._incoming is None or self._incoming[0] < part.index:
            self._incoming = (part.index, bytearray())
        index, data = self._incoming
        if index != part.index:
            return  # a late part of an older snapshot
        has_gap = message.offset > len(data)
        if not has_gap:
            data += part.data[len(data) - message.offset :]
        if len(data) < message.size:
            self._outbox.append((leader, PartReceived(self.term, message.round, index, len(data), has_gap)))
            return
        # Our log ends before a committed entry or conflicts with it, so none of our entries after it can be committed.
        self.log.replace(Snapshot(index, part.term, part.config, bytes(data)), self.commit)
        self._incoming = None
        self._verify(index, index)

    def _acknowledge(self, leader: ServerId) -> None:
        # The leader counts what we report as stored. The term must be stored too: without it, an older leader could
        # replace these entries after a crash. A new round is answered at once, since that needs nothing from the disk.
        match = min(self._verified, self.log.durable) if self._durable_vote[0] == self.term else 0
        if (self._leader_round, match) != self._answered:
            self._answered = (self._leader_round, match)
            self._outbox.append((leader, Appended(self.term, self._leader_round, match)))

    # The leader

    def _check_is_leader(self) -> None:
        if self.role is not Role.LEADER:
            raise NotLeader(self.leader)

    def _check_accepts_entries(self) -> None:
        self._check_is_leader()
        if self.successor is not None or self.me not in self.config.voters:
            raise Busy("the leadership is being handed over")

    def _append(self, data: bytes = b"", config: Config | None = None) -> int:
        self.log.extend((LogEntry(self.log.last_index + 1, self.term, data, config),))
        return self.log.last_index

    def _track_followers(self, now: int) -> None:
        """Send to the servers of the configuration, and to removed ones until their removal is committed."""
        self.followers = {
            each: self.followers.get(each) or Progress(self.term, self.log, self.settings, now)
            for each in (*self.config.servers, *self.log.config_at(self.commit).servers)
            if each != self.me
        }

    def _of_majority(self, value: Callable[[Progress], int], own: int) -> int:
        """The highest value that a majority of the voters has reached. A leader that was removed does not count."""
        values = sorted([own if each == self.me else value(self.followers[each]) for each in self.config.voters])
        return values[(len(values) - 1) // 2]

    def _on_heartbeat_due(self, now: int) -> None:
        # A leader that can send but not receive would keep its followers from electing another (section 6.2).
        if now - self._of_majority(attrgetter("heard_at"), now) > 2 * self.settings.election_ns:
            self._become_follower(now)
            return
        if now >= self._transfer_until:
            self.successor = None
        self._heartbeat_at = now + self.settings.heartbeat_ns
        self._needs_round = True

    def _replicate(self, now: int) -> None:
        # Entries are sent while they are written here. That is safe, since we count ourselves only for what is on our
        # disk, and cannot lead this term again after a crash (section 10.2.1).
        is_new_round = self._needs_round
        self._needs_round = False
        self._round += is_new_round
        is_due = self._announce_at is not None and now >= self._announce_at
        is_announced = True
        for server, progress in self.followers.items():
            at_least_one = is_new_round or (is_due and progress.commit_sent < self.commit)
            for message in progress.messages(self._round, self.commit, at_least_one=at_least_one):
                self._outbox.append((server, message))
            is_announced &= progress.commit_sent == self.commit
        if is_due or is_announced:
            self._announce_at = None

    def _on_answer(self, sender: ServerId, message: Appended | Rejected | PartReceived, now: int) -> None:
        progress = self.followers.get(sender)
        if progress is None or message.round > self._round:
            return
        progress.heard_at = now
        progress.round = max(progress.round, message.round)
        if isinstance(message, Rejected):
            self._needs_round |= progress.on_rejected(message, self._round + 1)
        elif isinstance(message, PartReceived):
            self._needs_round |= progress.on_part_received(message, self._round + 1)
        elif message.match <= self.log.last_index:
            progress.on_appended(message.match)
            if sender == self.successor:
                self._offer_leadership()
            self._advance_commit(now)

    def _advance_commit(self, now: int) -> None:
        index = self._of_majority(attrgetter("match"), self.log.durable)
        # An entry of an earlier term can still be replaced although a majority has it: a server whose last entry has
        # a term between that one and ours can win. It cannot once a majority has an entry of our term (section 3.6.2).
        if index <= self.commit or index < self._term_start:
            return
        has_changed = self.commit < self.log.config_index <= index
        self.commit = index
        if self._announce_at is None:
            self._announce_at = now + self.settings.commit_delay_ns
        if has_changed:
            self._on_change_committed(now)

    def _on_change_committed(self, now: int) -> None:
        self._announce_at = now
        self._replicate(now)  # the last message to a server that was removed
        self._track_followers(now)
        if self.me not in self.config.voters:
            if (successor := self.best_successor()) is not None:
                self._outbox.append((successor, TimeoutNow(self.term)))
            self._become_follower(now)

    def _offer_leadership(self) -> None:
        # This only begins an election early, and the usual rules decide it. No read relies on a lease of the leader.
        progress = None if self.successor is None else self.followers.get(self.successor)
        if self.successor is not None and progress is not None and progress.match == self.log.last_index:
            self._outbox.append((self.successor, TimeoutNow(self.term)))

    def _confirmed_reads(self) -> list[object]:
        # Before it is established, the leader's commit index may be behind what an earlier leader has acknowledged.
        if not self._reads or not self.is_established:
            return []
        answered = self._of_majority(attrgetter("round"), self._round)
        tokens = []
        while self._reads and self._reads[0][0] <= answered:
            tokens.append(self._reads.popleft()[1])
        return tokens
