"""Plain values: None, bool, int (64 bits), float (not NaN), str, bytes, list, and dict with str keys.

Replicas must agree on which values are equal, and on their order. So a document stores a value as its canonical
MessagePack bytes, with the shortest integers and lengths, 64-bit floats and sorted keys, and compares those bytes.
Unlike in Python, 1, 1.0 and True are therefore three different values. A ``frozendict`` is stored as a dict.
"""

from collections.abc import Iterable
from operator import eq
from typing import Any, TypeAlias

import msgspec

from gossamer.crdt.core.dicts import DICTS
from gossamer.crdt.core.errors import InvalidBytes, InvalidValue
from gossamer.crdt.core.sizes import count_bytes

Value: TypeAlias = Any  # None | bool | int | float | str | bytes | list[Value] | dict[str, Value]

VALUE_BYTES_MAX = 256 << 10
KEY_BYTES_MAX = 512
DEPTH_MAX = 32  # nesting depth of containers in a value, and of maps
# The depth of a whole document as a plain value: its top-level map, the objects nested in that, and a nested value in
# the deepest of those.
WHOLE_DEPTH_MAX = 2 * DEPTH_MAX + 1
PART = 256  # values that are checked at once
INT_MIN = -(1 << 63)  # the range of MessagePack's integers
INT_MAX = (1 << 64) - 1

_SCALARS = frozenset({type(None), bool, int, float, str, bytes})
_decode = msgspec.msgpack.Decoder().decode
_scalars_decode = msgspec.msgpack.Decoder(list[bool | int | float | str | None]).decode

pack_unchecked = msgspec.msgpack.Encoder(order="deterministic").encode  # the caller validates the value
unpack = _decode  # only for bytes that come from ``pack`` or have passed ``check_packed``


def pack(value: Value) -> bytes:
    """Return the canonical bytes of ``value``. Raises ``InvalidValue`` if it is not a plain value, or too large."""
    if type(value) is str and len(value) < VALUE_BYTES_MAX // 2 and value.isascii():  # the most common value
        return pack_unchecked(value)
    if _check(value, DEPTH_MAX, VALUE_BYTES_MAX) < 0:
        count_bytes(value, VALUE_BYTES_MAX)  # raises, and names the place
    raw = _encoded(value)
    if len(raw) > VALUE_BYTES_MAX:
        raise InvalidValue(f"value must be at most {VALUE_BYTES_MAX} bytes, got {len(raw)}")
    return raw


def canonical(value: Value) -> bytes:
    """Like ``pack``, without the limit on the size."""
    if type(value) is not str:
        _check(value, DEPTH_MAX)
    return _encoded(value)


def is_small(value: Value, bytes_max: int) -> bool:
    """Whether it is a plain value whose texts and members, at one byte each, take at most ``bytes_max``."""
    try:
        return _check(value, DEPTH_MAX, bytes_max) >= 0
    except InvalidValue:
        return False


def _encoded(value: Value) -> bytes:
    try:
        return pack_unchecked(value)
    except UnicodeEncodeError:
        _check_texts(value)
        raise


def check_packed(raw: bytes) -> None:
    """Raise ``InvalidBytes`` unless ``raw`` is canonical. Otherwise a peer could add one value to a set twice."""
    size = len(raw)
    first = raw[0] if size else 0
    # Common values are recognised by their first bytes. All others are decoded and encoded again.
    if size == 3 and first == 0xCD:  # a 16-bit integer, which must not fit 8 bits
        if raw[1]:
            return
    elif size == 1:  # a small integer, None or a bool
        if first < 0x80 or first > 0xDF or first in (0xC0, 0xC2, 0xC3):
            return
    elif first == 0x9F + size and size <= 32:  # a short string
        if raw[1:].isascii():
            return
    elif not 0 < size <= VALUE_BYTES_MAX:
        raise InvalidBytes(f"malformed CRDT data: invalid value size: {size} bytes")
    elif size == raw[1] + 2 and (first == 0xC4 or (first == 0xD9 and size > 33 and raw[2:].isascii())):
        return  # bytes or text with one byte for the length
    try:
        if canonical(_decode(raw)) == raw:
            return
    except (InvalidValue, msgspec.MsgspecError, RecursionError, ValueError) as error:
        raise InvalidBytes(f"malformed value: {error}") from None
    raise InvalidBytes("malformed CRDT data: value is not in canonical form")


def check_every_packed(raws: list[bytes]) -> None:
    """Like ``check_packed`` for each, but quicker if nearly all are numbers and strings."""
    for at in range(0, len(raws), PART):
        part = raws[at : at + PART]
        if sum(map(len, part)) <= VALUE_BYTES_MAX:
            try:
                scalars = _scalars_decode(b"\xdc" + len(part).to_bytes(2, "big") + b"".join(part))
                has_nan = not all(map(eq, scalars, scalars))  # NaN is not equal to itself
                if not has_nan and [*map(pack_unchecked, scalars)] == part:
                    continue
            except msgspec.MsgspecError:
                pass
        for raw in part:
            check_packed(raw)


def are_plain(values: list[Any]) -> bool:
    """Whether all are plain values. It leaves to the encoder the range of integers, and surrogates in texts."""
    kinds = set(map(type, values))
    if float in kinds and not all(map(eq, values, values)):  # NaN is not equal to itself
        return False
    if kinds <= _SCALARS:
        return True
    try:
        for value in values:
            if type(value) not in _SCALARS:
                _check(value, DEPTH_MAX)
    except InvalidValue:
        return False
    return True


def check_key(key: object) -> str:
    """Return ``key`` if it is valid in a map. Raises ``InvalidValue``."""
    if type(key) is not str:
        raise InvalidValue(f"key must be a str, got {type(key).__name__}")
    if len(key) * 4 > KEY_BYTES_MAX or not key.isascii():
        try:
            size = len(key.encode())
        except UnicodeEncodeError as error:
            raise InvalidValue(f"key contains a lone surrogate: {error}") from None
        if size > KEY_BYTES_MAX:
            raise InvalidValue(f"key must be at most {KEY_BYTES_MAX} bytes, got {size}")
    return key


def checked_keys(keys: Iterable[Any]) -> list[str]:
    """Like ``check_key`` for each, but quicker."""
    listed = [*keys]
    are_usual = {*map(type, listed)} == {str} and all(map(str.isascii, listed))
    return listed if are_usual and max(map(len, listed)) <= KEY_BYTES_MAX else [*map(check_key, listed)]


def sorted_keys(keys: Any) -> list[str]:
    """Sort keys by their canonical bytes, which puts shorter ones first."""
    return sorted(keys, key=pack_unchecked)


def _check(value: Value, depth: int, left: int = INT_MAX) -> int:
    """Raise ``InvalidValue`` unless it is a plain value. Returns ``left`` less its least size, and stops below 0."""
    kind = type(value)
    if kind is list or kind in DICTS:
        if not depth:
            raise InvalidValue(f"value is nested deeper than {DEPTH_MAX} levels")
        left -= len(value)
        if left < 0:
            return left
        if kind in DICTS:
            for key in value:
                if type(key) is not str:
                    raise InvalidValue(f"dict keys must be str, got {type(key).__name__}")
                left -= len(key)
        place: Any = None
        try:
            for place, item in value.items() if kind in DICTS else enumerate(value):  # noqa: B007 - the error names it
                if type(item) is str:
                    left -= len(item)
                elif type(item) is not int or not INT_MIN <= item <= INT_MAX:
                    left = _check(item, depth - 1, left)
                    if left < 0:
                        break
        except InvalidValue as error:
            error.below(place)
            raise
    elif kind is str or kind is bytes:
        left -= len(value)
    elif kind is int:
        if not INT_MIN <= value <= INT_MAX:
            raise InvalidValue("integer does not fit in 64 bits")
    elif kind is float:
        if value != value:
            raise InvalidValue("NaN is not supported, because replicas cannot compare it; use None")
    elif kind is not bool and value is not None:
        raise InvalidValue(_why_not(value))
    return left


def _why_not(value: object) -> str:
    """Return the message for an object of an unsupported type."""
    # A class can supply a more helpful message in ``no_value``, as ``Handle`` does.
    instead = getattr(value, "no_value", None)
    if type(instead) is not str:
        kinds = "None, bool, int, float, str, bytes, list or dict with str keys"
        return f"unsupported type {type(value).__name__}; use {kinds}"
    if isinstance(value, type):
        return f"cannot store the class {value.__name__}; create the object in place, as in .map(key) or .list(key)"
    return instead


def _check_texts(value: Value) -> None:
    """Raise ``InvalidValue`` with the path of the string in ``value`` that cannot be encoded."""
    if type(value) is str:
        try:
            value.encode()
        except UnicodeEncodeError as error:
            raise InvalidValue(f"text contains a lone surrogate: {error}") from None
    elif type(value) is list or type(value) in DICTS:
        items = value.items() if type(value) in DICTS else enumerate(value)
        for at, item in items:
            if type(at) is str:
                _check_texts(at)
            try:
                _check_texts(item)
            except InvalidValue as error:
                error.below(at)
                raise
