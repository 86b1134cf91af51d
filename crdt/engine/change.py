"""A change is one committed transaction, and the unit in which replicas exchange their writes.

In the body of a frame it is an item, ``[deps, step, operations, names, is_absolute]``:

    deps         0, or a flat list of pairs: a reference to an actor, and the count of its operations that is needed
    step         the timestamp minus that of the actor's previous change
    names        the actors that references point to. It is left out if it is empty and the last field
    is_absolute  true if the timestamp has fallen, as that of a weak write does, and ``step`` is the timestamp itself

The frame has the actor, the first sequence number and the first timestamp. The standalone form carries them itself.

Decoding checks every operation, so that applying a change cannot fail halfway.
"""

import functools
import operator
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from gossamer.crdt.core.actors import ACTOR_BYTES_MAX, check_actor, shared
from gossamer.crdt.core.causal import OPERATIONS, Needs, Op
from gossamer.crdt.core.clock import SEQ_MAX
from gossamer.crdt.core.errors import CrdtError, InvalidBytes, UnknownOperation
from gossamer.crdt.core.hlc import HLC_MAX
from gossamer.crdt.engine.creations import Creations, PackedCreations
from gossamer.crdt.engine.packing import Additions, packed, unpacked
from gossamer.crdt.engine.parts import Parts, PartsFollow, combined

FRAME_BYTES_MAX = 1 << 20  # must equal the limit of the transport
CHANGE_BYTES_MAX = FRAME_BYTES_MAX - 4096  # an item must fit one frame, with its header and signature
LARGE_CHANGE_BYTES_MAX = 64 << 20  # a transaction in a mesh. It gets a frame of its own, which travels in parts
LARGE_BODY_BYTES_MAX = LARGE_CHANGE_BYTES_MAX + 1024  # with the header of its array, or of the standalone form
ITEMS_MAX = 4096
VERSION = 1

NO_NEEDS: Mapping[str, int] = MappingProxyType({})
NO_NAMES: Sequence[str] = ()
# Checks the operations of a change that names no other actor. It rejects every reference, so it never collects a
# dependency, and all such changes can share it.
_NAMELESS = Needs("", NO_NAMES)
_PACKED = (Additions, PackedCreations, PartsFollow)  # these do not stand for exactly one operation
_encode = msgspec.msgpack.Encoder().encode


class Item(msgspec.Struct, array_like=True, gc=False):
    """The content of a change, as an entry in the body of a frame.

    ``ops`` are the operations. ``names`` lists the actors that ``deps`` and the operations refer to. ``step`` is the
    difference between its timestamp and that of the actor's previous change, or the timestamp if ``is_absolute``.
    """

    deps: int | list[int]
    step: Annotated[int, Meta(ge=0, le=HLC_MAX)]
    ops: Sequence[Op]
    names: tuple[Annotated[str, Meta(max_length=ACTOR_BYTES_MAX)], ...] = ()
    is_absolute: Any = False  # only True counts, since frames of format 3 may have any value here


class Change(msgspec.Struct, array_like=True, tag=VERSION, gc=False, eq=False):
    """The operations of one transaction of ``actor``. They are applied in order and atomically.

    The operations have the sequence numbers ``seq`` to ``last``. ``hlc`` is the timestamp of a hybrid logical clock.
    ``seq`` and ``deps`` determine which changes must be applied first. The encoding of a change is fixed when it is
    created.

    Internal: ``what``, ``needs``, ``source``, ``at``, ``raw``, ``is_packed``.
    """

    actor: Annotated[str, Meta(min_length=1, max_length=ACTOR_BYTES_MAX)]
    seq: Annotated[int, Meta(ge=1, le=SEQ_MAX)]
    hlc: Annotated[int, Meta(ge=0, le=HLC_MAX)]
    what: Item  # the fields up to here are the standalone form, so that msgspec reads and checks it in one pass
    needs: Any = NO_NEEDS  # a mapping: the dependencies, and what the operations refer to
    source: Any = None  # what it was read from: its standalone form, or the ``FrameBody`` of a frame
    at: Any = 0  # its index in that body
    raw: Any = None  # the cached result of ``item``

    @property
    def ops(self) -> Sequence[Op]:
        """The operations, one for each sequence number."""
        return self.what.ops

    @property
    def names(self) -> Sequence[str]:
        """The actors that the change refers to."""
        return self.what.names

    @property
    def deps(self) -> Mapping[str, int]:
        """The clock entries that changed since the actor's previous change, except those that other entries imply."""
        deps = self.what.deps
        names = self.what.names
        return {names[deps[at]]: deps[at + 1] for at in range(0, len(deps), 2)} if type(deps) is list else NO_NEEDS

    @property
    def count(self) -> int:
        """The number of operations."""
        return len(self.what.ops)

    @property
    def last(self) -> int:
        """The sequence number of the last operation."""
        return self.seq + len(self.what.ops) - 1

    @property
    def is_packed(self) -> bool:
        """Whether it creates records in the packed form."""
        return type(self.what.ops) in (Creations, Parts)

    @property
    def size(self) -> int:
        """The size in bytes of ``item()``, or of the standalone form if the change was decoded from that."""
        source = self.source
        return len(source) if type(source) is bytes else len(self.item())

    def item(self) -> bytes:
        """Return the change as one MessagePack value, for the body of a frame in this actor's log."""
        raw = self.raw
        if raw is None:
            source = self.source
            if type(source) is bytes:
                _, _, _, _, raw = _standalone_decode(source)
            elif source is not None:
                raw = source.raws[self.at]
            else:
                raw = _encode(self._wire())
            self.raw = raw
        return raw if type(raw) is bytes else bytes(raw)

    def _wire(self) -> tuple[Any, ...]:
        """Return the fields of a local change's item."""
        what = self.what
        ops: Any = what.ops
        if type(ops) is Parts:
            ops = ops.wire()
        elif len(ops) > 1:
            ops = (ops.packed,) if type(ops) is Creations else packed(ops)
        if what.is_absolute:
            return (what.deps, what.step, ops, what.names, True)
        return (what.deps, what.step, ops, what.names) if what.names else (0, what.step, ops)

    def encode(self) -> bytes:
        """Return the standalone form of the change, which ``decode`` reads."""
        item = self._wire() if self.raw is None and self.source is None else msgspec.Raw(self.raw or self.item())
        return _encode((VERSION, self.actor, self.seq, self.hlc, item))

    @staticmethod
    def decode(raw: bytes) -> Change:
        """Decode the result of ``encode``. Raises ``InvalidBytes`` or ``UnknownOperation``.

        The protocol's limits bound the time and memory that this takes, whatever the input.
        """
        if type(raw) is not bytes:
            raw = bytes(memoryview(raw))  # it is kept, and a buffer may be used again
        if len(raw) > LARGE_BODY_BYTES_MAX:
            raise InvalidBytes(f"malformed change: invalid change size: {len(raw)} bytes")
        try:
            change: Change = _decoders.change(raw)
        except msgspec.MsgspecError, RecursionError, ValueError:
            # Decode it again in parts. That learns newly registered operations, or else raises a precise error.
            try:
                _, actor, seq, hlc, raw_item = _standalone_decode(raw)
            except (msgspec.MsgspecError, RecursionError, ValueError) as error:
                raise InvalidBytes(f"malformed change: {error}") from None
            change = Change(actor, seq, hlc, _decode_item(raw_item, actor, seq))
        change.source = raw
        what = change.what
        if not what.deps and not what.names and len(what.ops) == 1:  # the usual change needs only this check
            try:
                what.ops[0].check(_NAMELESS)
                return change
            except CrdtError, ValueError, OverflowError:
                pass  # the full check raises the proper error
        return _checked(change)

    @staticmethod
    def from_items(actor: str, first: int, hlc: int, body: bytes, items: int) -> list[Change]:
        """Decode the ``items`` changes in a frame's ``body``. The first has the number ``first`` and the timestamp
        ``hlc``.

        Raises ``InvalidBytes`` or ``UnknownOperation`` if any of them cannot be decoded.
        """
        bytes_max = LARGE_BODY_BYTES_MAX if items == 1 else FRAME_BYTES_MAX
        if len(body) > bytes_max or not 0 < items <= ITEMS_MAX:
            raise InvalidBytes(f"malformed change: invalid frame body size: {len(body)} bytes, {items} items")
        opening = bytes((0x90 | items,)) if items < 16 else b"\xdc" + items.to_bytes(2, "big")
        if not body.startswith(opening):
            raise InvalidBytes("malformed change: frame body does not match its item count")
        source = FrameBody(body)
        try:
            decoded = _decoders.body(body)
        except msgspec.MsgspecError, RecursionError, ValueError:
            try:
                raws = source.raws
            except (msgspec.MsgspecError, RecursionError, ValueError) as error:
                raise InvalidBytes(f"malformed frame items: {error}") from None
            decoded = [_decode_item(raw, actor, first) for raw in raws]  # in parts, as in ``decode``
        changes: list[Change] = []
        seq = first
        hlc -= decoded[0].step  # the frame's timestamp already includes the first step
        for at, item in enumerate(decoded):
            hlc = item.step if item.is_absolute is True else hlc + item.step
            ops = item.ops
            if len(ops) == 1 and not item.names and not item.deps and type(ops[0]) not in _PACKED:
                try:
                    ops[0].check(_NAMELESS)
                except CrdtError, ValueError, OverflowError:
                    _checked(Change(actor, seq, hlc, item))
                    raise
                # Snapshots hold no greater timestamp, but a later absolute step hides one from the check at the end.
                # Such a frame may be stored already, so refusing it would cut off all changes that depend on it.
                stamp = hlc if hlc <= HLC_MAX else HLC_MAX
                changes.append(Change(actor, seq, stamp, item, NO_NEEDS, source, at))
                seq += 1
            else:
                changes.append(_checked(Change(actor, seq, hlc, item, NO_NEEDS, source, at)))
                seq += len(item.ops)
        if not (first > 0 and seq - 1 <= SEQ_MAX and changes[0].hlc >= 0 and hlc <= HLC_MAX):
            raise InvalidBytes("malformed change: changes are out of bounds")
        return changes

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Change):
            return NotImplemented
        mine = (self.actor, self.seq, self.hlc, self.item())
        return mine == (other.actor, other.seq, other.hlc, other.item())

    def __ne__(self, other: object) -> bool:  # the one that a struct inherits would compare identities
        return not self == other

    def __hash__(self) -> int:
        return hash((self.actor, self.seq))

    def __repr__(self) -> str:
        return f"Change({self.actor!r}, {self.seq}..{self.last}, {[type(op).__name__ for op in self.ops]})"


class FrameBody:
    """The body of a frame. It is split into items only when the bytes of one are needed."""

    __slots__ = ("_body", "_raws")

    def __init__(self, body: bytes) -> None:
        self._body = body
        self._raws: list[Any] | None = None

    @property
    def raws(self) -> list[Any]:
        if self._raws is None:
            self._raws = _body_decode(self._body)
        return self._raws


def _decode_item(raw: Any, actor: str, seq: int) -> Any:
    _decoders.refresh()
    try:
        return _decoders.item(raw)
    except (msgspec.MsgspecError, RecursionError, ValueError) as error:
        raise _explain(raw, actor, seq, error) from None


def name_of(raw: bytes) -> tuple[str, int]:
    """Return the actor and the sequence number in a standalone form that is known to be valid."""
    _, actor, seq, _, _ = _standalone_decode(raw)
    return actor, seq


def _checked(change: Change) -> Change:
    """Check a decoded change, unpack its operations, set its ``needs``, and return it."""
    what = change.what
    ops = what.ops
    for op in ops:
        if type(op) is Additions:  # type: ignore[comparison-overlap]
            ops = what.ops = unpacked(ops)
            break
    if len(ops) == 1 and isinstance(ops[0], PackedCreations):
        what.ops = ops[0].checked()
        ops = ()  # they are all checked, and refer to no actor
    elif ops and isinstance(ops[0], PartsFollow):
        writes = [op.checked() if isinstance(op, PackedCreations) else op for op in ops[1:]]
        what.ops = combined(writes)
        ops = [op for op in writes if not isinstance(op, Creations)]
    if not what.ops or not 0 < change.seq <= SEQ_MAX + 1 - len(what.ops) or not 0 <= change.hlc <= HLC_MAX:
        raise InvalidBytes("malformed change: it has no operations, or is out of bounds")
    names = what.names
    deps = what.deps
    try:
        if not names:
            if deps:
                raise InvalidBytes("malformed change: it depends on actors that it does not list")
            for op in ops:
                op.check(_NAMELESS)
            return change
        _check_names(names)
        names = what.names = (*map(shared, names),)
        needs = Needs(change.actor, names)
        if type(deps) is list:
            needs.seen(deps)
        elif deps:
            raise InvalidBytes("change has malformed dependencies")
        for op in ops:
            op.check(needs)
        change.needs = needs.counts
        return change
    except UnknownOperation as newer:
        raise UnknownOperation(change.actor, change.seq, newer.kind) from None
    except (UnicodeEncodeError, OverflowError) as error:
        raise InvalidBytes(str(error)) from None


def _check_names(names: Sequence[str]) -> None:
    if len(set(names)) < len(names):
        raise InvalidBytes("malformed change: it lists an actor twice")
    if all(names) and all(map(str.isascii, names)):
        return  # their lengths were checked as they were read
    for name in names:
        try:
            check_actor(name)
        except ValueError as error:
            raise InvalidBytes(str(error)) from None


def _explain(raw: Any, actor: str, seq: int, error: Exception) -> CrdtError:
    """Return the error for an undecodable item. An unknown operation calls for an upgrade, and is not a fault."""
    try:
        for op in _shape_decode(raw).ops:
            if len(op) and type(op) is list:
                tag = msgspec.msgpack.decode(op[0], type=int)
                if tag >= 0 and tag not in OPERATIONS and all(tag != each.__struct_config__.tag for each in _PACKED):
                    return UnknownOperation(actor, seq, tag)
    except msgspec.MsgspecError, RecursionError, ValueError:
        pass  # not even its shape is valid, so report the original error
    return InvalidBytes(f"malformed change: {error}")


class _Shape(msgspec.Struct, array_like=True):
    """An item whose operations stay encoded."""

    deps: msgspec.Raw
    step: int
    ops: Annotated[list[Annotated[list[msgspec.Raw], Meta(max_length=64)]], Meta(max_length=1 << 22)]


class _Unreadable:
    """A type that msgspec cannot decode. It keeps a peer from supplying the internal fields of a change."""


class _Decoders:
    """Decodes an item, a body or a standalone change, with the operations that were registered at the last refresh."""

    __slots__ = ("_known", "body", "change", "item")

    def __init__(self) -> None:
        self._known = 0  # the number of operations in the decoders
        self.item: Callable[[Any], Any] = _not_yet
        self.body: Callable[[Any], Any] = _not_yet
        self.change: Callable[[Any], Any] = _not_yet

    def refresh(self) -> None:
        """Build the decoders again if operations were registered meanwhile."""
        known = len(OPERATIONS)
        if self._known == known:
            return
        operations: Any = functools.reduce(operator.or_, (*_PACKED, *map(OPERATIONS.get, sorted(OPERATIONS))))
        item = msgspec.defstruct("Item", [("ops", tuple[operations, ...])], bases=(Item,), array_like=True, gc=False)
        body: Any = Annotated[list[item], Meta(max_length=ITEMS_MAX)]  # type: ignore[valid-type]
        fields: Any = [("what", item), ("needs", _Unreadable, NO_NEEDS)]
        change = msgspec.defstruct("Change", fields, bases=(Change,), array_like=True, tag=VERSION, gc=False, eq=False)
        self.item = msgspec.msgpack.Decoder(item).decode
        self.body = msgspec.msgpack.Decoder(body).decode
        self.change = msgspec.msgpack.Decoder(change).decode
        self._known = known  # last, since another thread would take it as a sign that the decoders are ready


def _not_yet(raw: Any) -> Any:
    """Stand in for a decoder before the first ``refresh``. The error sends the caller to ``_decode_item``."""
    raise msgspec.ValidationError("no operation types are registered")


_HEADER: tuple[Any, ...] = (
    Annotated[int, Meta(ge=VERSION, le=VERSION)],
    Annotated[str, Meta(min_length=1, max_length=ACTOR_BYTES_MAX)],
    Annotated[int, Meta(ge=1, le=SEQ_MAX)],
    Annotated[int, Meta(ge=0, le=HLC_MAX)],
)
_standalone_decode: Callable[[bytes], Any] = msgspec.msgpack.Decoder(tuple[*_HEADER, msgspec.Raw]).decode  # type: ignore[valid-type]
_shape_decode = msgspec.msgpack.Decoder(_Shape).decode
_body_decode = msgspec.msgpack.Decoder(Annotated[list[msgspec.Raw], Meta(max_length=ITEMS_MAX)]).decode
_decoders = _Decoders()
