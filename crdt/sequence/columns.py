"""The columnar, run-length encoding of a text or list, for snapshots and digests.

Replicas split their spans at different places, but equal states must have equal bytes. So the unit here is the *run*:
as many adjacent spans as continue each other and are all visible or all tombstones. The columns are:

    authors  for each actor, its rank in the snapshot and its insertions (``_write_insertions``)
    firsts   for each run, its first element, as ``number * len(authors) + position of its author``
    sizes    for each run, its size; negative for tombstones
    edges    for each run, ``AFTER_PREVIOUS``, ``AT_ROOT``, or ``2 + (2 * number + side) * len(authors) + position``.
             If it sorts by another actor (see ``purge``): ``~(that code * actors in the snapshot + that actor's rank)``
    content  the visible elements

A list adds its moves and its objects. A snapshot comes from a peer, so decoding checks that it is one tree in document
order. The work is done in portions, since one long call into C would block all other threads.
"""

from collections.abc import Iterable, Iterator, Mapping
from heapq import merge
from itertools import accumulate, pairwise
from typing import Any

import msgspec

from gossamer.crdt.core.array_parts import decoder, text_parts
from gossamer.crdt.core.causal import Ranks, Thaw
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, ONE
from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.sequence.author import Author
from gossamer.crdt.sequence.fugue import RIGHT, ROOT, TO_PREVIOUS, Edge, Fugue, children_by_edge
from gossamer.crdt.sequence.span import Children, Element, Span
from gossamer.crdt.sequence.spans import SPAN_LONG, Spans, first_of

AFTER_PREVIOUS = 0  # the run is the right child of its actor's previous element
AT_ROOT = 1

SIZE_MAX = 1 << 32  # elements of a run or an insertion
COUNT_MAX = 1 << 42  # elements of an author. Twice as many still fit into the 64 bits of a key and of an edge
RUNS_TOGETHER = 4096  # decoded in one portion
TAKEN_MAX = 1 << 16  # a portion with more visible elements reads its content run by run, instead of in one slice
SORTED_TOGETHER = 1 << 14  # spans that one call sorts, in about 5 ms
TABLE_MAX = 4  # up to this average size of spans, placing them in a table is quicker than sorting


# -- encoding --------------------------------------------------------------------------------------------------------


def _runs(store: Fugue, spans: Iterable[Span]) -> Iterator[tuple[Element, int, Edge, bool]]:
    """Yield the first element, size and edge of each run, and whether it is visible."""
    head: Span | None = None
    size = 0
    for span in spans:
        if head is not None:
            if (
                span.first == head.first + size * ONE
                and span.live is head.live
                and span.parent == 2 * span.first - TO_PREVIOUS
                and span.first not in store.sorts_as
            ):
                size += span.size
                continue
            yield head.first, size, head.parent, head.live
        head = span
        size = span.size
    if head is not None:
        yield head.first, size, head.parent, head.live


def freeze_visible(store: Fugue, names: Ranks) -> Any:
    """Return the visible runs and their content, for a digest."""
    ranks = names.ranks
    runs = _runs(store, store.spans.abridged())
    visible = [(ranks[first & INDEX_MASK], first >> INDEX_BITS, size) for first, size, _, live in runs if live]
    return visible, store.content()


def freeze(store: Fugue, names: Ranks) -> list[Any]:
    """Return the columns."""
    actors = sorted(store.authors, key=names.ranks.__getitem__)
    width = len(actors)
    positions = {actor: position for position, actor in enumerate(actors)}
    authors = [[names.ranks[actor], _write_insertions(store.authors[actor])] for actor in actors]
    firsts = []
    sizes = []
    edges = []
    for first, size, edge, live in _runs(store, store.spans):
        firsts.append((first >> INDEX_BITS) * width + positions[first & INDEX_MASK])
        sizes.append(size if live else -size)
        if edge == ROOT:
            code = AT_ROOT
        elif edge == 2 * first - TO_PREVIOUS:
            code = AFTER_PREVIOUS
        else:
            parent = edge >> 1
            number = parent >> INDEX_BITS
            code = 2 + (number << 1 | edge & RIGHT) * width + positions[parent & INDEX_MASK]
        if first in store.sorts_as:
            code = ~(code * len(names.names) + names.ranks[store.sorts_as[first]])
        edges.append(code)
    return [authors, firsts, sizes, edges, store.content()]


def _write_insertions(author: Author) -> list[int]:
    """Encode each run of insertions as ``gap, width``, or as ``gap, -times, width`` if it has several operations.

    ``gap`` is the distance from the last sequence number of the previous run, and ``width`` the number of elements in
    each operation. The negative sign distinguishes the two forms.
    """
    flat: list[int] = []
    last = 0
    for seq, width, times in author.runs():
        flat += (seq - last, width) if times == 1 else (seq - last, -times, width)
        last = seq + times - 1
    return flat


# -- decoding --------------------------------------------------------------------------------------------------------


def decode(plain: bytes, kind: str) -> Any:
    """Return the columns of a text or a list. The content of a text is still encoded."""
    return _text_decode(plain) if kind == "text" else _list_decode(plain)


def thaw(store: Fugue, plain: Any, names: Thaw) -> list[int]:
    """Fill an empty ``store`` from its columns. Returns its actors by position. Raises ``InvalidBytes``."""
    authors, firsts, sizes, edges, content = plain[:5]
    actors = [names.index(rank) for rank, _ in authors]
    for rank, insertions in authors:
        store.authors[names.index(rank)] = _read_insertions(rank, insertions, names)
    if not actors or len(store.authors) < len(actors) or not len(firsts) == len(sizes) == len(edges) > 0:
        raise InvalidBytes("malformed sequence")
    reader = _ContentReader(iter([content]) if type(content) is list else text_parts(content))
    spans: list[Span] = []
    for at in range(0, len(firsts), RUNS_TOGETHER):
        part = slice(at, at + RUNS_TOGETHER)
        plain_edges = _read_sort_actors(store, firsts[part], edges[part], actors, names)
        spans += _read_spans(firsts[part], sizes[part], plain_edges, actors, reader)
    reader.require_end()
    store.spans = Spans(spans, _check_numbers(store, _by_number(store, spans)))
    _build_tree(store, spans)
    return actors


def _read_insertions(rank: int, flat: list[int], names: Thaw) -> Author:
    author = Author()
    fields = iter(flat)
    for gap in fields:
        seq = author.last + gap
        width = next(fields, 0)
        times = 1
        if width < 0:
            times = -width
            width = next(fields, 0)
            if times == 1:
                raise InvalidBytes("malformed author entry in sequence")
        if gap < 1 or not 0 < width < SIZE_MAX:
            raise InvalidBytes("malformed author entry in sequence")
        names.dot(rank, seq + times - 1)  # checks it against the snapshot's clock
        if author.count and seq == author.last + 1 and author.widths[-1] == width:
            raise InvalidBytes("malformed snapshot: adjacent runs of operations must be merged")
        author.record_run(seq, width, times)
        if author.count > COUNT_MAX:
            raise InvalidBytes("malformed snapshot: sequence has too many elements")
    return author


class _ContentReader:
    """Reads the content of a sequence, which is decoded in parts, in pieces of any size."""

    def __init__(self, parts: Iterator[Any]) -> None:
        self._parts = parts
        self._buffer = next(parts)
        self._offset = 0

    def take(self, size: int) -> Any:
        while len(self._buffer) - self._offset < size:
            part = next(self._parts, None)
            if part is None:
                raise InvalidBytes("malformed snapshot: sequence has less content than elements")
            self._buffer = self._buffer[self._offset :] + part
            self._offset = 0
        self._offset += size
        return self._buffer[self._offset - size : self._offset]

    def require_end(self) -> None:
        if self._offset < len(self._buffer) or any(self._parts):
            raise InvalidBytes("malformed snapshot: sequence has more content than elements")


def _read_sort_actors(store: Fugue, firsts: list[int], edges: list[int], actors: list[int], names: Thaw) -> list[int]:
    """Fill ``store.sorts_as`` from the negative ``edges``. Returns the edges without those actors."""
    if min(edges) >= 0:
        return edges
    plain_edges = []
    for first, edge in zip(firsts, edges, strict=True):
        if edge < 0:
            edge, rank = divmod(~edge, len(names))
            number, position = divmod(first, len(actors))
            actor = names.index(rank)
            if actor == actors[position]:
                raise InvalidBytes("malformed snapshot: sequence element has a redundant sort override")
            store.sorts_as[number << INDEX_BITS | actors[position]] = actor
        plain_edges.append(edge)
    return plain_edges


def _read_spans(
    firsts: list[int], sizes: list[int], edges: list[int], actors: list[int], content: _ContentReader
) -> list[Span]:
    """Decode one portion of runs. It goes column by column for speed, since a run is often only one letter."""
    width = len(actors)
    longest = max(sizes)
    # Numbers begin at 1, so no run may begin at number 0, or have that as its parent.
    is_too_high = max(firsts) // width > COUNT_MAX or max(edges) // width > 2 * COUNT_MAX + 3
    if is_too_high or min(firsts) < width or 0 in sizes or not -SIZE_MAX < min(sizes) <= longest < SIZE_MAX:
        raise InvalidBytes("malformed run of sequence elements")
    if not set(range(2, 2 + 2 * width)).isdisjoint(edges):
        raise InvalidBytes("malformed snapshot: run of sequence elements has an invalid parent")
    if AFTER_PREVIOUS in edges:
        for code, edge in zip(firsts, edges, strict=True):
            if edge == AFTER_PREVIOUS and code < 2 * width:
                raise InvalidBytes("malformed snapshot: an actor's first element cannot have a predecessor")
    elements = [code // width * ONE + actors[code % width] for code in firsts]
    parents = _read_edges(edges, elements, actors)
    ends = list(accumulate([size if size > 0 else 0 for size in sizes]))
    if longest > SPAN_LONG or ends[-1] > TAKEN_MAX:
        return [span for run in zip(elements, sizes, parents, strict=True) for span in _split_run(*run, content)]
    whole = content.take(ends[-1])
    contents = [whole[end - size : end] if size > 0 else None for size, end in zip(sizes, ends, strict=True)]
    return list(map(Span, elements, map(abs, sizes), contents, parents, [size > 0 for size in sizes]))


def _read_edges(codes: list[int], elements: list[Element], actors: list[int]) -> list[Edge]:
    low_bits = [actor << 1 | side for side in (0, RIGHT) for actor in actors]
    codes_per_number = len(low_bits)
    edges_per_number = 2 * ONE
    edges = []
    for code, element in zip(codes, elements, strict=True):
        if code > AT_ROOT:
            code -= 2
            edges.append(code // codes_per_number * edges_per_number + low_bits[code % codes_per_number])
        elif code == AT_ROOT:
            edges.append(ROOT)
        else:
            edges.append(2 * element - TO_PREVIOUS)
    return edges


def _split_run(first: Element, size: int, parent: Edge, content: _ContentReader) -> Iterator[Span]:
    """Yield a run as spans of at most ``SPAN_LONG`` visible elements."""
    if size < 0:
        yield Span(first, -size, None, parent, False)
    while size > 0:
        taken = min(size, SPAN_LONG)
        yield Span(first, taken, content.take(taken), parent)
        first += taken * ONE
        size -= taken
        parent = 2 * first - TO_PREVIOUS


# -- rebuilding the indexes and the tree -----------------------------------------------------------------------------


def _by_number(store: Fugue, spans: list[Span]) -> dict[int, Iterable[Span]]:
    """Return the spans of each actor, sorted."""
    if sum([author.count for author in store.authors.values()]) <= TABLE_MAX * len(spans):
        tables: dict[int, list[Any]] = {actor: [None] * (author.count + 1) for actor, author in store.authors.items()}
        for span in spans:
            table = tables[span.first & INDEX_MASK]
            number = span.first >> INDEX_BITS
            if number >= len(table) or table[number] is not None:
                raise InvalidBytes("malformed snapshot: sequence has unknown or duplicate elements")
            table[number] = span
        return {actor: filter(None, table) for actor, table in tables.items()}
    by_actor: dict[int, list[Span]] = {actor: [] for actor in store.authors}
    for span in spans:
        by_actor[span.first & INDEX_MASK].append(span)
    return {actor: _sort_in_portions(unsorted) for actor, unsorted in by_actor.items()}


def _sort_in_portions(spans: list[Span]) -> Iterable[Span]:
    if len(spans) <= SORTED_TOGETHER:
        return sorted(spans, key=first_of)
    portions = [sorted(spans[at : at + SORTED_TOGETHER], key=first_of) for at in range(0, len(spans), SORTED_TOGETHER)]
    return merge(*portions, key=first_of)


def _check_numbers(store: Fugue, by_number: dict[int, Iterable[Span]]) -> list[Span]:
    """Return all spans by actor and number. No element may appear twice. One that is absent was purged."""
    spans = []
    for actor, author in sorted(store.authors.items()):
        expected = ONE | actor
        for span in by_number[actor]:
            first = span.first
            if first != expected:
                if first < expected:
                    raise InvalidBytes("malformed snapshot: sequence has duplicate elements")
                author.has_gaps = True
            expected = first + span.size * ONE
            spans.append(span)
        if expected == ONE | actor or expected >> INDEX_BITS > author.count + 1:
            raise InvalidBytes("malformed snapshot: sequence elements do not match their operations")
        author.has_gaps |= expected >> INDEX_BITS <= author.count
    return spans


def _build_tree(store: Fugue, spans: list[Span]) -> None:
    """Attach the spans to their parents, and check that the tree has the order in which they are listed.

    Otherwise a replica that loads the snapshot would show another order than one that joins it by its edges.
    """
    children_at = children_by_edge(spans)
    if not _is_in_order(spans, children_at):
        # A run may have a child in its middle, if that sorts after the rest of the run. A span may not, so split it.
        for edge in children_at:
            element = edge >> 1
            parent = store.spans.span_from(element) if element else None
            if parent is not None:
                offset = ((element - parent.first) >> INDEX_BITS) + (edge & RIGHT)
                if 0 < offset < parent.size:
                    store.split(parent, offset)
        spans = store.spans.unpack()
        children_at = children_by_edge(spans)
        if not _is_in_order(spans, children_at):
            raise InvalidBytes("malformed snapshot: sequence elements are out of order")
    for siblings in children_at.values():
        if type(siblings) is list and any(store.rank(one) > store.rank(later) for one, later in pairwise(siblings)):
            raise InvalidBytes("malformed snapshot: sequence elements are out of order")
    store.link(spans, children_at)


def _is_in_order(spans: list[Span], children_at: Mapping[Edge, Children]) -> bool:
    """Whether a traversal of the tree visits exactly ``spans``, in their order."""
    stack: list[Element] = []
    current: Any = children_at.get(ROOT)
    for span in spans:
        while current != span.first:
            if current is None:
                if not stack:
                    return False
                current = stack.pop()
            elif type(current) is list:
                stack += current[::-1]
                current = stack.pop()
            else:  # it is not the next span, so that must be in its left subtree
                stack.append(current)
                current = children_at.get(current << 1)
                if current is None:
                    return False
        current = children_at.get(2 * (span.first + span.size * ONE) - TO_PREVIOUS)
    return True


_Authors = list[tuple[int, list[int]]]
_Moves = list[tuple[int, int, int]]
_Objects = list[tuple[int, str, msgspec.Raw]]
_text_decode = decoder(tuple[_Authors, list[int], list[int], list[int], msgspec.Raw])
_list_decode = decoder(tuple[_Authors, list[int], list[int], list[int], list[bytes], _Moves, _Objects])
