"""Joins two sequences: first each deletes what the other has deleted, then their trees are joined."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, TypeAlias

from crdt.core.causal import Clock
from crdt.core.clock import INDEX_BITS, INDEX_MASK, ONE
from crdt.sequence.author import Author, Element
from crdt.sequence.fugue import ROOT, Hook
from crdt.sequence.purge import IsStray, Range, purge
from crdt.sequence.spans import Span

if TYPE_CHECKING:
    from crdt.sequence.sequence import SequenceStore

Piece: TypeAlias = tuple[int, int, int, int]  # of operations from one to another: elements from one offset to another


# -- what one side has forgotten -------------------------------------------------------------------------------------


def level(mine: SequenceStore, other: SequenceStore, my_clock: Clock, their_clock: Clock) -> None:
    """Forget on each side what the other one has forgotten: what it has seen, and has no more."""
    mine.close_up()
    other.close_up()
    here: list[Range] = []
    there: list[Range] = []
    for actor in dict.fromkeys((*mine.authors, *other.authors)):
        one, two = mine.authors.get(actor), other.authors.get(actor)
        seen_here = my_clock[actor] if actor < len(my_clock) else 0
        seen_there = their_clock[actor] if actor < len(their_clock) else 0
        if not _is_level(one, two, seen_here, seen_there):
            ours, theirs = _pieces(one), _pieces(two)
            here += _ranges(mine, actor, lacking(ours, theirs, seen_there))
            there += _ranges(other, actor, lacking(theirs, ours, seen_here))
    before = mine.copy() if here and there else mine
    for store, lost, model, clock in ((mine, here, other, their_clock), (other, there, before, my_clock)):
        if lost:
            for each in lost:
                store.withdraw(*each)
            purge(store, lost, _strays(store, model, clock))
            store.close_up()
    if here and not there:
        mine.exchange(other)  # only the side that has applied the purges knows for sure where they put what is left


def _strays(store: SequenceStore, model: SequenceStore, clock: Clock) -> IsStray:
    """What was hung by one who could not know on what ``model``, under ``clock``, has forgotten: it does not know that,
    or has it at the beginning, in its own name."""

    def is_stray(span: Span, is_own: bool) -> bool:
        author, seq, offset = store.outside(span.first)
        if seq > (clock[author] if author < len(clock) else 0):
            return True
        element = model.element(author, seq, offset)
        if is_own or not element:
            return False
        twin, at = model.span(element)
        return not at and twin.parent == ROOT and element not in model.standing

    return is_stray


def _is_level(one: Author | None, two: Author | None, seen_by_one: int, seen_by_two: int) -> bool:
    """Whether it is plain that neither has forgotten anything that the other has."""
    if one is None or two is None:
        author, seen = (two, seen_by_one) if one is None else (one, seen_by_two)
        return author is None or author.seqs[0] > seen
    if one.has_gaps or two.has_gaps:
        return False
    longer, shorter, seen = (one, two, seen_by_two) if one.count > two.count else (two, one, seen_by_one)
    return shorter.is_prefix_of(longer) and (
        shorter.count == longer.count or longer.outside(shorter.count + 1)[0] > seen
    )


def _pieces(author: Author | None) -> list[Piece]:
    """All elements there are, in order."""
    found: list[Piece] = []
    for span in () if author is None else author.spans():
        low = span.first >> INDEX_BITS
        high = low + span.size - 1
        for seq, width, times in author.operations(low, high):  # type: ignore[union-attr]
            last = seq + times - 1
            begin = max(0, low - author.number_of(seq, 0))  # type: ignore[union-attr]
            end = min(width - 1, high - author.number_of(last, 0))  # type: ignore[union-attr]
            if begin and seq < last:  # only a part of the first operation
                found.append((seq, seq, begin, width - 1))
                seq, begin = seq + 1, 0
            if end < width - 1 and seq < last:
                found += (seq, last - 1, begin, width - 1), (last, last, 0, end)
            else:
                found.append((seq, last, begin, end))
    return found


def lacking(ours: Iterable[Piece], theirs: Sequence[Piece], seen: int) -> Iterator[Piece]:
    """What of ``ours``, up to operation ``seen``, is not in ``theirs``. O(pieces), however much is in them."""
    left, at = list(ours)[::-1], 0
    while left:
        seq, last, begin, end = left.pop()
        last = min(last, seen)
        while at < len(theirs) and theirs[at][1] < seq:
            at += 1
        if seq > last:
            continue
        if at == len(theirs) or theirs[at][0] > last:
            yield seq, last, begin, end
            continue
        first, until, low, high = theirs[at]
        if seq < first:
            yield seq, first - 1, begin, end
            seq = first
        if last > until:
            left.append((until + 1, last, begin, end))
            last = until
        if begin < low:
            yield seq, last, begin, min(end, low - 1)
        if end > high:
            rest = seq, last, max(begin, high + 1), end
            if first == until and at + 1 < len(theirs) and theirs[at + 1][0] == first:
                at += 1
                left.append(rest)  # there is more of that operation
            else:
                yield rest


def _ranges(store: SequenceStore, actor: int, pieces: Iterable[Piece]) -> Iterator[Range]:
    """Their numbers: at once where they follow each other."""
    author = store.authors.get(actor)
    for seq, last, begin, end in pieces:
        assert author is not None, "what is lacking there is here"
        low, high = author.number_of(seq, begin), author.number_of(last, end)
        if high - low + 1 == (last - seq + 1) * (end - begin + 1):
            yield actor, low, high
        else:
            for each in range(seq, last + 1):
                yield actor, author.number_of(each, begin), author.number_of(each, end)


# -- the trees -------------------------------------------------------------------------------------------------------


def unite(mine: SequenceStore, other: SequenceStore) -> bool:
    """Take in the elements of ``other``, and hide what it hides. False, and nothing done, if both tell different
    histories of one actor."""
    missing: dict[int, tuple[list[Element], list[Span]]] = {}
    for actor, author in other.authors.items():
        own = mine.authors.get(actor) or Author()
        if not (own.is_prefix_of(author) or author.is_prefix_of(own)):
            return False
    for actor, author in other.authors.items():
        own = mine.authors.get(actor) or Author()
        known = own.count
        for span in author.spans():
            start = span.first >> INDEX_BITS
            if start > known:
                break
            if not span.live:
                mine.hide(actor, start, min(known, start + span.size - 1))
        if author.count > known:
            missing[actor] = _missing(author, actor, known)
            own.follow(author)
            mine.authors[actor] = own
    placed: dict[Element, None] = {}
    orders: dict[Hook, Order] = {}

    def among(here: list[Span], new: Span) -> int:
        order = orders.get(new.parent)
        if order is None:
            there = other.hooked.get(new.parent, new)
            order = orders[new.parent] = Order(there if type(there) is list else [new], mine.seniority)
        return order.enter(here, new)

    for _, spans in missing.values():
        for span in spans:
            chain = [span]
            while True:  # what it hangs on comes first
                on = chain[-1].parent >> 1
                lacking = missing.get(on & INDEX_MASK) if on else None
                if lacking is None or on < lacking[0][0]:
                    break
                chain.append(lacking[1][bisect_right(lacking[0], on) - 1])
                if chain[-1].first in placed:
                    break
            for new in reversed(chain):
                if new.first not in placed:
                    placed[new.first] = None
                    twin = Span(new.first, new.size, new.content, new.parent, new.live)
                    if new.first in other.standing:
                        mine.standing[new.first] = other.standing[new.first]
                    mine.attach(twin, mine.authors[new.first & INDEX_MASK], among)
    return True


class Order:
    """What hangs at one place in the other sequence, in order, while it is put in among what hangs there here.

    Cost   O(1) a span while they come in that order, as they mostly do: thousands may hang at one place.
    """

    __slots__ = ("_at", "_last", "_places", "_seniority")

    def __init__(self, there: list[Span], seniority: Callable[[Span], Any]) -> None:
        self._places = {span.first: at for at, span in enumerate(there)}
        self._seniority = seniority
        self._last: tuple[int, Any] | None = None  # place there and seniority of the latest that was put in
        self._at = 0  # and its place here

    def enter(self, here: list[Span], new: Span) -> int:
        """How many of ``here`` come before ``new``, which is put in next: by the other's order, where it knows both."""
        places, seniority = self._places, self._seniority
        place, own = places[new.first], seniority(new)
        # What came before the latest one comes before whatever follows that in both ways.
        at = self._at + 1 if self._last is not None and self._last[0] < place and self._last[1] <= own else 0
        while at < len(here):
            other, theirs = places.get(here[at].first), seniority(here[at])
            if other > place if other is not None and theirs[0] == own[0] else theirs > own:
                break
            at += 1
        self._at, self._last = at, (place, own)
        return at


def _missing(author: Author, actor: int, known: int) -> tuple[list[Element], list[Span]]:
    """The spans of ``author`` past ``known``; the first may be a part of one."""
    spans = []
    for span in author.spans():
        start = span.first >> INDEX_BITS
        if start > known:
            spans.append(span)
        elif start + span.size - 1 > known:
            held = known - start + 1
            first = (known + 1) << INDEX_BITS | actor
            content = span.content[held:] if span.live else None
            spans.append(Span(first, span.size - held, content, (first - ONE) << 1 | 1, span.live))
    return [span.first for span in spans], spans
