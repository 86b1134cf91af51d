"""Serialises typed values for storage, as the MessagePack of ``plain(value)`` without extension types.

It does not name classes: the reader's annotation decides what comes back.
"""

import gc
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import msgspec

from gossamer.crdt.core.dicts import DICTS
from gossamer.crdt.core.sizes import Oversized
from gossamer.crdt.typed.conversion import Mismatch
from gossamer.crdt.typed.converter import converter_of
from gossamer.crdt.typed.fields import fields_of
from gossamer.crdt.typed.hints import type_name
from gossamer.crdt.typed.plain import SCALARS, plain
from gossamer.crdt.typed.sizes import count_typed

DEPTH_MAX = 128  # levels of nesting; the decoder takes one of Python's 1,000 stack frames for each

_TOO_DEEP = f"the value is nested more than {DEPTH_MAX} levels deep: flatten it"
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder().decode


def pack(value: Any, *, limit_depth: bool = True) -> bytes:
    """The stored form of ``value``. Raises ``Mismatch``, which names the part that has none.

    ``limit_depth=False`` is for the kinds of value that have always been accepted beyond ``DEPTH_MAX``.
    """
    try:
        return _encoded(value) if limit_depth else _encode(plain(value))
    except Exception as error:  # noqa: BLE001 - serializers of the application raise anything
        raise _locate(value, error) from None


def require_size(value: Any, bytes_max: int) -> None:
    """Raise ``Mismatch`` if ``value`` is too large to be worth packing. The caller checks the exact size afterwards."""
    try:
        count_typed(value, bytes_max)
    except Oversized as error:
        reason = f"the size of at least {error.size} bytes exceeds the limit of {bytes_max}"
        raise Mismatch(reason, error.where, "store large data as a blob") from None


def unpack(raw: bytes, wanted: Any = Any) -> Any:
    """A new object of the type ``wanted``. Raises ``Mismatch``.

    Keys that ``wanted`` does not declare are ignored, so a field may be removed from a class that has stored values.
    """
    try:
        value = _decode(raw)
        return value if is_as_wanted(value, wanted) else converter_of(wanted).convert(value)
    except Mismatch as error:
        reason = f"the value does not fit `{type_name(wanted)}`: {error.text}"
        raise Mismatch(reason, error.path, "change the value or the annotation") from None
    except Exception as error:
        raise Mismatch(f"the value cannot be read as `{type_name(wanted)}` ({describe(error)})") from error


def is_as_wanted(value: Any, wanted: Any) -> bool:
    """Whether ``value`` needs no conversion, as far as a quick look shows."""
    return wanted is Any or (wanted is type(value) and wanted in SCALARS) or (wanted is None and value is None)


def describe(error: Exception) -> str:
    """The class and the text of an error, whose ``__str__`` may raise."""
    with suppress(Exception):
        return f"{type(error).__name__}: {error}"
    return type(error).__name__


def _encoded(value: Any) -> bytes:
    simple = plain(value)
    raw = _encode(simple)
    if len(raw) > DEPTH_MAX and _is_too_deep(simple):  # each level takes at least one byte
        raise RecursionError
    return raw


def _is_too_deep(simple: Any) -> bool:
    level = [simple]
    for _ in range(DEPTH_MAX):
        level = gc.get_referents(*level)  # the keys and items of all containers, at the speed of C
        if not level:
            return False
    return not SCALARS.issuperset(map(type, level))


def _locate(value: Any, error: Exception) -> Mismatch:
    """Descend to the innermost part of ``value`` that cannot be encoded."""
    path = ""
    above = [value]
    while (found := _failing_part(value)) is not None:
        step, value, error = found
        path += step
        if any(value is container for container in above):
            return Mismatch("the value contains itself", path, "remove the cycle")
        above.append(value)
        if len(above) > DEPTH_MAX:
            break
    match error:
        case RecursionError():
            return Mismatch(_TOO_DEEP, path[:60])
        case OverflowError() if isinstance(value, int):
            return Mismatch("the integer has more than 64 bits", path, "store it as a str")
        case UnicodeEncodeError():
            return Mismatch(
                "the text is not valid Unicode: it contains a lone surrogate",
                path,
                "store it as bytes, as `os.fsencode` gives them",
            )
        case TypeError() if isinstance(value, DICTS) and "unhashable" in describe(error):
            return Mismatch("a key is a dataclass or a model", path, "use str, int or tuple keys, or a list of pairs")
        case TypeError() if type(error) is TypeError:
            return Mismatch(describe(error).removeprefix("TypeError: "), path)
    return Mismatch(
        f"`{type(value).__name__}` cannot be encoded ({describe(error)})", path, "convert it to plain values"
    )


def _failing_part(value: Any) -> tuple[str, Any, Exception] | None:
    with suppress(Exception):
        for step, part in parts_of(value):
            try:
                _encoded(part)
            except Exception as error:  # noqa: BLE001 - as in `pack`
                return step, part, error
    return None


def parts_of(value: Any) -> Iterator[tuple[str, Any]]:
    """The keys, items or fields of ``value``, each with its step of a path."""
    if isinstance(value, DICTS):
        for key, entry in value.items():
            yield "[key]", key
            yield f".{key}" if isinstance(key, str) and key.isidentifier() else f"[{key!r:.60}]", entry
    elif isinstance(value, list | tuple | set | frozenset):
        yield from ((f"[{at}]", item) for at, item in enumerate(value))
    else:
        yield from ((f".{name}", field) for name, field in (fields_of(value) or {}).items())
