"""Evaluates type hints, also those that are text, generic, or not defined at run time."""

import inspect
import re
import sys
import typing
from annotationlib import Format, get_annotations
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import lru_cache, reduce
from operator import is_, or_
from types import SimpleNamespace, UnionType
from typing import (
    Any,
    ForwardRef,
    Literal,
    Never,
    NoReturn,
    ReadOnly,
    Self,
    TypeGuard,
    TypeVar,
    get_args,
    get_origin,
    get_type_hints,
)

_NO_EXTRA_ITEMS = getattr(typing, "NoExtraItems", None)  # Python 3.14 lacks it


def annotations_of(owner: Any) -> dict[str, Any]:
    """The annotations of a function or of one class as they were written: text stays text."""
    return get_annotations(owner, format=Format.FORWARDREF)


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Like ``inspect.signature``, but also if an annotation names what only type checkers import."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def has_text(annotation: Any) -> bool:
    """Whether a part of ``annotation`` still has to be evaluated."""
    if isinstance(annotation, str | ForwardRef):
        return True
    arguments = getattr(annotation, "__args__", ())
    # The strings in a ``Literal`` are values, and not names of types.
    return bool(arguments) and get_origin(annotation) is not Literal and any(map(has_text, arguments))


class Unresolved:
    """A stand-in for a name in an annotation that is not defined at run time. Each has a subclass with its reason."""

    reason: str


@lru_cache(1024)
def _unresolved(cause: str) -> type[Unresolved]:
    reason = (
        f"an annotation cannot be evaluated ({cause:.200}): define or import its types at the top of the module, and "
        "not under `TYPE_CHECKING`"
    )
    return type(Unresolved.__name__, (Unresolved,), {"reason": reason})


def is_unresolved(annotation: Any) -> TypeGuard[type[Unresolved]]:
    return isinstance(annotation, type) and issubclass(annotation, Unresolved)


def resolved(annotation: Any, module: dict[str, Any], local: Mapping[str, Any]) -> Any:
    """``annotation`` with its text evaluated. An undefined name becomes a class that cannot be checked."""
    holder = SimpleNamespace(__annotations__={"it": annotation})
    names = dict(local)
    first: type[Unresolved] | None = None  # a later error may only follow from this stand-in
    while True:
        try:
            return get_type_hints(holder, module, names, include_extras=True)["it"]
        except Exception as error:  # noqa: BLE001 - an annotation is any expression
            stand_in = _unresolved(str(error))
            first = first or stand_in
            if not isinstance(error, NameError) or error.name is None or error.name in names:
                return first
            names[error.name] = stand_in


def field_types(annotation: Any) -> dict[str, Any]:
    """The annotations of a class and its bases, with the arguments of generic classes filled in."""
    cls = get_origin(annotation) or annotation
    scope = dict(zip(getattr(cls, "__parameters__", ()), get_args(annotation), strict=False))
    hints: dict[str, Any] = {}
    for base in reversed(vars(cls).get("__orig_bases__", cls.__bases__)):
        if isinstance(get_origin(base) or base, type):
            hints |= field_types(substituted(base, scope))
    module = getattr(sys.modules.get(cls.__module__), "__dict__", {})
    local = {name: member for name, member in vars(cls).items() if isinstance(member, type) and name not in module}
    local |= {named.__name__: named for named in (cls, *vars(cls).get("__type_params__", ()))}
    for name, hint in annotations_of(cls).items():
        hints[name] = substituted(resolved(hint, module, local), scope)
    return hints


def extra_items_of(annotation: Any) -> Any:
    """The type of the further keys that a ``TypedDict`` declares or inherits with ``extra_items``, or ``Never``."""
    cls = get_origin(annotation) or annotation
    scope = dict(zip(getattr(cls, "__parameters__", ()), get_args(annotation), strict=False))
    if getattr(cls, "__closed__", None) or _NO_EXTRA_ITEMS is None:
        return Never
    hint = getattr(cls, "__extra_items__", _NO_EXTRA_ITEMS)
    if hint is _NO_EXTRA_ITEMS:
        inherited = (extra_items_of(substituted(base, scope)) for base in getattr(cls, "__orig_bases__", ()))
        return next((hint for hint in inherited if hint is not Never), Never)
    module = getattr(sys.modules.get(cls.__module__), "__dict__", {})
    hint = substituted(resolved(hint, module, {named.__name__: named for named in (cls, *cls.__type_params__)}), scope)
    return Never if hint in (NoReturn, ReadOnly[Never]) else hint


def substituted(annotation: Any, scope: dict[Any, Any]) -> Any:
    """Return ``annotation`` with its type variables replaced by their values in ``scope``."""
    if isinstance(annotation, TypeVar):
        return scope.get(annotation, annotation)
    parameters = getattr(annotation, "__parameters__", ()) if scope and get_origin(annotation) else ()
    if parameters:
        with suppress(TypeError):
            return annotation[tuple(scope.get(parameter, parameter) for parameter in parameters)]
    return annotation


def with_self(annotation: Any, cls: type) -> Any:
    """``annotation`` with ``cls`` in place of ``Self``."""
    if annotation is Self:
        return cls
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    bound = tuple(with_self(argument, cls) for argument in arguments)
    if all(map(is_, bound, arguments)):
        return annotation
    return reduce(or_, bound) if origin is UnionType else origin[bound]


def type_name(annotation: Any) -> str:
    """An annotation as it is written, without the names of modules."""
    return annotation.__name__ if isinstance(annotation, type) else re.sub(r"[\w.<>]+\.(?=\w)", "", repr(annotation))
