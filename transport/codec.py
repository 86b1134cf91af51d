"""Encodes application values as canonical MessagePack.

A value is None, a bool, an int (-2**63 to 2**64 - 1), a float other than NaN, a str, bytes, a list, or a dict with str
keys. Each value has exactly one encoding, so nodes can compare and hash the bytes: numbers and headers have their
shortest form, floats have 64 bits, and keys are unique and sorted by their UTF-8. The limits are constants of the
protocol, since nodes must agree on what is valid.

The encoder is that of ``crdt.core.value``. The validation differs: a document rejects tuples, and has no limit on the
number of containers.

Where bytes are never compared, a value may have the extended form: the same bounds, NaN, any scalars or tuples as keys,
and keys in their own order.
"""

import math
import re
import sys
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain
from typing import Any, TypeAlias, Union, cast

import msgpack
import msgspec

from gossamer.crdt.core.sizes import Oversized, count_bytes
from gossamer.crdt.core.value import is_small, pack_unchecked
from gossamer.transport.errors import ValueRefused

VALUE_BYTES_MAX = 256 << 10
DEPTH_MAX = 32  # depth of nested lists and dicts; a scalar has depth 0
# An empty dict takes one byte on the wire and 72 in memory, so the limit of bytes alone would not protect the memory.
CONTAINERS_MAX = 16_384
# Numbers and tuples have predictable hashes, and a dict takes quadratic time for keys that share one. A guess.
SAME_HASH_MAX = 256

Value: TypeAlias = Union[bool, int, float, str, bytes, "Sequence[Value]", "Mapping[str, Value]", None]

_PLAIN = frozenset((bool, type(None), bytes, str, int))  # the encoder itself checks all rules for these types
_TEXT = frozenset((str,))
_SIZED = frozenset((str, bytes))
_CONTAINERS = frozenset((dict, list, tuple))
_MANY = 16  # from this number of members on, ``_check_levels`` is faster than checking each member
_SMALL_BYTES = 128  # up to about this size, one loop over the members is the fastest check
_CONTAINER_HEADS = bytes((*range(0x80, 0xA0), *range(0xDC, 0xE0)))
# Decoding and encoding again does not reject NaN, or bytes as a key. This matches the first bytes of either.
_MAY_BE_INVALID = re.compile(rb"[\xc4-\xc6]|\xcb[\x7f\xff]")
_decode = msgspec.msgpack.Decoder().decode
_encode_unsorted = msgspec.msgpack.Encoder().encode


def encode_value(value: Value, bytes_max: int = VALUE_BYTES_MAX, *, keep_order: bool = False) -> bytes:
    """Return the canonical bytes of ``value``, in which tuples are lists. Raises ``ValueRefused``.

    Pass another ``bytes_max`` only for a value that no other node reads. ``keep_order`` leaves the keys of dicts
    unsorted, which only a reader of the extended form accepts.
    """
    try:
        kind = type(value)
        if kind in _CONTAINERS:
            if not is_small(value, _SMALL_BYTES) and _check_levels([value], 0, CONTAINERS_MAX, bytes_max) is None:
                count_bytes(value, bytes_max)  # first, since it bounds the time of the check
                _check(value, 0, CONTAINERS_MAX, "")
        elif kind is str or kind is bytes:
            if len(value) > bytes_max:  # type: ignore[arg-type]
                count_bytes(value, bytes_max)
        else:
            _check_one(value, "")
        raw = _encode_unsorted(value) if keep_order else pack_unchecked(value)
    except Oversized as error:
        raise too_large(error) from None
    except UnicodeEncodeError:
        raise ValueRefused("text must be valid Unicode (it has a lone surrogate)") from None
    except OverflowError:
        raise ValueRefused("an int must fit in 64 bits") from None
    if len(raw) > bytes_max:
        raise ValueRefused(f"a value may have at most {bytes_max} bytes, got {len(raw)}")
    return raw


def too_large(error: Oversized) -> ValueRefused:
    return ValueRefused(f"a value may have at most {error.size_max} bytes, got at least {error.size}", error.where)


def decode_value(raw: bytes, extended: bool = False) -> Value:
    """Decode a canonical encoding, or with ``extended`` also an extended one. Raises ``ValueRefused`` for other bytes.

    Hostile input costs at most a scan of 256 KiB and briefly about 10 MB, whatever lengths it claims.
    """
    if not 0 < len(raw) <= VALUE_BYTES_MAX:
        raise ValueRefused(f"a value must have 1 to {VALUE_BYTES_MAX} bytes, got {len(raw)}")
    try:
        if raw[0] not in _CONTAINER_HEADS:
            return _decode_plain(raw)
        # Each container starts with one of these bytes, so their count is an upper bound. It usually saves the scan.
        heads = len(raw) - len(raw.translate(None, _CONTAINER_HEADS))
        if heads > CONTAINERS_MAX:
            _scan(raw)
        try:
            value: Value = msgpack.unpackb(raw, strict_map_key=True, ext_hook=_no_extension, max_ext_len=0)
        except (ValueError, TypeError, msgpack.UnpackException, RecursionError, MemoryError) as wrong:
            raise ValueRefused(f"malformed value: invalid MessagePack ({type(wrong).__name__})") from None
        # The check is slow. Skip it if the bytes can hold neither deep nesting, nor a NaN, nor bytes as a key.
        if heads > DEPTH_MAX or _MAY_BE_INVALID.search(raw):
            _check(value, 0, CONTAINERS_MAX, "")
        if pack_unchecked(value) != raw and not (extended and _encode_unsorted(value) == raw):
            raise ValueRefused("the MessagePack encoding is not canonical")
    except ValueRefused:
        if not extended:
            raise
        return cast(Value, decode_extended(raw))
    return value


def decode_extended(raw: bytes) -> Any:
    """Decode the extended form. The caller must limit the size of ``raw``. Raises ``ValueRefused``."""
    _scan(raw)
    try:
        value = msgpack.unpackb(
            raw, strict_map_key=False, object_pairs_hook=_dict_of, ext_hook=_no_extension, max_ext_len=0
        )
    except ValueRefused:
        raise
    except (ValueError, TypeError, msgpack.UnpackException, RecursionError, MemoryError) as wrong:
        raise ValueRefused(f"malformed value: invalid MessagePack ({type(wrong).__name__})") from None
    check_nesting(value)
    if _encode_unsorted(value) != raw:
        raise ValueRefused("the MessagePack encoding is not canonical")
    return value


def _dict_of(pairs: Iterable[tuple[Any, Any]]) -> dict[Any, Any]:
    items = [(_as_key(key), item) for key, item in pairs]
    if len(items) > SAME_HASH_MAX:
        hashes = Counter(hash(key) for key, _ in items)
        if max(hashes.values()) > SAME_HASH_MAX:
            raise ValueRefused(f"at most {SAME_HASH_MAX} keys of a dict may have the same hash; use a list of pairs")
    return dict(items)


def _as_key(key: Any) -> Any:
    return tuple(map(_as_key, key)) if type(key) is list else key


def check_nesting(value: Any) -> None:
    """Raise ``ValueRefused`` if its lists and dicts are too many or too deep, whatever else they contain."""
    containers = [(value, 0)] if type(value) in _CONTAINERS else []
    for container, depth in containers:  # breadth first: the list grows during the loop
        if depth >= DEPTH_MAX:
            raise ValueRefused(f"lists and dicts may be nested at most {DEPTH_MAX} deep")
        members = chain(container, container.values()) if type(container) is dict else container
        containers += [(member, depth + 1) for member in members if type(member) in _CONTAINERS]
        if len(containers) > CONTAINERS_MAX:
            raise ValueRefused(f"a value may have at most {CONTAINERS_MAX} lists and dicts in total")


def _decode_plain(raw: bytes) -> Value:
    """Decode a scalar. It cannot nest, so the faster decoder is safe."""
    try:
        value: Value = _decode(raw)
    except (msgspec.MsgspecError, ValueError) as wrong:
        raise ValueRefused(f"malformed value: invalid MessagePack ({type(wrong).__name__})") from None
    kind = type(value)
    if kind is bytes:
        # The length shows whether the header is the shortest one. Encoding again would copy the value.
        size = len(value)  # type: ignore[arg-type]
        if size < 1 << 8:
            header_bytes = 2
        elif size < 1 << 16:
            header_bytes = 3
        else:
            header_bytes = 5
        is_canonical = len(raw) == header_bytes + size
    elif kind in _PLAIN:
        is_canonical = pack_unchecked(value) == raw
    else:
        # This is a float, or an extension such as a date. ``encode_value`` refuses extensions and NaN.
        is_canonical = encode_value(value) == raw
    if not is_canonical:
        raise ValueRefused("the MessagePack encoding is not canonical")
    return value


def _check(value: Any, depth: int, containers: int, path: str) -> int:
    """Check the rules that the encoder does not know. ``containers`` is a budget, and what is left is returned."""
    kind = type(value)
    if kind is not list and kind is not dict and kind is not tuple:
        _check_one(value, path)
        return containers
    if not containers:
        raise ValueRefused(f"a value may have at most {CONTAINERS_MAX} lists and dicts in total")
    if depth >= DEPTH_MAX:
        raise ValueRefused(f"lists and dicts may be nested at most {DEPTH_MAX} deep")
    containers -= 1
    if kind is dict and not _TEXT.issuperset(map(type, value)):
        raise ValueRefused("the keys of a dict must be str", path)
    members = value.values() if kind is dict else value
    if _PLAIN.issuperset(map(type, members)):
        return containers
    if len(members) >= _MANY:
        left = _check_levels(members, depth + 1, containers)
        if left is not None:
            return left
    entries = value.items() if kind is dict else enumerate(value)
    for key, member in entries:
        member_kind = type(member)
        if member_kind in _PLAIN or (member_kind is float and member == member):  # only NaN differs from itself
            continue
        step = f".{str(key)[:40]}" if kind is dict else f"[{key}]"
        member_path = path + step if depth < 3 else path
        containers = _check(member, depth + 1, containers, member_path)
    return containers


def _check_levels(level: Any, depth: int, containers: int, bytes_left: int = sys.maxsize) -> int | None:
    """Check many values at ``depth``, a whole level at a time, so that the loops over them run in C.

    Returns the remaining budget of containers, or None if there may be a fault. ``_check`` then finds its path.
    """
    while level:
        kinds = set(map(type, level))
        bytes_left -= len(level)
        for cls in kinds & _SIZED:
            bytes_left -= sum(map(len, filter(cls.__instancecheck__, level)))
        if bytes_left < 0:
            return None
        kinds -= _PLAIN
        if not kinds - {float} <= _CONTAINERS:
            return None
        if float in kinds and any(map(math.isnan, filter(float.__instancecheck__, level))):
            return None
        dicts = [*filter(dict.__instancecheck__, level)] if dict in kinds else []
        lists = [*filter(list.__instancecheck__, level)] if list in kinds else []
        tuples = [*filter(tuple.__instancecheck__, level)] if tuple in kinds else []
        found = dicts + lists + tuples
        if not found:
            break
        depth += 1
        containers -= len(found)
        # A value may refer to one long list many times, so limit the size of the next level before building it.
        if depth > DEPTH_MAX or containers < 0 or sum(map(len, found)) > VALUE_BYTES_MAX:
            return None
        keys = [*chain.from_iterable(dicts)]
        if not _TEXT.issuperset(map(type, keys)):
            return None
        bytes_left -= sum(map(len, keys))
        level = [*chain.from_iterable(chain(map(dict.values, dicts), lists, tuples))]
    return containers


def _check_one(value: Any, path: str) -> None:
    kind = type(value)
    if kind is float:
        if math.isnan(value):
            raise ValueRefused("NaN is not supported", path)
    elif kind not in _PLAIN:
        raise ValueRefused(
            f"{kind.__name__} is not supported; use None, bool, int, float, str, bytes, list or dict", path
        )


def _no_extension(code: int, data: bytes) -> Value:
    raise ValueRefused(f"unsupported MessagePack extension (type {code})")


def _scan(raw: bytes) -> None:
    """Raise ``ValueRefused`` if ``raw`` has too many containers or is truncated, without building any object.

    MessagePack is a prefix code, so its headers can be read in sequence without knowing how they nest.
    """
    at = 0
    end = len(raw)
    containers = 0
    while at < end:
        head = raw[at]
        at += 1
        if head < 0x80 or head >= 0xE0:  # fixint
            continue
        if head < 0xA0:  # fixmap, fixarray
            containers += 1
        elif head < 0xC0:  # fixstr
            at += head & 0x1F
        else:
            width, unit = _HEADS[head & 0x1F]
            if unit:  # a length follows, then that many bytes
                at += width + int.from_bytes(raw[at : at + width], "big") + unit - 1
            elif 0xDC <= head <= 0xDF:  # array, map
                containers += 1
                at += width
            else:
                at += width
        if containers > CONTAINERS_MAX:
            raise ValueRefused(f"a value may have at most {CONTAINERS_MAX} lists and dicts in total")
    if at > end:
        raise ValueRefused("unexpected end of MessagePack data")


# (width, unit) for each first byte from 0xC0 on. The width is that of the field after this byte. The unit is 1 if the
# field is the length of data that follows, 2 if a type byte follows as well, and 0 otherwise.
_HEADS = (
    (0, 0), (0, 0), (0, 0), (0, 0),  # nil, never used, false, true
    (1, 1), (2, 1), (4, 1), (1, 2), (2, 2), (4, 2),  # bin, ext
    (4, 0), (8, 0), (1, 0), (2, 0), (4, 0), (8, 0), (1, 0), (2, 0), (4, 0), (8, 0),  # floats, uints, ints
    (2, 0), (3, 0), (5, 0), (9, 0), (17, 0),  # fixext: type and data
    (1, 1), (2, 1), (4, 1),  # str
    (2, 0), (4, 0), (2, 0), (4, 0),  # array, map
)  # fmt: skip
