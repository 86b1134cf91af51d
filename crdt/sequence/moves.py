"""Moves the elements of a list. Removing and inserting instead would duplicate one that two replicas move at once.

A move inserts a *slot*: an element that shows the value of another. A value appears in one place only, the slot of its
winning move. Its original element and its other slots are hidden, and operations still name it by the original.

The *turn* of a move is a Lamport clock that counts the moves of one value.
The move with the greatest turn, actor name and sequence number wins. A move has a greater turn than those that its
author had seen, so it wins against them. A removal wins against all moves.

Source: Kleppmann 2020, "Moving Elements in List CRDTs" (PaPoC), doi:10.1145/3380787.3393677.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Annotated, Any, NamedTuple

from msgspec import Meta, Struct

from gossamer.crdt.core.causal import Clock, Needs, Ranks, Thaw
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, ONE, Dot
from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.core.path import OFFSET_MAX
from gossamer.crdt.sequence.author import Author, Range
from gossamer.crdt.sequence.edits import DISTANCE_MAX, Insert, read_place
from gossamer.crdt.sequence.fugue import Edge
from gossamer.crdt.sequence.sequence import SequenceStore
from gossamer.crdt.sequence.span import Element, Span
from gossamer.crdt.sequence.union import align_purges, unite

TURN_MAX = (1 << 63) - 1


class Move(Insert, tag=15):
    """Move a value to ``place``. ``element`` has the first three fields of a range in ``Erase``."""

    element: Annotated[list[int], Meta(min_length=3, max_length=3)]
    turn: int

    def perform(self, store: MovableStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        store.move(dot, read_place(store, self.place, dot, refs), self.original(store, dot, refs), self.turn)

    def original(self, store: MovableStore, dot: Dot, refs: Sequence[int]) -> Element:
        """Return the element that it moves, or 0 if there is none."""
        who, seq, offset = self.element
        if who:
            element = store.element(refs[who - 1], seq, offset)
        else:
            element = store.element(dot & INDEX_MASK, (dot >> INDEX_BITS) - seq, offset)
        # Some replicas may have purged a slot, so it cannot stand for its value.
        return 0 if element in store.slots else element

    def check(self, needs: Needs) -> None:
        self.check_place(needs)
        who, seq, offset = self.element
        if who:
            needs.see(who - 1, seq)
        if who < 0 or not 0 < seq < DISTANCE_MAX or not 0 <= offset < OFFSET_MAX or not 0 < self.turn <= TURN_MAX:
            raise InvalidBytes("malformed move operation")


class AppliedMove(Struct, frozen=True, gc=False):
    turn: int
    slot: Element


class _MoveMemento(NamedTuple):
    insertion: tuple[int, int]  # the memento for the new slot
    original: Element
    winner: AppliedMove | None
    content: bytes | None


class MovableStore(SequenceStore):
    """A sequence whose elements can be moved."""

    __slots__ = ("moved", "slotless", "slots")

    def __init__(self) -> None:
        super().__init__()
        self.slots: dict[Element, Element] = {}  # the original of each slot
        self.moved: dict[Element, AppliedMove] = {}  # the winning move of each original
        # If the winning slot is purged, the value returns to its original, which becomes its own slot in ``moved``.
        # That move must still win against the same others, so this keeps its dot, by original.
        self.slotless: dict[Element, Dot] = {}

    def move(self, dot: Dot, edge: Edge, original: Element, turn: int) -> None:
        """Insert the slot of operation ``dot``. Even a move that loses needs one, since it may get children."""
        actor = dot & INDEX_MASK
        author = self.authors.setdefault(actor, Author())
        slot = author.record(dot >> INDEX_BITS, 1) << INDEX_BITS | actor
        content = None
        if original:
            move = AppliedMove(turn, slot)
            winner = self.moved.get(original)
            if winner is None or self._priority(move) > self._priority(winner):
                source = original if winner is None else winner.slot
                raw = self.content_at(source)
                if raw is not None:
                    self.hide_one(source)
                    content = [raw]
                self.moved[original] = move
            self.slots[slot] = original
        self.attach(Span(slot, 1, content, edge, content is not None), author)

    def next_turn(self, original: Element) -> int:
        """Return the turn for a new move of this element."""
        winner = self.moved.get(original)
        return 1 if winner is None else winner.turn + 1

    def _priority(self, move: AppliedMove) -> tuple[int, bytes, int]:
        """Return the sort key of the moves of one value. The greatest wins."""
        dot = self.slotless.get(move.slot) or self._dot_of(move.slot)
        return move.turn, self.names.names[dot & INDEX_MASK].encode(), dot >> INDEX_BITS

    def _dot_of(self, slot: Element) -> Dot:
        actor, seq, _ = self.id_of(slot)
        return seq << INDEX_BITS | actor

    def content_at(self, place: Element) -> bytes | None:
        """Return what is visible at exactly this element, without following moves."""
        span, offset = self.span(place)
        return span.content[offset] if span.live else None

    def hide_one(self, place: Element) -> None:
        number = place >> INDEX_BITS
        self.hide(place & INDEX_MASK, number, number)

    def show_one(self, place: Element, raw: bytes) -> None:
        number = place >> INDEX_BITS
        self.show(place & INDEX_MASK, number, number, [raw])

    # -- values and their places -------------------------------------------------------------------------------------

    def place_of(self, element: Element) -> Element:
        winner = self.moved.get(element)
        return element if winner is None else winner.slot

    def places(self, actor: int, low: int, high: int) -> Iterator[Range]:
        if self.slots:
            for element in self._slots_and_moved(actor, low, high):
                number = element >> INDEX_BITS
                if low < number:
                    yield actor, low, number - 1
                if element in self.moved:  # a slot is skipped: only a removal of its original hides it
                    slot = self.moved[element].slot
                    yield slot & INDEX_MASK, slot >> INDEX_BITS, slot >> INDEX_BITS
                low = number + 1
        if low <= high:
            yield actor, low, high

    def values_in(self, span: Span, offset: int, count: int) -> list[Range]:
        if not self.slots:
            return super().values_in(span, offset, count)
        first = span.first + offset * ONE
        originals = [self.slots.get(place, place) for place in range(first, first + count * ONE, ONE)]
        return [(original & INDEX_MASK, original >> INDEX_BITS, original >> INDEX_BITS) for original in originals]

    def _slots_and_moved(self, actor: int, low: int, high: int) -> list[Element]:
        """Return the slots and moved originals in a range, sorted. It scans the range or the slots, if fewer."""
        elements = range(low << INDEX_BITS | actor, (high + 1) << INDEX_BITS, ONE)
        if high - low < len(self.slots):
            return [element for element in elements if element in self.slots or element in self.moved]
        return sorted(element for element in {**self.slots, **self.moved} if element in elements)

    # -- undoing -----------------------------------------------------------------------------------------------------

    def memento(self, op: Any, dot: Dot, refs: Sequence[int]) -> Any:
        memento = super().memento(op, dot, refs)
        if not isinstance(op, Move):
            return memento
        original = op.original(self, dot, refs)
        content = self.content_at(self.place_of(original)) if original else None
        return _MoveMemento(memento, original, self.moved.get(original), content)

    def restore(self, memento: Any) -> None:
        if not isinstance(memento, _MoveMemento):
            super().restore(memento)
            return
        actor, count = memento.insertion
        self.slots.pop((count + 1) << INDEX_BITS | actor, None)
        if memento.winner is None:
            self.moved.pop(memento.original, None)
        else:
            self.moved[memento.original] = memento.winner
        self.truncate(actor, count)
        place = self.place_of(memento.original)
        if memento.content is not None and self.content_at(place) is None:
            self.show_one(place, memento.content)

    # -- joining -----------------------------------------------------------------------------------------------------

    def join(self, other: Any, mine: Clock, theirs: Clock) -> None:
        align_purges(self, other, mine, theirs)
        self._drop_moves_purged_by(other)
        other._drop_moves_purged_by(self)
        if self._has_same_slots(other) and other._has_same_slots(self):
            self._unite(other)

    def _unite(self, other: MovableStore) -> None:
        # A move hides the former place of its value, and ``unite`` cannot distinguish that from a removal. So the
        # outcome for each moved value is decided before the union, and applied after it.
        outcomes: list[tuple[Element, AppliedMove, bytes | None]] = []
        slotless: dict[Element, Dot] = {}
        for original in {**self.moved, **other.moved}:
            holder = other if other._has(original) else self
            raw = None if self._is_removed(original) else holder.content_at(holder.place_of(original))
            sides = {side._priority(side.moved[original]): side for side in (other, self) if original in side.moved}
            winning_side = sides[max(sides)]
            winner = winning_side.moved[original]
            outcomes.append((original, winner, raw))
            if winner.slot == original:
                slotless[original] = winning_side.slotless[original]
        if not unite(self, other):
            return
        self.slots.update(other.slots)
        self.slotless = slotless
        for original, winner, raw in outcomes:
            for place in (original, self.place_of(original), other.place_of(original)):
                self.hide_one(place)
            self.moved[original] = winner
            if raw is not None:
                self.show_one(winner.slot, raw)

    def _drop_moves_purged_by(self, other: MovableStore) -> None:
        """Drop the moves of removed values if ``other`` has dropped them. Their slots become plain tombstones."""
        for slot, original in list(self.slots.items()):
            if other._has_seen(slot) and slot not in other.slots and other._is_removed(original):
                self.hide_one(self.place_of(original))
                self.moved.pop(original, None)
                del self.slots[slot]
        for original in self.slotless:
            if self.place_of(original) == original and other._is_removed(original) and original not in other.moved:
                self.moved.pop(original, None)
        self.slots = {slot: original for slot, original in self.slots.items() if original in self.moved}

    def _has_same_slots(self, other: MovableStore) -> bool:
        """Whether each of our slots that ``other`` has seen has the same original there."""
        return all(other.slots.get(slot) == original for slot, original in self.slots.items() if other._has_seen(slot))

    def _has_seen(self, element: Element) -> bool:
        author = self.authors.get(element & INDEX_MASK)
        return author is not None and element >> INDEX_BITS <= author.count

    def _has(self, element: Element) -> bool:
        """Whether the element was inserted here, and not purged."""
        if not self._has_seen(element):
            return False
        author = self.authors[element & INDEX_MASK]
        return not author.has_gaps or self.has(element)

    def _is_removed(self, original: Element) -> bool:
        return self._has(original) and self.content_at(self.place_of(original)) is None

    def swap(self, other: Any) -> None:
        super().swap(other)
        self.slots, other.slots = other.slots, self.slots
        self.moved, other.moved = other.moved, self.moved
        self.slotless, other.slotless = other.slotless, self.slotless

    def copy(self) -> Any:
        copy = super().copy()
        copy.slots = dict(self.slots)
        copy.moved = dict(self.moved)
        copy.slotless = dict(self.slotless)
        return copy

    # -- purging -----------------------------------------------------------------------------------------------------

    def prepare_purge(self, actor: int, low: int, high: int) -> bool:
        has_returned = False
        for slot in self._slots_and_moved(actor, low, high) if self.slots else ():
            raw = self.content_at(slot) if slot in self.slots else None
            if raw is None:
                continue
            # The purge names this slot and not its value, so the value returns to its original.
            original = self.slots[slot]
            self.hide_one(slot)
            self.moved[original] = AppliedMove(self.moved[original].turn, original)
            self.slotless[original] = self._dot_of(slot)
            self.show_one(original, raw)
            has_returned = True
        return super().prepare_purge(actor, low, high) or has_returned

    def on_purged(self, ranges: Iterable[Range]) -> None:
        if not self.moved:
            return
        count = len(self.moved)
        purged = [element for bounds in ranges for element in self._slots_and_moved(*bounds)]
        for element in purged:
            original = self.slots.pop(element, element)
            if element in (original, self.place_of(original)):
                self.moved.pop(original, None)
        if len(self.moved) < count:
            self.slotless = {original: dot for original, dot in self.slotless.items() if original in self.moved}
            self.slots = {slot: original for slot, original in self.slots.items() if original in self.moved}

    def on_renumbered(self, translate: Callable[[Element], Element]) -> None:
        moved = {}
        slotless = {}
        for original, winner in self.moved.items():
            moved[translate(original)] = AppliedMove(winner.turn, translate(winner.slot))
            if winner.slot == original:
                slotless[translate(original)] = self.slotless[original]
        self.moved = moved
        self.slotless = slotless
        self.slots = {translate(slot): translate(original) for slot, original in self.slots.items()}

    # -- snapshots ---------------------------------------------------------------------------------------------------

    def element_encoder(self, names: Ranks) -> Callable[[Element], int]:
        """Return a function that encodes an element as in the column ``firsts`` of a snapshot."""
        actors = sorted(self.authors, key=names.ranks.__getitem__)
        positions = {actor: position for position, actor in enumerate(actors)}
        return lambda element: (element >> INDEX_BITS) * len(actors) + positions[element & INDEX_MASK]

    def element_decoder(self, actors: Sequence[int]) -> Callable[[int], Element]:
        """Return the inverse of ``element_encoder``, which raises ``InvalidBytes`` for an absent element."""

        def decode(code: int) -> Element:
            number, position = divmod(code, len(actors))
            author = self.authors[actors[position]]
            element = number << INDEX_BITS | actors[position]
            if not 0 < number <= author.count or (author.has_gaps and not self.has(element)):
                raise InvalidBytes("malformed snapshot: reference to an unknown list element")
            return element

        return decode

    def freeze_moves(self, encode: Callable[[Element], int], names: Ranks) -> list[tuple[int, int, int]]:
        """Return each move as its slot, its original, and its turn, which is 0 if it has lost.

        A move whose slot was purged has the complement of its dot instead, with a rank for the actor.
        """
        moves = []
        for original, winner in self.moved.items():
            if winner.slot == original:
                dot = self.slotless[original]
                ranked_dot = dot & ~INDEX_MASK | names.ranks[dot & INDEX_MASK]
                moves.append((~ranked_dot, encode(original), winner.turn))
        for slot, original in self.slots.items():
            winner = self.moved[original]
            turn = winner.turn if winner.slot == slot else 0
            moves.append((encode(slot), encode(original), turn))
        return sorted(moves)

    def thaw_moves(self, plain: Iterable[tuple[int, int, int]], decode: Callable[[int], Element], names: Thaw) -> None:
        """Read the result of ``freeze_moves``. Raises ``InvalidBytes`` unless each value has at most one place."""
        for slot_code, original_code, turn in plain:
            original = decode(original_code)
            slot = decode(slot_code) if slot_code >= 0 else original
            if slot in self.slots or not 0 <= turn <= TURN_MAX or (turn and original in self.moved):
                raise InvalidBytes("malformed snapshot: duplicate move of a list element")
            if slot_code >= 0:
                self.slots[slot] = original
            else:
                ranked_dot = ~slot_code
                self.slotless[original] = names.dot(ranked_dot & INDEX_MASK, ranked_dot >> INDEX_BITS)
            if turn:
                self.moved[original] = AppliedMove(turn, slot)
        for slot, original in self.slots.items():
            if original in self.slots or slot in self.slotless or original not in self.moved:
                raise InvalidBytes("malformed snapshot: list element is visible at two positions")
            for place in (original, slot):
                if place != self.moved[original].slot and self.content_at(place) is not None:
                    raise InvalidBytes("malformed snapshot: list element is visible at two positions")
