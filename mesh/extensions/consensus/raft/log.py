"""The log of one server in memory: its snapshot, entries and configurations, and how much of it is on disk."""

from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter

from gossamer.mesh.extensions.consensus.raft.interface import Write
from gossamer.mesh.extensions.consensus.raft.wire import Config, HardState, LogEntry, Snapshot

ENTRY_OVERHEAD_BYTES = 32  # at most, of an encoded command beside its data


class Log:
    """The entries after ``base``. The snapshot covers those up to ``base``, and may cover more."""

    def __init__(self, snapshot: Snapshot, entries: Sequence[LogEntry]) -> None:
        self._begin_at(snapshot)
        self.extend(entries)
        self.durable = self.last_index  # up to here the disk has the same log
        self._writing = self.last_index  # the same, once the current write has finished
        self._has_new_snapshot = False

    def _begin_at(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self.base = self.last_index = snapshot.index
        self._base_term = snapshot.term
        self._entries: list[LogEntry] = []
        self._totals = [0]  # running sum of the sizes, from the base to each entry
        # A configuration counts from when it is in the log, and only while it is there. So this list changes wherever
        # the entries do, and also a snapshot that replaces an uncommitted configuration removes it.
        self._configs = [(snapshot.index, snapshot.config)]

    @property
    def last_term(self) -> int:
        return self._entries[-1].term if self._entries else self._base_term

    @property
    def config(self) -> Config:
        return self._configs[-1][1]

    @property
    def config_index(self) -> int:
        return self._configs[-1][0]

    def config_at(self, index: int) -> Config:
        """The configuration after the entry ``index``, which is not before the snapshot."""
        return next(config for since, config in reversed(self._configs) if since <= index)

    def term_at(self, index: int) -> int | None:
        """``None`` before the base and after the end."""
        if self.base < index <= self.last_index:
            return self._entries[index - self.base - 1].term
        return self._base_term if index == self.base else None

    def last_up_to(self, index: int, term: int) -> int:
        """The last entry up to ``index`` whose term is at most ``term``. Before the base if none is held."""
        if index < self.base or term < self._base_term:
            return max(0, min(index, self.base - 1))
        return min(index, self.base + bisect_right(self._entries, term, key=attrgetter("term")))

    def between(self, after: int, last: int) -> list[LogEntry]:
        return self._entries[after - self.base : last - self.base]

    def bytes_between(self, after: int, last: int) -> int:
        return self._totals[last - self.base] - self._totals[max(0, after - self.base)]

    def batch(self, after: int, bytes_max: int) -> list[LogEntry]:
        """As many entries as fit into ``bytes_max``, but at least one."""
        fitting = bisect_right(self._totals, self._totals[after - self.base] + bytes_max) - 1
        return self.between(after, max(after + 1, self.base + fitting))

    def extend(self, entries: Sequence[LogEntry]) -> None:
        for entry in entries:
            size = ENTRY_OVERHEAD_BYTES + len(entry.data)
            if (config := entry.config) is not None:
                self._configs.append((entry.index, config))
                size += len(config.context) + sum(len(each) + 2 for each in config.servers)
            self._totals.append(self._totals[-1] + size)
        self._entries += entries
        self.last_index += len(entries)

    def truncate(self, last: int) -> None:
        """Remove the entries after ``last``. The caller adds others, whose write removes them from the disk."""
        del self._entries[last - self.base :], self._totals[last - self.base + 1 :]
        self._configs = [each for each in self._configs if each[0] <= last]
        self.last_index = last
        self._differ_after(last)

    def replace(self, snapshot: Snapshot, commit: int) -> None:
        """Replace everything with a leader's snapshot. The old log agrees with it at least up to ``commit``."""
        self._begin_at(snapshot)
        self._differ_after(commit)
        self._has_new_snapshot = True

    def _differ_after(self, index: int) -> None:
        # The write that is under way has the old entries too, so its end must not count for the new ones.
        self.durable = min(self.durable, index)
        self._writing = min(self._writing, index)

    def compact(self, index: int, data: bytes, trailing_bytes_max: int) -> None:
        """Make ``data`` the snapshot at ``index``, and drop the entries before it except for the newest."""
        term = self.term_at(index)
        assert term is not None
        self.snapshot = Snapshot(index, term, self.config_at(index), data)
        self._configs = [(index, self.snapshot.config), *(each for each in self._configs if each[0] > index)]
        self._has_new_snapshot = True
        count = bisect_right(self._totals, self._totals[index - self.base] - trailing_bytes_max - 1)
        if count:
            self._base_term = self._entries[count - 1].term
            self.base += count
            del self._entries[:count], self._totals[:count]

    @property
    def has_unwritten(self) -> bool:
        return self._has_new_snapshot or self._writing < self.last_index

    def begin_write(self, state: HardState) -> Write:
        if self._has_new_snapshot:
            write = Write(state, self.snapshot, self.between(self.snapshot.index, self.last_index))
        else:
            write = Write(state, None, self.between(self._writing, self.last_index))
        self._writing = self.last_index
        self._has_new_snapshot = False
        return write

    def end_write(self) -> None:
        self.durable = self._writing
