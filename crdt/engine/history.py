"""The changes that a document keeps, for replicas that lack some of them."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Sequence

from crdt.core.errors import HistoryCut
from crdt.engine.change import Change, name_of


class History:
    """Changes by actor, each with its place in the order they were applied in, which is a causal one.

    Unbounded by itself: ``cut`` is what bounds it. Cost: append O(1), find O(log n), ``since`` O(what it returns). A
    change that was read from bytes is kept as these, and read again when somebody asks for it.
    """

    __slots__ = ("_cut", "_kept", "_next", "fresh")

    def __init__(self) -> None:
        self._kept: dict[
            str, tuple[list[int], list[Change | bytes], list[int]]
        ] = {}  # first sequences, changes, places
        self._cut: dict[str, int] = {}
        self._next = 0
        self.fresh: list[Change | bytes] = []  # appended, and not yet in ``_kept``

    def append(self, change: Change) -> None:
        source = change.source
        self.fresh.append(source if type(source) is bytes else change)

    def extend(self, run: Sequence[Change]) -> None:
        self.fresh += [change.source if type(change.source) is bytes else change for change in run]

    def weight(self) -> tuple[int, int]:
        """How many changes are kept, and their bytes."""
        every = [
            len(change) if type(change) is bytes else change.size  # type: ignore[union-attr]
            for _, changes, _ in self._index().values()
            for change in changes
        ]
        return len(every), sum(every)

    def find(self, actor: str, seq: int) -> Change | None:
        """The kept change that starts at ``seq``."""
        firsts, changes, _ = self._index().get(actor, ([], [], []))
        at = bisect_left(firsts, seq)
        return _read(changes, at) if at < len(firsts) and firsts[at] == seq else None

    def since(self, clock: Mapping[str, int]) -> list[Change]:
        """What ``clock`` lacks, in causal order. Raises ``HistoryCut``."""
        for actor, count in self._cut.items():
            if clock.get(actor, 0) < count:
                raise HistoryCut(f"changes of {actor} up to {count} were folded into state: send a snapshot")
        wanted: list[tuple[int, Change]] = []
        for actor, (firsts, changes, places) in self._index().items():
            have = clock.get(actor, 0)
            at = _first_beyond(
                firsts, changes, have
            )  # of one that was seen in part, which no document of ours would say
            wanted += [(places[each], _read(changes, each)) for each in range(at, len(changes))]
        wanted.sort(key=lambda each: each[0])
        return [change for _, change in wanted]

    def cut(self, clock: Mapping[str, int]) -> None:
        """Forget the changes ``clock`` has seen whole."""
        every = self._index()
        for actor, count in clock.items():
            kept = every.get(actor)
            if kept is None:
                continue
            firsts, changes, places = kept
            at = _first_beyond(firsts, changes, count)
            if at:
                self._cut[actor] = _read(changes, at - 1).last
                del firsts[:at], changes[:at], places[:at]

    def skip(self, clock: Mapping[str, int]) -> None:
        """Note that state was joined up to ``clock`` without the changes that led there."""
        every = self._index()
        for actor, count in clock.items():
            every.pop(actor, None)
            self._cut[actor] = count

    def _index(self) -> dict[str, tuple[list[int], list[Change | bytes], list[int]]]:
        """What is kept, with all that is fresh in its place."""
        fresh = self.fresh
        if fresh:
            self.fresh = []
            for change in fresh:
                actor, seq = name_of(change) if type(change) is bytes else (change.actor, change.seq)  # type: ignore[union-attr]
                firsts, changes, places = self._kept.setdefault(actor, ([], [], []))
                firsts.append(seq)
                changes.append(change)
                places.append(self._next)
                self._next += 1
        return self._kept


def _read(changes: list[Change | bytes], at: int) -> Change:
    """One of them, read at need, and then kept as it is."""
    change = changes[at]
    if type(change) is bytes:
        change = changes[at] = Change.decode(change)
    return change  # type: ignore[return-value]


def _first_beyond(firsts: list[int], changes: list[Change | bytes], count: int) -> int:
    """Which is the first that ends past ``count``."""
    at = bisect_left(firsts, count + 1)
    return at - 1 if at and _read(changes, at - 1).last > count else at
