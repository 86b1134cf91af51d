"""Lets cloudpickle send the functions of a script that uses msgspec, or the newer features of Python.

cloudpickle 3.1 copies the globals that such a function uses, and fails on the placeholder of a lazy import. It also
evaluates the annotations, which fails for a name that only type checkers import. And it sends a ``type`` alias or a
``sentinel`` by its name, although the receiver does not run the script. Dask calls cloudpickle itself, so a subclass of
its pickler would not help there.
"""

import builtins
import sys
from annotationlib import Format, ForwardRef, get_annotations
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, partial
from types import FunctionType
from typing import Any, TypeAliasType, TypeVar, cast

import msgspec

from gossamer.crdt.typed.hints import annotations_of, substituted
from gossamer.mesh.base.lazy_imports import failing_import, is_lazy, resolve_global

_SENTINEL: Any = getattr(builtins, "sentinel", None)  # Python 3.14 lacks it
_sentinels: dict[str, Any] = {}  # those of the script, by name, since programs compare them by identity

type _State = tuple[dict[str, Any], dict[str, Any]]  # the attributes of a function, and its slots


@cache
def adapt_cloudpickle() -> None:
    """Change cloudpickle for this process, once. A receiver that needs this module does so too, for its results."""
    from cloudpickle import cloudpickle

    cloudpickle._function_getstate = partial(_state_of, cloudpickle._function_getstate)
    cloudpickle._dynamic_class_reduce = partial(_reduce_class, cloudpickle._dynamic_class_reduce)
    reducers = cloudpickle.Pickler.dispatch_table
    reducers[ForwardRef] = _reduce_forward_reference
    reducers[TypeAliasType] = _reduce_alias
    reducers[TypeVar] = partial(_reduce_type_parameter, reducers[TypeVar])
    if _SENTINEL is not None:
        reducers[_SENTINEL] = _reduce_sentinel


def _state_of(original: Callable[[FunctionType], _State], function: FunctionType) -> _State:
    _make_annotations_readable(function)
    _, slots = state = original(function)
    loaded = len(sys.modules)
    resolved = {name: _global_of(function, name) for name in slots["__globals__"]}
    if len(sys.modules) != loaded or any(map(is_lazy, slots["__globals__"].values())):
        _, slots = state = original(function)  # it lists the submodules that the receiver has to import
        slots["__globals__"] = resolved
    return state


def _make_annotations_readable(function: FunctionType) -> None:
    """Replace its annotations by their text, as ``from __future__ import annotations`` does, if they raise."""
    try:
        get_annotations(function)
    except Exception:  # noqa: BLE001 - an annotation is any expression
        function.__annotations__ = get_annotations(function, format=Format.STRING)


def _global_of(function: FunctionType, name: str) -> Any:
    try:
        return resolve_global(function.__globals__, name)
    except Exception as error:  # noqa: BLE001 - a module may raise anything, and the function may never use it
        kind = next(base for base in type(error).__mro__ if base.__module__ == "builtins")
        return _FailedImport(kind, str(error))


@dataclass
class _FailedImport:
    """A lazy import that fails, as that of an optional package does. It is unpickled as a lazy import again."""

    kind: type[Exception]
    text: str

    def __reduce__(self) -> tuple[Any, ...]:
        return failing_import, (self.kind, self.text)


def _reduce_forward_reference(reference: ForwardRef) -> Any:
    """Send only its text. One in the field of a dataclass holds all globals of the script."""
    return partial(ForwardRef, module=reference.__forward_module__), (reference.evaluate(format=Format.STRING),)


def _reduce_alias(alias: TypeAliasType) -> Any:
    if alias.__module__ != "__main__":
        return alias.__reduce__()
    return _alias, (alias.__name__, alias.__type_params__, alias.evaluate_value)


def _alias(name: str, parameters: tuple[Any, ...], evaluate: Callable[[Format], Any]) -> Any:
    """Define the alias again. Only the statement defers its value, which may refer to the alias itself."""
    adapt_cloudpickle()

    def value(*own_parameters: Any) -> Any:
        return substituted(evaluate(Format.VALUE), dict(zip(parameters, own_parameters, strict=True)))

    names: dict[str, Any] = {"__name__": "__main__", "_value": value}
    listed = ", ".join(parameter.__name__ for parameter in parameters)
    exec(f"type {name}{f'[{listed}]' if listed else ''} = _value({listed})", names)
    return names[name]


def _reduce_sentinel(value: Any) -> Any:
    if value.__module__ not in ("__main__", __name__):  # the second is that of a copy, which a worker may send back
        return value.__reduce__()
    _sentinels.setdefault(value.__name__, value)
    return _sentinel, (value.__name__,)


def _sentinel(name: str) -> Any:
    adapt_cloudpickle()
    return _sentinels.setdefault(name, _SENTINEL(name))


def _reduce_type_parameter(original: Callable[[TypeVar], Any], parameter: TypeVar) -> Any:
    try:
        return original(parameter)
    except NameError, ImportError:  # only type checkers know its bound
        return TypeVar, (parameter.__name__,)


def _reduce_class(original: Callable[[type], tuple[Any, ...]], cls: type) -> tuple[Any, ...]:
    """Correct how cloudpickle copies a class.

    It drops annotations that were not evaluated yet, and knows neither structs nor msgspec's cache on a class.
    """
    from cloudpickle import cloudpickle

    if not getattr(cls, "__pydantic_complete__", True):  # it names a later class, and cannot be completed there
        cast(Any, cls).model_rebuild(raise_errors=False)
    create, arguments, (attributes, slots), *rest = original(cls)
    omitted = {"__msgspec_cache__", "__annotations_cache__"}
    if issubclass(cls, msgspec.Struct):
        omitted.update(cls.__struct_fields__)
        config = cls.__struct_config__
        options = {name: getattr(config, name) for name in dir(config) if not name.startswith("_")}
        fields = [msgspec.structs.replace(field, type=Any) for field in msgspec.structs.fields(cls)]
        create = partial(_define_struct, bases=cls.__bases__, kw_only=len(cls.__match_args__) < len(fields), **options)
        arguments = (cls.__name__, fields, "__post_init__" in attributes, cloudpickle._get_or_create_tracker_id(cls))
    attributes = {name: value for name, value in attributes.items() if name not in omitted}
    if annotations := annotations_of(cls):
        attributes["__annotations__"] = annotations
    return create, arguments, (attributes, slots), *rest


def _define_struct(
    name: str, fields: list[msgspec.structs.FieldInfo], has_post_init: bool, tracker: str, **options: Any
) -> Any:
    """Return a struct without its methods and annotations, which may refer to it and are added later.

    A process that already has the class of this ``tracker`` keeps it, so that results have the script's own class.
    """
    from cloudpickle import cloudpickle

    adapt_cloudpickle()
    declared = []
    for field in fields:
        defaults = {"default": field.default, "default_factory": field.default_factory}
        declared.append((field.name, Any, msgspec.field(name=field.encode_name, **defaults)))
    # msgspec looks this method up only when the class is created.
    namespace = {"__post_init__": lambda self: type(self).__post_init__(self)} if has_post_init else {}
    return cloudpickle._lookup_class_or_track(
        tracker, msgspec.defstruct(name, declared, namespace=namespace, **options)
    )
