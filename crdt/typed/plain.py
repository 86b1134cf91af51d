"""Converts objects to plain values: None, numbers, text, bytes, lists and dicts."""

from __future__ import annotations

import gc
from datetime import datetime, time, timedelta
from types import NoneType
from typing import Any

import msgspec

from crdt.typed.custom import REGISTERED, CustomType, custom_type, is_registered
from crdt.typed.fields import fields_of, is_text

SCALARS = frozenset({NoneType, bool, int, float, str, bytes})
_PLAIN = SCALARS | {dict, list, tuple}
_MINUTE = timedelta(minutes=1)


def plain(value: Any) -> Any:
    """``value`` as plain values: dataclasses and models become dicts of their fields. Raises ``TypeError``."""
    if type(value) in SCALARS:
        return value
    simple = unchecked_plain(value)
    level = [value]
    while _PLAIN.issuperset(map(type, level)):
        if not (level := gc.get_referents(*level)):  # the keys and items of all containers, at the speed of C
            return simple
    _check_losses(value)
    return simple


def unchecked_plain(value: Any) -> Any:
    """Like ``plain``, for a caller that finds losses itself."""
    return msgspec.to_builtins(value, builtin_types=(bytes,), enc_hook=_simpler)


def _check_losses(value: Any) -> Any:
    """``value``, unless two keys of a dict in it have the same plain form, or a time in it would lose its zone.

    ``_simpler`` checks what it converts.
    """
    parts: Any = ()
    if isinstance(value, dict):
        parts = value.values()
        if not SCALARS.issuperset(map(type, value)):
            parts = [*value, *parts]
            seen: dict[Any, Any] = {}
            for key in value:
                (simple,) = unchecked_plain({key: None})
                if (first := seen.setdefault(simple, key)) is not key:
                    raise TypeError(
                        f"the keys {first!r:.80} and {key!r:.80} would become one key: use keys of one type, "
                        "or a list of pairs"
                    )
    elif isinstance(value, list | tuple | set | frozenset):
        parts = value
    elif isinstance(value, datetime | time):
        _check_zone(value)
    elif not hasattr(value, "model_dump") and (fields := fields_of(value)):
        hides_private = hasattr(value, "__attrs_attrs__")  # as msgspec stores them
        parts = [each for name, each in fields.items() if not (hides_private and name.startswith("_"))]
    for each in parts:
        if type(each) not in SCALARS:
            _check_losses(each)
    return value


def _check_zone(value: datetime | time) -> None:
    """The plain form has only an offset, in whole minutes."""
    if value.tzinfo is None:
        return
    if (offset := value.utcoffset()) is None:
        raise TypeError(
            f"the time {value} would lose its zone {value.tzinfo}, which has no offset without a date: use a datetime, "
            "a fixed `datetime.timezone`, or a time without a zone and the zone's name beside it"
        )
    if offset % _MINUTE:
        raise TypeError(f"the time {value} would change, as its offset is not in whole minutes: convert it to UTC")


def _simpler(value: Any) -> Any:
    """msgspec asks for types that it does not know."""
    cls = type(value)
    if (custom := custom_type(cls)) is not None:
        return _check_losses(_encode_registered(custom, value)) if is_registered(cls) else custom.encode(value)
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


def _encode_registered(custom: CustomType, value: Any) -> Any:
    """Refuses what would come back as something else. The sender of an argument does not know its annotation."""
    cls, stored = type(value), custom.encode(value)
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
