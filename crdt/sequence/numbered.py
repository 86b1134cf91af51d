"""The spans of one actor in one sequence, sorted by the number of their first elements."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from itertools import chain
from operator import attrgetter

from crdt.core.clock import INDEX_BITS
from crdt.sequence.spans import Span

BLOCK_MAX = 1024  # spans; a fuller block is halved

first_of = attrgetter("first")


class Numbered:
    """Spans that do not overlap. A span may grow and shrink at both ends while it is here.

    Cost   O(log n) to find one, and O(1) at the end. To add or remove one moves the rest of its block.
    """

    __slots__ = ("blocks",)

    def __init__(self) -> None:
        self.blocks: list[list[Span]] = []  # none is empty

    def spans(self) -> Iterator[Span]:
        """All of them, in order."""
        return chain.from_iterable(self.blocks)

    def span(self, element: int) -> tuple[Span, int]:
        """The span of an element it has, and the offset there."""
        span = self.blocks[-1][-1]
        if element < span.first:  # most edits are where one types
            number, at = self._behind(element)
            span = self.blocks[number][at and at - 1]
        return span, (element - span.first) >> INDEX_BITS

    def reaching(self, element: int) -> Span | None:
        """The span that has ``element``, or else the next one."""
        blocks = self.blocks
        if not blocks:
            return None
        number, at = self._behind(element)
        block = blocks[number]
        if at and element < (span := block[at - 1]).first + (span.size << INDEX_BITS):
            return span
        if at < len(block):
            return block[at]
        return blocks[number + 1][0] if number + 1 < len(blocks) else None

    def enter(self, span: Span) -> None:
        """Add a span."""
        blocks = self.blocks
        if not blocks:
            blocks.append([span])
            return
        block = blocks[-1]
        if span.first > block[-1].first:
            number = len(blocks) - 1
            block.append(span)
        else:
            number, at = self._behind(span.first)
            block = blocks[number]
            block.insert(at, span)
        if len(block) > BLOCK_MAX:
            half = len(block) // 2
            blocks[number : number + 1] = block[:half], block[half:]

    def fill(self, spans: list[Span]) -> None:
        """Hold these sorted ones, and no others."""
        self.blocks = [spans[at : at + BLOCK_MAX] for at in range(0, len(spans), BLOCK_MAX)]

    def leave(self, span: Span) -> None:
        """Remove a span."""
        number, at = self._behind(span.first)
        del self.blocks[number][at - 1]
        if not self.blocks[number]:
            del self.blocks[number]

    def _behind(self, element: int) -> tuple[int, int]:
        """Block and place behind the last span that begins at or before ``element``; 0, 0 if there is none."""
        blocks = self.blocks
        number = len(blocks) - 1
        if number and element < blocks[number][0].first:
            number = bisect_right(blocks, element, 1, number, key=_head) - 1
        return number, bisect_right(blocks[number], element, key=first_of)


def _head(block: list[Span]) -> int:
    return block[0].first
