"""Converts objects to plain values: None, numbers, text, bytes, lists and dicts."""

import gc
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from types import NoneType
from typing import Any

import msgspec

from gossamer.crdt.core.dicts import DICTS
from gossamer.crdt.typed.custom import REGISTERED, CustomType, custom_type, is_registered
from gossamer.crdt.typed.fields import cached, fields_of, is_model, is_text

SCALARS = frozenset({NoneType, bool, int, float, str, bytes})
_PLAIN = SCALARS | {dict, list, tuple}
_LOSSLESS = SCALARS | {date, timedelta, Decimal}
_COLLECTIONS = (list, tuple, set, frozenset)
_TIMES = (datetime, time)
_MINUTE = timedelta(minutes=1)


def plain(value: Any) -> Any:
    """``value`` as plain values: dataclasses and models become dicts of their fields. Raises ``TypeError``."""
    if type(value) in SCALARS:
        return value
    simple = unchecked_plain(value)
    # A value that was plain already can have lost nothing, which saves the slow check.
    level = [value]
    while _PLAIN.issuperset(map(type, level)):
        level = gc.get_referents(*level)  # the keys and items of all containers, at the speed of C
        if not level:
            return simple
    _check_losses(value)
    return simple


def unchecked_plain(value: Any, kept: tuple[type, ...] = (bytes,)) -> Any:
    """Like ``plain``, for a caller that finds losses itself. Values of the ``kept`` classes are not converted."""
    return msgspec.to_builtins(value, builtin_types=kept, enc_hook=_simpler)


def _check_losses(value: Any) -> Any:
    """Return ``value``. Raises ``TypeError`` if two keys of a dict would become one, or a time would lose its zone.

    ``_simpler`` checks what it converts.
    """
    parts: Any = ()
    if isinstance(value, DICTS):
        parts = value.values()
        if not SCALARS.issuperset(map(type, value)):
            parts = [*value, *parts]
            seen: dict[Any, Any] = {}
            for key in value:
                (simple,) = unchecked_plain({key: None})
                first = seen.setdefault(simple, key)
                if first is not key:
                    raise TypeError(
                        f"the keys {first!r:.80} and {key!r:.80} would become one key: use keys of one type, "
                        "or a list of pairs"
                    )
    elif isinstance(value, _COLLECTIONS):
        parts = value
    elif isinstance(value, _TIMES):
        _check_zone(value)
    elif not hasattr(value, "model_dump") and (fields := fields_of(value)):
        hides_private = hasattr(value, "__attrs_attrs__")  # as msgspec stores them
        parts = [field for name, field in fields.items() if not (hides_private and name.startswith("_"))]
    for part in parts:
        if type(part) not in _LOSSLESS:
            _check_losses(part)
    return value


def _check_zone(value: datetime | time) -> None:
    """Raise ``TypeError`` unless the zone survives. The plain form has only an offset, in whole minutes."""
    if value.tzinfo is None:
        return
    offset = value.utcoffset()
    if offset is None:
        raise TypeError(
            f"the time {value} would lose its zone {value.tzinfo}, which has no offset without a date: use a datetime, "
            "a fixed `datetime.timezone`, or a time without a zone and the zone's name beside it"
        )
    if offset % _MINUTE:
        raise TypeError(f"the time {value} would change, as its offset is not in whole minutes: convert it to UTC")


def _simpler(value: Any) -> Any:
    """Convert an object that msgspec does not know to one that it does."""
    cls = type(value)
    if _is_dumped(cls) and not is_registered(cls):  # the usual case, for which the questions below are slow
        return _check_losses(value.model_dump())
    custom = custom_type(cls)
    if custom is not None:
        return _check_losses(_encode_registered(custom, value) if is_registered(cls) else custom.encode(value))
    if hasattr(value, "get_secret_value"):
        raise TypeError(f"a `{cls.__name__}` would be sent in clear text: use `get_secret_value()` to allow that")
    if hasattr(value, "model_dump") and not isinstance(value, type):
        return _check_losses(value.model_dump())
    if is_text(cls):
        return str(value)
    raise TypeError(
        f"the type `{cls.__name__}` is not supported: return plain values, dataclasses or models, "
        "or add it with `gossamer.register_type`"
    )


@cached
def _is_dumped(cls: type) -> bool:
    return is_model(cls) and hasattr(cls, "model_dump") and not hasattr(cls, "get_secret_value")


def _encode_registered(custom: CustomType, value: Any) -> Any:
    """Encode ``value``, unless it would come back as another type.

    This is checked here because the sender of an argument does not know the receiver's annotation.
    """
    cls = type(value)
    stored = custom.encode(value)
    if stored is None:
        raise TypeError(f"a `{cls.__name__}` that is encoded as None would be read as None: encode it as another value")
    if cls not in REGISTERED:
        back = type(custom.decode(plain(stored) if custom.stored is Any else stored))
        if back is not cls:
            raise TypeError(
                f"a `{cls.__name__}` would come back as `{back.__name__}`: convert it, or add it with "
                "`gossamer.register_type`"
            )
    return stored


def is_same(one: Any, other: Any) -> bool:
    """Whether two plain values are equal, where True is not 1, and a tuple is a list."""
    if isinstance(one, list | tuple) and isinstance(other, list | tuple):
        return len(one) == len(other) and all(map(is_same, one, other))
    return type(one) is type(other) and bool(one == other)
