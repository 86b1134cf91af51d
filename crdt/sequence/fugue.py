"""The Fugue sequence CRDT: orders the elements of a text or list equally on all replicas, in any delivery order.

Each element is a left or right child of another in a tree, and the sequence is that tree's in-order traversal. An
insertion names its parent and side, its edge. Siblings are sorted by the names of their actors. What an actor types
at one place is one subtree, so concurrent texts are not interleaved, whether they were typed forwards or backwards.

A removed element stays as a tombstone without content, since a concurrent insertion may name it as its parent.

A chain of right children by one actor is stored as one span, as in Yjs. A span is split before anything is attached
inside it, so it has children only to the left of its first element and to the right of its last.

Source: Weidner and Kleppmann 2023, "The Art of the Fugue" (arXiv:2305.00583), Algorithm 1.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, ONE, Dot
from gossamer.crdt.sequence.author import Author, Range
from gossamer.crdt.sequence.span import Children, Element, Span, as_children, as_list
from gossamer.crdt.sequence.spans import SPAN_MAX, Spans

type Edge = int  # ``parent << 1`` for a left child, and ``parent << 1 | RIGHT`` for a right one
RIGHT = 1
ROOT: Edge = RIGHT  # the root is element 0, and has only right children
TO_PREVIOUS = 2 * ONE - 1  # ``2 * element - TO_PREVIOUS`` is the edge to the right of the actor's previous element

# Edits until the next unpacked leaf is checked for use. With 4, edits at random places leave 2 % of the leaves unused
# between two checks, so little is packed in vain. Appending makes a leaf in 16 edits or more; two checks pack it.
EDITS_PER_CHECK = 4


class Fugue:
    """The tree of one sequence, with its indexes by position and by id.

    An edit takes O(log n), plus a step for each span of a concurrent insertion at the same place. The arithmetic on
    elements and edges is written out, since a call would cost more than the arithmetic.
    An element is ``number << INDEX_BITS | actor`` (see ``author``), so adding ``ONE`` gives its actor's next element.

    ``insert`` and ``hide`` may pack spans (see ``spans``), so their callers must hold none.
    """

    __slots__ = ("_edits", "authors", "names", "root", "sorts_as", "spans")
    names: ActorTable  # set by the container that creates the sequence

    def __init__(self) -> None:
        self.spans = Spans()
        self.authors: dict[int, Author] = {}  # by actor number
        self.root = Span(0, 1, None, 0, live=False)  # it is in neither index
        # A span that has replaced its purged parent sorts among its new siblings by that parent's actor. This has that
        # actor, by the span's first element, unless it is the span's own.
        self.sorts_as: dict[Element, int] = {}
        self._edits = 0  # since a leaf was last checked for use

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
        if author is None:
            return 0
        number = author.number_of(seq, offset)
        element = number << INDEX_BITS | actor
        return element if number and (not author.has_gaps or self.has(element)) else 0

    def has(self, element: Element) -> bool:
        """Whether this element exists, visible or as a tombstone."""
        span = self.spans.span_from(element)
        return span is not None and span.first <= element

    def id_of(self, element: Element) -> tuple[int, int, int]:
        """Return the element's actor, the sequence number of its insertion, and its offset in that."""
        actor = element & INDEX_MASK
        seq, offset, _ = self.authors[actor].origin(element >> INDEX_BITS)
        return actor, seq, offset

    def span(self, element: Element) -> tuple[Span, int]:
        """Return the span of an element, and its offset there."""
        return self.spans.span(element) if element else (self.root, 0)

    def children(self, edge: Edge) -> list[Element]:
        """Return the first elements of the spans at ``edge``, in their order."""
        parent, offset = self.span(edge >> 1)
        if edge & RIGHT:
            return as_list(parent.right) if offset + 1 == parent.size else []
        return [] if offset else as_list(parent.left)

    def set_children(self, edge: Edge, children: list[Element]) -> None:
        """Replace the spans at ``edge``, which must be at an end of its own span."""
        parent, _ = self.span(edge >> 1)
        if edge & RIGHT:
            parent.right = as_children(children)
        else:
            parent.left = as_children(children)

    def link(self, spans: Iterable[Span], children_at: Mapping[Edge, Children]) -> None:
        """Set the children of all spans."""
        self.root.right = children_at.get(ROOT, 0)
        for span in spans:
            span.left = children_at.get(span.first << 1, 0)
            span.right = children_at.get(2 * (span.first + span.size * ONE) - TO_PREVIOUS, 0)

    def spans_among(self, actor: int, low: int, high: int) -> Iterator[tuple[Span, int, int]]:
        """Yield each span that overlaps this range, with the first and last number of the overlap.

        Each span is looked up anew, so the caller may split or hide the one that it has received.
        """
        while low <= high:
            span = self.spans.span_from(low << INDEX_BITS | actor)
            if span is None:
                return
            start = span.first >> INDEX_BITS
            begin = low if low > start else start
            low = start + span.size
            if begin <= high:
                end = high if high < low else low - 1
                yield span, begin, end

    # -- inserting ---------------------------------------------------------------------------------------------------

    def edge(self, index: int) -> Edge:
        """Choose the edge for an insertion at ``index``.

        The new element becomes the right child of its left neighbour if that has none, and otherwise the left child of
        the next element.
        """
        if index:
            span, offset = self.spans.find(index - 1)
            neighbour = span.first + (offset << INDEX_BITS)
            if offset + 1 < span.size:
                return (neighbour + ONE) << 1
            if not span.right:
                return neighbour << 1 | RIGHT
            following = self.spans.after(span)
        else:
            following = self.spans.first()
            if following is None:
                return ROOT
        assert following is not None, "a right child must follow its parent"
        return following.first << 1

    def insert(self, dot: Dot, content: Any, edge: Edge) -> None:
        """Insert the ``content`` of operation ``dot`` as a new span."""
        self._edits += 1
        if self._edits >= EDITS_PER_CHECK:
            self._pack_unused()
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
        span = author.tail or self.spans.span_from(author.count << INDEX_BITS | actor)
        if span is None:
            return False  # the latest element was purged
        if not span.live or span.size >= SPAN_MAX:
            return False
        if author.tail is not span:
            if span.right:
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

    def attach(
        self, new: Span, author: Author, index_among: Callable[[list[Element], Span], int] | None = None
    ) -> None:
        """Add a span to the tree at its edge, and to both indexes.

        ``index_among`` returns its position among its siblings. Without that, it must be its actor's newest span.
        """
        edge = new.parent
        spans = self.spans
        parent, offset = (self.root, 0) if edge == ROOT else spans.span(edge >> 1)
        if edge & RIGHT:
            if offset + 1 < parent.size:
                self.split(parent, offset + 1)  # the rest of that span is a right child too
            elif edge != ROOT:
                self.authors[edge >> 1 & INDEX_MASK].tail = None
            if parent.right:
                parent.right = self._add_sibling(as_list(parent.right), new, index_among)
            else:
                parent.right = new.first
                if edge == ROOT:
                    spans.insert_first(new)
                else:
                    spans.insert_after(parent, new)
        else:
            if offset:
                parent = self.split(parent, offset)
            if parent.left:
                parent.left = self._add_sibling(as_list(parent.left), new, index_among)
            else:
                parent.left = new.first
                spans.insert_before(parent, new)
        author.tail = None

    def _add_sibling(
        self, siblings: list[Element], new: Span, index_among: Callable[[list[Element], Span], int] | None
    ) -> list[Element]:
        """Insert ``new`` into ``siblings``, and return those."""
        at = index_among(siblings, new) if index_among else bisect_right(siblings, self.rank(new.first), key=self.rank)
        # It goes between whole subtrees. That is what keeps concurrent texts from interleaving.
        if at:
            self.spans.insert_after(self._rightmost(siblings[at - 1]), new)
        else:
            self.spans.insert_before(self._leftmost(siblings[0]), new)
        siblings.insert(at, new.first)
        return siblings

    def rank(self, first: Element) -> bytes:
        """Return the sort key of a sibling. It is the actor's name, since actor numbers differ between replicas."""
        actor = self.sorts_as.get(first, first & INDEX_MASK)
        return self.names.names[actor].encode()

    def seniority(self, first: Element) -> tuple[bytes, bool, int]:
        """Like ``rank``, but break ties by age: first what has replaced a purged parent, then lower numbers."""
        return self.rank(first), first not in self.sorts_as, first >> INDEX_BITS

    def _rightmost(self, first: Element) -> Span:
        """Return the last span in the subtree of the span that begins with ``first``."""
        while True:
            span, _ = self.spans.span(first)
            if not span.right:
                return span
            first = as_list(span.right)[-1]

    def _leftmost(self, first: Element) -> Span:
        """Return the first span in the subtree of the span that begins with ``first``."""
        while True:
            span, _ = self.spans.span(first)
            if not span.left:
                return span
            first = as_list(span.left)[0]

    def split(self, span: Span, size: int) -> Span:
        """Split ``span`` after ``size`` elements. Returns the right part."""
        first = span.first + (size << INDEX_BITS)
        edge = (first - ONE) << 1 | RIGHT
        content = span.content
        live = span.live
        right = Span(first, span.size - size, content[size:] if live else None, edge, live, 0, span.right)
        span.right = first
        self.spans.split(span, right, content[:size] if live else None)
        self.authors[first & INDEX_MASK].tail = None
        return right

    # -- packing -----------------------------------------------------------------------------------------------------

    def pack(self) -> None:
        """Pack the spans after work that has needed all of them."""
        self.spans.pack()
        for author in self.authors.values():
            author.tail = None

    def _pack_unused(self) -> None:
        self._edits = 0
        for span in self.spans.pack_unused():
            author = self.authors[span.first & INDEX_MASK]
            if author.tail is span:
                author.tail = None

    # -- removing ----------------------------------------------------------------------------------------------------

    def erase(self, actor: int, low: int, high: int) -> None:
        """Remove the values in this range, wherever they were moved."""
        for place in list(self.places(actor, low, high)):
            self.hide(*place)

    def hide(self, actor: int, low: int, high: int) -> None:
        """Turn the elements in this range into tombstones."""
        self._edits += 1
        if self._edits >= EDITS_PER_CHECK:
            self._pack_unused()
        while low <= high:  # ``spans_among``, without the generator
            span = self.spans.span_from(low << INDEX_BITS | actor)
            if span is None:
                return
            start = span.first >> INDEX_BITS
            end = start + span.size - 1
            if span.live and start <= high:
                self._hide_part(self.authors[actor], span, low - start, end - high)
            low = end + 1

    def _hide_part(self, author: Author, span: Span, kept_before: int, kept_after: int) -> None:
        """Hide ``span``, except for its first ``kept_before`` and its last ``kept_after`` elements, if positive."""
        author.tail = None
        # Adjacent tombstones are extended if possible. Otherwise each backspace would leave a span behind.
        before = None if kept_before > 0 else self._tombstones_before(span)
        after = None if kept_after > 0 else self._tombstones_after(span)
        if after is not None and kept_before > 0:
            self._move_start(span, after, kept_before - span.size)
            after.size += span.size - kept_before
            self.spans.trim(span, span.content[:kept_before])
        elif before is not None and kept_after > 0:
            self._move_start(before, span, span.size - kept_after)
            before.size += span.size - kept_after
            self.spans.trim(span, span.content[-kept_after:])
        else:
            if kept_before > 0:
                span = self.split(span, kept_before)
            if kept_after > 0:
                self.split(span, span.size - kept_after)
            self.spans.hide(span)
            if after is not None:
                self._merge_tombstones(span, after)
            if before is not None:
                self._merge_tombstones(before, span)

    def _tombstones_before(self, span: Span) -> Span | None:
        """Return the hidden span that ``span`` continues, if there is one."""
        if span.parent != 2 * span.first - TO_PREVIOUS or span.parent == ROOT:
            return None
        before, _ = self.spans.span(span.first - ONE)
        return before if not before.live and self.can_merge(before, span) else None

    def _tombstones_after(self, span: Span) -> Span | None:
        """Return the hidden span that continues ``span``, if there is one."""
        if span.right != span.first + span.size * ONE:
            return None
        after = self.spans.after(span)
        return after if after is not None and not after.live and self.can_merge(span, after) else None

    def _move_start(self, left: Span, right: Span, delta: int) -> None:
        """Move the boundary between ``right`` and the span that it continues. The caller adjusts sizes and content."""
        self.spans.set_first(right, right.first + (delta << INDEX_BITS))
        right.parent = 2 * right.first - TO_PREVIOUS
        left.right = right.first

    def _merge_tombstones(self, left: Span, right: Span) -> None:
        self.spans.remove(right)
        left.size += right.size
        left.right = right.right

    def can_merge(self, left: Span, right: Span) -> bool:
        """Whether ``right`` continues ``left``, and no other span is attached between them."""
        return (
            left.right == right.first == left.first + left.size * ONE
            and not right.left
            and right.first not in self.sorts_as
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
        span, offset = self.spans.span(low << INDEX_BITS | actor)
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
        while (span := self.spans.last_of(actor)) is not None:
            start = span.first >> INDEX_BITS
            if start <= count:
                excess = start + span.size - 1 - count
                if excess > 0:  # it is negative if the element ``count`` was purged
                    self.spans.shrink(span, excess)
                break
            self.set_children(span.parent, [first for first in self.children(span.parent) if first != span.first])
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
        self.root, other.root = other.root, self.root
        self.sorts_as, other.sorts_as = other.sorts_as, self.sorts_as

    def copy(self) -> Any:
        copy = type(self)()
        copy.names = self.names
        copy.sorts_as = dict(self.sorts_as)
        copy.authors = {actor: author.copy() for actor, author in self.authors.items()}
        copy.root = self.root.copy()
        copy.spans = self.spans.copy()
        return copy


def children_by_edge(spans: Iterable[Span]) -> dict[Edge, Children]:
    """Group spans, which are in document order, by their parents."""
    children_at: dict[Edge, Children] = {}
    for span in spans:
        earlier = children_at.setdefault(span.parent, span.first)
        if isinstance(earlier, list):
            earlier.append(span.first)
        elif earlier != span.first:
            children_at[span.parent] = [earlier, span.first]
    return children_at


def in_order(root: Span, spans: Sequence[Span]) -> list[Span]:
    """Return the spans that can be reached from ``root``, in document order. The tree is too deep for recursion."""
    by_first = {span.first: span for span in spans}
    ordered = []
    stack = [(first, False) for first in reversed(as_list(root.right))]
    while stack:
        first, is_left_done = stack.pop()
        span = by_first[first]
        if span.left and not is_left_done:
            stack.append((first, True))
            stack += [(child, False) for child in reversed(as_list(span.left))]
        else:
            ordered.append(span)
            stack += [(child, False) for child in reversed(as_list(span.right))]
    return ordered
