"""The state and the operations of a list, whose elements are plain values or objects such as maps.

The element of an object holds only a marker with its type. The object itself is stored under the name of that
element, which is its id with the actor spelled out. So it stays the same object when it is moved, and two concurrent
insertions make two objects.

A removal takes out of an object only what its author had seen. A concurrent write survives, and then the element is
visible again, with only that write in it. Such an element is called *revived*.
"""

from collections.abc import Iterator, Sequence
from typing import Annotated, Any, ClassVar, NamedTuple

from msgspec import Meta

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.causal import STORES, Clock, Needs, Ranks, Seen, Store, Thaw, register, resolve
from gossamer.crdt.core.clock import INDEX_BITS, Dot
from gossamer.crdt.core.errors import InvalidBytes, UnknownOperation
from gossamer.crdt.core.path import OFFSET_MAX, SHORT_KEY, Name, Step
from gossamer.crdt.core.removal import Totals, TotalsPlain, check_totals, read_totals
from gossamer.crdt.core.slots import Slot, Slots, copy_slot
from gossamer.crdt.core.value import Value, check_packed, unpack
from gossamer.crdt.sequence import columns
from gossamer.crdt.sequence.author import Range
from gossamer.crdt.sequence.edits import Erase, Insert
from gossamer.crdt.sequence.moves import MovableStore, Move
from gossamer.crdt.sequence.purge import Purge, finish_renumbering
from gossamer.crdt.sequence.span import Element

OBJECT = 0xC1  # the first byte of a marker. MessagePack never uses it, so no value begins with it
REVIVED = b"\xc1"  # the marker of an object that was removed, but has a surviving write


def marker_of(kind: str) -> bytes:
    return REVIVED + kind.encode()


class InsertValues(Insert, tag=13):
    """Insert plain values, each as its canonical bytes."""

    adds: ClassVar[bool] = True
    content: Annotated[list[bytes], Meta(min_length=1, max_length=OFFSET_MAX - 1)]

    def check(self, needs: Needs) -> None:
        path = self.path
        if type(self.place) is not int or type(path) is not str or len(path) > SHORT_KEY:
            self.check_place(needs)  # in the other cases, decoding has checked all there is to check
        content = self.content
        if len(content) == 1:  # the usual append, which is quicker without a loop
            check_packed(content[0])
            return
        for raw in content:
            check_packed(raw)


class InsertObjects(Insert, tag=17):
    """Insert empty objects of the types ``kinds``."""

    adds: ClassVar[bool] = True
    kinds: Annotated[list[str], Meta(min_length=1, max_length=OFFSET_MAX - 1)]

    @property
    def content(self) -> list[bytes]:
        return [marker_of(kind) for kind in self.kinds]

    def perform(self, store: ListStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        store.table()  # without a table, the markers would be read as values
        Insert.perform(self, store, dot, refs, stamp)

    def check(self, needs: Needs) -> None:
        self.check_place(needs)
        for kind in self.kinds:
            if kind not in STORES:
                raise UnknownOperation(needs.own, 0, kind)


class EraseValues(Erase, tag=14):
    """Remove values, wherever they were moved."""


class EraseObjects(Erase, tag=18):
    """Remove elements, and what the author had seen in their objects. The two fields are those of ``Delete``."""

    seen: tuple[int, ...]
    totals: TotalsPlain

    def perform(self, store: ListStore, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        totals = read_totals(self.totals, dot, refs, store.names)
        seen = resolve(self.seen, refs)
        for bounds in self.ranges(store, dot, refs):
            store.reset_objects(bounds, dot, seen, totals)
            store.erase(*bounds)
        return not store.authors

    def check(self, needs: Needs) -> None:
        Erase.check(self, needs)
        needs.seen(self.seen)
        check_totals(self.totals, needs)


class PurgeValues(Purge, tag=47):
    """Discard removed elements, and the slots of moves that have lost."""

    def perform(self, store: ListStore, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        names = store.affected_by_purge(list(self.ranges(store, dot, refs)))
        Purge.perform(self, store, dot, refs, stamp)
        for name in names:
            store.settle(name, False)
        return not store.authors


class _EraseMemento(NamedTuple):
    objects: dict[Name, Slot]
    pieces: Any  # the memento for their elements


@register(InsertValues, EraseValues, Move, PurgeValues, InsertObjects, EraseObjects)
class ListStore(MovableStore):
    """A sequence of values and objects.

    Join   of the elements, and of the objects with equal names.
    Cost   nothing beyond the sequence for values. An object takes 0.1 kB besides its state, and 45 B while empty.
    """

    __slots__ = ("objects",)
    kind = "list"
    _purge = PurgeValues

    def __init__(self) -> None:
        super().__init__()
        self.objects: Slots | None = None  # by name, without the empty ones. None until the list has an object

    def table(self) -> Slots:
        """Return ``objects``, which is created if necessary."""
        if self.objects is None:
            self.objects = Slots(self.names)
        return self.objects

    # -- reading -----------------------------------------------------------------------------------------------------

    def content(self) -> list[bytes]:
        """Return the canonical bytes or the marker of each visible element."""
        return [raw for piece in self.spans.contents() for raw in piece]

    def shown(self) -> Iterator[tuple[bytes, Name | None]]:
        """Yield the content of each visible element, and its name if it is an object."""
        for span in self.spans.abridged():
            if span.live:
                for offset, raw in enumerate(span.content):
                    name = self.name(span.first + (offset << INDEX_BITS)) if raw[0] == OBJECT else None
                    yield raw, name

    def value(self, names: ActorTable) -> list[Value]:
        if self.objects is None:
            return [unpack(raw) for raw in self.content()]
        return [unpack(raw) if name is None else self.value_of(raw, name, names) for raw, name in self.shown()]

    def value_of(self, marker: bytes, name: Name, names: ActorTable) -> Value:
        return self.object_of(marker, name).value(names)

    def object_of(self, marker: bytes, name: Name) -> Store:
        """Return the visible object of an element, or else an empty one of the marker's type."""
        return self.table().shown(name) or self.table().create(STORES[marker[1:].decode()])

    def mark(self, names: ActorTable) -> Any:
        if self.objects is None:
            return self.content()
        marks: list[Any] = []
        for raw, name in self.shown():
            store = None if name is None else self.objects.shown(name)
            marks.append(raw if store is None else (store.kind, store.mark(names)))
        return marks

    def removed_count(self) -> int:
        nested = 0 if self.objects is None else sum(store.removed_count() for store in self.objects.stores())
        return super().removed_count() + nested

    # -- objects by name ---------------------------------------------------------------------------------------------

    def name(self, place: Element) -> Name:
        """Return the name of the value that appears at ``place``, which may be the slot of a move."""
        actor, seq, offset = self.id_of(self.slots.get(place, place))
        return self.names.names[actor], seq, offset

    def named_element(self, name: Name) -> Element:
        """Return the element with this name, or 0 if there is none."""
        actor_name, seq, offset = name
        actor = self.names.indices.get(actor_name)
        return 0 if actor is None else self.element(actor, seq, offset)

    def content_of(self, name: Name) -> bytes | None:
        """Return the content of the named element, wherever it was moved, if it is visible."""
        element = self.named_element(name)
        if not element or element in self.slots:
            return None
        return self.content_at(self.place_of(element))

    def index_of_name(self, name: Name) -> int:
        """Return where the named element is, or was before its removal. For a purged one, that is the end."""
        element = self.named_element(name)
        return self.index_of(self.place_of(element)) if element else self.spans.live

    def kinds(self, name: Name) -> list[str]:
        """Return the types of the objects at a visible element. A plain value has none."""
        live = [] if self.objects is None else [store.kind for store in self.objects.live(name)]
        raw = self.content_of(name)
        assert raw is not None, "the element must be visible"
        if raw[0] != OBJECT:
            return []
        return live or [raw[1:].decode()]

    def child(self, name: Name, store: type[Store]) -> Any:
        """Return the object with this name and type, or None."""
        return None if self.objects is None else self.objects.child(name, store)

    def open(self, name: Name, store: type[Store]) -> Any:
        """Like ``child``, but create the object if necessary. Call ``settle`` after writing to it."""
        return self.table().open(name, store)

    def settle(self, name: Name, prune: bool) -> None:
        """Show or hide a removed element after its object has changed. With ``prune``, discard an empty object."""
        objects = self.table()
        element = self.named_element(name)
        if not element:  # a purge drops the object too, so a write that arrives after it must leave nothing either
            objects.children.pop(name, None)
            return
        if prune:
            objects.prune(name)
        if element in self.slots:
            return  # only a forged operation writes to a slot, and that is never visible
        is_live = objects.shown(name) is not None
        place = self.place_of(element)
        raw = self.content_at(place)
        if raw is None and is_live:
            self.show_one(place, REVIVED)
        elif raw == REVIVED and not is_live:
            self.hide_one(place)

    def objects_in(self, actor: int, low: int, high: int) -> list[Name]:
        """Return the names of the stored objects in a range. It scans the range or the objects, if fewer."""
        author = self.authors.get(actor)
        if self.objects is None or not self.objects.children or author is None:
            return []
        stored = self.objects.children
        actor_name = self.names.names[actor]
        if high - low < len(stored):
            names = [(actor_name, seq, offset) for seq, offset, _ in map(author.origin, range(low, high + 1))]
            return [name for name in names if name in stored]
        return [
            (owner, seq, offset)
            for owner, seq, offset in stored
            if owner == actor_name and low <= author.number_of(seq, offset) <= high
        ]

    def _object_names(self) -> list[Name]:
        return [] if self.objects is None else list(self.objects.children)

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

    # -- removing and undoing ----------------------------------------------------------------------------------------

    def erase(self, actor: int, low: int, high: int) -> None:
        super().erase(actor, low, high)
        for name in self.objects_in(actor, low, high):
            self.settle(name, False)

    def reset_objects(self, bounds: Range, by: Dot, seen: Seen, totals: Totals) -> None:
        """Remove what operation ``by`` had seen from the objects in a range."""
        for name in self.objects_in(*bounds):
            for store in self.table().at(name):
                store.reset(by, seen, totals, (name,))
            self.table().prune(name)

    def reset(self, by: Dot, seen: Seen, totals: Totals, below: tuple[Step, ...]) -> None:
        names = self._object_names()
        for name in names:
            for store in self.table().at(name):
                store.reset(by, seen, totals, (*below, name))
        self.remove(by, seen, {})
        for name in names:
            self.settle(name, True)

    def memento(self, op: Any, dot: Dot, refs: Sequence[int]) -> Any:
        memento = super().memento(op, dot, refs)
        if not isinstance(op, EraseObjects):
            return memento
        # The removal works on copies. Earlier mementos refer to the originals, so those are what an undo puts back.
        objects = self.table().children
        originals = {name: objects[name] for bounds in op.ranges(self, dot, refs) for name in self.objects_in(*bounds)}
        for name, original in originals.items():
            objects[name] = copy_slot(original)
        return _EraseMemento(originals, memento)

    def restore(self, memento: Any) -> None:
        if isinstance(memento, _EraseMemento):
            self.table().children.update(memento.objects)
            memento = memento.pieces
        super().restore(memento)

    # -- snapshots ---------------------------------------------------------------------------------------------------

    def join(self, other: Any, mine: Clock, theirs: Clock) -> None:
        # Revived elements are joined as removed. Whether they stay revived depends on the join of their objects.
        for side in (self, other):
            for name in side._object_names():
                if side.content_of(name) == REVIVED:
                    side.hide_one(side.place_of(side.named_element(name)))
        super().join(other, mine, theirs)
        if self.objects is not None or other.objects is not None:
            self.table().join(Slots() if other.objects is None else other.objects, mine, theirs)
            for name in self._object_names():
                self.settle(name, False)
        self.pack()

    def copy(self) -> ListStore:
        copy: ListStore = super().copy()
        copy.objects = None if self.objects is None else self.objects.copy()
        return copy

    def freeze(self, names: Ranks, *, live: bool) -> Any:
        finish_renumbering(self)
        if live:
            runs, content = columns.freeze_visible(self, names)
            visible = [
                (*name, store.kind, store.freeze(names, live=True)) for name, store in self.inside() if store.is_live()
            ]
            return (runs, content, visible) if visible else (runs, content)
        encode = self.element_encoder(names)
        objects = [
            (encode(self.named_element(name)), store.kind, store.freeze(names, live=False))  # type: ignore[arg-type]
            for name, store in self.inside()
        ]
        objects.sort(key=_element_and_kind)
        return [*columns.freeze(self, names), self.freeze_moves(encode, names), objects]

    def thaw(self, plain: bytes, names: Thaw, depth: int) -> None:
        decoded = columns.decode(plain, self.kind)
        *_, content, moves, objects = decoded
        decode = self.element_decoder(columns.thaw(self, decoded, names))
        revived = 0
        for raw in content:
            try:
                check_packed(raw)
            except InvalidBytes:
                if not raw or raw[0] != OBJECT:
                    raise
                self.table()
                _check_marker(raw)
                if raw == REVIVED:
                    revived += 1
        self.thaw_moves(moves, decode, names)
        if objects and depth <= 0:
            raise InvalidBytes("malformed CRDT data: objects are nested too deeply")
        for code, kind, payload in objects:
            actor, seq, offset = self.id_of(decode(code))
            self.table().enter((self.names.names[actor], seq, offset), kind, payload, names, depth)
        self._check_revived(revived)
        self.pack()

    def _check_revived(self, count: int) -> None:
        """Raise ``InvalidBytes`` unless each live object has a visible element, and each revived element a live object.

        ``count`` is the number of revived markers. They have no type, so one without an object could not be read.
        """
        for name in self._object_names():
            if self.named_element(name) in self.slots:
                continue
            raw = self.content_of(name)
            is_live = self.table().shown(name) is not None
            if (raw is None and is_live) or (raw == REVIVED and not is_live):
                raise InvalidBytes("malformed CRDT data: nested object's visibility does not match its list element")
            if raw == REVIVED:
                count -= 1
        if count:
            raise InvalidBytes("malformed CRDT data: visible list element lacks its nested object")

    # -- purging -----------------------------------------------------------------------------------------------------

    def affected_by_purge(self, ranges: list[Range]) -> list[Name]:
        """Return the objects in ``ranges``, and those that were moved from or to there."""
        if self.objects is None:
            return []
        names = [name for bounds in ranges for name in self.objects_in(*bounds)]
        originals: set[Element] = set()
        if self.slots:
            for bounds in ranges:
                originals.update(self.slots.get(element, element) for element in self._slots_and_moved(*bounds))
        if originals:
            # The purge may turn their other slots into plain elements.
            slots = [slot for slot, original in self.slots.items() if original in originals]
            for element in sorted(originals) + slots:
                actor, seq, offset = self.id_of(element)
                names.append((self.names.names[actor], seq, offset))
        return [name for name in names if name in self.objects.children]

    def prepare_purge(self, actor: int, low: int, high: int) -> bool:
        for name in self.objects_in(actor, low, high):
            self.table().children.pop(name)
        return super().prepare_purge(actor, low, high)


def _check_marker(marker: bytes) -> None:
    try:
        kind = marker[1:].decode()
    except UnicodeDecodeError:
        raise InvalidBytes("malformed CRDT data: type name is not valid text") from None
    if kind and kind not in STORES:
        raise UnknownOperation("", 0, kind)


def _element_and_kind(frozen: tuple[int, str, Any]) -> tuple[int, str]:
    element, kind, _ = frozen
    return element, kind
