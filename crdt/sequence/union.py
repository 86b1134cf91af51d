"""Joins two states of one sequence, for a replica that receives a snapshot instead of changes.

Without purges this would be the union of two trees. But an element that one side lacks may be new, or that side may
have purged it. It was purged if the clock of that side includes it. So ``align_purges`` first repeats each
side's purges on the other, which also gives both the same numbers, and then ``unite`` takes the union.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from typing import Any, NamedTuple

from gossamer.crdt.core.causal import Clock
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, ONE
from gossamer.crdt.sequence.author import Author, Range
from gossamer.crdt.sequence.fugue import RIGHT, ROOT, Edge, Fugue
from gossamer.crdt.sequence.purge import finish_renumbering, purge
from gossamer.crdt.sequence.span import Element, Span
from gossamer.crdt.sequence.spans import first_of


class Piece(NamedTuple):
    """Elements of one actor by id: the same offsets in each of some consecutive operations."""

    first_seq: int
    last_seq: int
    first_offset: int
    last_offset: int


# -- what one side has purged ----------------------------------------------------------------------------------------


def align_purges(mine: Fugue, other: Fugue, my_clock: Clock, their_clock: Clock) -> None:
    """Purge on each side what the other has purged."""
    other.names = mine.names  # an empty stand-in for an absent sequence has none
    finish_renumbering(mine)
    finish_renumbering(other)
    to_purge_here: list[Range] = []
    to_purge_there: list[Range] = []
    my_spans = cache(mine.spans.by_actor)
    their_spans = cache(other.spans.by_actor)
    for actor in dict.fromkeys((*mine.authors, *other.authors)):
        my_author = mine.authors.get(actor)
        their_author = other.authors.get(actor)
        seen_here = _count_in(my_clock, actor)
        seen_there = _count_in(their_clock, actor)
        if not _is_aligned(my_author, their_author, seen_here, seen_there):
            ours = [] if my_author is None else _pieces_of(my_author, my_spans()[actor])
            theirs = [] if their_author is None else _pieces_of(their_author, their_spans()[actor])
            to_purge_here += _ranges_of(mine, actor, lacking(ours, theirs, seen_there))
            to_purge_there += _ranges_of(other, actor, lacking(theirs, ours, seen_here))
    mine_before = mine.copy() if to_purge_here and to_purge_there else mine
    if to_purge_here:
        _repeat_purge(mine, to_purge_here, other, their_clock)
    if to_purge_there:
        _repeat_purge(other, to_purge_there, mine_before, my_clock)
    if to_purge_here and not to_purge_there:
        # Continue from the tree that the real purges have made. Repeating them only infers where the survivors went.
        mine.swap(other)


def _count_in(clock: Clock, actor: int) -> int:
    return clock[actor] if actor < len(clock) else 0


def _repeat_purge(store: Fugue, ranges: list[Range], model: Fugue, model_clock: Clock) -> None:
    """Purge ``ranges`` from ``store``, as ``model``, the other side of the join, has done.

    A surviving child moves to the root as an orphan (see ``purge``) if ``model`` has not seen it, or has moved it.
    """
    # A child of the purged element's own actor is at the root of ``model`` either as an orphan, or in the place of its
    # parent. Orphans are sorted there. If all siblings are, moving it as an orphan is right in both cases.
    keys = [model.seniority(first) for first in model.children(ROOT)]
    is_root_sorted = keys == sorted(keys)

    def is_orphan(span: Span, keeps_actor: bool) -> bool:
        actor, seq, offset = store.id_of(span.first)
        if seq > _count_in(model_clock, actor):
            return True
        element = model.element(actor, seq, offset)
        if not element or (keeps_actor and not is_root_sorted):
            return False
        counterpart, offset_in_span = model.span(element)
        return not offset_in_span and counterpart.parent == ROOT and element not in model.sorts_as

    for actor, low, high in ranges:
        store.prepare_purge(actor, low, high)
    purge(store, ranges, is_orphan)
    finish_renumbering(store)


def _is_aligned(one: Author | None, other: Author | None, seen_by_one: int, seen_by_other: int) -> bool:
    """Whether a quick test shows that neither side has purged an element that the other has."""
    if one is None:
        return other is None or other.seqs[0] > seen_by_one
    if other is None or one.count > other.count:
        return _is_aligned(other, one, seen_by_other, seen_by_one)
    if one.has_gaps or other.has_gaps or not one.is_prefix_of(other):
        return False
    if one.count == other.count:
        return True
    first_lacking, _, _ = other.origin(one.count + 1)
    return first_lacking > seen_by_one


def _pieces_of(author: Author, spans: list[Span]) -> list[Piece]:
    """Return the elements of the author's sorted ``spans``, by id."""
    pieces: list[Piece] = []
    for span in spans:
        low = span.first >> INDEX_BITS
        high = low + span.size - 1
        for first_seq, width, times in author.runs_between(low, high):
            last_seq = first_seq + times - 1
            first_offset = max(0, low - author.number_of(first_seq, 0))
            last_offset = min(width - 1, high - author.number_of(last_seq, 0))
            # A span may have only a part of its first or last operation, which then needs a piece of its own.
            if first_offset and first_seq < last_seq:
                pieces.append(Piece(first_seq, first_seq, first_offset, width - 1))
                first_seq += 1
                first_offset = 0
            if last_offset < width - 1 and first_seq < last_seq:
                pieces.append(Piece(first_seq, last_seq - 1, first_offset, width - 1))
                first_seq = last_seq
            pieces.append(Piece(first_seq, last_seq, first_offset, last_offset))
    return pieces


def lacking(ours: Iterable[Piece], theirs: Sequence[Piece], seen: int) -> Iterator[Piece]:
    """Yield the parts of ``ours``, up to operation ``seen``, that are not in ``theirs``. O(pieces)."""
    stack = list(ours)[::-1]
    at = 0
    while stack:
        first_seq, last_seq, first_offset, last_offset = stack.pop()
        last_seq = min(last_seq, seen)
        while at < len(theirs) and theirs[at].last_seq < first_seq:
            at += 1
        if first_seq > last_seq:
            continue
        if at == len(theirs) or theirs[at].first_seq > last_seq:
            yield Piece(first_seq, last_seq, first_offset, last_offset)
            continue
        # Narrow our piece to the operations that both have, and then compare the offsets.
        their = theirs[at]
        if first_seq < their.first_seq:
            yield Piece(first_seq, their.first_seq - 1, first_offset, last_offset)
            first_seq = their.first_seq
        if last_seq > their.last_seq:
            stack.append(Piece(their.last_seq + 1, last_seq, first_offset, last_offset))
            last_seq = their.last_seq
        if first_offset < their.first_offset:
            yield Piece(first_seq, last_seq, first_offset, min(last_offset, their.first_offset - 1))
        if last_offset > their.last_offset:
            rest = Piece(first_seq, last_seq, max(first_offset, their.last_offset + 1), last_offset)
            if at + 1 < len(theirs) and their.first_seq == their.last_seq == theirs[at + 1].first_seq:
                at += 1  # their next piece has more of the same operation
                stack.append(rest)
            else:
                yield rest


def _ranges_of(store: Fugue, actor: int, pieces: Iterable[Piece]) -> Iterator[Range]:
    for first_seq, last_seq, first_offset, last_offset in pieces:
        author = store.authors[actor]
        low = author.number_of(first_seq, first_offset)
        high = author.number_of(last_seq, last_offset)
        size = (last_seq - first_seq + 1) * (last_offset - first_offset + 1)
        if high - low + 1 == size:
            yield actor, low, high
        else:
            for seq in range(first_seq, last_seq + 1):
                yield actor, author.number_of(seq, first_offset), author.number_of(seq, last_offset)


# -- the union of the trees ------------------------------------------------------------------------------------------


def unite(mine: Fugue, other: Fugue) -> bool:
    """Add the elements of ``other`` to ``mine``, and hide those that it has removed.

    Returns False, and changes nothing, if they have different histories of one actor. One number would then stand for
    two elements.
    """
    for actor, author in other.authors.items():
        own = mine.authors.get(actor) or Author()
        if not (own.is_prefix_of(author) or author.is_prefix_of(own)):
            return False
    for removed in _removed_by(other, mine):
        mine.hide(*removed)
    missing: dict[int, list[Span]] = {}
    for actor, author in other.authors.items():
        own = mine.authors.get(actor) or Author()
        known = own.count
        if author.count > known:
            missing[actor] = _spans_after(other, actor, known)
            own.record_new(author.runs())
            own.has_gaps |= author.has_gaps
            own.tail = None
            mine.authors[actor] = own

    orders: dict[Edge, SiblingOrder] = {}

    def index_among(siblings: list[Element], new: Span) -> int:
        if new.parent not in orders:
            theirs = other.children(new.parent) or [new.first]
            orders[new.parent] = SiblingOrder(theirs, other.rank, mine.seniority)
        return orders[new.parent].index_among(siblings, new)

    for span in _parents_first(missing):
        if span.first in other.sorts_as:
            mine.sorts_as[span.first] = other.sorts_as[span.first]
        copy = Span(span.first, span.size, span.content, span.parent, span.live)
        mine.attach(copy, mine.authors[span.first & INDEX_MASK], index_among)
    return True


def _removed_by(other: Fugue, mine: Fugue) -> list[Range]:
    """Return the elements that are visible in ``mine``, and tombstones in ``other``."""
    removed = []
    for span in mine.spans.abridged():
        if span.live:
            actor = span.first & INDEX_MASK
            low = span.first >> INDEX_BITS
            overlaps = other.spans_among(actor, low, low + span.size - 1)
            removed += [(actor, begin, end) for counterpart, begin, end in overlaps if not counterpart.live]
    return removed


def _spans_after(store: Fugue, actor: int, known: int) -> list[Span]:
    """Return the actor's elements after the number ``known``, as spans."""
    spans = []
    for span, begin, _ in store.spans_among(actor, known + 1, store.authors[actor].count):
        skipped = begin - (span.first >> INDEX_BITS)
        if skipped:
            last_known = known << INDEX_BITS | actor
            content = span.content[skipped:] if span.live else None
            span = Span(last_known + ONE, span.size - skipped, content, last_known << 1 | RIGHT, span.live)
        spans.append(span)
    return spans


def _parents_first(by_actor: dict[int, list[Span]]) -> Iterator[Span]:
    """Yield each of these sorted spans once, after its parent if that is among them."""
    done: set[Element] = set()
    for spans in by_actor.values():
        for span in spans:
            chain = []
            while span.first not in done:
                chain.append(span)
                parent = span.parent >> 1
                candidates = by_actor.get(parent & INDEX_MASK) if parent else None
                if candidates is None or parent < candidates[0].first:
                    break
                span = candidates[bisect_right(candidates, parent, key=first_of) - 1]
            for ancestor in reversed(chain):
                done.add(ancestor.first)
                yield ancestor


class SiblingOrder:
    """Merges the other side's siblings at one edge into ours.

    After a purge, siblings of equal rank can be in an order that no key gives, so the other side's order is kept. There
    may be thousands. They usually arrive in that order, and then each search continues where the last one ended.

    A sibling's position counts only if both sides give it the same rank. ``align_purges`` repeats several purges as
    one, and so may rank a survivor differently than the real purges did.
    """

    __slots__ = ("_last_index", "_last_position", "_last_seniority", "_positions", "_seniority", "_their_rank")

    def __init__(
        self, theirs: list[Element], rank: Callable[[Element], bytes], seniority: Callable[[Element], Any]
    ) -> None:
        self._positions = {first: position for position, first in enumerate(theirs)}
        self._their_rank = rank
        self._seniority = seniority
        # Describes the span that was added last: its position on their side, its seniority, and its index on ours.
        self._last_position = len(theirs)
        self._last_seniority: Any = None
        self._last_index = 0

    def index_among(self, siblings: list[Element], new: Span) -> int:
        """Return where ``new`` belongs in ``siblings``. The caller must insert it there."""
        position = self._positions[new.first]
        seniority = self._seniority(new.first)
        rank, _, _ = seniority
        follows_last = self._last_position < position and self._last_seniority <= seniority
        index = self._last_index + 1 if follows_last else 0
        while index < len(siblings):
            sibling_position = self._positions.get(siblings[index])
            sibling_seniority = self._seniority(siblings[index])
            sibling_rank, _, _ = sibling_seniority
            if sibling_position is not None and rank == sibling_rank == self._their_rank(siblings[index]):
                if sibling_position > position:
                    break
            elif sibling_seniority > seniority:
                break
            index += 1
        self._last_position = position
        self._last_seniority = seniority
        self._last_index = index
        return index
