"""Keeps the changes of a document, so that a replica that lacks a few need not be sent a whole snapshot."""

from bisect import bisect_left
from collections.abc import Mapping, Sequence

from gossamer.crdt.core.errors import HistoryCut
from gossamer.crdt.engine.change import Change, name_of


class _ActorChanges:
    """The kept changes of one actor, as parallel lists that are sorted by sequence number."""

    __slots__ = ("changes", "positions", "seqs")

    def __init__(self) -> None:
        self.seqs: list[int] = []
        self.changes: list[Change | bytes] = []
        self.positions: list[int] = []  # in the order in which all changes were applied, which is a causal one

    def change_at(self, index: int) -> Change:
        change = self.changes[index]
        if isinstance(change, bytes):
            change = Change.decode(change)
            self.changes[index] = change
        return change

    def first_beyond(self, count: int) -> int:
        """Return the index of the first change that has an operation after ``count``."""
        index = bisect_left(self.seqs, count + 1)
        if index and self.change_at(index - 1).last > count:
            return index - 1
        return index


class History:
    """The applied changes, by actor. It grows until ``trim`` is called.

    Most changes are never requested. So they are indexed only when the history is read, and one that arrived as bytes
    is kept as those, which take less memory.
    """

    __slots__ = ("_cut", "_kept", "_next_position", "fresh")

    def __init__(self) -> None:
        self.fresh: list[Change | bytes] = []  # appended, and not yet indexed
        self._kept: dict[str, _ActorChanges] = {}
        self._cut: dict[str, int] = {}  # by actor, the last operation that is no longer kept
        self._next_position = 0

    def append(self, change: Change) -> None:
        source = change.source
        self.fresh.append(source if type(source) is bytes else change)

    def extend(self, changes: Sequence[Change]) -> None:
        self.fresh += [change.source if type(change.source) is bytes else change for change in changes]

    def weight(self) -> tuple[int, int]:
        """Return the number of kept changes, and their size in bytes."""
        self._index_fresh()
        sizes = [
            len(change) if isinstance(change, bytes) else change.size
            for kept in self._kept.values()
            for change in kept.changes
        ]
        return len(sizes), sum(sizes)

    def find(self, actor: str, seq: int) -> Change | None:
        """Return the kept change that starts at ``seq``."""
        self._index_fresh()
        kept = self._kept.get(actor)
        if kept is None:
            return None
        index = bisect_left(kept.seqs, seq)
        return kept.change_at(index) if index < len(kept.seqs) and kept.seqs[index] == seq else None

    def since(self, clock: Mapping[str, int]) -> list[Change]:
        """Return the changes that ``clock`` lacks, in causal order. Raises ``HistoryCut``."""
        for actor, count in self._cut.items():
            if clock.get(actor, 0) < count:
                raise HistoryCut(f"changes of {actor} up to {count} were compacted; send a snapshot")
        self._index_fresh()
        by_position: dict[int, Change] = {}
        for actor, kept in self._kept.items():
            for index in range(kept.first_beyond(clock.get(actor, 0)), len(kept.changes)):
                by_position[kept.positions[index]] = kept.change_at(index)
        return [by_position[position] for position in sorted(by_position)]

    def trim(self, clock: Mapping[str, int]) -> None:
        """Drop the changes that ``clock`` includes completely."""
        self._index_fresh()
        for actor, count in clock.items():
            kept = self._kept.get(actor)
            if kept is None:
                continue
            end = kept.first_beyond(count)
            if end:
                self._cut[actor] = kept.change_at(end - 1).last
                del kept.seqs[:end], kept.changes[:end], kept.positions[:end]

    def skip(self, clock: Mapping[str, int]) -> None:
        """Record that a snapshot has advanced these actors. Their changes before that gap are of no use any more."""
        self._index_fresh()
        for actor, count in clock.items():
            self._kept.pop(actor, None)
            self._cut[actor] = count

    def _index_fresh(self) -> None:
        fresh = self.fresh
        self.fresh = []
        for change in fresh:
            if isinstance(change, bytes):
                actor, seq = name_of(change)
            else:
                actor = change.actor
                seq = change.seq
            if actor not in self._kept:
                self._kept[actor] = _ActorChanges()
            kept = self._kept[actor]
            kept.seqs.append(seq)
            kept.changes.append(change)
            kept.positions.append(self._next_position)
            self._next_position += 1
