"""Finds the span at an index or of an element, and the index of a span, in O(log n).

A plain list would take O(n), since tombstones lie between the visible elements. So runs of elements (*spans*) are the
entries of a B-tree, in which each node counts the visible elements below it. ``fugue`` decides their order.

Tombstones stay for good, and few of them are ever needed again. So a leaf that edits have not used for a while is
packed into bytes, and the next look-up that reaches it unpacks it. That changes no result, but it replaces the objects.
A caller must therefore hold no span while it calls ``pack`` or ``pack_unused``.
"""

from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Any

from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK
from gossamer.crdt.sequence.leaf_index import NUMBER_MAX, Key, LeafIndex, key_of
from gossamer.crdt.sequence.span import Element, Span, pack, unpack

SPAN_MAX = 1024  # elements up to which typing extends a span, since each append copies its text
SPAN_LONG = 4096  # elements of a visible span that is loaded or merged, since an edit inside copies it
NODE_MAX = 32  # children of a node. Measured: 16 to 64 are equally fast, and with more ``list.index`` dominates
NODE_LOADED = 24  # children of a node in a tree that is built at once, so that the next insertion need not split it
UNPACKED_MIN = 8  # leaves that are never packed: edits alternate between a few places

GAP = Span(0, 0, None, 0, live=False)  # stands for any number of tombstones
_NO_CHILDREN: Any = ()  # of a packed leaf, for which an empty list would add a tenth

first_of = attrgetter("first")


class TreeNode:
    """A leaf, whose children are spans, or an inner node, whose children are nodes.

    A packed leaf has ``packed`` and ``content`` instead of children.
    """

    __slots__ = ("children", "content", "is_indexed", "is_used", "leaf_number", "live", "packed", "parent")

    def __init__(self, children: list[Any], leaf_number: int = 0) -> None:
        self.children = children
        self.leaf_number = leaf_number  # 0 for an inner node
        self.parent: TreeNode | None = None
        self.live = 0  # visible elements in this subtree
        self.packed: bytes | None = None
        self.content: Any = None
        self.is_used = True  # since it was last checked
        self.is_indexed = True  # whether the index has this leaf for all its spans. That matters only once it is packed
        if leaf_number:
            for span in children:
                span.leaf = leaf_number
                if span.live:
                    self.live += span.size
        else:
            for node in children:
                node.parent = self
                self.live += node.live


class Spans:
    """All spans of one sequence in document order, including tombstones."""

    __slots__ = (
        "_by_first",
        "_cached",
        "_cached_index",
        "_index",
        "_leaves",
        "_next_checked",
        "_recent",
        "_root",
        "_unpacked",
    )

    def __init__(self, spans: Sequence[Span] = (), by_key: Sequence[Span] | None = None) -> None:
        """``by_key`` has the same spans, sorted by actor and number, if the caller has sorted them."""
        self._leaves: list[Any] = [None]  # by number; None for a removed one
        self._unpacked: list[TreeNode] = []  # in no order. A removed leaf stays here until it is checked
        self._by_first = {span.first: span for span in spans}  # the unpacked spans
        self._next_checked = 0  # a position in ``_unpacked``, the hand of the clock algorithm
        self._build([self._new_leaf(list(spans[at : at + NODE_LOADED])) for at in range(0, len(spans), NODE_LOADED)])
        self._index = LeafIndex(sorted(spans, key=_key) if by_key is None else by_key)
        # The visible span that was found last, and the index of its first element: the next edit is usually there.
        # A change to any other span may shift that index, so it clears the cache.
        self._cached: Span | None = None
        self._cached_index = 0
        self._recent = GAP  # the span that was last found or added, in any way. The next look-up often needs it

    def _build(self, nodes: list[TreeNode]) -> None:
        """Put a tree over these leaves."""
        while len(nodes) > 1:
            nodes = [TreeNode(nodes[at : at + NODE_LOADED]) for at in range(0, len(nodes), NODE_LOADED)]
        self._root = nodes[0] if nodes else self._new_leaf([])

    def _new_leaf(self, spans: list[Span]) -> TreeNode:
        leaf = TreeNode(spans, len(self._leaves))
        self._leaves.append(leaf)
        self._unpacked.append(leaf)
        return leaf

    def copy(self) -> Spans:
        """Return an equal tree. It shares the packed leaves' data, which never changes."""
        copy = Spans()
        copy._leaves = [None] * len(self._leaves)
        copy._unpacked = []
        copy._index = self._index.copy()
        leaves = []
        for leaf in self._leaves_in_order():
            twin = TreeNode([span.copy() for span in leaf.children], leaf.leaf_number)
            if leaf.packed is None:
                twin.is_indexed = leaf.is_indexed
                copy._unpacked.append(twin)
                copy._by_first.update({span.first: span for span in twin.children})
            else:
                twin.live = leaf.live
                twin.packed = leaf.packed
                twin.content = leaf.content
            copy._leaves[leaf.leaf_number] = twin
            leaves.append(twin)
        copy._build(leaves)
        return copy

    @property
    def live(self) -> int:
        """The number of visible elements."""
        return self._root.live

    def count(self) -> int:
        """Return the number of spans."""
        return len(self._index)

    # -- packing -----------------------------------------------------------------------------------------------------

    def _spans_of(self, leaf: TreeNode) -> list[Span]:
        """Return the spans of a leaf, which is unpacked if necessary."""
        leaf.is_used = True
        if leaf.packed is not None:
            leaf.children = unpack(leaf.packed, leaf.content)
            for span in leaf.children:
                self._by_first[span.first] = span
            leaf.packed = None
            leaf.content = None
            self._unpacked.append(leaf)
        return leaf.children

    def unpack(self) -> list[Span]:
        """Return all spans, for a caller that will change them."""
        return [span for leaf in self._leaves_in_order() for span in self._spans_of(leaf)]

    def pack(self) -> None:
        """Pack all leaves, unless few are unpacked."""
        if len(self._unpacked) > UNPACKED_MIN:
            for leaf in self._unpacked:
                self._pack(leaf)
            self._unpacked = []
            self._by_first = {}

    def pack_unused(self) -> Sequence[Span]:
        """Check the next unpacked leaf, and pack it unless it was used since its last check. Returns its spans then."""
        unpacked = self._unpacked
        if len(unpacked) <= UNPACKED_MIN:
            return ()
        at = self._next_checked % len(unpacked)
        leaf = unpacked[at]
        if leaf.is_used:
            leaf.is_used = False
            self._next_checked = at + 1
            return ()
        del unpacked[at]
        self._next_checked = at
        spans = leaf.children
        self._pack(leaf)
        for span in spans:
            del self._by_first[span.first]
        return spans

    def _pack(self, leaf: TreeNode) -> None:
        if leaf.children:
            if not leaf.is_indexed:
                self._index.move(leaf.children, leaf.leaf_number)
                leaf.is_indexed = True
            leaf.packed, leaf.content = pack(leaf.children)
            leaf.children = _NO_CHILDREN
            self._recent = GAP
            if self._cached is not None and self._cached.leaf == leaf.leaf_number:
                self._cached = None

    # -- reading all spans, which leaves them packed. The caller must not change them ---------------------------------

    def __iter__(self) -> Iterator[Span]:
        for leaf in self._leaves_in_order():
            yield from _read(leaf)

    def _leaves_in_order(self, *, skips_tombstones: bool = False) -> Iterator[TreeNode]:
        """With ``skips_tombstones``, a node without visible elements is yielded as a whole."""
        stack = [self._root]
        while stack:
            node = stack.pop()
            if node.leaf_number or (skips_tombstones and not node.live):
                yield node
            else:
                stack += reversed(node.children)

    def abridged(self) -> Iterator[Span]:
        """Like iterating, but ``GAP`` replaces long stretches of tombstones, so that they take no time."""
        for node in self._leaves_in_order(skips_tombstones=True):
            yield from _read(node) if node.live else (GAP,)

    def contents(self) -> list[Any]:
        """Return the visible elements, in pieces."""
        pieces = []
        for node in self._leaves_in_order(skips_tombstones=True):
            if node.content is not None:
                pieces.append(node.content)
            elif node.live:
                pieces += [span.content for span in node.children if span.live]
        return pieces

    def by_actor(self) -> dict[int, list[Span]]:
        """Return the spans of each actor, sorted by number."""
        found: dict[int, list[Span]] = {}
        for span in self:
            found.setdefault(span.first & INDEX_MASK, []).append(span)
        for spans in found.values():
            spans.sort(key=first_of)
        return found

    # -- finding a span by an element --------------------------------------------------------------------------------

    def _span_at(self, first: Element, leaf_number: int) -> Span | None:
        """Return the span for a result of the index."""
        if not first:
            return None
        if first not in self._by_first:
            self._spans_of(self._leaves[leaf_number])
        self._recent = self._by_first[first]
        return self._recent

    def span(self, element: Element) -> tuple[Span, int]:
        """Return the span of an existing element, and its offset there."""
        span: Any = self._by_first.get(element)
        if span is not None:
            return span, 0
        span = self._recent
        distance = element - span.first
        if distance & INDEX_MASK or not 0 <= distance >> INDEX_BITS < span.size:
            first, leaf_number = self._index.up_to(element)
            span = self._span_at(first, leaf_number)
            distance = element - first
        return span, distance >> INDEX_BITS

    def span_from(self, element: Element) -> Span | None:
        """Return the span that has ``element``, or else the next one of its actor."""
        if element in self._by_first:
            return self._by_first[element]
        distance = element - self._recent.first
        if not distance & INDEX_MASK and 0 <= distance >> INDEX_BITS < self._recent.size:
            return self._recent
        first, leaf_number = self._index.up_to(element)
        span = self._span_at(first, leaf_number)
        if span is not None and element - first >> INDEX_BITS < span.size:
            return span
        return self._span_at(*self._index.after(element))

    def last_of(self, actor: int) -> Span | None:
        """Return the span with the actor's highest numbers."""
        return self._span_at(*self._index.up_to(NUMBER_MAX << INDEX_BITS | actor))

    # -- finding a span by its position ------------------------------------------------------------------------------

    def find(self, index: int) -> tuple[Span, int]:
        """Return the span of the visible element at ``index``, and its offset there. ``index`` must be in range."""
        cached = self._cached
        if cached is not None:
            offset = index - self._cached_index
            if 0 <= offset < cached.size:
                self._recent = cached
                return cached, offset
        node = self._root
        offset = index
        while not node.leaf_number:
            for child in node.children:
                if offset < child.live:
                    node = child
                    break
                offset -= child.live
        for span in self._spans_of(node):
            if span.live:
                if offset < span.size:
                    self._cached = span
                    self._recent = span
                    self._cached_index = index - offset
                    return span, offset
                offset -= span.size
        raise IndexError(index)

    def is_end_of(self, span: Span | None, index: int) -> bool:
        """Whether the last edit was in ``span``, and that span ends right before ``index``."""
        return span is not None and span is self._cached and self._cached_index + span.size == index

    def position(self, span: Span) -> int:
        """Return the number of visible elements before ``span``."""
        index = 0
        node = self._leaves[span.leaf]
        for earlier in node.children:
            if earlier is span:
                break
            if earlier.live:
                index += earlier.size
        while node.parent is not None:
            for sibling in node.parent.children:
                if sibling is node:
                    break
                index += sibling.live
            node = node.parent
        return index

    def after(self, span: Span) -> Span | None:
        """Return the next span, visible or not."""
        node = self._leaves[span.leaf]
        spans: list[Span] = node.children
        at = spans.index(span) + 1
        if at < len(spans):
            self._recent = spans[at]
            return self._recent
        while node.parent is not None:
            siblings = node.parent.children
            at = siblings.index(node) + 1
            if at < len(siblings):
                return self._leftmost(siblings[at])
            node = node.parent
        return None

    def first(self) -> Span | None:
        is_empty = not self._root.children and self._root.packed is None
        return None if is_empty else self._leftmost(self._root)

    def _leftmost(self, node: TreeNode) -> Span:
        while not node.leaf_number:
            node = node.children[0]
        self._recent = self._spans_of(node)[0]
        return self._recent

    def visible_parts(self, index: int, count: int) -> Iterator[tuple[Span, int, int]]:
        """Yield the ``count`` visible elements from ``index`` on, as a span, an offset and a size each."""
        while count:
            span, offset = self.find(index)
            siblings = self._leaves[span.leaf].children
            for following in siblings[siblings.index(span) :]:
                if following.live:
                    size = min(count, following.size - offset)
                    yield following, offset, size
                    index += size
                    count -= size
                    offset = 0
                    if not count:
                        return

    # -- changing spans ----------------------------------------------------------------------------------------------

    def insert_first(self, new: Span) -> None:
        first = self.first()
        if first is None:
            if self._root not in self._unpacked:  # an empty leaf leaves that list without being packed
                self._unpacked.append(self._root)
            self._insert(self._root, 0, new)
        else:
            self.insert_before(first, new)

    def insert_after(self, span: Span, new: Span) -> None:
        if self._cached is not span:
            self._cached = None
        elif new.live:
            self._cached = new
            self._cached_index += span.size
        leaf = self._leaves[span.leaf]
        self._insert(leaf, leaf.children.index(span) + 1, new)

    def insert_before(self, span: Span, new: Span) -> None:
        self._cached = None
        leaf = self._leaves[span.leaf]
        self._insert(leaf, leaf.children.index(span), new)

    def split(self, span: Span, right: Span, content: Any) -> None:
        """Split ``right`` off the end of ``span``, which keeps ``content``. No index changes."""
        span.content = content
        span.size -= right.size
        leaf = self._leaves[span.leaf]
        spans = leaf.children
        at = spans.index(span) + 1
        spans.insert(at, right)
        right.leaf = leaf.leaf_number
        self._index.add(right.first, right.leaf)
        self._by_first[right.first] = right
        leaf.is_used = True
        if len(spans) > NODE_MAX:
            self._split_leaf(leaf, at)

    def set_first(self, span: Span, first: Element) -> None:
        """Let ``span`` begin at another element. The caller adjusts sizes and content."""
        self._index.replace(span.first, first)
        self._by_first[first] = self._by_first.pop(span.first)
        span.first = first

    def grow(self, span: Span, content: Any, size: int) -> None:
        """Append ``content``, which has ``size`` elements, to a visible span."""
        extended = span.content
        extended += content
        if extended is not span.content:  # a list grows in place, and assigning to a field of a struct is slow
            span.content = extended
        span.size += size
        if self._cached is not span:
            self._cached = None
        node: TreeNode | None = self._leaves[span.leaf]
        while node is not None:
            node.live += size
            node = node.parent

    def trim(self, span: Span, content: Any) -> None:
        """Reduce a visible span to ``content``."""
        delta = len(content) - span.size
        span.content = content
        span.size += delta
        self._add_live(span, delta)

    def shrink(self, span: Span, size: int) -> None:
        """Take ``size`` elements off the end of ``span``. At least one must remain."""
        span.size -= size
        if span.live:
            span.content = span.content[: span.size]
            self._add_live(span, -size)

    def hide(self, span: Span) -> None:
        """Turn a visible span into tombstones."""
        span.content = None
        span.live = False
        self._add_live(span, -span.size)

    def show(self, span: Span, content: Any) -> None:
        """Make a span of tombstones visible again."""
        span.content = content
        span.live = True
        self._add_live(span, span.size)

    def remove(self, span: Span) -> None:
        """Take ``span`` out of the tree. Empty nodes are removed too, but small ones are not merged."""
        if span.live:
            self._add_live(span, -span.size)
            self._cached = None
        node = self._leaves[span.leaf]
        node.children.remove(span)
        self._index.remove(span.first)
        del self._by_first[span.first]
        self._recent = GAP
        while not node.children and node.parent is not None:
            if node.leaf_number:
                self._leaves[node.leaf_number] = None
            node.parent.children.remove(node)
            node = node.parent
        if not node.children and not node.leaf_number:
            self._root = self._new_leaf([])

    def _add_live(self, span: Span, delta: int) -> None:
        """Update the counts above ``span``, which has ``delta`` more visible elements."""
        if self._cached is not span or not span.live:
            self._cached = None
        node: Any = self._leaves[span.leaf]
        node.is_used = True
        while node is not None:
            node.live += delta
            node = node.parent

    def _insert(self, leaf: TreeNode, at: int, new: Span) -> None:
        leaf.children.insert(at, new)
        new.leaf = leaf.leaf_number
        self._index.add(new.first, new.leaf)
        self._by_first[new.first] = new
        self._recent = new
        leaf.is_used = True
        if new.live:
            size = new.size
            node: TreeNode | None = leaf
            while node is not None:
                node.live += size
                node = node.parent
        if len(leaf.children) > NODE_MAX:
            self._split_leaf(leaf, at)

    def _split_leaf(self, leaf: TreeNode, newest: int) -> None:
        """Split an overfull leaf, whose latest span is at the position ``newest``, and then each overfull ancestor."""
        spans = leaf.children
        if newest == len(spans) - 1:
            # After an append, more are likely, so the leaf stays full.
            kept = newest
            right = self._new_leaf(spans[kept:])
            self._index.move(right.children, right.leaf_number)
        else:
            kept = len(spans) // 2
            right = self._new_leaf(spans[kept:])
            right.is_indexed = False
        node = leaf
        while True:
            del node.children[kept:]
            node.live -= right.live
            parent = node.parent
            if parent is None:
                self._root = TreeNode([node, right])
                return
            parent.children.insert(parent.children.index(node) + 1, right)
            right.parent = parent
            if len(parent.children) <= NODE_MAX:
                return
            node = parent
            kept = len(node.children) // 2
            right = TreeNode(node.children[kept:])


def _read(leaf: TreeNode) -> list[Span]:
    return leaf.children if leaf.packed is None else unpack(leaf.packed, leaf.content)


def _key(span: Span) -> Key:
    return key_of(span.first)
