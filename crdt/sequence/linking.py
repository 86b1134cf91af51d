"""Links the spans that were read from a snapshot: by position, by author and by where they hang. Checks their order.

No single call goes through all spans, so other threads get their turns.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from heapq import merge
from itertools import pairwise
from typing import TYPE_CHECKING, Any

from crdt.core.clock import INDEX_BITS, INDEX_MASK, ONE
from crdt.core.errors import InvalidBytes
from crdt.sequence.fugue import ROOT
from crdt.sequence.numbered import first_of
from crdt.sequence.spans import Span, Spans

if TYPE_CHECKING:
    from crdt.sequence.sequence import SequenceStore

AFTER = 2 * ONE - 1  # from the hook at an element to that to the right of the one before it
TABLE_MAX = 4  # entries a span: as far as it pays
SORTED_TOGETHER = 1 << 14  # spans: 5 ms


def link(store: SequenceStore, spans: list[Span]) -> None:
    """Put ``spans`` into a store that has only its authors. Raises ``InvalidBytes`` unless they are the whole of one
    tree in its order."""
    store.spans = Spans(spans)
    _index(store, _by_number(store, spans))
    _hang(store, spans)


def _by_number(store: SequenceStore, spans: list[Span]) -> dict[int, Iterable[Span]]:
    """The spans of each actor, sorted."""
    if sum([author.count for author in store.authors.values()]) <= TABLE_MAX * len(spans):  # a table needs no sorting
        tables: dict[int, list[Any]] = {actor: [None] * (each.count + 1) for actor, each in store.authors.items()}
        for span in spans:
            table, number = tables[span.first & INDEX_MASK], span.first >> INDEX_BITS
            if number >= len(table) or table[number] is not None:
                raise InvalidBytes("elements of no operation, or that are there twice")
            table[number] = span
        return {actor: filter(None, table) for actor, table in tables.items()}
    own: dict[int, list[Span]] = {actor: [] for actor in store.authors}
    for span in spans:
        own[span.first & INDEX_MASK].append(span)
    return {actor: _sorted(each) for actor, each in own.items()}


def _sorted(spans: list[Span]) -> Iterable[Span]:
    if len(spans) <= SORTED_TOGETHER:
        return sorted(spans, key=first_of)
    begins = range(0, len(spans), SORTED_TOGETHER)
    return merge(*[sorted(spans[at : at + SORTED_TOGETHER], key=first_of) for at in begins], key=first_of)


def _index(store: SequenceStore, by_number: dict[int, Iterable[Span]]) -> None:
    """Give the authors their spans. Each element has to be there once, or not at all if it was forgotten."""
    for actor, author in store.authors.items():
        spans, following = [], ONE | actor
        for span in by_number[actor]:
            first = span.first
            if first != following:
                if first < following:
                    raise InvalidBytes("elements that are there twice")
                author.has_gaps = True
            following = first + span.size * ONE
            spans.append(span)
        if not spans or following >> INDEX_BITS > author.count + 1:
            raise InvalidBytes("elements of no operation, or operations of no element")
        author.fill(spans)
        author.has_gaps |= following >> INDEX_BITS <= author.count


def _hang(store: SequenceStore, spans: list[Span]) -> None:
    """Hang the spans up, and see that the tree is read in the order they came in."""
    hooked: dict[int, Any] = {}
    hold, clash = hooked.setdefault, list[int]()
    for span in spans:
        held = hold(span.parent, span)
        if held is not span:
            if type(held) is list:
                held.append(span)
            else:
                hooked[span.parent] = [held, span]
                clash.append(span.parent)
    for hook in clash:
        _require_ranked(store, hooked[hook])
    store.hooked = hooked
    if is_in_order(spans, hooked):
        return
    # What hangs inside of a run was not reached: beside what follows there, or before all of that but written later.
    for hook in [hook for hook in hooked if hook != ROOT]:
        host, offset = store.span(hook >> 1)
        offset += hook & 1
        if 0 < offset < host.size:
            place = (host.first + offset * ONE) * 2 - AFTER
            held = hooked.get(place, [])
            right = store.split(host, offset)  # what follows inside of a run hangs there too, and is read first
            siblings = [right, *held] if type(held) is list else [right, held]
            hooked[place] = siblings if len(siblings) > 1 else right
            _require_ranked(store, siblings)  # else somebody forged a run that others belong into
    if in_order(hooked) != list(store.spans):
        raise InvalidBytes("elements in disorder")


def _require_ranked(store: SequenceStore, siblings: list[Span]) -> None:
    """Raise ``InvalidBytes`` unless what hangs at one place is in the order that all replicas give it."""
    if any(store.rank(one) > store.rank(two) for one, two in pairwise(siblings)):
        raise InvalidBytes("elements in disorder")


def is_in_order(spans: list[Span], hooked: Mapping[int, Any]) -> bool:
    """Whether ``spans``, all that hang there, are how the tree is read: as ``in_order``, without writing that down, and
    asking only what is not the next one for what is to its left."""
    at = hooked.get
    stack: list[Span] = []
    below: Any = at(ROOT)
    for span in spans:
        while below is not span:
            if below is None:
                if not stack:
                    return False
                below = stack.pop()
            elif type(below) is list:
                stack += below[::-1]
                below = stack.pop()
            else:
                stack.append(below)
                below = at(below.first << 1)  # what is read before it
                if below is None:
                    return False
        below = at((span.first + span.size * ONE) * 2 - AFTER)
    return True


def in_order(hooked: Mapping[int, Any]) -> list[Span]:
    """Spans as the tree of what hangs where is read: left ones first. Those that hang on nothing are not reached."""
    found: list[Span] = []
    at = hooked.get
    below = at(ROOT, [])
    stack: list[Any] = below[::-1] if type(below) is list else [below]
    while stack:
        span = stack.pop()
        if span is None:
            span = stack.pop()  # its left side was read
        else:
            left = at(span.first << 1)
            if left is not None:
                stack += (span, None)
                if type(left) is list:
                    stack += left[::-1]
                else:
                    stack.append(left)
                continue
        found.append(span)
        right = at(span.first + (span.size - 1 << INDEX_BITS) << 1 | 1)
        if type(right) is list:
            stack += right[::-1]
        elif right is not None:
            stack.append(right)
    return found
