"""Buffers changes that arrived before the ones they depend on.

The buffer is bounded, since a peer can send changes whose dependencies never come. A batch that would overflow it is
refused before any of it is applied, so the caller can fetch what is missing and simply repeat the call.
"""

import heapq
from collections.abc import Callable, Iterable, Mapping

from gossamer.crdt.core.errors import CausalBufferFull
from gossamer.crdt.engine.change import Change

CHANGES_MAX = 8192  # guess: two largest frames of smallest changes
BYTES_MAX = 16 << 20  # guess: sixteen largest frames
# The most passes of the dry run in ``require_capacity``. Forged timestamps could otherwise force one pass for each
# change. A batch that needs more passes may be refused although it would fit.
ROUNDS_MAX = 16


class CausalBuffer:
    """The waiting changes, each under the first actor whose operations it lacks."""

    __slots__ = ("_added", "_bytes", "_waiting", "_wanted", "_wanted_key", "held")

    def __init__(self) -> None:
        # By actor number, a heap of the count that a change waits for, its serial number, and the change.
        self._waiting: dict[int, list[tuple[int, int, Change]]] = {}
        self.held: dict[tuple[str, int], int] = {}  # the size of each waiting change, by actor and sequence number
        self._bytes = 0
        self._added = 0  # the last serial number
        self._wanted: dict[str, int] = {}  # the cached result of ``wanted``
        self._wanted_key: object = None  # the state for which that was computed

    def require_capacity(self, batch: list[Change], count: Callable[[str], int]) -> None:
        """Raise ``CausalBufferFull`` if too much of ``batch`` would wait. ``count`` reads the document's clock."""
        if len(self.held) + len(batch) <= CHANGES_MAX and self._bytes + sum(map(_size, batch)) <= BYTES_MAX:
            return
        # A large batch is fine if most of it can be applied. Find out by a dry run on a copy of the clock.
        counts: dict[str, int] = {}
        missing: dict[str, int] = {}
        left = [*batch, *(change for heap in self._waiting.values() for _, _, change in heap)]
        left.sort(key=_stamp)  # timestamps normally rise along dependencies, so one round suffices
        for _ in range(ROUNDS_MAX):
            rest: list[Change] = []
            missing.clear()
            for change in left:
                applied = counts.setdefault(change.actor, count(change.actor))
                if change.last <= applied:
                    continue
                lacking = {
                    actor: needed
                    for actor, needed in (*change.needs.items(), (change.actor, change.seq - 1))
                    if counts.setdefault(actor, count(actor)) < needed
                }
                if lacking:
                    rest.append(change)
                    for actor, needed in lacking.items():
                        missing[actor] = min(needed, missing.get(actor, needed))
                else:
                    counts[change.actor] = change.last
            if len(rest) == len(left):
                break
            left = rest
        distinct = {(change.actor, change.seq): change for change in left}
        if len(distinct) > CHANGES_MAX or sum(map(_size, distinct.values())) > BYTES_MAX:
            # Report only the dependencies that are absent, and not those that are waiting themselves.
            offered: dict[str, int] = {}
            for actor, seq in distinct:
                offered[actor] = min(seq, offered.get(actor, seq))
            lost = {actor: needed for actor, needed in missing.items() if needed < offered.get(actor, needed + 1)}
            raise CausalBufferFull(len(self.held), len(batch), lost)

    def wait(self, change: Change, index: int, needed: int) -> None:
        """Keep ``change`` until actor number ``index`` has ``needed`` operations."""
        name = (change.actor, change.seq)
        if name in self.held:
            return
        size = change.size
        self.held[name] = size
        self._bytes += size
        self._added += 1
        heapq.heappush(self._waiting.setdefault(index, []), (needed, self._added, change))

    def wanted(self, closed: Mapping[str, int]) -> dict[str, int]:
        """Return the highest count of each actor that a waiting change depends on.

        ``closed`` has the end of each retired actor's log. A change beyond the end of its own log is ignored.
        """
        key = (self._added, len(self.held), dict(closed))
        if self._wanted_key != key:
            counts: dict[str, int] = {}
            for heap in self._waiting.values():
                for _, _, change in heap:
                    if change.last <= closed.get(change.actor, change.last):
                        for actor, count in change.needs.items():
                            counts[actor] = max(count, counts.get(actor, 0))
            self._wanted = counts
            self._wanted_key = key
        return self._wanted

    def ready(self, index: int, count: int) -> Iterable[Change]:
        """Remove and yield the changes that wait for at most ``count`` operations of actor number ``index``."""
        heap = self._waiting.get(index)
        while heap:
            needed, _, change = heap[0]
            if needed > count:
                break
            heapq.heappop(heap)
            self._bytes -= self.held.pop((change.actor, change.seq))
            yield change
        if heap is not None and not heap:
            self._waiting.pop(index, None)


def _stamp(change: Change) -> tuple[int, int]:
    return change.hlc, change.seq


def _size(change: Change) -> int:
    return change.size
