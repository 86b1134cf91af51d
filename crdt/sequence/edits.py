"""The operations that insert into a sequence and remove from it, in the form in which they are sent.

They name elements by id, since an index means something else on each replica. The author's own operations are named by
their distance back from this one, which usually takes one byte. Other actors are named by a reference into the
names of the change.

A forged operation may name an element that does not exist. It must not fail, since part of its change may be applied
already. So such an insertion goes to the root, and such a removal does nothing.

The id of an element is its actor, the sequence number of its insertion, and its offset in that insertion. An edge is
the parent and the side at which an insertion is attached to the tree (``fugue``).
"""

from collections.abc import Iterator, Sequence
from operator import itemgetter
from typing import Annotated, Any, TypeAlias

from msgspec import Meta

from gossamer.crdt.core.causal import Needs, Op, Owner
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.core.path import OFFSET_MAX, check_path
from gossamer.crdt.sequence.author import Range
from gossamer.crdt.sequence.fugue import RIGHT, ROOT, Edge, Fugue
from gossamer.crdt.sequence.spans import SPAN_MAX

DISTANCE_MAX = 1 << 42
RANGE_FIELDS = 5  # integers for each range of a removal
RANGES_MAX = 4096  # in one operation, which keeps it well below the size limit of a change

_Distance = Annotated[int, Meta(gt=-DISTANCE_MAX, lt=DISTANCE_MAX)]
Place: TypeAlias = _Distance | list[int]  # an ``Edge`` on the wire


class Insert(Op):
    """Insert the ``content`` that a subclass adds. ``place`` is its edge, in one of these forms:

        0                       the root
        n                       to the right of the last element of the author's operation at distance n
        -n                      to the left of the first element of that operation
        [n, code]               at any element of that operation
        [reference, seq, code]  at an element of another actor

    ``code`` is twice the element's offset, plus 1 for its right side.
    """

    place: Place

    def perform(self, store: Any, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        place = self.place
        content = self.content  # type: ignore[attr-defined]
        author = store.authors.get(dot & INDEX_MASK)
        seq = dot >> INDEX_BITS
        if author is not None and seq - author.last == place:  # to the right of the author's latest element
            span = author.tail
            size = author.width
            if place == 1 and span is not None and span.size < SPAN_MAX and len(content) == size:
                author.last = seq  # ``extend_tail``, without the call: most edits are of this kind
                author.count += size
                store.spans.grow(span, content, size)
                return
            if store.extend_tail(author, dot & INDEX_MASK, seq, content):
                return
        # The span gets a copy, since a list grows in place, and this operation may still be encoded.
        store.insert(dot, content[:], read_place(store, place, dot, refs))

    def check_place(self, needs: Needs) -> None:
        """Raise ``InvalidBytes`` if the path or the place is malformed, and add their dependencies to ``needs``."""
        check_path(self.path, needs)
        place: Any = self.place
        if type(place) is int:
            return
        if len(place) == 3:
            ref, seq, code = place
            needs.see(ref, seq)
        elif len(place) == 2:
            distance, code = place
            if not 0 < distance < DISTANCE_MAX:
                raise InvalidBytes("malformed sequence position")
        else:
            raise InvalidBytes("malformed sequence position")
        if not 0 <= code >> 1 < OFFSET_MAX:
            raise InvalidBytes("malformed sequence position")


def write_place(store: Fugue, edge: Edge, doc: Owner) -> Place:
    """Encode ``edge`` for the next operation of ``doc``."""
    if edge == ROOT:
        return 0
    parent = edge >> 1
    actor = parent & INDEX_MASK
    seq, offset, width = store.authors[actor].origin(parent >> INDEX_BITS)
    if actor != doc.index:
        doc.seen(())
        return [doc.refer(doc.actors.names[actor]), seq, offset << 1 | edge & RIGHT]
    distance = doc.upcoming - seq
    if edge & RIGHT:
        return distance if offset + 1 == width else [distance, offset << 1 | RIGHT]
    return [distance, offset << 1] if offset else -distance


def read_place(store: Fugue, place: Any, dot: Dot, refs: Sequence[int]) -> Edge:
    """Decode the ``place`` of operation ``dot``. Returns the root if its element does not exist."""
    actor = dot & INDEX_MASK
    seq = dot >> INDEX_BITS
    if type(place) is int:
        author = store.authors.get(actor)
        if not place or author is None:
            return ROOT
        if place > 0:
            if seq - place == author.last and not author.has_gaps:
                number = author.count
            else:
                number = author.last_number_of(seq - place)
                if not number or (author.has_gaps and not store.has(number << INDEX_BITS | actor)):
                    return ROOT
            return (number << INDEX_BITS | actor) << 1 | RIGHT
        seq += place
        code = 0
    elif len(place) == 2:
        distance, code = place
        seq -= distance
    else:
        ref, seq, code = place
        actor = refs[ref]
    parent = store.element(actor, seq, code >> 1)
    return parent << 1 | code & RIGHT if parent else ROOT


class Erase(Op):
    """Remove elements. ``targets`` is n for the first element of the author's operation at distance n.

    Or it is a flat list of ranges, each with these fields:

        who           0 for the author, or else a reference plus 1
        first_seq     the insertion of the first element; a distance if it is the author's
        first_offset  that element's offset in it
        length        how many operations later the last element was inserted
        last_offset   the offset of the last element
    """

    targets: int | list[int]

    def perform(self, store: Any, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        if type(self.targets) is int:  # as ``ranges`` does, but a backspace needs no generator
            own = dot & INDEX_MASK
            number = store.element(own, (dot >> INDEX_BITS) - self.targets, 0) >> INDEX_BITS
            if number:
                store.erase(own, number, number)
        else:
            for actor, low, high in self.ranges(store, dot, refs):
                store.erase(actor, low, high)
        return not store.authors

    def ranges(self, store: Fugue, dot: Dot, refs: Sequence[int]) -> Iterator[Range]:
        """Decode ``targets``. A range may be empty, or include purged elements."""
        targets: Any = self.targets
        own = dot & INDEX_MASK
        seq = dot >> INDEX_BITS
        if type(targets) is int:
            number = store.element(own, seq - targets, 0) >> INDEX_BITS
            if number:
                yield own, number, number
            return
        for at in range(0, len(targets), RANGE_FIELDS):
            who, first_seq, first_offset, length, last_offset = targets[at : at + RANGE_FIELDS]
            if who:
                actor = refs[who - 1]
            else:
                actor = own
                first_seq = seq - first_seq
            author = store.authors.get(actor)
            if author is not None:
                low = author.count_before(first_seq, first_offset) + 1
                high = author.count_before(first_seq + length, last_offset + 1)
                yield actor, low, high

    def check(self, needs: Needs) -> None:
        check_path(self.path, needs)
        targets: Any = self.targets
        if type(targets) is int:
            if not 0 < targets < DISTANCE_MAX:
                raise InvalidBytes("malformed change: removal refers to an element that does not exist yet")
            return
        if len(targets) % RANGE_FIELDS:
            raise InvalidBytes("malformed change: incomplete element range")
        previous_end = (-1, 0, 0)
        for at in range(0, len(targets), RANGE_FIELDS):
            who, first_seq, first_offset, length, last_offset = targets[at : at + RANGE_FIELDS]
            has_valid_offsets = 0 <= first_offset < OFFSET_MAX and 0 <= last_offset < OFFSET_MAX
            if not (who >= 0 and 0 <= length < DISTANCE_MAX and has_valid_offsets):
                raise InvalidBytes("malformed element range")
            if who:
                needs.see(who - 1, first_seq + length)
                if first_seq < 1:
                    raise InvalidBytes("malformed change: element range starts before the first operation")
            elif not length < first_seq < DISTANCE_MAX:
                raise InvalidBytes("malformed change: removal refers to an element that does not exist yet")
            else:
                first_seq = -first_seq  # a greater distance is an earlier operation
            # Ranges must ascend. Otherwise one operation could make a replica scan the sequence thousands of times.
            if (who, first_seq, first_offset) <= previous_end or (length == 0 and last_offset < first_offset):
                raise InvalidBytes("malformed change: element ranges are out of order")
            previous_end = (who, first_seq + length, last_offset)


def write_targets(store: Fugue, ranges: list[Range], doc: Owner) -> int | list[int]:
    """Encode ``ranges`` for the next operation of ``doc``. Those of each actor must be together, and ascending."""
    own = doc.index
    upcoming = doc.upcoming
    if len(ranges) == 1:
        actor, low, high = ranges[0]
        if actor == own and low == high:
            seq, offset, _ = store.authors[own].origin(low)
            if not offset:
                return upcoming - seq
    else:
        ranges = merge_adjacent(ranges)
    doc.seen(())
    encoded: list[tuple[int, int, int, int, int]] = []
    for actor, low, high in ranges:
        author = store.authors[actor]
        first = author.origin(low)
        first_seq, first_offset, _ = first
        last_seq, last_offset, _ = first if low == high else author.origin(high)
        length = last_seq - first_seq
        if actor == own:
            encoded.append((0, upcoming - first_seq, first_offset, length, last_offset))
        else:
            who = doc.refer(doc.actors.names[actor]) + 1
            encoded.append((who, first_seq, first_offset, length, last_offset))
    encoded.sort(key=_who)  # earlier operations of the transaction may have referred to the actors in another order
    return [field for fields in encoded for field in fields]


def merge_adjacent(ranges: list[Range]) -> list[Range]:
    """Combine the sorted ``ranges`` that touch or overlap."""
    merged: list[Range] = []
    for actor, low, high in ranges:
        if merged:
            last_actor, last_low, last_high = merged[-1]
            if last_actor == actor and low <= last_high + 1:
                if high > last_high:
                    merged[-1] = (actor, last_low, high)
                continue
        merged.append((actor, low, high))
    return merged


_who = itemgetter(0)
