"""The Fugue sequence CRDT: orders the elements of a text or list equally on all replicas, in any delivery order.

Each element is a left or right child of another in a tree, and the sequence is that tree's in-order traversal. An
insertion names its parent and side, its edge. Siblings are sorted by the names of their actors. What an actor types
at one place is one subtree, so concurrent texts are not interleaved, whether they were typed forwards or backwards.

A removed element stays as a tombstone without content, since a concurrent insertion may name it as its parent.

A chain of right children by one actor is stored as one span, as in Yjs. A span is split before anything is attached
inside it, so it has children only to the left of its first element and to the right of its last.

Source: Weidner and Kleppmann 2023, "The Art of the Fugue" (arXiv:2305.00583), Algorithm 1.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, TypeAlias

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, ONE, Dot
from gossamer.crdt.sequence.author import Author, Element, Range, first_of
from gossamer.crdt.sequence.spans import SPAN_MAX, Span, Spans

Edge: TypeAlias = int  # ``parent << 1`` for a left child, and ``parent << 1 | RIGHT`` for a right one
RIGHT = 1
ROOT: Edge = RIGHT  # the root is element 0, and has only right children


class Fugue:
    """The tree of one sequence, with its indexes by position and by id.

    An edit takes O(log n), plus a step for each span of a concurrent insertion at the same place. A span takes about
    230 B. The arithmetic on elements and edges is written out, since a call would cost more than the arithmetic.
    An element is ``number << INDEX_BITS | actor`` (see ``author``), so adding ``ONE`` gives its actor's next element.
    """

    __slots__ = ("authors", "children_at", "names", "sorts_as", "spans")
    names: ActorTable  # set by the container that creates the sequence

    def __init__(self) -> None:
        self.spans = Spans()
        self.authors: dict[int, Author] = {}  # by actor number
        self.children_at: dict[Edge, Span | list[Span]] = {}  # one span, or sorted siblings
        # A span that has replaced its purged parent sorts among its new siblings by that parent's actor. This has that
        # actor, by the span's first element, unless it is the span's own.
        self.sorts_as: dict[Element, int] = {}

    # -- finding elements --------------------------------------------------------------------------------------------

    def content(self) -> Any:
        """Return the visible elements in order."""
        raise NotImplementedError

    def element_at(self, index: int) -> Element:
        span, offset = self.spans.find(index)
        return span.first + (offset << INDEX_BITS)

    def index_of(self, element: Element) -> int:
        """Return the number of visible elements before ``element``, which may be a tombstone."""
        span, offset = self.span(element)
        return self.spans.position(span) + (offset if span.live else 0)

    def element(self, actor: int, seq: int, offset: int) -> Element:
        """Return the element with this id, or 0 if there is none."""
        author = self.authors.get(actor)
        number = 0 if author is None else author.existing_number(seq, offset)
        return number << INDEX_BITS | actor if number else 0

    def id_of(self, element: Element) -> tuple[int, int, int]:
        """Return the element's actor, the sequence number of its insertion, and its offset in that."""
        actor = element & INDEX_MASK
        seq, offset, _ = self.authors[actor].origin(element >> INDEX_BITS)
        return actor, seq, offset

    def span(self, element: Element) -> tuple[Span, int]:
        """Return the span of an element, and its offset there."""
        return self.authors[element & INDEX_MASK].span(element)

    def spans_among(self, actor: int, low: int, high: int) -> Iterator[tuple[Span, int, int]]:
        """Yield each span that overlaps this range, with the first and last number of the overlap.

        Each span is looked up anew, so the caller may split or hide the one that it has received.
        """
        author = self.authors.get(actor)
        while author is not None and low <= high:
            span = author.span_from(low << INDEX_BITS | actor)
            if span is None:
                return
            start = span.first >> INDEX_BITS
            begin = low if low > start else start
            low = start + span.size
            if begin <= high:
                end = high if high < low else low - 1
                yield span, begin, end

    # -- inserting ---------------------------------------------------------------------------------------------------

    def edge(self, index: int, skips_tombstones: bool) -> Edge:
        """Choose the edge for an insertion at ``index``.

        The new element becomes the right child of its left neighbour if that has none, and otherwise the left child of
        the next element. With ``skips_tombstones`` its parent is never a tombstone, so that those can be purged.
        """
        if index:
            span, offset = self.spans.find(index - 1)
            neighbour = span.first + (offset << INDEX_BITS)
            if offset + 1 < span.size:
                return (neighbour + ONE) << 1
            right = neighbour << 1 | RIGHT
            if right not in self.children_at:
                return right
            following = self.spans.after(span)
        else:
            right = ROOT
            following = self.spans.first()
            if following is None:
                return ROOT
        assert following is not None, "a right child must follow its parent"
        if following.live or not skips_tombstones:
            return following.first << 1
        # The usual parent is a tombstone. If the next visible element descends from the left neighbour, another right
        # child of that neighbour could sort after it, so the new element becomes its left child. Otherwise the right
        # subtrees have only tombstones, and any position among them has the same index.
        tombstones: dict[Span, None] = {}
        visible: Span | None = following
        while visible is not None and not visible.live:
            tombstones[visible] = None
            visible = self.spans.after(visible)
        if visible is not None and self._has_visible_descendant(right, tombstones):
            return visible.first << 1
        return right

    def _has_visible_descendant(self, edge: Edge, tombstones: dict[Span, None]) -> bool:
        """Whether the subtrees at ``edge`` extend beyond ``tombstones``, the spans up to the next visible one."""
        while edge in self.children_at:
            children = self.children_at[edge]
            last: Any = children[-1] if type(children) is list else children
            if last not in tombstones:
                return True
            last_element = last.first + (last.size - 1) * ONE
            edge = last_element << 1 | RIGHT
        return False

    def insert(self, dot: Dot, content: Any, edge: Edge) -> None:
        """Insert the ``content`` of operation ``dot`` as a new span."""
        actor = dot & INDEX_MASK
        author = self.authors.get(actor)
        if author is None:
            author = self.authors[actor] = Author()
        size = len(content)
        number = author.record(dot >> INDEX_BITS, size)
        self.attach(Span(number << INDEX_BITS | actor, size, content, edge), author)

    def extend_tail(self, author: Author, actor: int, seq: int, content: Any) -> bool:
        """Insert ``content`` to the right of the author's latest element, by extending its span.

        Returns False, and changes nothing, if the insertion needs a span of its own.
        """
        span = author.blocks[-1][-1]
        if not span.live or span.size >= SPAN_MAX:
            return False
        if author.has_gaps and (span.first >> INDEX_BITS) + span.size <= author.count:
            return False  # the latest element was purged
        if author.tail is not span:
            latest = author.count << INDEX_BITS | actor
            if latest << 1 | RIGHT in self.children_at:
                return False  # the new element has siblings, which may sort before it
            author.tail = None if author.has_gaps else span
        size = len(content)
        if seq == author.last + 1 and author.width == size:
            author.last = seq  # ``record``, without the call
            author.count += size
        else:
            author.record(seq, size)
        self.spans.grow(span, content, size)
        return True

    def attach(self, new: Span, author: Author, index_among: Callable[[list[Span], Span], int] | None = None) -> None:
        """Add a span to the tree at its edge, and to both indexes.

        ``index_among`` returns its position among its siblings. Without that, it must be its actor's newest span.
        """
        edge = new.parent
        spans = self.spans
        siblings = self.children_at.get(edge)
        if siblings is None and edge != ROOT:
            parent, offset = self.span(edge >> 1)
            if edge & RIGHT:
                if offset + 1 == parent.size:
                    self.authors[edge >> 1 & INDEX_MASK].tail = None
                else:
                    siblings = self.split(parent, offset + 1)  # the rest of that span is a right child too
            elif offset:
                parent = self.split(parent, offset)
        if siblings is None:
            self.children_at[edge] = new
            if edge == ROOT:
                spans.insert_first(new)
            elif edge & RIGHT:
                spans.insert_after(parent, new)
            else:
                spans.insert_before(parent, new)
        else:
            if type(siblings) is not list:
                siblings = self.children_at[edge] = [siblings]  # type: ignore[list-item]
            at = index_among(siblings, new) if index_among else bisect_right(siblings, self.rank(new), key=self.rank)
            # It goes between whole subtrees. That is what keeps concurrent texts from interleaving.
            if at:
                spans.insert_after(self._rightmost(siblings[at - 1]), new)
            else:
                spans.insert_before(self._leftmost(siblings[0]), new)
            siblings.insert(at, new)
        author.add(new)
        author.tail = None

    def rank(self, span: Span) -> bytes:
        """Return the sort key of siblings. It is the actor's name, since actor numbers differ between replicas."""
        actor = self.sorts_as.get(span.first, span.first & INDEX_MASK)
        return self.names.names[actor].encode()

    def seniority(self, span: Span) -> tuple[bytes, bool, int]:
        """Like ``rank``, but break ties by age: first what has replaced a purged parent, then lower numbers."""
        return self.rank(span), span.first not in self.sorts_as, span.first >> INDEX_BITS

    def _rightmost(self, span: Span) -> Span:
        """Return the last span in the subtree of ``span``."""
        while True:
            last_element = span.first + (span.size - 1) * ONE
            right = self.children_at.get(last_element << 1 | RIGHT)
            if right is None:
                return span
            span = right[-1] if type(right) is list else right  # type: ignore[assignment]

    def _leftmost(self, span: Span) -> Span:
        """Return the first span in the subtree of ``span``."""
        while True:
            left = self.children_at.get(span.first << 1)
            if left is None:
                return span
            span = left[0] if type(left) is list else left  # type: ignore[assignment]

    def split(self, span: Span, size: int) -> Span:
        """Split ``span`` after ``size`` elements. Returns the right part."""
        first = span.first + (size << INDEX_BITS)
        edge = (first - ONE) << 1 | RIGHT
        content = span.content
        live = span.live
        right = Span(first, span.size - size, content[size:] if live else None, edge, live)
        self.children_at[edge] = right
        self.spans.split(span, right, content[:size] if live else None)
        author = self.authors[first & INDEX_MASK]
        author.add(right)
        author.tail = None
        return right

    # -- removing ----------------------------------------------------------------------------------------------------

    def erase(self, actor: int, low: int, high: int) -> None:
        """Remove the values in this range, wherever they were moved."""
        for place in list(self.places(actor, low, high)):
            self.hide(*place)

    def hide(self, actor: int, low: int, high: int) -> None:
        """Turn the elements in this range into tombstones."""
        for span, begin, end in self.spans_among(actor, low, high):
            if span.live:
                start = span.first >> INDEX_BITS
                self._hide_part(self.authors[actor], span, begin - start, start + span.size - 1 - end)

    def _hide_part(self, author: Author, span: Span, kept_before: int, kept_after: int) -> None:
        """Hide ``span``, except for its first ``kept_before`` and its last ``kept_after`` elements."""
        author.tail = None
        # Adjacent tombstones are extended if possible. Otherwise each backspace would leave a span behind.
        before = None if kept_before > 0 else self._tombstones_before(author, span)
        after = None if kept_after > 0 else self._tombstones_after(span)
        if after is not None and kept_before > 0:
            self._move_start(after, kept_before - span.size)
            after.size += span.size - kept_before
            self.spans.trim(span, span.content[:kept_before])
        elif before is not None and kept_after > 0:
            self._move_start(span, span.size - kept_after)
            before.size += span.size - kept_after
            self.spans.trim(span, span.content[-kept_after:])
        else:
            if kept_before > 0:
                span = self.split(span, kept_before)
            if kept_after > 0:
                self.split(span, span.size - kept_after)
            self.spans.hide(span)
            if after is not None:
                self._merge_tombstones(author, span, after)
            if before is not None:
                self._merge_tombstones(author, before, span)

    def _tombstones_before(self, author: Author, span: Span) -> Span | None:
        """Return the hidden span that ``span`` continues, if there is one."""
        previous = span.first - ONE
        if span.parent != previous << 1 | RIGHT or span.parent == ROOT:
            return None
        before, _ = author.span(previous)
        return before if not before.live and self.can_merge(before, span) else None

    def _tombstones_after(self, span: Span) -> Span | None:
        """Return the hidden span that continues ``span``, if there is one."""
        last_element = span.first + (span.size - 1) * ONE
        after = self.children_at.get(last_element << 1 | RIGHT)
        return after if type(after) is Span and not after.live and self.can_merge(span, after) else None

    def _move_start(self, span: Span, delta: int) -> None:
        """Move the boundary between ``span`` and the span that it continues. The caller adjusts sizes and content."""
        del self.children_at[span.parent]
        span.first += delta << INDEX_BITS
        span.parent = (span.first - ONE) << 1 | RIGHT
        self.children_at[span.parent] = span

    def _merge_tombstones(self, author: Author, left: Span, right: Span) -> None:
        del self.children_at[right.parent]
        author.remove(right)
        self.spans.remove(right)
        left.size += right.size

    def can_merge(self, left: Span, right: Span) -> bool:
        """Whether ``right`` continues ``left``, and no other span is attached between them."""
        last_element = left.first + (left.size - 1) * ONE
        edge = last_element << 1 | RIGHT
        return (
            right.parent == edge
            and self.children_at[edge] is right
            and right.first << 1 not in self.children_at
            and right.first not in self.sorts_as
            and right.first == last_element + ONE
        )

    # -- undoing -----------------------------------------------------------------------------------------------------

    def visible_pieces(self, ranges: Iterable[Range]) -> list[tuple[int, int, int, Any]]:
        """Return what erasing ``ranges`` would hide, as arguments for ``show``."""
        pieces = []
        for values in ranges:
            for actor, low, high in self.places(*values):
                for span, begin, end in self.spans_among(actor, low, high):
                    if span.live:
                        start = span.first >> INDEX_BITS
                        pieces.append((actor, begin, end, span.content[begin - start : end - start + 1]))
        return pieces

    def show(self, actor: int, low: int, high: int, content: Any) -> None:
        """Make a range of tombstones visible. It must lie within one span."""
        span, offset = self.authors[actor].span(low << INDEX_BITS | actor)
        if offset:
            span = self.split(span, offset)
        if span.size > high - low + 1:
            self.split(span, high - low + 1)
        self.spans.show(span, content)

    def truncate(self, actor: int, count: int) -> None:
        """Undo the insertions of ``actor`` after its element ``count``.

        They leave no tombstones: they were never committed, so no other operation can name them.
        """
        author = self.authors[actor]
        while author.blocks:
            span = author.blocks[-1][-1]
            start = span.first >> INDEX_BITS
            if start <= count:
                excess = start + span.size - 1 - count
                if excess > 0:  # it is negative if the element ``count`` was purged
                    self.spans.shrink(span, excess)
                break
            author.remove(span)
            siblings = self.children_at[span.parent]
            if type(siblings) is list and len(siblings) > 1:
                siblings.remove(span)
            else:
                del self.children_at[span.parent]
            self.spans.remove(span)
        author.truncate(count)
        if not count:
            del self.authors[actor]

    # -- what a sequence with moves overrides ------------------------------------------------------------------------

    def place_of(self, element: Element) -> Element:
        """Return the element at whose position the value of ``element`` appears."""
        return element

    def places(self, actor: int, low: int, high: int) -> Iterable[Range]:
        """Like ``place_of``, for a range."""
        return ((actor, low, high),)

    def values_in(self, span: Span, offset: int, count: int) -> list[Range]:
        """Return the elements whose values appear in this part of a visible span: the inverse of ``places``."""
        number = (span.first >> INDEX_BITS) + offset
        return [(span.first & INDEX_MASK, number, number + count - 1)]

    def moved_away(self, actor: int, low: int, high: int) -> Iterable[int]:
        """Return the numbers in this range whose values are visible elsewhere. Operations may still name those."""
        return ()

    def prepare_purge(self, actor: int, low: int, high: int) -> bool:
        """Hide all of a range that is about to be purged. Returns whether that has changed the visible value."""
        visible = self.spans.live
        self.erase(actor, low, high)
        return self.spans.live != visible

    def on_purged(self, ranges: Iterable[Range]) -> None:
        """Drop all references to these elements."""

    def on_renumbered(self, translate: Callable[[Element], Element]) -> None:
        """Update all references to elements."""

    def swap(self, other: Any) -> None:
        """Exchange all elements with ``other``."""
        self.spans, other.spans = other.spans, self.spans
        self.authors, other.authors = other.authors, self.authors
        self.children_at, other.children_at = other.children_at, self.children_at
        self.sorts_as, other.sorts_as = other.sorts_as, self.sorts_as

    def copy(self) -> Any:
        copy = type(self)()
        copy.names = self.names
        copy.sorts_as = dict(self.sorts_as)
        copy.authors = {actor: author.copy_without_spans() for actor, author in self.authors.items()}
        by_first: dict[Element, Span] = {}
        for span in self.spans:
            content = span.content[:] if span.live else None
            by_first[span.first] = Span(span.first, span.size, content, span.parent, span.live)
        for edge, children in self.children_at.items():
            if isinstance(children, list):
                copy.children_at[edge] = [by_first[child.first] for child in children]
            else:
                copy.children_at[edge] = by_first[children.first]
        spans = list(by_first.values())
        copy.spans = Spans(spans)
        for span in sorted(spans, key=first_of):
            copy.authors[span.first & INDEX_MASK].add(span)
        return copy


def in_order(children_at: Mapping[Edge, Any]) -> list[Span]:
    """Return the spans that can be reached from the root, in document order. The tree is too deep for recursion."""
    spans: list[Span] = []
    top = children_at.get(ROOT, [])
    stack: list[Any] = top[::-1] if type(top) is list else [top]
    while stack:
        span = stack.pop()
        if span is None:  # marks that the left subtrees of the next span are done
            span = stack.pop()
        else:
            left = children_at.get(span.first << 1)
            if left is not None:
                stack += (span, None)
                if type(left) is list:
                    stack += left[::-1]
                else:
                    stack.append(left)
                continue
        spans.append(span)
        last_element = span.first + (span.size - 1) * ONE
        right = children_at.get(last_element << 1 | RIGHT)
        if type(right) is list:
            stack += right[::-1]
        elif right is not None:
            stack.append(right)
    return spans
