"""Finds the element at an index of a sequence, and the index of an element, in O(log n).

A plain list would take O(n), since tombstones lie between the visible elements. So runs of elements (*spans*) are the
entries of a B-tree, in which each node counts the visible elements below it. ``fugue`` decides their order.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

SPAN_MAX = 1024  # elements up to which typing extends a span, since each append copies its text
SPAN_LONG = 4096  # elements of a visible span that is loaded or merged, since an edit inside copies it
NODE_MAX = 32  # children of a node. Measured: 16 to 64 are equally fast, and with more ``list.index`` dominates
NODE_LOADED = 24  # children of a node in a tree that is built at once, so that the next insertion need not split it


class Span(msgspec.Struct, eq=False, gc=False):  # there are many, so the garbage collector must not track them
    """Adjacent elements of one actor with consecutive numbers. Each is the right child of the one before it."""

    first: int  # an ``Element``
    size: int
    content: Any  # a str or a list; None for tombstones
    parent: int  # the ``Edge`` of the first element
    live: bool = True  # false for tombstones
    leaf: int = 0  # the number of its leaf. A reference would form a cycle, which is never freed without the collector


class TreeNode:
    """A leaf, whose children are spans, or an inner node, whose children are nodes."""

    __slots__ = ("children", "leaf_number", "live", "parent")

    def __init__(self, children: list[Any], leaf_number: int = 0) -> None:
        self.children = children
        self.leaf_number = leaf_number  # 0 for an inner node
        self.parent: TreeNode | None = None
        self.live = 0  # visible elements in this subtree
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

    __slots__ = ("_cached", "_cached_index", "_last_leaf_number", "_leaves", "_root")

    def __init__(self, spans: Sequence[Span] = ()) -> None:
        self._leaves: dict[int, TreeNode] = {}  # by number
        self._last_leaf_number = 0
        nodes = [self._new_leaf(list(spans[at : at + NODE_LOADED])) for at in range(0, len(spans), NODE_LOADED)]
        while len(nodes) > 1:
            nodes = [TreeNode(nodes[at : at + NODE_LOADED]) for at in range(0, len(nodes), NODE_LOADED)]
        self._root = nodes[0] if nodes else self._new_leaf([])
        # The visible span that was found last, and the index of its first element: the next edit is usually there.
        # A change to any other span may shift that index, so it clears the cache.
        self._cached: Span | None = None
        self._cached_index = 0

    def _new_leaf(self, spans: list[Span]) -> TreeNode:
        self._last_leaf_number += 1
        leaf = TreeNode(spans, self._last_leaf_number)
        self._leaves[leaf.leaf_number] = leaf
        return leaf

    @property
    def live(self) -> int:
        """The number of visible elements."""
        return self._root.live

    def __iter__(self) -> Iterator[Span]:
        stack = [self._root]
        while stack:
            node = stack.pop()
            if node.leaf_number:
                yield from node.children
            else:
                stack += reversed(node.children)

    def find(self, index: int) -> tuple[Span, int]:
        """Return the span of the visible element at ``index``, and its offset there. ``index`` must be in range."""
        cached = self._cached
        if cached is not None:
            offset = index - self._cached_index
            if 0 <= offset < cached.size:
                return cached, offset
        node = self._root
        offset = index
        while not node.leaf_number:
            for child in node.children:
                if offset < child.live:
                    node = child
                    break
                offset -= child.live
        for span in node.children:
            if span.live:
                if offset < span.size:
                    self._cached = span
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
            return spans[at]
        while node.parent is not None:
            siblings = node.parent.children
            at = siblings.index(node) + 1
            if at < len(siblings):
                return self._leftmost(siblings[at])
            node = node.parent
        return None

    def first(self) -> Span | None:
        return self._leftmost(self._root) if self._root.children else None

    @staticmethod
    def _leftmost(node: TreeNode) -> Span:
        while not node.leaf_number:
            node = node.children[0]
        return node.children[0]  # type: ignore[no-any-return]

    def insert_first(self, new: Span) -> None:
        first = self.first()
        if first is None:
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
        spans.insert(spans.index(span) + 1, right)
        right.leaf = leaf.leaf_number
        if len(spans) > NODE_MAX:
            self._split_node(leaf)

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
        while not node.children and node.parent is not None:
            if node.leaf_number:
                del self._leaves[node.leaf_number]
            node.parent.children.remove(node)
            node = node.parent
        if not node.children and not node.leaf_number:
            self._root = self._new_leaf([])

    def _add_live(self, span: Span, delta: int) -> None:
        """Update the counts above ``span``, which has ``delta`` more visible elements."""
        if self._cached is not span or not span.live:
            self._cached = None
        node: TreeNode | None = self._leaves[span.leaf]
        while node is not None:
            node.live += delta
            node = node.parent

    def _insert(self, leaf: TreeNode, at: int, new: Span) -> None:
        leaf.children.insert(at, new)
        new.leaf = leaf.leaf_number
        if new.live:
            size = new.size
            node: TreeNode | None = leaf
            while node is not None:
                node.live += size
                node = node.parent
        if len(leaf.children) > NODE_MAX:
            self._split_node(leaf)

    def _split_node(self, node: TreeNode) -> None:
        """Halve an overfull node, and each ancestor that becomes overfull in turn."""
        while len(node.children) > NODE_MAX:
            half = len(node.children) // 2
            moved = node.children[half:]
            right = self._new_leaf(moved) if node.leaf_number else TreeNode(moved)
            del node.children[half:]
            node.live -= right.live
            parent = node.parent
            if parent is None:
                self._root = TreeNode([node, right])
                return
            parent.children.insert(parent.children.index(node) + 1, right)
            right.parent = parent
            node = parent
