"""Records the elements that follow a cursor, so that it keeps its position if its own element is purged.

The cursor carries their names, so the sequence keeps nothing for it, and it works on any replica at any later time.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from gossamer.crdt.core.clock import INDEX_BITS
from gossamer.crdt.sequence.sequence import Edges, SequenceStore
from gossamer.crdt.sequence.span import Element

# A cursor records this many runs without gaps between them. A guess: it covers a sentence with a few corrections.
ADJACENT_RUNS = 8


class ElementRun(NamedTuple):
    """Consecutive elements of one actor."""

    actor: str
    edges: Edges


def runs_from(store: SequenceStore, index: int) -> Iterator[ElementRun]:
    """Runs of visible elements from ``index`` on.

    After ``ADJACENT_RUNS`` the distance doubles with each run. So their number is logarithmic, and a cursor is off by
    at most the length of what was removed after it.
    """
    distance = 0
    count = 0
    while index + distance < store.size():
        span, offset = store.spans.find(index + distance)
        actor, low, high = store.values_in(span, offset, span.size - offset)[0]
        yield ElementRun(store.names.names[actor], store.edges(actor, low, high))
        distance += high - low + 1
        count += 1
        if count >= ADJACENT_RUNS:
            distance *= 2


def first_kept(store: SequenceStore, runs: Iterable[ElementRun]) -> Element:
    """The first element of ``runs`` that ``store`` has, visible or not; 0 if it has none."""
    for run in runs:
        actor = store.names.find(run.actor)
        if actor is not None and actor in store.authors:
            for _, number, _ in store.spans_among(*store.between(actor, run.edges)):
                return number << INDEX_BITS | actor
    return 0
