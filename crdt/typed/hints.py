"""Evaluates type hints, also those that are text, generic, or not defined at run time."""

import re
import sys
from annotationlib import Format, get_annotations
from collections.abc import Mapping
from contextlib import suppress
from functools import reduce
from operator import is_, or_
from types import SimpleNamespace, UnionType
from typing import Any, Self, TypeVar, get_args, get_origin, get_type_hints


def annotations_of(owner: Any) -> dict[str, Any]:
    """The annotations of a function or of one class as they were written: text stays text."""
    return get_annotations(owner, format=Format.FORWARDREF)


class Unresolved:
    """A stand-in for a name in an annotation that is not defined at run time."""


def resolved(annotation: Any, module: dict[str, Any], local: Mapping[str, Any]) -> Any:
    """``annotation`` with its text evaluated. An undefined name becomes a class that cannot be checked."""
    holder = SimpleNamespace(__annotations__={"it": annotation})
    names = dict(local)
    while True:
        try:
            return get_type_hints(holder, module, names, include_extras=True)["it"]
        except NameError as error:
            if error.name is None or error.name in names:
                return Unresolved
            names[error.name] = Unresolved
        except Exception:  # noqa: BLE001 - an annotation is any expression
            return Unresolved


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
