"""Writes the initial value of a document, for ``Document.from_value``.

If each replica wrote that value under its own actor, merging them would duplicate its lists. So it is written by an
actor that is named after the value's hash, and deterministically. Replicas that begin with the same value then have the
same changes, and different values merge as any concurrent writes do.

For that reason the operations that are written for a given value must never change.
"""

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from msgspec.msgpack import Ext

from gossamer.crdt.core.actors import GENESIS
from gossamer.crdt.core.dicts import DICTS
from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.path import SHORT_KEY
from gossamer.crdt.core.sizes import STORED_BYTES_MAX, count_bytes
from gossamer.crdt.core.value import (
    DEPTH_MAX,
    INT_MAX,
    INT_MIN,
    VALUE_BYTES_MAX,
    WHOLE_DEPTH_MAX,
    Value,
    canonical,
    check_key,
    pack,
    pack_unchecked,
    sorted_keys,
)
from gossamer.crdt.types.counter import AMOUNT_MAX, Counter
from gossamer.crdt.types.handle import Handle
from gossamer.crdt.types.list import List
from gossamer.crdt.types.objects import Map, Objects
from gossamer.crdt.types.text import CHUNK, Text

# An integer beyond 64 bits is written as a counter, in increments of ``AMOUNT_MAX``. This limits their number in one
# document, since writing a huge integer would otherwise never finish.
INCREMENTS_MAX = 1 << 16


def actor_for(value: dict[str, Value]) -> str:
    """Return the name of the actor that writes ``value``. Raises ``InvalidValue``."""
    if type(value) not in DICTS:
        raise InvalidValue(f"document must be a dict, got {type(value).__name__}")
    for key in value:
        check_key(key)
    count_bytes(value, STORED_BYTES_MAX)
    digest = hashlib.blake2b(digest_size=16)
    for key in sorted_keys(value):
        digest.update(pack(key))
        with _under(key):
            digest.update(_bytes(value[key]))
    return f"{GENESIS}{digest.hexdigest()}"


def write(doc: Objects, value: dict[str, Value]) -> None:
    """Write ``value`` to an empty document. Raises ``InvalidValue``."""
    _GenesisWriter().fill(doc, value)


class _GenesisWriter:
    """Writes a nested value from the top down."""

    def __init__(self) -> None:
        self._increments_left = INCREMENTS_MAX

    def fill(self, place: Objects, value: dict[str, Value]) -> None:
        for key in sorted_keys(value):
            item = value[key]
            with _under(key):
                # An empty map or list would not be visible under a key, so it becomes a register.
                kind = _type_of(item, len(place._path) + 1) if item else None
                if kind is None:
                    place.register(key).set(item)
                else:
                    self._fill(place, key, kind, item)

    def _fill(self, place: Any, at: str | int, kind: type[Handle], value: Any) -> None:
        """Put ``value`` into the object of that type at a key or an index."""
        if kind is Map:
            self.fill(place.map(at), value)
        elif kind is List:
            self._fill_list(place.list(at), value)
        elif kind is Text:
            for begin in range(0, len(value), CHUNK):  # the whole text may not fit one change
                place.text(at).append(value[begin : begin + CHUNK])
        else:
            self._count(place.counter(at), value)

    def _fill_list(self, place: List, values: list[Value]) -> None:
        at = 0
        depth = len(place._path) + 1
        for part in _parts(values):
            kinds = [_type_of(item, depth) for item in part]
            for offset, item in enumerate(part):
                if kinds[offset] is None and type(item) in (*DICTS, list):
                    with _under(at + offset):
                        pack(item)  # only to raise an error that has the index
            place.extend([kind or item for kind, item in zip(kinds, part, strict=True)])
            for kind, item in zip(kinds, part, strict=True):
                if kind is not None:
                    with _under(at):
                        self._fill(place, at, kind, item)
                at += 1

    def _count(self, counter: Counter, total: int) -> None:
        self._increments_left -= abs(total) // AMOUNT_MAX
        if self._increments_left < 0:
            raise InvalidValue(f"integer of {total.bit_length()} bits is too large for a counter")
        while total:
            step = max(-AMOUNT_MAX, min(total, AMOUNT_MAX))
            counter += step
            total -= step


def _type_of(value: Value, depth: int) -> type[Handle] | None:
    """Return the type of object that ``value`` becomes at this depth, or None if it stays a plain value.

    The value of another document may have a text or a sum that is too large for a register.
    """
    match value:
        case _ if isinstance(value, DICTS):
            # The entries of a dict need one more level. Unlike the keys of a plain value, those of a map have a size
            # limit.
            is_map = depth + bool(value) <= DEPTH_MAX and all(len(key) <= SHORT_KEY or _is_key(key) for key in value)
            return Map if is_map else None
        case list():
            return List if depth <= DEPTH_MAX else None
        case str():
            return Text if len(value) > CHUNK // 2 and len(canonical(value)) > VALUE_BYTES_MAX else None
        case int():
            return None if INT_MIN <= value <= INT_MAX else Counter
    return None


def _is_key(key: str) -> bool:
    try:
        return bool(check_key(key))
    except InvalidValue:
        return False


def _parts(values: list[Value]) -> Iterator[list[Value]]:
    """Split ``values`` into parts that each fit one change.

    The item that begins a further part is not counted, so a part can exceed ``VALUE_BYTES_MAX`` by that item. Do not
    correct this: other boundaries would give other changes for the same value, under the same actor.
    """
    part: list[Value] = []
    size = 0
    for item in values:
        size += len(_bytes(item))
        if part and size > VALUE_BYTES_MAX:
            yield part
            part = []
            size = 0
        part.append(item)
    yield part


def _bytes(value: Value) -> bytes:
    """Return canonical bytes for ``value``, even if it is too deep or has too large integers for a register."""
    try:
        return canonical(value)
    except InvalidValue:
        return pack_unchecked(_wide(value, WHOLE_DEPTH_MAX))


def _wide(value: Value, depth: int) -> Any:
    """Return ``value`` with its integers beyond 64 bits as MessagePack extensions. Raises ``InvalidValue``."""
    kind = type(value)
    if kind is int and not INT_MIN <= value <= INT_MAX:
        return Ext(0, b"%x" % value)
    if (kind not in DICTS and kind is not list) or not depth:
        canonical(value)
        return value
    if kind in DICTS:
        canonical(dict.fromkeys(value))  # checks the keys
    wide: Any = {} if kind in DICTS else [None] * len(value)
    items = value.items() if kind in DICTS else enumerate(value)
    for at, item in items:
        with _under(at):
            wide[at] = _wide(item, depth - 1)
    return wide


@contextmanager
def _under(key: str | int) -> Iterator[None]:
    """Add ``key`` to the path of an ``InvalidValue`` that the block raises."""
    try:
        yield
    except InvalidValue as error:
        error.below(key)
        raise
