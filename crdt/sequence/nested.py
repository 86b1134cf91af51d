"""The state of a list: values and objects in the order of ``sequence``, which can be moved.

An object is an element like any other, whose content says only what type it was put in as; what is in it is kept
beside, by the element's name. It is the same object wherever it is moved, and two that put one in each have two.

*There* is an object while its element was not removed, or something live is under it: a removal takes away what its
author had seen, so what is written in it beside that survives, and the element with it, with nothing but that.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from crdt.core.actors import ActorTable
from crdt.core.causal import STORES, Clock, Ranks, Seen, Store, Thaw, register
from crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from crdt.core.errors import InvalidBytes, UnknownOperation
from crdt.core.path import Name, Step
from crdt.core.removal import Totals
from crdt.core.slots import Slot, Slots, copy_slot
from crdt.core.value import Value, check_packed, unpack
from crdt.sequence import columns
from crdt.sequence.author import Element
from crdt.sequence.entries import LEFT, OBJECT, EraseObjects, EraseValues, InsertObjects, InsertValues, PurgeValues
from crdt.sequence.moves import MovableStore, Move
from crdt.sequence.purge import Range


class Emptied(NamedTuple):
    """How to take an ``EraseObjects`` back."""

    slots: dict[Name, Slot]
    pieces: Any


@register(InsertValues, EraseValues, Move, PurgeValues, InsertObjects, EraseObjects)
class ListStore(MovableStore):
    """A sequence of values and objects. See the top of this file for what an object in it is.

    Join   of the elements, and of the objects under equal names.
    Cost   a list of values alone is a sequence and no more; an object its own state and 0.1 kB, an empty one 45 B.
    """

    __slots__ = ("objects",)
    kind = "list"
    _purge = PurgeValues

    def __init__(self) -> None:
        super().__init__()
        self.objects: Slots | None = None  # by name of their element; of a list that never had one there is no table

    def table(self) -> Slots:
        """The objects, by name of their element."""
        if self.objects is None:
            self.objects = Slots(self.names)
        return self.objects

    # -- what it shows -----------------------------------------------------------------------------------------------

    def content(self) -> list[bytes]:
        """All that shows, as canonical bytes, or what it holds of an object."""
        return [raw for span in self.spans if span.live for raw in span.content]

    def shown(self) -> Iterator[tuple[bytes, Name | None]]:
        """All that shows, and the names of what are objects."""
        for span in self.spans:
            if span.live:
                for at, raw in enumerate(span.content):
                    yield raw, self.name(span.first + (at << INDEX_BITS)) if raw[0] == OBJECT else None

    def value(self, names: ActorTable) -> list[Value]:
        if self.objects is None:
            return [unpack(raw) for raw in self.content()]
        return [unpack(raw) if name is None else self.value_of(raw, name, names) for raw, name in self.shown()]

    def value_of(self, raw: bytes, name: Name, names: ActorTable) -> Value:
        """What an object shows."""
        return self.object_of(raw, name).value(names)

    def object_of(self, raw: bytes, name: Name) -> Store:
        """The object that shows where ``raw`` is held; an empty one while nothing is in it."""
        return self.table().shown(name) or self.table().create(STORES[raw[1:].decode()])

    def mark(self, names: ActorTable) -> Any:
        if self.objects is None:
            return self.content()
        marks: list[Any] = []
        for raw, name in self.shown():
            store = None if name is None else self.objects.shown(name)
            marks.append(raw if store is None else (store.kind, store.mark(names)))
        return marks

    def removed_count(self) -> int:
        below = 0 if self.objects is None else sum(store.removed_count() for store in self.objects.stores())
        return super().removed_count() + below

    # -- objects by name ---------------------------------------------------------------------------------------------

    def name(self, place: Element) -> Name:
        """What the element that shows at ``place`` is called everywhere."""
        actor, seq, offset = self.outside(self.slots.get(place, place))
        return self.names.names[actor], seq, offset

    def named_element(self, name: Name) -> Element:
        """The element of that name, 0 if there is none."""
        actor = self.names.indices.get(name[0])
        return 0 if actor is None else self.element(actor, name[1], name[2])

    def held(self, name: Name) -> bytes | None:
        """What the element of that name holds, if it shows."""
        element = self.named_element(name)
        return self.raw(self.where(element)) if element and element not in self.slots else None

    def index_of_name(self, name: Name) -> int:
        """Where the element of that name is, or was; past the end if it is forgotten."""
        element = self.named_element(name)
        return self.index_of(self.where(element)) if element else self.spans.live

    def kinds(self, name: Name) -> list[str]:
        """Types of the object of that name, which shows; of a value there are none."""
        live = [] if self.objects is None else [store.kind for store in self.objects.live(name)]
        raw = self.held(name)
        assert raw is not None, "it shows"
        if raw[0] != OBJECT:
            return []
        return live or [raw[1:].decode()]

    def child(self, name: Name, store: type[Store]) -> Any:
        """The object of that type and name, or ``None``."""
        return None if self.objects is None else self.objects.child(name, store)

    def open(self, name: Name, store: type[Store]) -> Any:
        """The object of that type and name, made at need; ``settle`` forgets it if there is no such element."""
        return self.table().open(name, store)

    def settle(self, name: Name, forget: bool) -> None:
        """Something in the object of that name was changed: let its element show if it has to. ``forget`` the object if
        nothing of it is left."""
        objects, element = self.table(), self.named_element(name)
        if not element:
            objects.children.pop(name, None)
            return
        if forget:
            objects.prune(name)
        if element in self.slots:
            return  # no honest operation writes there; nothing of it shows
        is_live = objects.shown(name) is not None
        where = self.where(element)
        raw = self.raw(where)
        if raw is None and is_live:
            number = where >> INDEX_BITS
            self.show(where & INDEX_MASK, number, number, [LEFT])
        elif raw == LEFT and not is_live:
            self.conceal(where)

    def among(self, actor: int, low: int, high: int) -> list[Name]:
        """Ranks of the objects with something in them among these elements."""
        objects, author = self.objects, self.authors.get(actor)
        if objects is None or not objects.children or author is None:
            return []
        whose = self.names.names[actor]
        if high - low < len(objects.children):
            every = [(whose, *author.outside(number)[:2]) for number in range(low, high + 1)]
            return [name for name in every if name in objects.children]
        found = [name for name in objects.children if name[0] == whose]
        return [name for name in found if low <= author.number_of(name[1], name[2]) <= high]

    def inside(self) -> Iterator[tuple[Step, Store]]:
        if self.objects is not None:
            for name in sorted(self.objects.children):
                for store in self.objects.at(name):
                    yield name, store

    def dots(self) -> Iterator[Dot]:
        yield from super().dots()
        if self.objects is not None:
            yield from self.objects.dots()

    def mentions(self) -> Iterator[int]:
        return iter(()) if self.objects is None else self.objects.mentions()

    # -- changing ----------------------------------------------------------------------------------------------------

    def erase(self, actor: int, low: int, high: int) -> None:
        super().erase(actor, low, high)
        for name in self.among(actor, low, high):
            self.settle(name, False)

    def empty(self, among: Range, by: Dot, seen: Seen, totals: Totals) -> None:
        """Take what ``by`` saw out of the objects among these elements."""
        for name in self.among(*among):
            for store in self.table().at(name):
                store.reset(by, seen, totals, (name,))
            self.table().prune(name)

    def reset(self, by: Dot, seen: Seen, totals: Totals, below: tuple[Step, ...]) -> None:
        names = [] if self.objects is None else list(self.objects.children)
        for name in names:
            for store in self.table().at(name):
                store.reset(by, seen, totals, (*below, name))
        self.remove(by, seen, {})
        for name in names:
            self.settle(name, True)

    def memento(self, op: Any, dot: Dot, refs: Sequence[int]) -> Any:
        pieces = super().memento(op, dot, refs)
        if not isinstance(op, EraseObjects):
            return pieces
        # As with ``Delete``: the copies go on living, the originals wait for the undo of what came before.
        objects = self.table().children
        slots = {name: objects[name] for each in op.ranges(self, dot, refs) for name in self.among(*each)}
        for name, slot in slots.items():
            objects[name] = copy_slot(slot)
        return Emptied(slots, pieces)

    def restore(self, memento: Any) -> None:
        if isinstance(memento, Emptied):
            self.table().children.update(memento.slots)
            memento = memento.pieces
        super().restore(memento)

    # -- whole states ------------------------------------------------------------------------------------------------

    def join(self, other: Any, mine: Clock, theirs: Clock) -> None:
        for each in (self, other):  # first only what was removed or was not
            for name in () if each.objects is None else each.objects.children:
                if each.held(name) == LEFT:
                    each.conceal(each.where(each.named_element(name)))
        super().join(other, mine, theirs)
        if self.objects is not None or other.objects is not None:
            objects = self.table()
            objects.join(Slots() if other.objects is None else other.objects, mine, theirs)
            for name in list(objects.children):
                self.settle(name, False)

    def copy(self) -> ListStore:
        twin: ListStore = super().copy()
        twin.objects = None if self.objects is None else self.objects.copy()
        return twin

    def freeze(self, names: Ranks, *, live: bool) -> Any:
        self.close_up()
        if live:
            whose, content = columns.shown(self, names)
            objects = [
                (*name, store.kind, store.freeze(names, live=True)) for name, store in self.inside() if store.is_live()
            ]
            return (whose, content, objects) if objects else (whose, content)
        code = self.coder(names)
        every = [
            (code(self.named_element(name)), store.kind, store.freeze(names, live=False))  # type: ignore[arg-type]
            for name, store in self.inside()
        ]
        every.sort(key=_place)
        return [*columns.freeze(self, names), self.freeze_moves(code, names), every]

    def thaw(self, plain: bytes, names: Thaw, depth: int) -> None:
        decoded = columns.decode(plain, self.kind)
        known = self.decoder(columns.thaw(self, decoded, names))
        left = 0
        for raw in decoded[4]:
            try:
                check_packed(raw)
            except InvalidBytes:
                if not raw or raw[0] != OBJECT:
                    raise
                left += self._check_mark(raw)
        self.thaw_moves(decoded[5], known, names)
        if decoded[6] and depth <= 0:
            raise InvalidBytes("objects nested too deep")
        for code, kind, payload in decoded[6]:
            actor, seq, offset = self.outside(known(code))
            self.table().enter((self.names.names[actor], seq, offset), kind, payload, names, depth)
        for name in () if self.objects is None else self.objects.children:
            if self.named_element(name) in self.slots:
                continue
            raw, is_live = self.held(name), self.table().shown(name) is not None
            if is_live != (raw is not None) if raw is None or raw == LEFT else False:
                raise InvalidBytes("an object that shows and is not there, or is there and does not show")
            left -= raw == LEFT
        if left:
            raise InvalidBytes("an object that shows and is not there")

    def _check_mark(self, raw: bytes) -> bool:
        """Whether it is what is left of a removed object. Raises ``UnknownOperation`` for types nobody knows."""
        self.table()
        try:
            kind = raw[1:].decode()
        except UnicodeDecodeError:
            raise InvalidBytes("a type whose name is no text") from None
        if kind and kind not in STORES:
            raise UnknownOperation("", 0, kind)
        return not kind

    # -- forgetting --------------------------------------------------------------------------------------------------

    def affected(self, ranges: list[Range]) -> list[Name]:
        """The objects that may be elsewhere, or nowhere, once these elements are forgotten: their own, and those that
        were moved from or to them."""
        if self.objects is None:
            return []
        names = [name for each in ranges for name in self.among(*each)]
        moved = {self.slots.get(each, each) for among in ranges if self.slots for each in self._special(*among)}
        for element in [*sorted(moved), *(slot for slot, what in self.slots.items() if what in moved)] if moved else ():
            actor, seq, offset = self.outside(element)
            names.append((self.names.names[actor], seq, offset))
        return [name for name in names if name in self.objects.children]

    def withdraw(self, actor: int, low: int, high: int) -> bool:
        for name in self.among(actor, low, high):
            self.table().children.pop(name)
        return super().withdraw(actor, low, high)


def _place(entry: tuple[Any, ...]) -> tuple[int, str]:
    return entry[0], entry[1]
