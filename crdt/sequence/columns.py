"""Encodes a sequence as columns of numbers, for snapshots and digests, and decodes it.

``[authors, firsts, sizes, hooks, content]`` and for a list what was moved, and the objects in it. A run is as long as
can be: elements that follow each other in order, number and tree, and all show or all do not; so the columns are the
same on every replica.
A hook is negative where a run stands for another actor than its own (``purge``), and names that one too.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import accumulate, pairwise
from typing import TYPE_CHECKING, Any

import msgspec

from crdt.core.array_parts import read_columns
from crdt.core.causal import Names, Thaw
from crdt.core.clock import INDEX_BITS, INDEX_MASK, ONE
from crdt.core.errors import InvalidBytes
from crdt.sequence.author import Author
from crdt.sequence.spans import Span, Spans

if TYPE_CHECKING:
    from crdt.sequence.sequence import SequenceStore

ROOT = 1
AFTER = 2 * ONE - 1  # from the hook at an element to that to the right of the one before it
SIZE_MAX = 1 << 32
COUNT_MAX = 1 << 60
TABLE_MAX = 4  # entries a run: as far as it pays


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


def shown(store: SequenceStore, names: Names) -> Any:
    """What shows, and whose it is."""
    ranks = names.ranks
    whose = [(ranks[f & INDEX_MASK], f >> INDEX_BITS, size) for f, size, _, live in runs(store) if live]
    return whose, store.content()


def freeze(store: SequenceStore, names: Names) -> list[Any]:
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
    """The columns of a text or a list."""
    return _text_decode(plain) if kind == "text" else read_columns(plain, 7, _list_decode)


def thaw(store: SequenceStore, plain: Any, names: Thaw) -> list[int]:
    """Fill an empty ``store``. Returns its actors in the order of the columns. Raises ``InvalidBytes`` unless these are
    columns that ``freeze`` makes, or at least the whole of one tree in its order."""
    authors, firsts, sizes, hooks, content = plain[:5]
    width = len(authors)
    actors = [names.index(rank) for rank, _ in authors]
    for rank, flat in authors:
        _author(store, rank, flat, names)
    if not width or len(store.authors) < width or not len(firsts) == len(sizes) == len(hooks) > 0:
        raise InvalidBytes("a sequence of no allowed shape")
    if min(firsts) < width or 0 in sizes or not -SIZE_MAX < min(sizes) <= max(sizes) < SIZE_MAX:
        raise InvalidBytes("a run of no allowed shape")
    if min(hooks) < 0:
        hooks = _standing(store, firsts, hooks, actors, names)
    if not set(range(2, 2 + 2 * width)).isdisjoint(hooks):
        raise InvalidBytes("a run that hangs on nothing")
    if 0 in hooks and any(not hook and code < 2 * width for code, hook in zip(firsts, hooks, strict=True)):
        raise InvalidBytes("a first element that follows another")
    # Column by column, since a step of a comprehension costs a third of one of a loop, and a run is often one letter.
    heads = [code // width * ONE + actors[code % width] for code in firsts]
    lengths = list(map(abs, sizes))
    sides, both = [actor << 1 | side for side in (0, 1) for actor in actors], 2 * width
    parents = [
        (code - 2) // both * (2 * ONE) + sides[(code - 2) % both] if code > 1 else ROOT if code else head * 2 - AFTER
        for code, head in zip(hooks, heads, strict=True)
    ]
    ends = list(accumulate([size if size > 0 else 0 for size in sizes]))
    if ends[-1] != len(content):
        raise InvalidBytes("a sequence that lacks content, or has content of no element")
    contents = [content[end - size : end] if size > 0 else None for size, end in zip(sizes, ends, strict=True)]
    spans = list(map(Span, heads, lengths, contents, parents, [size > 0 for size in sizes]))
    if len(set(firsts)) < len(spans):
        raise InvalidBytes("elements that are there twice")
    store.spans = Spans(spans)
    if not _index_short(store, actors, firsts, lengths, spans):
        _index(store, dict(zip(heads, spans, strict=True)))
    rights = [(head + length * ONE) * 2 - AFTER for head, length in zip(heads, lengths, strict=True)]
    _hang(store, spans, rights)
    return actors


def _standing(
    store: SequenceStore, firsts: list[int], hooks: list[int], actors: list[int], names: Thaw
) -> list[int]:  # fmt: skip
    """Note which runs stand for another actor than their own. Returns where they hang, without that."""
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


def _index_short(
    store: SequenceStore, actors: list[int], codes: list[int], lengths: list[int], spans: list[Span]
) -> bool:
    """``_index`` where runs are short and none is missing: by a table of all elements, since looking up one after the
    other in a dict is to read all over the memory. False, and nothing done, if that is not so."""
    width, last = len(actors), max(codes)
    counts = [store.authors[actor].count for actor in actors]
    if last > TABLE_MAX * len(codes) or sum(counts) != sum(lengths):
        return False
    table: list[Any] = [None] * (last + 1)
    for code, span in zip(codes, spans, strict=True):
        table[code] = span
    for code, length in zip(codes, lengths, strict=True):
        if length > 1 and any(table[code + width : code + length * width : width]):
            return False
    columns = [table[width + place :: width] for place in range(width)]
    for column, count in zip(columns, counts, strict=True):
        while column and column[-1] is None:
            column.pop()
        if not column or len(column) + column[-1].size - 1 != count:
            return False
    # Each column ends where its numbers do, no run reaches into another, and all are as long as that: none is missing.
    for column, actor in zip(columns, actors, strict=True):
        author = store.authors[actor]
        author.firsts = [number * ONE + actor for number, span in enumerate(column, 1) if span is not None]
        author.spans = [span for span in column if span is not None]
    return True


def _index(store: SequenceStore, begins: dict[int, Span]) -> None:
    """Put the spans in by number. Each element has to be there once."""
    left = len(begins)
    span_at = begins.get
    for actor, author in store.authors.items():
        firsts, spans = author.firsts, author.spans
        element, beyond = ONE | actor, author.count + 1 << INDEX_BITS | actor
        while element < beyond:
            span = span_at(element)
            if span is None:
                break
            firsts.append(element)
            spans.append(span)
            element += span.size << INDEX_BITS
        left -= len(spans)
        if element != beyond:
            break
    if left or element != beyond:
        _index_gaps(store, begins)


def _index_gaps(store: SequenceStore, begins: dict[int, Span]) -> None:
    """The same where elements are missing, since they were forgotten."""
    for author in store.authors.values():
        author.firsts, author.spans = [], []
    following = dict.fromkeys(store.authors, 1)
    for first in sorted(begins):
        actor, number, span = first & INDEX_MASK, first >> INDEX_BITS, begins[first]
        author = store.authors[actor]
        if number != following[actor]:
            if number < following[actor]:
                raise InvalidBytes("elements that are there twice")
            author.has_gaps = True
        following[actor] = number + span.size
        author.firsts.append(first)
        author.spans.append(span)
    for actor, author in store.authors.items():
        if not author.spans or following[actor] > author.count + 1:
            raise InvalidBytes("elements of no operation, or operations of no element")
        author.has_gaps |= following[actor] <= author.count


def _hang(store: SequenceStore, spans: list[Span], rights: list[int]) -> None:
    """Hang the spans up, and see that the tree is read in the order they came in. ``rights``: the hooks to the right of
    their last elements."""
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
    if is_in_order(spans, rights, hooked):
        return
    # What hangs inside of a run was not reached: beside what follows there, or before all of that but written later.
    begins, ends = {span.first for span in spans}, set(rights)
    for hook in [
        hook for hook in hooked if hook != ROOT and (hook not in ends if hook & 1 else hook >> 1 not in begins)
    ]:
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


def is_in_order(spans: list[Span], rights: list[int], hooked: Mapping[int, Any]) -> bool:
    """Whether ``spans``, all that hang there, are how the tree is read: as ``in_order``, without writing that down, and
    asking only what is not the next one for what is to its left."""
    at = hooked.get
    stack: list[Span] = []
    below: Any = at(ROOT)
    for span, right in zip(spans, map(at, rights), strict=True):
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
        below = right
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


_Authors = list[tuple[int, list[int]]]
_Moves = list[tuple[int, int, int]]
_Objects = list[tuple[int, str, msgspec.Raw]]
_text_decode = msgspec.msgpack.Decoder(tuple[_Authors, list[int], list[int], list[int], str]).decode
_list_decode = msgspec.msgpack.Decoder(
    tuple[_Authors, list[int], list[int], list[int], list[bytes], _Moves, _Objects]
).decode
