"""Converts objects to plain values: None, numbers, text, bytes, lists and dicts."""

from __future__ import annotations

from types import NoneType
from typing import Any

import msgspec

from mesh.agents.values.custom import REGISTERED, CustomType, custom_type, is_registered
from mesh.agents.values.fields import is_text

SCALARS = frozenset({NoneType, bool, int, float, str, bytes})


def plain(value: Any) -> Any:
    """``value`` as plain values: dataclasses and models become dicts of their fields. Raises ``TypeError``."""
    if type(value) in SCALARS:
        return value
    return msgspec.to_builtins(value, builtin_types=(bytes,), enc_hook=_simpler)


def _simpler(value: Any) -> Any:
    """msgspec asks for types that it does not know."""
    cls = type(value)
    if (custom := custom_type(cls)) is not None:
        return _encode_registered(custom, value) if is_registered(cls) else custom.encode(value)
    if hasattr(value, "get_secret_value"):
        raise TypeError(f"a `{cls.__name__}` would be sent in clear text: use `get_secret_value()` to allow that")
    if hasattr(value, "model_dump") and not isinstance(value, type):
        return value.model_dump()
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
