"""What a leader knows of one follower, and what it sends to it next."""

from collections.abc import Iterator

from gossamer.mesh.extensions.consensus.raft.interface import Settings
from gossamer.mesh.extensions.consensus.raft.log import Log
from gossamer.mesh.extensions.consensus.raft.wire import (
    Append,
    LogEntry,
    PartReceived,
    Rejected,
    Snapshot,
    SnapshotPart,
)


class Progress:
    """Replication to one follower. The leader pipelines entries, up to ``in_flight_bytes_max``.

    No timer repeats a message. A heartbeat names the end of what was sent, so a follower that has missed something
    rejects it, and the leader goes back. The same holds for the parts of a snapshot.
    """

    def __init__(self, term: int, log: Log, settings: Settings, now: int) -> None:
        self._term = term
        self._log = log
        self._settings = settings
        self.match = 0  # the follower has the leader's log on disk up to here
        self.round = 0  # the newest that it has answered; 0 until it has answered in this term
        self.heard_at = now  # time of its last answer, or of when the leader began to send to it
        self.commit_sent = 0
        self._sent = log.last_index
        self._sent_from = log.last_index  # entries up to here are not in flight
        self._rewound_in = 0  # the round in which the leader last went back
        self._snapshot: Snapshot | None = None  # a newer one does not replace it, or a slow follower would never finish
        self._bytes_sent = self._bytes_received = 0

    def on_appended(self, match: int) -> None:
        self.match = max(self.match, match)  # an old answer may arrive late
        self._sent = max(self._sent, match)
        self._sent_from = max(self._sent_from, match)
        if self._snapshot is not None and match >= self._snapshot.index:
            self._snapshot = None

    def on_rejected(self, message: Rejected, next_round: int) -> bool:
        """Go back, unless the rejected message was sent before the last time. Returns whether it did."""
        if message.round < self._rewound_in or self._snapshot is not None:
            return False
        # Terms only rise along a log, so our entries with a higher term than the follower's cannot match either.
        self._sent = self._sent_from = max(self.match, self._log.last_up_to(message.index, message.index_term))
        self._rewound_in = next_round
        return True

    def on_part_received(self, message: PartReceived, next_round: int) -> bool:
        """Returns whether the leader went back."""
        if message.round < self._rewound_in or self._snapshot is None or message.index != self._snapshot.index:
            return False
        if not message.has_gap:
            self._bytes_received = max(self._bytes_received, message.size)
            return False
        self._bytes_sent = self._bytes_received = message.size
        if message.size == 0:
            self._snapshot = None  # begin again, with the newest
        self._rewound_in = next_round
        return True

    def messages(self, round: int, commit: int, *, at_least_one: bool) -> Iterator[Append | SnapshotPart]:
        log = self._log
        settings = self._settings
        if self._snapshot is None and self._sent < log.base:
            self._snapshot = log.snapshot
            self._bytes_sent = 0
            self._bytes_received = 0
            at_least_one = True  # it may have no bytes
        if (snapshot := self._snapshot) is not None:
            while self._bytes_sent < min(len(snapshot.data), self._bytes_received + settings.in_flight_bytes_max):
                at_least_one = False
                yield self._part(round, snapshot, settings.message_bytes_max)
            if at_least_one:
                yield self._part(round, snapshot, 0)
        else:
            while (
                self._sent < log.last_index
                and log.bytes_between(self._sent_from, self._sent) < settings.in_flight_bytes_max
            ):
                at_least_one = False
                yield self._append(round, commit, log.batch(self._sent, settings.message_bytes_max))
            if at_least_one:
                yield self._append(round, commit, [])

    def _append(self, round: int, commit: int, entries: list[LogEntry]) -> Append:
        prev_index = self._sent
        prev_term = self._log.term_at(prev_index)
        assert prev_term is not None
        self._sent += len(entries)
        self.commit_sent = commit
        return Append(self._term, round, prev_index, prev_term, commit, self.match, tuple(entries))

    def _part(self, round: int, snapshot: Snapshot, bytes_max: int) -> SnapshotPart:
        offset = self._bytes_sent
        part = Snapshot(snapshot.index, snapshot.term, snapshot.config, snapshot.data[offset : offset + bytes_max])
        self._bytes_sent += len(part.data)
        return SnapshotPart(self._term, round, part, offset, len(snapshot.data))
