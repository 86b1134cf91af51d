"""Moves of list elements: each element shows in one place, that of its last move."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Annotated, Any

from msgspec import Meta

from crdt.core.causal import Clock, Needs, Ranks, Thaw
from crdt.core.clock import INDEX_BITS, INDEX_MASK, ONE, Dot
from crdt.core.errors import InvalidBytes
from crdt.core.path import OFFSET_MAX
from crdt.sequence.author import Author, Element
from crdt.sequence.edits import DISTANCE_MAX, Insert
from crdt.sequence.fugue import Hook
from crdt.sequence.sequence import SequenceStore
from crdt.sequence.spans import Span
from crdt.sequence.union import level

TURN_MAX = (1 << 63) - 1


class Move(Insert, tag=15):
    """Show a value at ``place`` from now on. ``element``: who, seq and offset, as in ``Erase``; ``turn``: one more than
    the moves of it that its author had seen, so that this one comes after them."""

    element: Annotated[list[int], Meta(min_length=3, max_length=3)]
    turn: int

    def perform(self, store: MovableStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        store.move(dot, store.hook_of(self.place, dot, refs), self.what(store, dot, refs), self.turn)

    def what(self, store: MovableStore, dot: Dot, refs: Sequence[int]) -> Element:
        """The element it moves; 0 if there is none."""
        who, seq, offset = self.element
        if who:
            return store.element(refs[who - 1], seq, offset)
        return store.element(dot & INDEX_MASK, (dot >> INDEX_BITS) - seq, offset)

    def check(self, needs: Needs) -> None:
        self.check_place(needs)
        who, seq, offset = self.element
        if who:
            needs.see(who - 1, seq)
        if who < 0 or not 0 < seq < DISTANCE_MAX or not 0 <= offset < OFFSET_MAX or not 0 < self.turn <= TURN_MAX:
            raise InvalidBytes("a move of nothing")


class MovableStore(SequenceStore):
    """A sequence whose elements can be moved. A move puts a *slot* in, an element that shows another one's content.

    Law    an element shows in one place: where it was put in, or in the slot of its last move. Of concurrent moves the
           one with the greatest (turn, actor's name in bytes, number) counts; turns rise along causality, so that a
           move beats those it saw. A removal beats them all. If the slot of the move that counts is forgotten, the
           element is *homeless*: it shows where it was put in, and that move still beats the same others.
    Source Kleppmann 2020, "Moving Elements in List CRDTs" (PaPoC), doi:10.1145/3380787.3393677.
    """

    __slots__ = ("homeless", "moved", "slots")

    def __init__(self) -> None:
        super().__init__()
        self.slots: dict[Element, Element] = {}  # slot: the element that was put in there
        self.moved: dict[Element, tuple[int, Element]] = {}  # element: turn and slot of the move that counts
        self.homeless: dict[Element, Dot] = {}  # element that is its own slot in ``moved``: the move that counts

    def move(self, dot: Dot, hook: Hook, element: Element, turn: int) -> None:
        """Operation ``dot`` puts a slot in at ``hook``, for ``element`` if there is such a one."""
        actor = dot & INDEX_MASK
        what = 0 if element in self.slots else element  # a slot may be forgotten, so it cannot stand for its value
        author = self.authors.setdefault(actor, Author())
        slot = author.begin(dot >> INDEX_BITS, 1) << INDEX_BITS | actor
        held, raw = None, None
        if what:
            held = self.moved.get(what)
            if held is None or self._order((turn, slot)) > self._order(held):
                raw = self.raw(held[1] if held else what)
                if raw is not None:
                    self.conceal(held[1] if held else what)
                self.moved[what] = turn, slot
            self.slots[slot] = what
        self.attach(Span(slot, 1, None if raw is None else [raw], hook, raw is not None), author)

    def _order(self, move: tuple[int, Element]) -> tuple[int, bytes, int]:
        turn, slot = move
        dot = self.homeless.get(slot) or self._dot(slot)
        return turn, self.names.names[dot & INDEX_MASK].encode(), dot >> INDEX_BITS

    def _dot(self, slot: Element) -> Dot:
        actor, seq, _ = self.outside(slot)
        return seq << INDEX_BITS | actor

    def raw(self, element: Element) -> bytes | None:
        """What shows in this very place."""
        span, offset = self.span(element)
        return span.content[offset] if span.live else None

    def conceal(self, element: Element) -> None:
        number = element >> INDEX_BITS
        self.hide(element & INDEX_MASK, number, number)

    def where(self, element: Element) -> Element:
        """The place that shows ``element``, if it shows."""
        held = self.moved.get(element)
        return element if held is None else held[1]

    def named(self, span: Span, offset: int, count: int) -> list[tuple[int, int, int]]:
        if not self.slots:
            return super().named(span, offset, count)
        first = span.first + (offset << INDEX_BITS)
        elements = (first + (at << INDEX_BITS) for at in range(count))
        values = [self.slots.get(each, each) for each in elements]
        return [(each & INDEX_MASK, each >> INDEX_BITS, each >> INDEX_BITS) for each in values]

    def places(self, actor: int, low: int, high: int) -> Iterator[tuple[int, int, int]]:
        for each in self._special(actor, low, high) if self.slots else ():
            number = each >> INDEX_BITS
            if low < number:
                yield actor, low, number - 1
            held = self.moved.get(each)
            if held is not None:  # slots are no values: only with their value do they go
                where = held[1]
                yield where & INDEX_MASK, where >> INDEX_BITS, where >> INDEX_BITS
            low = number + 1
        if low <= high:
            yield actor, low, high

    def _special(self, actor: int, low: int, high: int) -> list[Element]:
        """Slots, and values that were moved, among these elements, in order. O(the fewer: elements or slots)."""
        if high - low < len(self.slots):
            every: Iterable[Element] = range(low << INDEX_BITS | actor, high + 1 << INDEX_BITS, ONE)
            return [each for each in every if each in self.slots or each in self.moved]
        marked = [each for each in {**self.slots, **self.moved} if each & INDEX_MASK == actor]
        return sorted(each for each in marked if low <= each >> INDEX_BITS <= high)

    def unite(self, other: SequenceStore) -> bool:
        assert isinstance(other, MovableStore)
        if not (self._agrees(other) and other._agrees(self)):
            return False
        fates: dict[Element, tuple[bytes | None, tuple[int, Element], list[Element]]] = {}
        homeless: dict[Element, Dot] = {}
        for what in {**self.moved, **other.moved}:
            here, there = self._fate(what), other._fate(what)
            raw = here[1] if here[0] and (here[1] is None or not there[0]) else there[1]
            sides = {store._order(store.moved[what]): store for store in (other, self) if what in store.moved}
            last = sides[max(sides)]
            fates[what] = raw, last.moved[what], [what, self.where(what), other.where(what)]
            if last.where(what) == what:
                homeless[what] = last.homeless[what]
        if not super().unite(other):
            return False
        self.slots.update(other.slots)
        self.homeless = homeless
        for what, (raw, move, places) in fates.items():
            for each in places:
                self.conceal(each)
            self.moved[what] = move
            if raw is not None:
                number = move[1] >> INDEX_BITS
                self.show(move[1] & INDEX_MASK, number, number, [raw])
        return True

    def join(self, other: Any, mine: Clock, theirs: Clock) -> None:
        other.names = self.names  # it lacks them if it is empty
        level(self, other, mine, theirs)
        for one, two in ((self, other), (other, self)):
            one._settle_slots(two)
        self.unite(other)

    def _settle_slots(self, other: MovableStore) -> None:
        """Slots of a removed value are slots no more where the other side has forgotten that."""
        for slot, what in list(self.slots.items()):
            author = other.authors.get(slot & INDEX_MASK)
            if author is None or slot >> INDEX_BITS > author.count or slot in other.slots:
                continue
            known, raw = other._fate(what)
            if known and raw is None:
                self.conceal(self.where(what))
                self.moved.pop(what, None)
                del self.slots[slot]
        for what in self.homeless:
            if self.where(what) == what and other._fate(what) == (True, None) and what not in other.moved:
                self.moved.pop(what, None)
        self.slots = {slot: what for slot, what in self.slots.items() if what in self.moved}

    def referred(self, actor: int, low: int, high: int) -> Iterable[int]:
        moved = [each for each in self._special(actor, low, high) if each in self.moved] if self.moved else ()
        return [each >> INDEX_BITS for each in moved if self.raw(self.moved[each][1]) is not None]

    def forget_moves(self, gone: Iterable[tuple[int, int, int]]) -> None:
        count = len(self.moved)
        for each in [each for among in gone for each in self._special(*among)] if self.moved else ():
            what = self.slots.pop(each, each)
            if what == each or self.where(what) == each:
                self.moved.pop(what, None)
        if len(self.moved) < count:
            self.homeless = {what: dot for what, dot in self.homeless.items() if what in self.moved}
            self.slots = {slot: what for slot, what in self.slots.items() if what in self.moved}

    def withdraw(self, actor: int, low: int, high: int) -> bool:
        slots = [each for each in self._special(actor, low, high) if each in self.slots] if self.slots else []
        shown = [(slot, raw) for slot in slots if (raw := self.raw(slot)) is not None]
        for slot, raw in shown:
            what = self.slots[slot]
            self.conceal(slot)
            self.moved[what], self.homeless[what] = (self.moved[what][0], what), self._dot(slot)
            self.show(what & INDEX_MASK, what >> INDEX_BITS, what >> INDEX_BITS, [raw])
        return super().withdraw(actor, low, high) or bool(shown)

    def exchange(self, other: Any) -> None:
        super().exchange(other)
        self.slots, other.slots = other.slots, self.slots
        self.moved, other.moved = other.moved, self.moved
        self.homeless, other.homeless = other.homeless, self.homeless

    def renamed(self, name: Callable[[Element], Element]) -> None:
        self.homeless = {name(what): self.homeless[what] for what, (_, slot) in self.moved.items() if slot == what}
        self.moved = {name(what): (turn, name(slot)) for what, (turn, slot) in self.moved.items()}
        self.slots = {name(slot): name(what) for slot, what in self.slots.items()}

    def _agrees(self, other: MovableStore) -> bool:
        """Whether ``other`` says the same of all slots here that it has."""
        for slot, what in self.slots.items():
            author = other.authors.get(slot & INDEX_MASK)
            if author is not None and slot >> INDEX_BITS <= author.count and other.slots.get(slot) != what:
                return False
        return True

    def _fate(self, element: Element) -> tuple[bool, bytes | None]:
        """Whether it was ever here, and its value if it still is."""
        author = self.authors.get(element & INDEX_MASK)
        number = element >> INDEX_BITS
        if author is None or author.count < number or (author.has_gaps and not author.has(number)):
            return False, None
        return True, self.raw(self.where(element))

    def copy(self) -> Any:
        twin = super().copy()
        twin.slots, twin.moved, twin.homeless = dict(self.slots), dict(self.moved), dict(self.homeless)
        return twin

    def coder(self, names: Ranks) -> Callable[[Element], int]:
        """What an element is called in the columns of a snapshot."""
        order = sorted(self.authors, key=names.ranks.__getitem__)
        place, width = {actor: at for at, actor in enumerate(order)}, len(order)
        return lambda element: (element >> INDEX_BITS) * width + place[element & INDEX_MASK]

    def decoder(self, actors: Sequence[int]) -> Callable[[int], Element]:
        """Back from ``coder``; ``actors`` in the order of the columns. What it returns raises ``InvalidBytes``."""

        def known(code: int) -> Element:
            number, at = divmod(code, len(actors))
            author = self.authors[actors[at]]
            if not 0 < number <= author.count or (author.has_gaps and not author.has(number)):
                raise InvalidBytes("an element that is not there")
            return number << INDEX_BITS | actors[at]

        return known

    def freeze_moves(self, code: Callable[[Element], int], names: Ranks) -> list[tuple[int, int, int]]:
        """What was moved, for a snapshot: slot, element, and the turn of the move that counts. For a homeless element
        the complement of that move's dot stands in place of the slot."""
        moves = []
        for what, (turn, slot) in self.moved.items() if self.homeless else ():
            if slot == what:
                dot = self.homeless[what]
                moves.append((~(dot & ~INDEX_MASK | names.ranks[dot & INDEX_MASK]), code(what), turn))
        for slot, what in self.slots.items():
            turn, winner = self.moved[what]
            moves.append((code(slot), code(what), turn if winner == slot else 0))
        return sorted(moves)

    def thaw_moves(self, plain: Iterable[tuple[int, int, int]], known: Callable[[int], Element], names: Thaw) -> None:
        """Back from ``freeze_moves``. Raises ``InvalidBytes``."""
        for slot_code, code, turn in plain:
            what = known(code)
            slot = known(slot_code) if slot_code >= 0 else what
            if slot in self.slots or not 0 <= turn <= TURN_MAX or (turn and what in self.moved):
                raise InvalidBytes("a move that is there twice")
            if slot_code >= 0:
                self.slots[slot] = what
            else:
                self.homeless[what] = names.dot(~slot_code & INDEX_MASK, ~slot_code >> INDEX_BITS)
            if turn:
                self.moved[what] = turn, slot
        for slot, what in self.slots.items():
            if what in self.slots or slot in self.homeless or what not in self.moved:
                raise InvalidBytes("a value that shows twice")
            if self.where(what) != what and self.raw(what) is not None:
                raise InvalidBytes("a value that shows twice")
            if self.moved[what][1] != slot and self.raw(slot) is not None:
                raise InvalidBytes("a value that shows twice")

    def memento(self, op: Any, dot: Dot, refs: Sequence[int]) -> Any:
        below = super().memento(op, dot, refs)
        if not isinstance(op, Move):
            return below
        what = op.what(self, dot, refs)
        what = 0 if what in self.slots else what
        where = self.where(what)
        raw = self.raw(where) if what else None
        return below, what, self.moved.get(what), where, raw

    def restore(self, memento: Any) -> None:
        if len(memento) != 5 or isinstance(memento, list):
            super().restore(memento)
            return
        below, what, held, where, raw = memento
        actor, count = below
        self.slots.pop((count + 1) << INDEX_BITS | actor, None)
        if held is None:
            self.moved.pop(what, None)
        else:
            self.moved[what] = held
        self.cut(actor, count)
        if raw is not None and self.raw(where) is None:
            number = where >> INDEX_BITS
            self.show(where & INDEX_MASK, number, number, [raw])
