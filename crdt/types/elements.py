"""Finds and removes elements of a list or text by their stable ids (``Name``), for tables and defaults."""

from collections.abc import Iterable
from itertools import groupby

from gossamer.crdt.core.clock import INDEX_BITS
from gossamer.crdt.core.path import Name
from gossamer.crdt.sequence.nested import ListStore
from gossamer.crdt.sequence.sequence import SequenceStore
from gossamer.crdt.types.cursor import SequenceHandle


def names_in(store: SequenceStore) -> list[Name]:
    """Return the names of the visible elements, in their order."""
    spans = [span for span in store.spans.abridged() if span.live]
    places = [span.first + (offset << INDEX_BITS) for span in spans for offset in range(len(span.content))]
    if isinstance(store, ListStore):
        return [store.name(place) for place in places]
    return [(store.names.names[actor], seq, offset) for actor, seq, offset in map(store.id_of, places)]


def remove_at(handle: SequenceHandle, indices: Iterable[int]) -> None:
    """Remove these elements, with one operation for each run of neighbours."""
    # Removing from the end keeps the other indices valid. Within a run the index falls by one as the count rises by
    # one, so their sum is constant.
    for _, pairs in groupby(enumerate(sorted(indices, reverse=True)), sum):
        run = [index for _, index in pairs]
        handle._remove(run[-1], len(run))
