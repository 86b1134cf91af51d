"""Closes up the numbers of a sequence's elements after some were forgotten (``purge``).

That takes as long as the sequence is large, so a large one puts it off. Operations name elements by operation and
offset, and do the same either way. Snapshots, digests and joins compare numbers, so they close them up first.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from crdt.core.clock import INDEX_BITS, INDEX_MASK
from crdt.sequence.author import Author, Element
from crdt.sequence.fugue import ROOT, Hook
from crdt.sequence.numbered import first_of
from crdt.sequence.spans import SPAN_LONG, Span, Spans

if TYPE_CHECKING:
    from crdt.sequence.sequence import SequenceStore

SPAN_ENTRIES = 10  # a span takes as much memory as so many entries of an ``Author``
SMALL_ENTRIES = 10_000  # a sequence of that size is closed up at once, in about 10 ms


def is_worth_closing(store: SequenceStore) -> bool:
    """Whether ``store`` is small, or half of its memory is for operations that are forgotten.

    Renumbering a large list takes seconds, so it is not done each time that elements are forgotten.
    """
    authors = store.authors.values()
    size = sum(len(each.seqs) + SPAN_ENTRIES * sum(map(len, each.blocks)) for each in authors)
    return size <= max(SMALL_ENTRIES, 2 * sum(each.forgotten for each in authors))


def close_up(store: SequenceStore) -> None:
    """Number the elements as if operations of which nothing is left had never put anything in. O(spans)."""
    spans = list(store.spans)
    renamed = _renumber(store)
    hooked: dict[Hook, Any] = {}
    for span in spans:
        span.first = renamed(span.first)
        if span.parent != ROOT:
            span.parent = renamed(span.parent >> 1) << 1 | span.parent & 1
        hooked.setdefault(span.parent, []).append(span)
    store.hooked = {hook: each[0] if len(each) == 1 else each for hook, each in hooked.items()}
    store.standing = {renamed(first): actor for first, actor in store.standing.items()}
    store.renamed(renamed)
    store.spans = Spans(_melted(store, spans))
    for author in store.authors.values():
        author.blocks, author.tail = [], None
    for span in sorted(store.spans, key=first_of):
        store.authors[span.first & INDEX_MASK].enter(span)


def _renumber(store: SequenceStore) -> Callable[[Element], Element]:
    """Replace the authors that have forgotten something. Returns what an element is called from now on."""
    old = {actor: author for actor, author in store.authors.items() if author.forgotten}
    for actor, before in old.items():
        author, count = Author(), 0
        for span in before.spans():
            low = span.first >> INDEX_BITS
            for seq, width, times in before.operations(low, low + span.size - 1):
                if seq + times - 1 > author.last:
                    author.repeat(max(seq, author.last + 1), width, times - max(0, author.last + 1 - seq))
            count += span.size
        author.has_gaps = count < author.count
        store.authors[actor] = author

    def renamed(element: Element) -> Element:
        actor = element & INDEX_MASK
        if actor not in old:
            return element
        seq, offset, _ = old[actor].outside(element >> INDEX_BITS)
        return store.authors[actor].number_of(seq, offset) << INDEX_BITS | actor

    return renamed


def _melted(store: SequenceStore, spans: list[Span]) -> list[Span]:
    """The same with each run in one span, or in several where much of it shows."""
    found: list[Span] = []
    pieces: list[Any] = []  # content of the last one
    for span in spans:
        last = found[-1] if found else None
        fits = last is not None and span.live is last.live and (not span.live or last.size + span.size <= SPAN_LONG)
        if last is not None and fits and store.is_one_run(last, span):
            del store.hooked[span.parent]
            last.size += span.size
            pieces.append(span.content)
        else:
            _fill(last, pieces)
            found.append(span)
            pieces = [span.content]
    _fill(found[-1] if found else None, pieces)
    return found


def _fill(span: Span | None, pieces: list[Any]) -> None:
    if span is not None and span.live and len(pieces) > 1:
        span.content = "".join(pieces) if type(pieces[0]) is str else [each for piece in pieces for each in piece]
