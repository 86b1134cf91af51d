"""Discards elements of a sequence together with their tombstones.

A tombstone normally stays for good, since a concurrent insertion may name it as its parent. There are two kinds of
purges:

**The delete of a record** purges all that its author had seen in each of its lists and texts. An element that survives
was inserted concurrently. If its parent is purged, it is an *orphan*, and moves to the root, whether it arrives before
the purge or after it. The children of the root are sorted by their ids. So the result depends only on the set of purged
elements, and any number of these purges commute.

**Stored logs** also have purges of single tombstones, which followed once the known writers had answered a ``Barrier``.
No member writes them now, but any may relay them. They list how much their author had seen of each actor that has
children there. Any other child is an orphan. The known children take the place of the purged element, in their order.
They then sort by the actor of that element (``Fugue.sorts_as``), so that a later sibling lands on the same side of them
on all replicas. The actor suffices as a key: a later sibling either has another actor, or is newer than all that this
one put there.

A purge of the second kind may not commute with a concurrent one, which discards the elements by which it would find
its orphans. Replicas that differ for that reason detect it by their fingerprints (``engine.fingerprint``).

A purge removes all that it names, even elements that are visible.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from typing import Any, ClassVar

from gossamer.crdt.core.causal import Needs, check_limits, read_limits
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, ONE, Dot
from gossamer.crdt.sequence.author import Author, Range
from gossamer.crdt.sequence.edits import Erase
from gossamer.crdt.sequence.fugue import RIGHT, ROOT, Edge, Fugue, children_by_edge, in_order
from gossamer.crdt.sequence.span import Element, Span, as_list
from gossamer.crdt.sequence.spans import SPAN_LONG, Spans

RUNS_PER_SPAN = 10  # a span takes as much memory as this many runs of an ``Author``
SMALL_RUNS = 10_000  # a sequence with no more memory than this many runs is renumbered at once, in about 10 ms

type IsOrphan = Callable[[Span, bool], bool]  # receives a child, and whether it would sort by its own actor


class Purge(Erase):
    """Discard the elements in ``targets``.

    ``known`` has a sequence number for each actor with children of those elements: its latest insertion that the author
    had seen. Any other child is an orphan. ``read_limits`` decodes the list.
    """

    shows: ClassVar[bool] = False
    known: list[int]

    def perform(self, store: Any, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        known = read_limits(self.known, dot, refs)
        author_name = store.names.names[dot & INDEX_MASK]
        if known.get(dot & INDEX_MASK, 0) >= dot >> INDEX_BITS:
            store.names.skipped.add(author_name)  # it is forged: it claims to have seen its own future
            return not store.authors

        def is_orphan(span: Span, keeps_actor: bool) -> bool:
            actor, seq, _ = store.id_of(span.first)
            return seq > known.get(actor, 0)  # type: ignore[no-any-return]

        ranges = list(self.ranges(store, dot, refs))
        was_visible = [store.prepare_purge(actor, low, high) for actor, low, high in ranges]
        if purge(store, ranges, is_orphan):
            store.displaced = dot >> INDEX_BITS
        if any(was_visible):
            store.names.unasked.add(author_name)
        return not store.authors

    def check(self, needs: Needs) -> None:
        super().check(needs)
        check_limits(self.known, needs)


# -- applying it -----------------------------------------------------------------------------------------------------


def purge(store: Fugue, ranges: Iterable[Range], is_orphan: IsOrphan) -> bool:
    """Discard the tombstones in ``ranges``. Returns whether an orphan has moved to the root.

    It visits only the purged spans, their children and their siblings, unless there is an orphan or it renumbers.
    """
    purged = _split_off_tombstones(store, ranges)
    purged_edges = {edge for span in purged.values() for edge in _edges_of(span)}
    surviving_edges = dict.fromkeys(span.parent for span in purged.values() if span.parent not in purged_edges)
    orphans: set[Span] = set()
    for edge in surviving_edges:
        _lift_children(store, edge, purged, is_orphan, orphans)
    store.on_purged(map(_range_of, purged.values()))
    for span in purged.values():
        _drop(store, span)
    if orphans:
        _move_to_root(store, orphans)
    if purged and is_worth_renumbering(store):
        renumber(store)
    return bool(orphans)


def _split_off_tombstones(store: Fugue, ranges: Iterable[Range]) -> dict[Element, Span]:
    """Return the tombstones in ``ranges`` as whole spans, by their first elements."""
    spans: dict[Element, Span] = {}
    for actor, low, high in ranges:
        for span, begin, end in store.spans_among(actor, low, high):
            if span.live:
                continue
            offset = begin - (span.first >> INDEX_BITS)
            if offset:
                span = store.split(span, offset)
            if span.size > end - begin + 1:
                store.split(span, end - begin + 1)
            spans[span.first] = span
    return spans


def _lift_children(
    store: Fugue, edge: Edge, purged: dict[Element, Span], is_orphan: IsOrphan, orphans: set[Span]
) -> None:
    """Replace each purged span at ``edge`` by its nearest surviving descendants. Add any orphans to ``orphans``."""
    siblings: list[Element] = []
    for top in store.children(edge):
        if top not in purged:
            siblings.append(top)
            continue
        actor = store.sorts_as.get(top, top & INDEX_MASK)
        stack = [top]
        while stack:
            first = stack.pop()
            if first in purged:
                stack += reversed(as_list(purged[first].right))
                stack += reversed(as_list(purged[first].left))
                continue
            span, _ = store.span(first)
            store.sorts_as.pop(first, None)
            keeps_actor = actor == first & INDEX_MASK
            if is_orphan(span, keeps_actor):
                orphans.add(span)
                continue
            if not keeps_actor:
                store.sorts_as[first] = actor
            span.parent = edge
            siblings.append(first)
    store.set_children(edge, siblings)


def _drop(store: Fugue, span: Span) -> None:
    """Remove a span, which has already left the tree, from the indexes."""
    actor = span.first & INDEX_MASK
    store.sorts_as.pop(span.first, None)
    store.spans.remove(span)
    store.authors[actor].purge(span)
    if store.spans.last_of(actor) is None:
        del store.authors[actor]


def _move_to_root(store: Fugue, orphans: set[Span]) -> None:
    """Attach the orphans to the root, sorted by ``seniority``, and rebuild the index by position."""
    siblings = store.children(ROOT)
    keys = sorted(map(store.seniority, siblings))
    spans = store.spans.unpack()
    for span in filter(orphans.__contains__, spans):
        span.parent = ROOT
        key = store.seniority(span.first)
        at = bisect_left(keys, key)
        keys.insert(at, key)
        siblings.insert(at, span.first)
    store.set_children(ROOT, siblings)
    store.spans = Spans(in_order(store.root, spans))


def _range_of(span: Span) -> Range:
    low = span.first >> INDEX_BITS
    return span.first & INDEX_MASK, low, low + span.size - 1


def _edges_of(span: Span) -> tuple[Edge, Edge]:
    """Return the edges of the span's left and right children."""
    last_element = span.first + (span.size - 1) * ONE
    return span.first << 1, last_element << 1 | RIGHT


# -- renumbering -----------------------------------------------------------------------------------------------------


def is_worth_renumbering(store: Fugue) -> bool:
    """Whether ``store`` is small, or half of its memory is for purged operations.

    Renumbering a large list takes seconds. It can wait, since operations name elements by id and not by number.
    """
    authors = store.authors.values()
    size = sum(len(author.seqs) for author in authors) + RUNS_PER_SPAN * store.spans.count()
    purged = sum(author.purged_runs for author in authors)
    return size <= max(SMALL_RUNS, 2 * purged)


def finish_renumbering(store: Fugue) -> None:
    """Renumber now if that was put off. Snapshots, digests and joins need the same numbers on all replicas."""
    if any(author.purged_runs for author in store.authors.values()):
        renumber(store)


def renumber(store: Fugue) -> None:
    """Number the elements as if the insertions of which nothing is left had never happened. O(spans).

    The result is the same whether a later insertion has arrived before the purge or after it.
    """
    spans = store.spans.unpack()
    translate = _rebuild_authors(store)
    for span in spans:
        span.first = translate(span.first)
        if span.parent != ROOT:
            span.parent = translate(span.parent >> 1) << 1 | span.parent & RIGHT
    store.link(spans, children_by_edge(spans))
    store.sorts_as = {translate(first): actor for first, actor in store.sorts_as.items()}
    store.on_renumbered(translate)
    store.spans = Spans(_merge_spans(store, spans))
    store.pack()


def _rebuild_authors(store: Fugue) -> Callable[[Element], Element]:
    """Replace the authors that have purged elements. Returns a function from old elements to new ones."""
    old_authors = {actor: author for actor, author in store.authors.items() if author.purged_runs}
    spans = store.spans.by_actor()
    for actor, old in old_authors.items():
        author = Author()
        count = 0
        for span in spans[actor]:
            low = span.first >> INDEX_BITS
            author.record_new(old.runs_between(low, low + span.size - 1))
            count += span.size
        author.has_gaps = count < author.count  # an insertion that was purged in part keeps all its numbers
        store.authors[actor] = author

    def translate(element: Element) -> Element:
        actor = element & INDEX_MASK
        if actor not in old_authors:
            return element
        seq, offset, _ = old_authors[actor].origin(element >> INDEX_BITS)
        return store.authors[actor].number_of(seq, offset) << INDEX_BITS | actor

    return translate


def _merge_spans(store: Fugue, spans: list[Span]) -> list[Span]:
    """Merge the spans that continue each other, visible ones only up to ``SPAN_LONG``."""
    merged: list[Span] = []
    pieces: list[Any] = []  # the content of the last one, which is joined once
    for span in spans:
        if merged:
            last = merged[-1]
            fits = not span.live or last.size + span.size <= SPAN_LONG
            if span.live is last.live and fits and store.can_merge(last, span):
                last.right = span.right
                last.size += span.size
                pieces.append(span.content)
                continue
            _set_content(last, pieces)
        merged.append(span)
        pieces = [span.content]
    if merged:
        _set_content(merged[-1], pieces)
    return merged


def _set_content(span: Span, pieces: list[Any]) -> None:
    if not span.live or len(pieces) == 1:
        return
    if type(span.content) is str:
        span.content = "".join(pieces)
    else:
        span.content = [value for piece in pieces for value in piece]
