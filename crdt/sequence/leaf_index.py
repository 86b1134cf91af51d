"""Finds where the span of an element begins, and which leaf has it if it is packed, in 12 B for each span."""

from array import array
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from typing import TypeAlias

from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK
from gossamer.crdt.sequence.span import Element, Span

Key: TypeAlias = int  # an element with its actor in the high bits, so that the elements of an actor sort together

NUMBER_BITS = 64 - INDEX_BITS
NUMBER_MAX = (1 << NUMBER_BITS) - 1
BLOCK_MAX = 1024  # entries; a fuller block is halved


def key_of(element: Element) -> Key:
    return (element & INDEX_MASK) << NUMBER_BITS | element >> INDEX_BITS


class LeafIndex:
    """A sorted map from the key of each span's first element to the number of its leaf.

    It is stored in blocks, so that adding or removing an entry shifts only the rest of its block. Each edit passes
    through here, so the two searches for a key are written out: a call would take as long as both.
    """

    __slots__ = ("_bounds", "_keys", "_leaves")

    def __init__(self, spans: Sequence[Span]) -> None:
        """``spans`` are sorted by their keys."""
        blocks = [spans[at : at + BLOCK_MAX] for at in range(0, len(spans), BLOCK_MAX)] or [()]
        # ``_keys`` and ``_leaves`` have blocks of the same lengths, of which only the first may be empty. ``_bounds``
        # has the first key of each other block.
        self._keys = [array("Q", [key_of(span.first) for span in block]) for block in blocks]
        self._leaves = [array("I", [span.leaf for span in block]) for block in blocks]
        self._bounds = [keys[0] for keys in self._keys[1:]]

    def __len__(self) -> int:
        return sum(map(len, self._keys))

    def up_to(self, element: Element) -> tuple[Element, int]:
        """Return the start and the leaf of the actor's last span that begins at or before ``element``, or zeros."""
        key = (element & INDEX_MASK) << NUMBER_BITS | element >> INDEX_BITS
        block = bisect_right(self._bounds, key)
        keys = self._keys[block]
        at = bisect_right(keys, key) - 1
        if at < 0 or (keys[at] ^ key) >> NUMBER_BITS:
            return 0, 0
        return element - (key - keys[at] << INDEX_BITS), self._leaves[block][at]

    def after(self, element: Element) -> tuple[Element, int]:
        """Return the start and the leaf of the actor's first span that begins after ``element``, or zeros."""
        key = key_of(element)
        block = bisect_right(self._bounds, key)
        at = bisect_right(self._keys[block], key)
        if at == len(self._keys[block]):
            block += 1
            at = 0
        if block == len(self._keys) or (self._keys[block][at] ^ key) >> NUMBER_BITS:
            return 0, 0
        return element + (self._keys[block][at] - key << INDEX_BITS), self._leaves[block][at]

    def add(self, first: Element, leaf: int) -> None:
        key = (first & INDEX_MASK) << NUMBER_BITS | first >> INDEX_BITS
        block = bisect_right(self._bounds, key)
        keys = self._keys[block]
        leaves = self._leaves[block]
        if keys and key > keys[-1]:
            keys.append(key)
            leaves.append(leaf)
        else:
            at = bisect_right(keys, key)
            keys.insert(at, key)
            leaves.insert(at, leaf)
        if len(keys) > BLOCK_MAX:
            half = len(keys) // 2
            self._keys[block : block + 1] = [keys[:half], keys[half:]]
            self._leaves[block : block + 1] = [leaves[:half], leaves[half:]]
            self._bounds.insert(block, keys[half])

    def remove(self, first: Element) -> None:
        key = key_of(first)
        block = bisect_right(self._bounds, key)
        keys = self._keys[block]
        at = bisect_right(keys, key) - 1
        del keys[at], self._leaves[block][at]
        if block and not keys:
            del self._keys[block], self._leaves[block], self._bounds[block - 1]
        elif block and not at:
            self._bounds[block - 1] = keys[0]

    def replace(self, first: Element, new_first: Element) -> None:
        """Note that a span begins at another element. No other span may begin between the two."""
        key = (first & INDEX_MASK) << NUMBER_BITS | first >> INDEX_BITS
        block = bisect_right(self._bounds, key)
        keys = self._keys[block]
        at = bisect_right(keys, key) - 1
        keys[at] = key + (new_first - first >> INDEX_BITS)
        if block and not at:
            self._bounds[block - 1] = keys[0]

    def move(self, spans: Iterable[Span], leaf: int) -> None:
        """Note that these spans have moved to another leaf."""
        for span in spans:
            key = (span.first & INDEX_MASK) << NUMBER_BITS | span.first >> INDEX_BITS
            block = bisect_right(self._bounds, key)
            self._leaves[block][bisect_right(self._keys[block], key) - 1] = leaf

    def copy(self) -> LeafIndex:
        copy = LeafIndex(())
        copy._keys = [block[:] for block in self._keys]
        copy._leaves = [block[:] for block in self._leaves]
        copy._bounds = self._bounds[:]
        return copy
