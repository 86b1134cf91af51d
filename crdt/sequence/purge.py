"""Deletes removed elements of a sequence for good.

Removed elements are there for whoever might still hang something on them. Whoever has seen a ``Mark`` does not: from
then on a place is chosen as if they were not there (``Fugue.hook``). Who had not may have done so, but that is here
once everybody has answered (``garbage``). So what was removed at the census will never be named again, and may go.

What hangs on it takes its place: it hangs where that hung, in the order it had. For what will still come to hang beside
it, it *stands for* the actor of what was there, so that a late neighbour gets to the same side of it on every replica,
whether that one has forgotten yet or not. The actor is enough: whoever hangs something there later, under any name, has
either another actor, or wrote after all that this one had put in there. So what is kept is decided by what shows.

What is left looks as if an operation of which nothing is left had never put anything in here: numbers close up behind
it, so that they are the same whether a later operation came before the purge or after it.

One writer may not have seen it: who had never been heard of, with an old copy of the state. What it hangs on a
forgotten element is read as if put into an empty sequence, whichever came first: misplaced, but the same for all. So
an operation that forgets names the actors that have something hanging there, and up to where it has seen them.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, TypeAlias

from crdt.core.causal import Needs, check_limits, read_limits
from crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from crdt.sequence.author import Author, Element
from crdt.sequence.edits import Erase
from crdt.sequence.fugue import ROOT, Hook
from crdt.sequence.linking import in_order
from crdt.sequence.numbered import first_of
from crdt.sequence.spans import SPAN_LONG, Span, Spans

if TYPE_CHECKING:
    from crdt.sequence.sequence import SequenceStore

Range: TypeAlias = tuple[int, int, int]  # actor, number of the first and of the last


class Purge(Erase):
    """Forget removed elements, for good. ``known``: who has something hanging on them, and its latest operation, as
    who, seq, who, seq, …; who as in ``targets``."""

    shows: ClassVar[bool] = False
    known: list[int]

    def perform(self, store: Any, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        known = read_limits(self.known, dot, refs)

        def is_stray(span: Span) -> bool:
            author = store.authors[span.first & INDEX_MASK]
            return author.outside(span.first >> INDEX_BITS)[0] > known.get(span.first & INDEX_MASK, 0)  # type: ignore[no-any-return]

        ranges = list(self.ranges(store, dot, refs))
        for each in ranges:
            store.abandon(*each)
        purge(store, ranges, is_stray)
        return not store.authors

    def check(self, needs: Needs) -> None:
        super().check(needs)
        check_limits(self.known, needs)


def removable(store: SequenceStore, among: Iterable[Range] | None = None) -> list[Range]:
    """What may go once everybody has seen it as it is here: sorted ranges. Of those in ``among`` alone, if given."""
    named: dict[int, list[int]] = {}
    for element in store.referred():
        named.setdefault(element & INDEX_MASK, []).append(element >> INDEX_BITS)
    asked: dict[int, list[Range]] = {}
    for each in among or ():
        asked.setdefault(each[0], []).append(each)
    found: list[Range] = []
    for actor, author in store.authors.items():
        hidden: list[tuple[int, int]] = []
        kept = sorted(named.get(actor, ()))
        at = 0
        for span in author.spans():
            if span.live:
                continue
            low = span.first >> INDEX_BITS
            end = low + span.size
            while at < len(kept) and kept[at] < low:
                at += 1
            while at < len(kept) and kept[at] < end:
                hidden.append((low, kept[at] - 1))
                low = kept[at] + 1
                at += 1
            hidden.append((low, end - 1))
        found += _within(actor, _closed_up(hidden), None if among is None else asked.get(actor, []))
    return found


def _closed_up(ranges: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    """Ranges in order, those that touch as one, without empty ones."""
    found: list[tuple[int, int]] = []
    for low, high in ranges:
        if found and found[-1][1] + 1 >= low:
            found[-1] = found[-1][0], max(high, found[-1][1])
        elif low <= high:
            found.append((low, high))
    return found


def _within(actor: int, ranges: list[tuple[int, int]], asked: list[Range] | None) -> Iterator[Range]:
    """What is in one of ``ranges`` and in one of ``asked``, each of which is in order."""
    if asked is None:
        yield from ((actor, low, high) for low, high in ranges)
        return
    at = 0
    for low, high in ranges:
        while at < len(asked) and asked[at][1] <= high:
            begin, end = max(low, asked[at][1]), min(high, asked[at][2])
            if begin <= end:
                yield actor, begin, end
            if asked[at][2] > high:
                break
            at += 1


def hangers(store: SequenceStore, ranges: Iterable[Range]) -> dict[int, int]:
    """Who has something hanging on what is in these ranges, that is not in them, and its latest operation. O(spans)."""
    ends: dict[int, list[tuple[int, int]]] = {}
    for actor, low, high in sorted(ranges):
        ends.setdefault(actor, []).append((high, low))

    def goes(element: Element) -> bool:
        of, number = ends.get(element & INDEX_MASK, ()), element >> INDEX_BITS
        at = bisect_left(of, (number, 0))
        return at < len(of) and of[at][1] <= number

    found = {
        span.first & INDEX_MASK: None
        for span in store.spans
        if span.parent != ROOT and goes(span.parent >> 1) and not goes(span.first)
    }
    for actor, of in ends.items():
        for high, _ in of:
            span, offset = store.span(high << INDEX_BITS | actor)
            if offset + 1 < span.size:
                found[actor] = None  # the next one of its span
    return {actor: store.authors[actor].last for actor in found}


def purge(store: SequenceStore, ranges: Iterable[Range], is_stray: Callable[[Span], bool]) -> None:
    """Forget those elements in ``ranges`` that do not show. ``is_stray``: whether a span that hangs on one was hung
    there by one who could not know. O(spans), and nothing if there are none."""
    gone = _gone(store, ranges)
    if not gone:
        return
    ends: dict[Element, Span] = {}
    for span in gone:
        ends[span.first] = ends[span.first + (span.size - 1 << INDEX_BITS)] = span
    standing: dict[Span, int] = {}
    kept: list[Span] = []
    strays: dict[Span, None] = {}
    for span in store.spans:
        if span in gone:
            continue
        own = span.first & INDEX_MASK
        actor = store.standing.get(span.first, own)
        top = ends.get(span.parent >> 1) if span.parent != ROOT else None
        if top is not None:
            hook, actor = _above(store, top, ends)
            if actor != own and is_stray(span):  # nobody is new to what hangs on its own
                hook, actor = ROOT, own
                strays[span] = None
            span.parent = hook
        if actor != own:
            standing[span] = actor
        kept.append(span)
    renamed = _renumber(store, kept, {span.first & INDEX_MASK for span in gone})
    for span in kept:
        span.first = renamed(span.first)
        if span.parent != ROOT:
            span.parent = renamed(span.parent >> 1) << 1 | span.parent & 1
    store.standing = {span.first: actor for span, actor in standing.items()}
    hooked: dict[Hook, Any] = {}
    for span in kept:
        if span not in strays:
            hooked.setdefault(span.parent, []).append(span)
    if strays:
        beginning = hooked.setdefault(ROOT, [])
        ranked = sorted(map(store.seniority, beginning))
        for span in strays:
            at = bisect_left(ranked, store.seniority(span))
            ranked.insert(at, store.seniority(span))
            beginning.insert(at, span)
    store.hooked = {hook: each[0] if len(each) == 1 else each for hook, each in hooked.items()}
    store.spans = Spans(_melted(store, in_order(store.hooked) if strays else kept))
    for author in store.authors.values():
        author.blocks, author.tail = [], None
    for span in sorted(store.spans, key=first_of):
        store.authors[span.first & INDEX_MASK].enter(span)

    def name(element: Element) -> Element:
        new = renamed(element)
        return new if new and store.authors[new & INDEX_MASK].has(new >> INDEX_BITS) else 0

    store.renamed(name)


def _above(store: SequenceStore, span: Span, gone: dict[Element, Span]) -> tuple[Hook, int]:
    """Where what hangs on ``span`` will hang, which goes, and for whom it will stand. Leaves all on the way hanging
    there, so that it is gone once only."""
    way = [span]
    while way[-1].parent != ROOT and (above := gone.get(way[-1].parent >> 1)) is not None:
        way.append(above)
    top = way.pop()
    actor = store.standing.get(top.first, top.first & INDEX_MASK)
    for each in way:
        each.parent = top.parent
        store.standing[each.first] = actor
    return top.parent, actor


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


def _gone(store: SequenceStore, ranges: Iterable[Range]) -> dict[Span, None]:
    """The hidden spans in ``ranges``, cut out of what they are part of."""
    found: dict[Span, None] = {}
    for actor, low, high in ranges:
        author = store.authors.get(actor)
        while author and low <= high and (span := author.reaching(low << INDEX_BITS | actor)) is not None:
            start = span.first >> INDEX_BITS
            end = start + span.size - 1
            if start > high:
                break
            if not span.live:
                if start < low:
                    span = store.split(span, low - start)
                if end > high:
                    store.split(span, high - low + 1 if start < low else high - start + 1)
                found[span] = None
            low = end + 1
    return found


def _renumber(store: SequenceStore, kept: list[Span], actors: set[int]) -> Callable[[Element], Element]:
    """Close the numbers of these actors up. Returns what an element is called from now on; one that is gone, 0 or what
    it would be called."""
    old = {actor: store.authors.pop(actor) for actor in sorted(actors)}
    new: dict[int, Author] = {}
    present: dict[int, list[Span]] = {}
    for span in sorted(kept, key=first_of):
        if span.first & INDEX_MASK in old:
            present.setdefault(span.first & INDEX_MASK, []).append(span)
    for actor, spans in present.items():
        author, count = Author(), 0
        for span in spans:
            low = span.first >> INDEX_BITS
            for seq, width, times in old[actor].operations(low, low + span.size - 1):
                if seq + times - 1 > author.last:
                    author.repeat(max(seq, author.last + 1), width, times - max(0, author.last + 1 - seq))
            count += span.size
        author.has_gaps = count < author.count
        store.authors[actor] = new[actor] = author

    def renamed(element: Element) -> Element:
        actor = element & INDEX_MASK
        if actor not in old:
            return element
        if actor not in new:
            return 0
        seq, offset, _ = old[actor].outside(element >> INDEX_BITS)
        number = new[actor].number_of(seq, offset)
        return number and number << INDEX_BITS | actor

    return renamed
