"""The boundary that every value of a task crosses: it is encoded, checked, recorded, and decoded again.

``mesh.base.values`` has the rules. This adds what a replay needs: the same defaults and the same type in each run.
"""

from __future__ import annotations

import asyncio
import hashlib
import inspect
import math
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from enum import Enum
from functools import lru_cache, partial, reduce
from operator import or_
from types import CodeType, UnionType
from typing import Any, ForwardRef, Literal, NamedTuple, Union, get_args, get_origin

import msgspec

from mesh.base.values.conversion import Mismatch
from mesh.base.values.converter import converter_of
from mesh.base.values.defaults import Keys, Made, is_equal, made_parts, with_parts
from mesh.base.values.fields import TYPES_CACHED, fields_of, has_fields
from mesh.base.values.hints import annotations_of, resolved, type_name, with_self
from mesh.base.values.loose import convert_loosely
from mesh.base.values.packing import describe, is_as_wanted, pack, unpack
from mesh.base.values.plain import SCALARS, plain
from mesh.base.values.round_trip import changes, is_damage, refuse_losses
from mesh.base.values.schema_reader import kind_of, parts_of, takes
from mesh.base.values.validation import validate
from mesh.work.agents.parameters import Parameters
from mesh.work.tasks.journal.entries import Reading

TEXT_CHARS_MAX = 1000  # of the reason in an error, which may quote a large value

_pack = msgspec.msgpack.Encoder().encode
_PLAIN_KEYWORDS = frozenset({"type", "anyOf", "items", "propertyNames", "additionalProperties"})


class ValueUnfit(ValueError):
    """A value cannot be stored, or does not fit its annotation. The text names the field and the remedy."""


def _unfit(reason: object, path: str = "", remedy: str = "") -> ValueUnfit:
    """An error whose text can be stored, whatever it quotes."""
    place = f" - at `${path:.{TEXT_CHARS_MAX}}`" if path else ""
    text = f"{reason!s:.{TEXT_CHARS_MAX}}{place}{f'; {remedy}' if remedy else ''}"
    return ValueUnfit(text.encode(errors="backslashreplace").decode())


def _translated(wrong: Mismatch) -> ValueUnfit:
    return _unfit(wrong.text, wrong.path, wrong.remedy)


# -- encoding --------------------------------------------------------------------------------------------------------


def encode(value: Any, wanted: Any = Any) -> bytes:
    """The stored form of ``value``. Raises ``ValueUnfit`` if it has none, or if ``decode(raw, wanted)`` would fail or
    would lose a part of it."""
    try:
        raw = pack(value)
        if is_as_wanted(value, wanted):
            return raw
        built = unpack(raw, wanted)
        refuse_losses(changes(value, built, wanted))
    except Mismatch as wrong:
        raise _translated(wrong) from wrong.__cause__
    return _completed(raw, built, partial(decode, wanted=wanted)) if has_factories(wanted) else raw


class Result(NamedTuple):
    """A result as it is recorded. ``complaint``: why it is not read strictly."""

    raw: bytes
    reading: Reading = "strict"
    complaint: str = ""


def encode_result(value: Any, wanted: Any, *, is_hint: bool = True, has_had_effect: bool = False) -> Result:
    """The stored form of ``value``, which need not fit ``wanted``. Without ``is_hint`` such a value stays plain.

    Raises ``ValueUnfit`` if it has no stored form. Unless it ``has_had_effect``, also if it would come back damaged.
    """
    try:
        return Result(encode(value, wanted))
    except ValueUnfit as wrong:
        unfit = wrong
    raw = encode(value)
    if not is_hint:
        return Result(raw, "plain", str(unfit))
    build = partial(decode_result, wanted=wanted, reading="loose")
    with suppress(Mismatch, ValueUnfit):
        built = build(raw)
        damage = filter(is_damage, changes(value, built, wanted))
        if not has_had_effect:
            refuse_losses(damage)
        elif pack(built) != raw:  # else the plain value is no better: it lacks an excluded field too
            # The function can continue with the annotated base of a subclass, but not with a value that has changed.
            refuse_losses(change for change in damage if not has_fields(type(change.given)))
        return Result(_completed(raw, built, build), "loose", str(unfit))
    if has_had_effect:
        return Result(raw, "plain", str(unfit))
    raise unfit


def decode_result(raw: bytes, wanted: Any, reading: Reading) -> Any:
    """A recorded result or answer. Only a strict reading raises ``ValueUnfit`` for one that does not fit."""
    if reading == "strict":
        return decode(raw, wanted)
    if reading == "plain":
        return decode(raw)
    if reading == "unchecked":
        with suppress(ValueUnfit):
            return decode(raw, wanted)
    return convert_loosely(decode(raw), wanted)


def check_arguments(arguments: Any, raw: bytes, parameters: Parameters) -> None:
    """Raise ``ArgumentsRefused`` or ``ValueUnfit`` unless the function receives ``arguments``, which are stored as
    ``raw``, as they are."""
    found = [*parameters.changes(arguments, decode(raw))]
    try:
        refuse_losses(found)
    except Mismatch as wrong:
        raise _translated(wrong) from wrong.__cause__


def with_defaults(raw: bytes, build: Callable[[bytes], Any]) -> bytes:
    """``raw`` with the fields that a ``default_factory`` adds when ``build`` decodes it, so that each run gets the same
    id or time. All other fields stay as they were given. It is ``raw`` itself if there is nothing to add.

    Raises what ``build`` raises, and ``ValueUnfit`` for such a field that cannot be stored and differs each time.
    """
    return _completed(raw, build(raw), build)


def has_factories(wanted: Any) -> bool:
    """Whether a ``default_factory`` may add something to a value of that type."""
    return wanted is not Any and wanted is not None and converter_of(wanted).has_factories


def _completed(raw: bytes, built: Any, build: Callable[[bytes], Any]) -> bytes:
    if type(built) in SCALARS or not (made := dict(made_parts(given := unpack(raw), built))):
        return raw

    def stored(parts: dict[Keys, Made], may_change: bool = False) -> bytes | None:
        """``raw`` with ``parts``, if they are read again as they are."""
        with suppress(Exception):  # serializers and validators of the application raise anything
            filled = pack(with_parts(unpack(raw), parts))
            back = dict(made_parts(given, build(filled)))
            if all(is_equal(it, back[at]) or (may_change and _is_scalar(it.value)) for at, it in parts.items()):
                return raw if filled == raw else filled
        return None

    if (filled := stored(made)) is not None:
        return filled
    again = dict(made_parts(given, build(raw)))
    by_field: dict[Any, dict[Keys, Made]] = {}
    for keys, each in made.items():
        by_field.setdefault(each.field, {})[keys] = each
    filled, chosen = raw, dict[Keys, Made]()
    for parts in by_field.values():
        varies = not all(is_equal(each, again.get(keys)) for keys, each in parts.items())
        # A validator may change a new id or time when it is read, since it does that in each run.
        if stored(parts, may_change=varies) and (more := stored(chosen | parts, may_change=True)):
            filled, chosen = more, chosen | parts
        elif varies:
            path = "".join(f".{key}" if isinstance(key, str) else f"[{key!r}]" for key in next(iter(parts)))
            reason = "what a `default_factory` made cannot be stored and read again, and would differ in each run"
            raise _unfit(reason, path, "give the field a value, or make it in a step")
    return filled


def _is_scalar(value: Any) -> bool:
    return type(plain(value)) in SCALARS


def decode(raw: bytes, wanted: Any = Any) -> Any:
    """A new object of the type ``wanted``. Raises ``ValueUnfit``."""
    try:
        return unpack(raw, wanted)
    except Mismatch as wrong:
        raise _translated(wrong) from wrong.__cause__


def fingerprint(value: Any) -> bytes:
    """16 bytes that are equal for equal arguments. Raises ``ValueUnfit``.

    The order of keys and of a set's items does not count. None is {}, 1.0 is 1, and a model is the dict of its fields.
    """
    encode(value)
    return hashlib.blake2b(_canonical({} if value is None else value), digest_size=16).digest()


def _canonical(value: Any) -> bytes:
    """Bytes that identify ``value``. No result is the beginning of another, so they can be joined."""
    if type(value) is float and (math.isnan(value) or (value.is_integer() and -(2**63) <= value < 2**64)):
        return b"\xc1nan" if math.isnan(value) else _pack(int(value))
    if type(value) in SCALARS:
        return _pack(value)
    if isinstance(value, dict):
        pairs = sorted([_canonical(key) + _canonical(each) for key, each in value.items()])
        return b"\xc1{" + _pack(len(pairs)) + b"".join(pairs)
    if isinstance(value, list | tuple | set | frozenset):
        items = list(map(_canonical, value))
        return b"\xc1[" + _pack(len(items)) + b"".join(items if isinstance(value, list | tuple) else sorted(items))
    return _canonical(_opened(value))


def _opened(value: Any) -> Any:
    """``value`` one step closer to its plain form. Sets inside it stay sets."""
    if isinstance(value, Enum):
        return value.value
    if hasattr(value, "model_dump"):
        return value.model_dump()
    fields = fields_of(value)
    if fields is None:
        return plain(value)
    if hasattr(value, "__attrs_attrs__"):
        return {name: each for name, each in fields.items() if not name.startswith("_")}  # as msgspec stores them
    if not isinstance(value, msgspec.Struct):
        return fields
    config, keys = value.__struct_config__, zip(value.__struct_fields__, value.__struct_encode_fields__, strict=True)
    tag = {} if config.tag_field is None else {config.tag_field: config.tag}
    fields = tag | {key: fields[name] for name, key in keys if name in fields}
    return list(fields.values()) if config.array_like else fields


# -- the result type of a function -----------------------------------------------------------------------------------


def result_type(function: Callable[..., Any]) -> Any:
    """The type of what ``function`` returns once that is awaited; ``Any`` if it is not known."""
    try:
        return _awaited(_return_annotation(function))
    except Exception:  # noqa: BLE001 - an annotation is any expression, and a callable any object
        return Any


def _return_annotation(function: Any) -> Any:
    if isinstance(function, partial):
        return _return_annotation(getattr(function, "__wrapped__", function.func))
    if isinstance(get_origin(function) or function, type):
        return function
    if inspect.ismethod(function):
        owner = function.__self__
        return with_self(_return_annotation(function.__func__), owner if isinstance(owner, type) else type(owner))
    if not inspect.isfunction(function):
        inner = inspect.unwrap(function)
        if inner is not function:
            return _return_annotation(inner)
        return _return_annotation(call) if inspect.isfunction(call := type(function).__call__) else Any
    annotation = annotations_of(function).get("return", Any)
    if not _has_text(annotation):
        return annotation
    module = getattr(inspect.unwrap(function), "__globals__", function.__globals__)
    local = {each.__name__: each for each in getattr(function, "__type_params__", ())}
    if isinstance(annotation, str):
        with suppress(NameError):  # the usual case, ten times as fast as `resolved`
            annotation = eval(_compiled(annotation), module, local)
    return resolved(annotation, module, local) if _has_text(annotation) else annotation


@lru_cache(TYPES_CACHED)
def _compiled(annotation: str) -> CodeType:
    return compile(annotation, "<annotation>", "eval")


def _has_text(annotation: Any) -> bool:
    """Whether a part of it still has to be evaluated."""
    if isinstance(annotation, str | ForwardRef):
        return True
    arguments = getattr(annotation, "__args__", ())
    return bool(arguments) and get_origin(annotation) is not Literal and any(map(_has_text, arguments))


def _awaited(annotation: Any) -> Any:
    origin = get_origin(annotation) or annotation
    if origin in (Awaitable, Coroutine, asyncio.Future, asyncio.Task):
        return (Any, *get_args(annotation))[-1]
    if origin is Union or origin is UnionType:
        options = tuple(map(_awaited, get_args(annotation)))
        return annotation if options == get_args(annotation) else reduce(or_, options)
    return annotation


# -- answers ---------------------------------------------------------------------------------------------------------


def answer_schema(returns: Any) -> dict[str, Any]:
    """The JSON schema that ``check_answer`` needs. Raises ``ValueUnfit`` for a type that has none."""
    try:
        return dict(unpack(pack(converter_of(returns).schema(for_answers=True))))
    except Exception as error:  # noqa: BLE001 - a model may write its own schema
        reason = f"answers cannot be checked against `{type_name(returns)}` ({describe(error)})"
        raise _unfit(reason, remedy="use plain types, dataclasses or models") from None


def check_answer(
    schema: dict[str, Any] | None, value: Any, *, remedy: str = "give an answer of the type that the question asks for"
) -> None:
    """Raise ``ValueUnfit`` unless ``value`` fits ``schema``. An object may have only the fields that its type declares.

    Code of the application, such as a model's validators, is not in the schema: ``decode`` may still refuse the value.
    """
    value = decode(encode(value))
    if not schema:
        return
    try:
        validate(schema, value)
    except Mismatch as wrong:
        raise _unfit(wrong.text, wrong.path, wrong.remedy or remedy) from None


def is_loose_answer(schema: Any, value: Any) -> bool:
    """Whether the plain ``value`` is the list or dict that ``schema`` asks for, and the type of its items is a hint.

    That holds for ``dict[str, str]``. A class, a choice or a constraint is more than a hint: the task relies on it.
    """
    if not isinstance(value, list | dict) or not isinstance(schema, dict):
        return False
    is_plain = all(part.keys() <= _PLAIN_KEYWORDS for part in parts_of(schema))
    return is_plain and takes(schema, kind_of(value), schema)


def has_own_checks(wanted: Any) -> bool:
    """Whether code of the application checks a value of that type, which its schema need not show."""
    return any(form.kind in ("custom", "model") or form.constraints for form in converter_of(wanted).forms)
