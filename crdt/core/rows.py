"""The two encodings of a map entry's body in a storage block (``blocks``), and the conversion between them.

    general  [actors, [[type, content], …]]: the objects under one key as in a snapshot, with ranks into these actors
    row      [actors, values, seq, stamp, writes, lists]

A *row* stands for a map in which each field is the result of one operation: a register with one ordinary write, or a
list with one insertion. A reader decodes ``values``, which is sorted by field, and is done. For a write or a join the
row becomes objects again, so the merge rules and the digests do not know of rows.

``writes`` has the rank, the sequence number and the timestamp for each field. If one change has made them all, it has
only a byte for each, which is its distance from ``seq``. ``lists`` has the index of each field that is a list.

Every body that can be a row is one, so that equal entries have equal bytes. Blocks of format 5 have only general ones.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import chain, repeat, starmap
from operator import attrgetter, itemgetter
from typing import Annotated, Any, Literal, NamedTuple, TypeAlias

import msgspec
from msgspec import Meta, Raw

from gossamer.crdt.core.array_parts import array_header
from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.core.hlc import HLC_MAX, WEAK_STAMPS
from gossamer.crdt.core.path import SHORT_KEY
from gossamer.crdt.core.value import (
    VALUE_BYTES_MAX,
    Value,
    are_plain,
    check_every_packed,
    pack,
    pack_unchecked,
    sorted_keys,
)

ROW = 0x96  # the first byte of a row, which is an array of six
FIELDS_MAX = 256  # so that an index or a distance fits a byte
LAYOUTS_CACHED = 256
STRUCTS_MIN = 64  # records for which making a class pays
PACKED_NONE = pack(None)

type Names = tuple[str, ...]  # field names
_Stamp: TypeAlias = Annotated[int, Meta(ge=0, le=HLC_MAX)]
_encode = msgspec.msgpack.Encoder().encode


class RowField(NamedTuple):
    """One field of a row. ``packed`` is the value of a register, or the elements of a list, which has no ``stamp``."""

    name: str
    rank: int
    seq: int
    stamp: int
    packed: bytes | list[bytes]

    def frozen(self) -> tuple[str, Any]:
        """Return its type, and its content as in a snapshot."""
        if isinstance(self.packed, bytes):
            return "register", ((self.rank, self.seq, self.stamp, self.packed),)
        return "list", frozen_list(self.rank, self.seq, self.packed)


def frozen_sequence(rank: int, seq: int, content: str | list[bytes]) -> list[Any]:
    """The columns (``sequence.columns``) of a text or a list with one insertion."""
    return [[[rank, [seq, len(content)]]], [1], [len(content)], [1], content]


def frozen_list(rank: int, seq: int, elements: list[bytes], objects: Sequence[Any] = ()) -> list[Any]:
    """The content of a list with one insertion and no move, as in a snapshot."""
    return [*frozen_sequence(rank, seq, elements), (), objects]


class Row(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    actors: tuple[str, ...]
    values: Annotated[dict[str, Any], Meta(min_length=1, max_length=FIELDS_MAX)]
    seq: int
    stamp: _Stamp
    writes: bytes | list[tuple[int, int, _Stamp]]
    lists: bytes

    def each_write(self) -> list[tuple[int, int, int]]:
        """The rank, the sequence number and the timestamp of each field."""
        if isinstance(self.writes, bytes):
            return [(0, self.seq + distance, self.stamp) for distance in self.writes]
        return self.writes

    def fields(self) -> Iterator[RowField]:
        """Return the fields. Raises ``InvalidBytes`` or ``InvalidValue`` if a peer's row is malformed."""
        writes = self.each_write()
        if len(writes) != len(self.values) or max(self.lists, default=0) >= len(writes):
            raise InvalidBytes("malformed block: row's writes do not match its values")
        for index, (name, value) in enumerate(self.values.items()):
            rank, seq, stamp = writes[index]
            if index not in self.lists and stamp not in WEAK_STAMPS:
                yield RowField(name, rank, seq, stamp, pack(value))
            elif index in self.lists and type(value) is list and value:
                yield RowField(name, rank, seq, 0, [*map(pack, value)])
            else:
                raise InvalidBytes("malformed block: row contains a weak write or an empty list")


decode_row = msgspec.msgpack.Decoder(Row).decode
decode_general = msgspec.msgpack.Decoder(tuple[list[str], list[tuple[str, Raw]]]).decode


def is_row(body: bytes) -> bool:
    return bool(body) and body[0] == ROW


def are_rows(bodies: Sequence[bytes | None]) -> bool:
    return all(bodies) and {*map(_first_byte, bodies)} == {ROW}


def actors_in(body: bytes) -> Sequence[str]:
    """Return the actors that an encoded entry names. Raises msgspec's errors."""
    return decode_row(body).actors if is_row(body) else decode_general(body)[0]


# -- writing -----------------------------------------------------------------------------------------------------------


def row_of(actors: Sequence[str], fields: list[RowField]) -> bytes | None:
    """Return the row with these fields, or None if no row can stand for them."""
    stamps = {field.stamp for field in fields if isinstance(field.packed, bytes)}
    if not stamps or not WEAK_STAMPS.isdisjoint(stamps) or len(fields) > FIELDS_MAX:
        return None
    fields.sort(key=_name)
    values = {name: Raw(packed) if isinstance(packed, bytes) else [*map(Raw, packed)] for name, *_, packed in fields}
    lists = bytes([index for index, field in enumerate(fields) if not isinstance(field.packed, bytes)])
    seqs = [field.seq for field in fields]
    first = min(seqs)
    if len(actors) == len(stamps) == 1 and max(seqs) - first < FIELDS_MAX:
        return _encode((actors, values, first, *stamps, bytes([seq - first for seq in seqs]), lists))
    return _encode((actors, values, 0, 0, [(field.rank, field.seq, field.stamp) for field in fields], lists))


def created_rows(
    actor: str, stamp: int, names: Names, lists: Names, seqs: Iterable[int], records: Sequence[Sequence[Value]]
) -> list[bytes]:
    """Like ``row_of``, for ``records`` whose fields were written in the order of ``names``.

    ``seqs`` has the first sequence number of each.
    """
    distances, list_indices = _layout(names, lists)
    struct = _struct_with(names) if len(records) >= STRUCTS_MIN else None
    if struct is None:
        values: Iterable[Any] = [dict(zip(names, record)) for record in records]  # noqa: B905
    else:
        values = starmap(struct, map(itemgetter(*distances), records))
    rows = zip(repeat((actor,)), values, seqs, repeat(stamp), repeat(distances), repeat(list_indices))
    return [*map(pack_unchecked, rows)]


@lru_cache(LAYOUTS_CACHED)
def _struct_with(names: Names) -> Callable[..., Any] | None:
    """Return a class that takes these fields in sorted order. It packs as a dict does, in less than half the time."""
    keys = {f"field_{at}": name for at, name in enumerate(sorted(names))}
    try:
        return msgspec.defstruct("Fields", [*keys], rename=keys, gc=False) if len(names) > 1 else None
    except ValueError:  # msgspec refuses names that JSON would escape
        return None


@lru_cache(LAYOUTS_CACHED)
def _layout(names: Names, lists: Names) -> tuple[bytes, bytes]:
    """The ``writes`` and the ``lists`` of such a row. Those of ``lists`` that are not among ``names`` are empty."""
    ordered = sorted(names)
    return bytes(map(names.index, ordered)), bytes([index for index, name in enumerate(ordered) if name in lists])


def register_body(actor: str, seq: int, stamp: int, packed: bytes) -> bytes:
    """Return the body of a register with one write."""
    return _encode(((actor,), (("register", ((0, seq, stamp, packed),)),)))


def register_bodies(actor: str, seqs: Iterable[int], stamp: int, packed: bytes) -> list[bytes]:
    """Like ``register_body`` for each sequence number, which is all that differs."""
    after = _encode(stamp) + _encode(packed)
    before = register_body(actor, 0, stamp, packed).removesuffix(_encode(0) + after)
    return [before + seq + after for seq in map(_encode, seqs)]


# -- reading checked bodies --------------------------------------------------------------------------------------------


class _Values(msgspec.Struct, array_like=True, gc=False):
    """The leading fields of a row, for readers that need only its values."""

    actors: Raw
    values: dict[str, Any]


class _Writers(msgspec.Struct, array_like=True, gc=False):
    """A row whose values stay encoded."""

    actors: tuple[str, ...]
    values: Raw
    seq: int
    stamp: int
    writes: bytes | list[tuple[int, int, int]]
    lists: bytes


_decode_values = msgspec.msgpack.Decoder(_Values).decode
_decode_all_values = msgspec.msgpack.Decoder(list[_Values]).decode
_decode_writers = msgspec.msgpack.Decoder(_Writers).decode


def row_values(bodies: Sequence[bytes | None]) -> list[dict[str, Value] | None]:
    """Return the fields of each body that is a row, sorted by name."""
    if len(bodies) > 1 and are_rows(bodies):
        return [*map(_values, _decode_all_values(array_header(len(bodies)) + b"".join(bodies)))]  # type: ignore[arg-type]
    return [_decode_values(body).values if body and body[0] == ROW else None for body in bodies]


class SingleWrite(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    rank: int
    seq: int
    stamp: _Stamp
    value: bytes


# These are structs, since as many tuples would keep Python's garbage collector busy.
class _Writes(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    only: SingleWrite


class _Register(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    kind: Literal["register"]
    writes: _Writes


class _Objects(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    only: _Register


class _RegisterBody(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    actors: tuple[str]
    objects: _Objects


_decode_register = msgspec.msgpack.Decoder(_RegisterBody).decode
_decode_registers = msgspec.msgpack.Decoder(list[_RegisterBody]).decode


def single_write(body: bytes | None) -> SingleWrite | None:
    """Return the write of a register that has one. For any other body, return None."""
    try:
        return _decode_register(body).objects.only.writes.only if body else None
    except msgspec.MsgspecError, ValueError:
        return None


def single_author(body: bytes) -> tuple[str, SingleWrite] | None:
    """Like ``single_write``, with its actor."""
    try:
        register = _decode_register(body)
    except msgspec.MsgspecError, ValueError:
        return None
    return register.actors[0], register.objects.only.writes.only


def single_values(bodies: Sequence[bytes | None]) -> Sequence[bytes | None]:
    """Return the packed value of each body that is a register with one write."""
    try:
        registers = _decode_registers(array_header(len(bodies)) + b"".join(bodies))  # type: ignore[arg-type]
    except msgspec.ValidationError, TypeError:  # one of them is something else, or None
        return [None if write is None else write.value for write in map(single_write, bodies)]
    return [register.objects.only.writes.only.value for register in registers]


def latest_writes(body: bytes | None) -> dict[str, int]:
    """Return the latest sequence number of each actor in a row without lists, or in a register with one write.

    The result is empty for any other body, whose deletion takes more than forgetting it.
    """
    if body is not None and is_row(body):
        row = _decode_writers(body)
        return {} if row.lists else _latest_in(row)
    written = single_author(body or b"")
    if written is None:
        return {}
    actor, write = written
    return {actor: write.seq}


def row_writers(body: bytes) -> tuple[dict[str, int], list[tuple[str, str, int, int]]]:
    """Return the latest sequence number of each actor in a row, and its lists.

    Each of those has its field, the actor and the sequence number of its insertion, and its length.
    """
    writers = _decode_writers(body)
    lists = []
    if writers.lists:
        row = decode_row(body)
        fields = [*row.values.items()]
        writes = row.each_write()
        for index in sorted(set(row.lists)):
            field, elements = fields[index]
            rank, seq, _ = writes[index]
            lists.append((field, row.actors[rank], seq, len(elements)))
    return _latest_in(writers), lists


def _latest_in(row: _Writers) -> dict[str, int]:
    if isinstance(row.writes, bytes):
        return {row.actors[0]: row.seq + max(row.writes)}
    return {row.actors[rank]: seq for rank, seq, _ in sorted(row.writes)}


# -- checking the bodies of peers --------------------------------------------------------------------------------------


def check_canonical(body: bytes) -> None:
    """Raise ``InvalidBytes`` for a row that is not in canonical form, since readers take its values as they are."""
    if is_row(body) and pack_unchecked(decode_row(body)) != body:
        raise InvalidBytes("malformed block: row is not in canonical form")


def are_usual(bodies: list[bytes], clock: Mapping[str, int]) -> bool:
    """Whether all are valid rows, or all valid registers with one write. False only calls for the general check.

    Each body is decoded alone, since a malformed one could take bytes from the next.
    """
    try:
        if max(map(len, bodies)) > VALUE_BYTES_MAX:
            return False
        if is_row(bodies[0]):
            rows = [*map(decode_row, bodies)]
            return [*map(pack_unchecked, rows)] == bodies and _are_valid_rows(rows, clock)
        return _are_valid_registers([*map(_decode_register, bodies)], clock)
    except msgspec.MsgspecError, InvalidBytes, LookupError, TypeError, ValueError, RecursionError:
        return False


def _are_valid_rows(rows: list[Row], clock: Mapping[str, int]) -> bool:
    values = [row.values for row in rows]
    if max(map(len, set().union(*values))) > SHORT_KEY:
        return False
    return are_plain([*chain.from_iterable(map(dict.values, values))]) and all(_is_valid(row, clock) for row in rows)


def _is_valid(row: Row, clock: Mapping[str, int]) -> bool:
    """Check all but the names and the types of the values."""
    if len(row.writes) != len(row.values):
        return False
    if row.lists:
        values = [*row.values.values()]
        if not all(type(values[index]) is list and values[index] for index in row.lists):
            return False
    if isinstance(row.writes, bytes):
        (actor,) = row.actors
        return 0 < row.seq <= clock[actor] - max(row.writes) and row.stamp not in WEAK_STAMPS
    counts = dict(enumerate(map(clock.__getitem__, row.actors)))
    return list(row.actors) == sorted(set(row.actors)) and all(
        0 < seq <= counts[rank] and (stamp not in WEAK_STAMPS or index in row.lists)
        for index, (rank, seq, stamp) in enumerate(row.writes)
    )


def _are_valid_registers(registers: list[_RegisterBody], clock: Mapping[str, int]) -> bool:
    writes = [register.objects.only.writes.only for register in registers]
    check_every_packed([*{write.value for write in writes}])
    pairs = zip(registers, writes, strict=True)
    return all(write.rank == 0 and 0 < write.seq <= clock[register.actors[0]] for register, write in pairs)


# -- converting --------------------------------------------------------------------------------------------------------

_decode_map = msgspec.msgpack.Decoder(tuple[list[str], tuple[tuple[Literal["map"], list[tuple[str, str, Raw]]]]]).decode
_decode_writes = msgspec.msgpack.Decoder(_Writes).decode
_decode_list = msgspec.msgpack.Decoder(
    tuple[tuple[tuple[int, tuple[int, int]]], Raw, Raw, Raw, list[bytes], Raw, Raw]
).decode
_OBJECT = b"\xc1"  # begins an element of a list that is an object (``sequence.nested``)


def as_row(body: bytes) -> bytes:
    """Return a checked body as a row, or as it is if it cannot be one."""
    try:
        actors, ((_, entries),) = _decode_map(body)
        fields = [_field(name, kind, content) for name, kind, content in entries]
    except msgspec.ValidationError, InvalidBytes:
        return body
    has_one_object_each = len({field.name for field in fields}) == len(fields)
    return (has_one_object_each and row_of(actors, fields)) or body


def _field(name: str, kind: str, content: Raw) -> RowField:
    """Raises ``InvalidBytes`` or msgspec's ``ValidationError`` unless a row can have this object."""
    if kind == "register":
        write = _decode_writes(content).only
        return RowField(name, write.rank, write.seq, write.stamp, write.value)
    if kind == "list":
        ((rank, (seq, _)),), _, _, _, elements, _, _ = _decode_list(content)
        has_objects = any(element.startswith(_OBJECT) for element in elements)
        if not has_objects and _encode(frozen_list(rank, seq, elements)) == bytes(content):
            return RowField(name, rank, seq, 0, elements)
    raise InvalidBytes("malformed block: row contains an unsupported object")


def as_general(body: bytes) -> bytes:
    """Return a checked body in the general form."""
    if not is_row(body):
        return body
    row = decode_row(body)
    fields = {field.name: field for field in row.fields()}
    return _encode((row.actors, (("map", [(name, *fields[name].frozen()) for name in sorted_keys(fields)]),)))


_name = attrgetter("name")
_values = attrgetter("values")
_first_byte: Callable[[Any], int] = itemgetter(0)
