"""Encodes a sequence as columns of numbers, for snapshots and digests, and decodes it.

``[authors, firsts, sizes, hooks, content]`` and for a list what was moved, and the objects in it. A run is as long as
can be: elements that follow each other in order, number and tree, and all show or all do not; so the columns are the
same on every replica.
A hook is negative where a run stands for another actor than its own (``purge``), and names that one too.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import accumulate
from typing import TYPE_CHECKING, Any

import msgspec

from crdt.core.array_parts import decoder, text_parts
from crdt.core.causal import Ranks, Thaw
from crdt.core.clock import INDEX_BITS, INDEX_MASK, ONE
from crdt.core.errors import InvalidBytes
from crdt.sequence.author import Author
from crdt.sequence.fugue import ROOT
from crdt.sequence.linking import AFTER, link
from crdt.sequence.spans import SPAN_LONG, Span

if TYPE_CHECKING:
    from crdt.sequence.sequence import SequenceStore

SIZE_MAX = 1 << 32
COUNT_MAX = 1 << 60
RUNS_TOGETHER = 4096  # read at a time, so that other threads get their turns
TAKEN_MAX = 1 << 16  # elements of many runs that are cut out of one piece of content


def runs(store: SequenceStore) -> Iterator[tuple[int, int, int, bool]]:
    """First element, size, hook and whether it shows, of each run."""
    standing = store.standing
    first, size, hook, live, following = 0, 0, 0, False, 0
    for span in store.spans:
        if (
            span.first == following and span.live is live and span.parent == (following - ONE) << 1 | 1
            and following not in standing
        ):  # fmt: skip
            size += span.size
        else:
            if size:
                yield first, size, hook, live
            first, size, hook, live = span.first, span.size, span.parent, span.live
        following = first + (size << INDEX_BITS)
    if size:
        yield first, size, hook, live


def shown(store: SequenceStore, names: Ranks) -> Any:
    """What shows, and whose it is."""
    ranks = names.ranks
    whose = [(ranks[f & INDEX_MASK], f >> INDEX_BITS, size) for f, size, _, live in runs(store) if live]
    return whose, store.content()


def freeze(store: SequenceStore, names: Ranks) -> list[Any]:
    """All of it."""
    order = sorted(store.authors, key=names.ranks.__getitem__)
    width = len(order)
    place = {actor: at for at, actor in enumerate(order)}
    authors = [[names.ranks[actor], _operations(store.authors[actor])] for actor in order]
    firsts, sizes, hooks = [], [], []
    for first, size, hook, live in runs(store):
        firsts.append((first >> INDEX_BITS) * width + place[first & INDEX_MASK])
        sizes.append(size if live else -size)
        if hook == ROOT:
            hooks.append(1)
        elif hook == (first - ONE) << 1 | 1:
            hooks.append(0)
        else:
            number = hook >> INDEX_BITS + 1
            hooks.append(2 + (number << 1 | hook & 1) * width + place[hook >> 1 & INDEX_MASK])
        if first in store.standing:
            hooks[-1] = ~(hooks[-1] * len(names.names) + names.ranks[store.standing[first]])
    return [authors, firsts, sizes, hooks, store.content()]


def decode(plain: bytes, kind: str) -> Any:
    """The columns of a text or a list. The content of a text is still encoded."""
    return _text_decode(plain) if kind == "text" else _list_decode(plain)


def thaw(store: SequenceStore, plain: Any, names: Thaw) -> list[int]:
    """Fill an empty ``store``. Returns its actors in the order of the columns. Raises ``InvalidBytes`` unless these are
    columns that ``freeze`` makes, or at least the whole of one tree in its order."""
    authors, firsts, sizes, hooks, content = plain[:5]
    actors = [names.index(rank) for rank, _ in authors]
    for rank, flat in authors:
        _author(store, rank, flat, names)
    if not actors or len(store.authors) < len(actors) or not len(firsts) == len(sizes) == len(hooks) > 0:
        raise InvalidBytes("a sequence of no allowed shape")
    left = _Content(iter([content]) if type(content) is list else text_parts(content))
    spans: list[Span] = []
    for at in range(0, len(firsts), RUNS_TOGETHER):
        part = slice(at, at + RUNS_TOGETHER)
        plain_hooks = _standing(store, firsts[part], hooks[part], actors, names)
        spans += _spans(firsts[part], sizes[part], plain_hooks, actors, left)
    left.require_end()
    link(store, spans)
    return actors


class _Content:
    """Hands out the content of a sequence, which comes in parts, in the sizes of its spans."""

    def __init__(self, parts: Iterator[Any]) -> None:
        self._parts, self._held, self._at = parts, next(parts), 0

    def take(self, size: int) -> Any:
        while len(self._held) - self._at < size:
            more = next(self._parts, None)
            if more is None:
                raise InvalidBytes("a sequence that lacks content")
            self._held, self._at = self._held[self._at :] + more, 0
        self._at += size
        return self._held[self._at - size : self._at]

    def require_end(self) -> None:
        if self._at < len(self._held) or any(self._parts):
            raise InvalidBytes("a sequence that has content of no element")


def _spans(firsts: list[int], sizes: list[int], hooks: list[int], actors: list[int], content: _Content) -> list[Span]:
    """Of some runs. Raises ``InvalidBytes``."""
    width, longest = len(actors), max(sizes)
    if min(firsts) < width or 0 in sizes or not -SIZE_MAX < min(sizes) <= longest < SIZE_MAX:
        raise InvalidBytes("a run of no allowed shape")
    if not set(range(2, 2 + 2 * width)).isdisjoint(hooks):
        raise InvalidBytes("a run that hangs on nothing")
    if 0 in hooks and any(not hook and code < 2 * width for code, hook in zip(firsts, hooks, strict=True)):
        raise InvalidBytes("a first element that follows another")
    # Column by column, since a step of a comprehension costs a third of one of a loop, and a run is often one letter.
    heads = [code // width * ONE + actors[code % width] for code in firsts]
    sides, both = [actor << 1 | side for side in (0, 1) for actor in actors], 2 * width
    parents = [
        (code - 2) // both * (2 * ONE) + sides[(code - 2) % both] if code > 1 else ROOT if code else head * 2 - AFTER
        for code, head in zip(hooks, heads, strict=True)
    ]
    ends = list(accumulate([size if size > 0 else 0 for size in sizes]))
    if longest > SPAN_LONG or ends[-1] > TAKEN_MAX:
        return [span for run in zip(heads, sizes, parents, strict=True) for span in _cut(*run, content)]
    whole = content.take(ends[-1])
    contents = [whole[end - size : end] if size > 0 else None for size, end in zip(sizes, ends, strict=True)]
    return list(map(Span, heads, map(abs, sizes), contents, parents, [size > 0 for size in sizes]))


def _cut(first: int, size: int, parent: int, content: _Content) -> Iterator[Span]:
    """One run as spans of at most ``SPAN_LONG`` elements that show."""
    if size < 0:
        yield Span(first, -size, None, parent, False)
    while size > 0:
        taken = min(size, SPAN_LONG)
        yield Span(first, taken, content.take(taken), parent)
        first, size = first + taken * ONE, size - taken
        parent = first * 2 - AFTER


def _standing(
    store: SequenceStore, firsts: list[int], hooks: list[int], actors: list[int], names: Thaw
) -> list[int]:  # fmt: skip
    """Note which runs stand for another actor than their own. Returns where they hang, without that."""
    if min(hooks) >= 0:
        return hooks
    plain = []
    for code, hook in zip(firsts, hooks, strict=True):
        if hook < 0:
            hook, rank = divmod(~hook, len(names))
            number, place = divmod(code, len(actors))
            actor = names.index(rank)
            if actor == actors[place]:
                raise InvalidBytes("an element that stands for its own actor")
            store.standing[number << INDEX_BITS | actors[place]] = actor
        plain.append(hook)
    return plain


def _operations(author: Author) -> list[int]:
    """How far each run of operations is from the one before, and its size; minus how many there are before that."""
    flat: list[int] = []
    last = 0
    for seq, width, times in author.runs():
        flat += (seq - last, width) if times == 1 else (seq - last, -times, width)
        last = seq + times - 1
    return flat


def _author(store: SequenceStore, rank: int, flat: list[int], names: Thaw) -> None:
    author = store.authors[names.index(rank)] = Author()
    left = iter(flat)
    for gap in left:
        seq, width, times = author.last + gap, next(left, 0), 1
        if width < 0:
            times, width = -width, next(left, 0)
            if times == 1:
                raise InvalidBytes("an author of no allowed shape")
        if gap < 1 or not 0 < width < SIZE_MAX:
            raise InvalidBytes("an author of no allowed shape")
        names.dot(rank, seq + times - 1)
        if author.count and seq == author.last + 1 and author.widths[-1] == width:
            raise InvalidBytes("one run of operations in two")
        author.begin(seq, width)
        author.count += width * (times - 1)
        author.last = seq + times - 1
        if author.count > COUNT_MAX:
            raise InvalidBytes("more elements than there can be")


_Authors = list[tuple[int, list[int]]]
_Moves = list[tuple[int, int, int]]
_Objects = list[tuple[int, str, msgspec.Raw]]
_text_decode = decoder(tuple[_Authors, list[int], list[int], list[int], msgspec.Raw])
_list_decode = decoder(tuple[_Authors, list[int], list[int], list[int], list[bytes], _Moves, _Objects])
