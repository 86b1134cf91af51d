"""Deletes removed elements of a sequence for good.

Removed elements are there for whoever might still hang something on them. Whoever has seen a ``Mark`` does not: from
then on a place is chosen as if they were not there (``Fugue.hook``). Who had not may have done so, but that is here
once everybody has answered (``garbage``). So what was removed at the census will never be named again, and may go.

What hangs on it takes its place: it hangs where that hung, in the order it had. For what will still come to hang beside
it, it *stands for* the actor of what was there, so that a late neighbour gets to the same side of it on every replica,
whether that one has forgotten yet or not. The actor is enough: whoever hangs something there later, under any name, has
either another actor, or wrote after all that this one had put in there. So what is kept is decided by what shows.

What is left looks as if an operation of which nothing is left had never put anything in here: numbers close up behind
it (``renumbering``), so that they are the same whether a later operation came before the purge or after it.

One writer may not have seen it: who had never been heard of, with an old copy of the state. What it hangs on a
forgotten element is read as if put into an empty sequence, whichever came first: misplaced, but the same for all. So
an operation that forgets names the actors that have something hanging there, and up to where it has seen them.

A dishonest author may not have asked at all. So what a purge names goes even if it still shows, and all that its
author had not seen there is such a stray. Two concurrent purges do not commute: the first deletes the element by which
the second would find its strays. Replicas that differ after that find it by their ``fingerprint``.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, TypeAlias

from crdt.core.causal import Needs, check_limits, read_limits
from crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from crdt.sequence.author import Element
from crdt.sequence.edits import Erase
from crdt.sequence.fugue import ROOT, Hook
from crdt.sequence.linking import in_order
from crdt.sequence.renumbering import close_up, is_worth_closing
from crdt.sequence.spans import Span, Spans

if TYPE_CHECKING:
    from crdt.sequence.sequence import SequenceStore

Range: TypeAlias = tuple[int, int, int]  # actor, number of the first and of the last
IsStray: TypeAlias = Callable[[Span, bool], bool]  # of a span, and whether it would take a place of its own actor


class Purge(Erase):
    """Forget removed elements, for good. ``known``: who has something hanging on them, and its latest operation, as
    who, seq, who, seq, …; who as in ``targets``."""

    shows: ClassVar[bool] = False
    known: list[int]

    def perform(self, store: Any, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        known = read_limits(self.known, dot, refs)
        if known.get(dot & INDEX_MASK, 0) >= dot >> INDEX_BITS:
            store.names.skipped.add(store.names.names[dot & INDEX_MASK])  # it claims to have seen its own future
            return not store.authors

        def is_stray(span: Span, is_own: bool) -> bool:
            author = store.authors[span.first & INDEX_MASK]
            return author.outside(span.first >> INDEX_BITS)[0] > known.get(span.first & INDEX_MASK, 0)  # type: ignore[no-any-return]

        ranges = list(self.ranges(store, dot, refs))
        shown = [store.withdraw(*each) for each in ranges]
        if purge(store, ranges, is_stray):
            store.displaced = dot >> INDEX_BITS
        if any(shown):
            store.names.unasked.add(store.names.names[dot & INDEX_MASK])
        return not store.authors

    def check(self, needs: Needs) -> None:
        super().check(needs)
        check_limits(self.known, needs)


def removable(store: SequenceStore, among: Iterable[Range]) -> list[Range]:
    """What of these sorted ranges may go once everybody has seen it as it is here: sorted ranges that do not touch."""
    found: list[Range] = []
    for actor, low, high in among:
        for span, begin, end in store.spans_among(actor, low, high):
            for kept in () if span.live else (*store.referred(actor, begin, end), end + 1):
                if begin < kept and found and found[-1][0] == actor and found[-1][2] + 1 >= begin:
                    found[-1] = actor, found[-1][1], max(kept - 1, found[-1][2])
                elif begin < kept:
                    found.append((actor, begin, kept - 1))
                begin = kept + 1
    return found


def hangers(store: SequenceStore, ranges: list[Range]) -> dict[int, int]:
    """Who has something hanging on what is in these ranges, that is not in them, and its latest operation."""
    ends: dict[int, list[tuple[int, int]]] = {}
    for actor, low, high in sorted(ranges):
        ends.setdefault(actor, []).append((high, low))

    def goes(element: Element) -> bool:
        of, number = ends.get(element & INDEX_MASK, ()), element >> INDEX_BITS
        at = bisect_left(of, (number, 0))
        return at < len(of) and of[at][1] <= number

    found: dict[int, None] = {}
    for actor, low, high in ranges:
        for span, _, end in store.spans_among(actor, low, high):
            for hook in _hooks(span):
                if goes(hook >> 1):
                    below = _listed(store.hooked.get(hook))
                    found.update((each.first & INDEX_MASK, None) for each in below if not goes(each.first))
            if end + 1 < (span.first >> INDEX_BITS) + span.size:
                found[actor] = None  # the next one of its span
    return {actor: store.authors[actor].last for actor in found}


def purge(store: SequenceStore, ranges: Iterable[Range], is_stray: IsStray) -> bool:
    """Forget those elements in ``ranges`` that do not show. ``is_stray``: whether a span that hangs on one was hung
    there by one who could not know. Returns whether there was such a one.

    Cost   O(what goes, and what hangs on or beside it); O(spans) if there is a stray.
    """
    gone = _gone(store, ranges)
    below = {hook for span in gone for hook in _hooks(span)}
    strays: set[Span] = set()
    for hook in dict.fromkeys(span.parent for span in gone if span.parent not in below):
        _take_places(store, hook, gone, is_stray, strays)
    store.forget_moves(map(_range_of, gone))
    for span in gone:
        _drop(store, span)
    if strays:
        _put_at_beginning(store, [span for span in store.spans if span in strays])
    if gone and is_worth_closing(store):
        close_up(store)
    return bool(strays)


def _gone(store: SequenceStore, ranges: Iterable[Range]) -> dict[Span, None]:
    """The hidden spans in ``ranges``, cut out of what they are part of."""
    found: dict[Span, None] = {}
    for each in ranges:
        for span, begin, end in store.spans_among(*each):
            if not span.live:
                if before := begin - (span.first >> INDEX_BITS):
                    span = store.split(span, before)
                if span.size > end - begin + 1:
                    store.split(span, end - begin + 1)
                found[span] = None
    return found


def _take_places(
    store: SequenceStore, hook: Hook, gone: dict[Span, None], is_stray: IsStray, strays: set[Span]
) -> None:  # fmt: skip
    """Of the spans at ``hook``, replace each that goes by what hangs on it. Those that go elsewhere are added to
    ``strays``."""
    placed: list[Span] = []
    for top in _listed(store.hooked.pop(hook)):
        if top not in gone:
            placed.append(top)
            continue
        actor, left = store.standing.get(top.first, top.first & INDEX_MASK), [top]
        while left:
            span = left.pop()
            if span in gone:
                left += reversed([each for at in _hooks(span) for each in _listed(store.hooked.pop(at, None))])
                continue
            store.standing.pop(span.first, None)
            is_own = actor == span.first & INDEX_MASK
            if is_stray(span, is_own):
                strays.add(span)
                continue
            if not is_own:
                store.standing[span.first] = actor
            span.parent = hook
            placed.append(span)
    if placed:
        store.hooked[hook] = placed if len(placed) > 1 else placed[0]


def _drop(store: SequenceStore, span: Span) -> None:
    """Take out a span on which nothing hangs any more."""
    actor = span.first & INDEX_MASK
    store.standing.pop(span.first, None)
    store.spans.remove(span)
    author = store.authors[actor]
    author.forget(span)
    if not author.blocks:
        del store.authors[actor]


def _put_at_beginning(store: SequenceStore, strays: list[Span]) -> None:
    beginning = _listed(store.hooked.get(ROOT))
    ranked = sorted(map(store.seniority, beginning))
    for span in strays:
        span.parent = ROOT
        at = bisect_left(ranked, store.seniority(span))
        ranked.insert(at, store.seniority(span))
        beginning.insert(at, span)
    store.hooked[ROOT] = beginning if len(beginning) > 1 else beginning[0]
    store.spans = Spans(in_order(store.hooked))


def _range_of(span: Span) -> Range:
    return span.first & INDEX_MASK, span.first >> INDEX_BITS, (span.first >> INDEX_BITS) + span.size - 1


def _hooks(span: Span) -> tuple[Hook, Hook]:
    """To the left of its first element, and to the right of its last. Nothing hangs elsewhere on a span."""
    return span.first << 1, span.first + (span.size - 1 << INDEX_BITS) << 1 | 1


def _listed(held: Span | list[Span] | None) -> list[Span]:
    return held if isinstance(held, list) else [] if held is None else [held]
