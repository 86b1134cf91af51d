"""The public API, as tests walk it: the exported names, their public members, and the classes in their annotations."""

from __future__ import annotations

import ast
import functools
import inspect
import re
import sys
import typing
from annotationlib import Format, call_evaluate_function, get_annotations
from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

WITH_STUBS = ("gossamer", "gossamer.sim", "gossamer.crdt")
MODULES = (*WITH_STUBS, "gossamer.dbapi", "gossamer.a2a", "gossamer.mcp", "gossamer.yjs", "gossamer.dask")
EXTRAS = {"gossamer.a2a": "a2a", "gossamer.mcp": "mcp", "gossamer.yjs": "pycrdt", "gossamer.dask": "distributed"}


def is_ours(thing: object) -> bool:
    return str(getattr(thing, "__module__", "")).partition(".")[0] == "gossamer"


@functools.cache
def tree_of(module: str) -> ast.Module:
    """The source of a module, which need not be imported."""
    spec = find_spec(module)
    assert spec is not None and spec.origin is not None
    path = Path(spec.origin)
    return ast.parse((path.with_suffix(".pyi") if module in WITH_STUBS else path).read_text(encoding="utf-8"))


@functools.cache
def names_in(module: str) -> dict[str, Any]:
    """The globals of a module as a type checker sees them, with those under ``if TYPE_CHECKING``."""
    names = dict(vars(sys.modules[module]))
    for node in tree_of(module).body:
        if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
            exec(compile(ast.Module(node.body, []), module, "exec"), names)
    return names


def scope_of(owner: Any, module: str) -> dict[str, Any]:
    """The names that the annotations of a class or function in ``module`` can use, with its type parameters."""
    names = dict(names_in(module))
    enclosing = names.get(getattr(owner, "__qualname__", "").partition(".")[0])
    parameters = (*getattr(enclosing, "__type_params__", ()), *owner.__type_params__)
    return names | {parameter.__name__: parameter for parameter in parameters}


def annotations_of(owner: Any) -> dict[str, str]:
    return get_annotations(owner, format=Format.STRING)


def classes_in(annotation: object, module: str, owner: Any) -> Iterator[type]:
    """Our classes in an annotation of ``owner``, which is written in ``module``."""
    if isinstance(annotation, typing.ForwardRef):
        annotation = annotation.__forward_arg__
    if isinstance(annotation, str):
        annotation = eval(annotation.lstrip("*"), scope_of(owner, module))
    if isinstance(alias := typing.get_origin(annotation) or annotation, typing.TypeAliasType):
        text = call_evaluate_function(alias.evaluate_value, Format.STRING)
        if not re.search(rf"\b{alias.__name__}\b", text):  # else it refers to itself
            yield from classes_in(eval(text, scope_of(alias, alias.__module__)), alias.__module__, alias)
    origin = typing.get_origin(annotation) or annotation
    if isinstance(origin, type) and is_ours(origin):
        yield origin
    parts = annotation if isinstance(annotation, list) else typing.get_args(annotation)
    for part in () if origin is typing.Literal else parts[:1] if origin is typing.Annotated else parts:
        if not isinstance(part, str | typing.ForwardRef):  # an alias that refers to itself
            yield from classes_in(part, module, owner)


def members(cls: type) -> dict[str, Any]:
    """The public methods and properties of a class, its special methods, and the annotations of its public fields."""
    found: dict[str, Any] = {}
    for base in filter(is_ours, reversed(cls.__mro__)):
        found |= {name: Field(each, base.__module__, base) for name, each in annotations_of(base).items()}
        found |= {name: each for name, each in vars(base).items() if is_ours(function_of(each))}
    found.pop("__annotate_func__", None)  # the compiler makes it
    return {name: each for name, each in found.items() if not name.startswith("_") or name.endswith("__")}


class Field(typing.NamedTuple):
    annotation: Any
    module: str
    owner: type


def function_of(member: object) -> Any:
    """The function behind a method or property, without decorators; None for anything else."""
    function = getattr(member, "fget", None) or getattr(member, "__func__", member)
    return inspect.unwrap(function) if inspect.isfunction(function) else None


def named_by(member: object, *, only: str | None = None) -> Iterator[type]:
    """Our classes in the annotations of a function, property or field; with ``only="return"`` in those of results."""
    if isinstance(member, Field):
        yield from classes_in(*member)
    elif (function := function_of(member)) is not None:
        for variant in (function, *typing.get_overloads(function)):
            for name, annotation in annotations_of(variant).items():
                # The class in ``Unpack[…]`` only lists the keywords of an overload, which the function itself shows.
                is_keyword_list = variant is not function and str(annotation).startswith("Unpack[")
                if name != "self" and only in (None, name) and not is_keyword_list:
                    yield from classes_in(annotation, variant.__module__, variant)


@functools.cache
def exported() -> dict[str, Any]:
    """Each public name, such as "gossamer.sim.World", and its object. Modules that lack their extra are left out."""
    modules = [each for each in MODULES if each not in EXTRAS or find_spec(EXTRAS[each])]
    return {f"{each}.{name}": getattr(import_module(each), name) for each in modules for name in listed(each)}


def listed(module: str) -> list[str]:
    """``__all__`` as tools read it, without running the module."""
    (names,) = (
        node.value
        for node in tree_of(module).body
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "__all__"
    )
    return list(ast.literal_eval(names))
