"""Best-effort conversion to an annotated type. Tasks of format 2 read all their results and answers this way.

Programs and stored records depend on which values are converted here, so do not add support for more types.
"""

from types import SimpleNamespace
from typing import Any, get_type_hints

import msgspec

from gossamer.crdt.typed.fields import is_model


def convert_loosely(value: Any, hint: Any) -> Any:
    """The plain ``value`` as the type ``hint`` without its constraints, or unchanged if it does not fit that."""
    try:
        unconstrained = get_type_hints(SimpleNamespace(__annotations__={"hint": hint}), {})["hint"]
        return msgspec.convert(value, unconstrained, dec_hook=_build_model)
    except Exception:  # noqa: BLE001 - validators of the application raise anything
        return value


def _build_model(cls: Any, value: Any) -> Any:
    if not is_model(cls):
        raise NotImplementedError
    return cls.model_validate(value)
