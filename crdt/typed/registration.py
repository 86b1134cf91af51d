"""``register_type``: makes a custom class serialisable in messages, calls, tasks and stores."""

import inspect
from collections.abc import Callable
from typing import Any

from gossamer.crdt.typed.converter import forget_converters
from gossamer.crdt.typed.custom import REGISTERED, CustomType
from gossamer.crdt.typed.forms import forms_of
from gossamer.crdt.typed.hints import annotations_of, resolved


def register_type[T](
    cls: type[T], encode: Callable[[T], Any], decode: Callable[[Any], T], *, schema: dict[str, Any] | None = None
) -> None:
    """Let instances of ``cls`` be values of messages, calls, tasks and stores: ``register_type(Fraction, str,
    Fraction)``. They may also be inside containers and dataclasses.

    - ``encode``: returns a supported value, such as a text or a dict. Its return annotation gives the JSON schema, and
      the type that ``decode`` receives.
    - ``decode``: builds the instance again, wherever an annotation names ``cls``. It also receives what callers send,
      so it should raise an exception for a value that is not valid.
    - ``schema``: a JSON schema of the encoded value, in place of that of the annotation.

    Call it in each program that uses the type, before the functions that name it are defined. A later call for the same
    class replaces the earlier one. Raises ``TypeError`` for a class that is supported without this.
    """
    if not isinstance(cls, type) or not callable(encode) or not callable(decode):
        raise TypeError("register_type takes a class and two functions, as in register_type(Fraction, str, Fraction)")
    if schema is not None and not isinstance(schema, dict):
        raise TypeError(f'schema must be a JSON schema such as {{"type": "string"}}, or None, got {schema!r:.80}')
    if forms_of(cls)[0].kind not in ("unknown", "custom") or issubclass(cls, list | tuple | dict | set | frozenset):
        raise TypeError(
            f"`{cls.__name__}` has a stored form already, which cannot be replaced: register the types of its fields, "
            "or wrap it in a class of your own"
        )
    stored = _returned_by(encode)
    if stored is cls:
        raise TypeError(f"encode must return a type other than `{cls.__name__}`; pass it before decode")
    REGISTERED[cls] = CustomType(stored, encode, decode, schema)
    forget_converters()


def _returned_by(function: Callable[..., Any]) -> Any:
    if isinstance(function, type):
        return function
    function = inspect.unwrap(getattr(function, "__func__", function))
    if not inspect.isfunction(function):
        return Any
    return resolved(annotations_of(function).get("return", Any), function.__globals__, {})
