"""Encodes, validates and decodes the values that a task records: arguments, results and answers.

``crdt.typed`` has the rules. This adds what a replay needs: the same defaults and the same type in each run.
"""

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
from typing import Any, NamedTuple, Union, get_args, get_origin

import msgspec

from gossamer.crdt.core.dicts import DICTS
from gossamer.crdt.typed.conversion import Mismatch
from gossamer.crdt.typed.converter import converter_of
from gossamer.crdt.typed.defaults import Keys, Made, is_equal, made_parts, with_parts
from gossamer.crdt.typed.fields import TYPES_CACHED, fields_of, has_fields
from gossamer.crdt.typed.hints import annotations_of, has_text, is_unresolved, resolved, type_name, with_self
from gossamer.crdt.typed.loose import convert_loosely
from gossamer.crdt.typed.packing import describe, is_as_wanted, pack, require_size, unpack
from gossamer.crdt.typed.plain import SCALARS, plain
from gossamer.crdt.typed.round_trip import changes, is_damage, refuse_losses, refuse_unresolved
from gossamer.crdt.typed.schema_reader import kind_of, parts_of, takes
from gossamer.crdt.typed.validation import validate
from gossamer.mesh.extensions.agents.parameters import Parameters
from gossamer.mesh.extensions.blobs.chunks import PREFIX, is_name, split_reference
from gossamer.mesh.extensions.tasks.journal import failures
from gossamer.mesh.extensions.tasks.journal.accepted_answers import accepted_answers
from gossamer.mesh.extensions.tasks.journal.entries import Reading
from gossamer.mesh.extensions.tasks.journal.large_values import VALUE_BYTES_MAX

TEXT_CHARS_MAX = 1000  # length of the reason in an error, which may quote a large value

_pack = msgspec.msgpack.Encoder().encode
_unpack_outcomes = msgspec.msgpack.Decoder(tuple[msgspec.Raw, Reading, list[tuple[int, failures.Failure]]]).decode
# The keywords of a JSON schema that describe plain containers, without a class, a choice or a constraint.
_PLAIN_KEYWORDS = frozenset({"type", "anyOf", "items", "propertyNames", "additionalProperties"})


class ValueUnfit(ValueError):
    """A value cannot be stored, or does not fit its annotation. The text names the field and the remedy."""


def _unfit(reason: object, path: str = "", remedy: str = "") -> ValueUnfit:
    """Return an error whose text can be stored, even if it quotes a large value or a lone surrogate."""
    text = str(reason)[:TEXT_CHARS_MAX]
    if path:
        text += f" - at `${path[:TEXT_CHARS_MAX]}`"
    if remedy:
        text += f"; {remedy}"
    return ValueUnfit(text.encode(errors="backslashreplace").decode())


def _translated(wrong: Mismatch) -> ValueUnfit:
    return _unfit(wrong.text, wrong.path, wrong.remedy)


# -- encoding --------------------------------------------------------------------------------------------------------


def encode(value: Any, wanted: Any = Any) -> bytes:
    """Return the stored form of ``value``.

    Raises ``ValueUnfit`` if it has none, or if ``decode(raw, wanted)`` would fail or would lose a part of it.
    """
    try:
        require_size(value, VALUE_BYTES_MAX)
        raw = pack(value)
        if is_as_wanted(value, wanted):
            return raw
        # A value that would differ on replay must fail now, where it is made, and not days later.
        built = unpack(raw, wanted)
        refuse_losses(changes(value, built, wanted))
    except Mismatch as wrong:
        raise _translated(wrong) from wrong.__cause__
    if has_factories(wanted):
        return _store_defaults(raw, built, partial(decode, wanted=wanted))
    return raw


class Result(NamedTuple):
    """A result as it is recorded. ``complaint`` explains why it is not read strictly."""

    raw: bytes
    reading: Reading = "strict"
    complaint: str = ""


def encode_result(value: Any, wanted: Any, *, is_hint: bool = True, has_had_effect: bool = False) -> Result:
    """Return the stored form of ``value``, and how to read it.

    A value that does not fit ``wanted`` is converted loosely if the type ``is_hint``, and otherwise stays plain.

    Raises ``ValueUnfit`` if it has no stored form. Unless it ``has_had_effect``, also if it would come back damaged.
    """
    try:
        raw = encode(value, wanted)
    except ValueUnfit as wrong:
        unfit = wrong
    else:
        return Result(raw, complaint=_check_unresolved(value, wanted, has_had_effect))
    raw = encode(value)
    if not is_hint:
        return Result(raw, "plain", str(unfit))
    # A result that only misses its annotation is accepted. Refusing it would fail programs that work.
    build = partial(decode_result, wanted=wanted, reading="loose")
    with suppress(Mismatch, ValueUnfit):
        built = build(raw)
        damage = filter(is_damage, changes(value, built, wanted))
        if not has_had_effect:
            refuse_losses(damage)
        elif pack(built) != raw:
            # A refusal here leads to the plain value. That is better only if the stored forms differ: an excluded
            # field, for example, is missing from both.
            # The function can continue with the annotated base of a subclass, but not with a value that has changed.
            refuse_losses(change for change in damage if not has_fields(type(change.given)))
        return Result(_store_defaults(raw, built, build), "loose", str(unfit))
    if has_had_effect:
        # The effect cannot be repeated, so an error would lose its only result.
        return Result(raw, "plain", str(unfit))
    raise unfit


def _check_unresolved(value: Any, wanted: Any, has_had_effect: bool) -> str:
    """Raise ``ValueUnfit`` if a part would lose its class unnoticed. After an effect, return that as a complaint."""
    # If the whole result becomes a dict, the first use of a field raises, and a program may not use it at all.
    if type(value) in SCALARS or (is_unresolved(wanted) and has_fields(type(value))):
        return ""
    try:
        refuse_unresolved(value, wanted)
    except Mismatch as wrong:
        if not has_had_effect:
            raise ValueUnfit(str(wrong)) from None
        return str(wrong)
    return ""


def is_outcomes(value: Any) -> bool:
    """Whether it is a list of results and errors, as ``return_exceptions=True`` gives it."""
    return type(value) is list and any(isinstance(item, Exception) for item in value)


def encode_outcomes(outcomes: list[Any], encode_results: Callable[[list[Any]], Result]) -> Result:
    """Record the errors as those of steps are, with their places, and the other items as a list of their own."""
    results = encode_results([item for item in outcomes if not isinstance(item, Exception)])
    errors = [(place, failures.describe(item)) for place, item in enumerate(outcomes) if isinstance(item, Exception)]
    return Result(_pack((msgspec.Raw(results.raw), results.reading, errors)), "outcomes", results.complaint)


def _decode_outcomes(raw: bytes, wanted: Any) -> list[Any]:
    stored, reading, errors = _unpack_outcomes(raw)
    outcomes = list(decode_result(bytes(stored), wanted, reading))
    for place, failure in errors:
        outcomes.insert(place, failures.rebuild(failure))
    return outcomes


def without_errors(outcomes: list[Any]) -> tuple[list[Any], tuple[int, ...]]:
    """Return the list with each error as a plain record, and the places of those.

    Unlike that of a step, the result of a task is also read by gateways and commands, and so has to stay a list.
    """
    places = tuple(place for place, item in enumerate(outcomes) if isinstance(item, Exception))
    items = list(outcomes)
    for place in places:
        failure = failures.describe(outcomes[place])
        items[place] = {"error": failure.text, "details": failure.details}
    return items, places


def with_errors(value: Any, places: tuple[int, ...], convert: Callable[[Any], Any]) -> Any:
    """Reverse ``without_errors``. ``convert`` gives the other items their type, as a list of their own."""
    if not places:
        return convert(value)
    records = {place: value[place] for place in places}
    items = list(convert([item for place, item in enumerate(value) if place not in records]))
    for place, record in records.items():
        items.insert(place, failures.rebuild(failures.Failure(record["error"], record["details"])))
    return items


def decode_result(raw: bytes, wanted: Any, reading: Reading) -> Any:
    """Decode a recorded result or answer. Only a strict reading raises ``ValueUnfit`` for one that does not fit."""
    if reading == "strict":
        return decode(raw, wanted)
    if reading == "outcomes":
        return _decode_outcomes(raw, wanted)
    if reading == "plain":
        return decode(raw)
    if reading == "unchecked":
        with suppress(ValueUnfit):
            return decode(raw, wanted)
    return convert_loosely(decode(raw), wanted)


def check_arguments(arguments: Any, raw: bytes, parameters: Parameters) -> None:
    """Check that the function would receive ``arguments`` unchanged from their stored form ``raw``.

    Raises ``ArgumentsRefused`` or ``ValueUnfit``.
    """
    differences = [*parameters.changes(arguments, decode(raw))]
    try:
        refuse_losses(differences)
    except Mismatch as wrong:
        raise _translated(wrong) from wrong.__cause__


def with_defaults(raw: bytes, build: Callable[[bytes], Any]) -> bytes:
    """Return ``raw`` with the fields that a ``default_factory`` adds when ``build`` decodes it.

    Otherwise each run would get another id or time, and a ``once`` that is named after it would run twice. All other
    fields stay as they were given. The result is ``raw`` itself if there is nothing to add.

    Raises what ``build`` raises, and ``ValueUnfit`` for such a field that cannot be stored and differs each time.
    """
    return _store_defaults(raw, build(raw), build)


def has_factories(wanted: Any) -> bool:
    """Whether a ``default_factory`` may add something to a value of that type."""
    return wanted is not Any and wanted is not None and converter_of(wanted).has_factories


def _store_defaults(raw: bytes, built: Any, build: Callable[[bytes], Any]) -> bytes:
    """Do the work of ``with_defaults``. ``built`` is the result of ``build(raw)``."""
    if type(built) in SCALARS:
        return raw
    given = unpack(raw)
    defaults = dict(made_parts(given, built))
    if not defaults:
        return raw

    def stored_with(parts: dict[Keys, Made], *, scalars_may_change: bool = False) -> bytes | None:
        """Return ``raw`` with ``parts``, or None if they cannot be stored and read again as they are."""
        # Serializers and validators of the application may raise anything.
        with suppress(Exception):
            # ``with_parts`` changes its argument, so it gets a new copy instead of ``given``.
            filled = pack(with_parts(unpack(raw), parts))
            read_back = dict(made_parts(given, build(filled)))
            for keys, part in parts.items():
                if is_equal(part, read_back[keys]):
                    continue
                if not (scalars_may_change and _is_scalar(part.value)):
                    return None
            return raw if filled == raw else filled
        return None

    with_all = stored_with(defaults)
    if with_all is not None:
        return with_all

    # One default that cannot be stored, such as a secret, must not keep an id beside it from being stored. So each
    # field is tried alone. A second build shows which ones may be left out, because they are the same each time.
    second_defaults = dict(made_parts(given, build(raw)))
    filled = raw
    chosen: dict[Keys, Made] = {}
    for parts in _grouped_by_field(defaults):
        varies = not all(is_equal(part, second_defaults.get(keys)) for keys, part in parts.items())
        with_field = None
        # A validator may change a new id or time when it is read, since it does that in each run.
        if stored_with(parts, scalars_may_change=varies):
            with_field = stored_with(chosen | parts, scalars_may_change=True)
        if with_field is not None:
            filled = with_field
            chosen |= parts
        elif varies:
            first_keys = next(iter(parts))
            path = "".join(f".{key}" if isinstance(key, str) else f"[{key!r}]" for key in first_keys)
            reason = "the value from a `default_factory` cannot be stored and read again, and would differ in each run"
            raise _unfit(reason, path, "give the field a value, or make it in a step")
    return filled


def _grouped_by_field(defaults: dict[Keys, Made]) -> list[dict[Keys, Made]]:
    """Return one group for each field of a class, with its defaults in all objects of that class."""
    groups: dict[Any, dict[Keys, Made]] = {}
    for keys, part in defaults.items():
        group = groups.setdefault(part.field, {})
        group[keys] = part
    return list(groups.values())


def _is_scalar(value: Any) -> bool:
    return type(plain(value)) in SCALARS


def decode(raw: bytes, wanted: Any = Any) -> Any:
    """Return a new object of the type ``wanted``. Raises ``ValueUnfit``."""
    try:
        return unpack(raw, wanted)
    except Mismatch as wrong:
        raise _translated(wrong) from wrong.__cause__


def fingerprint(value: Any) -> bytes:
    """Return 16 bytes that are equal for equal arguments. Raises ``ValueUnfit``.

    The order of keys and of a set's items does not count. None is {}, 1.0 is 1, and a model is the dict of its fields.
    References to equal blobs are equal, since a repeated upload has a new reference.
    """
    # This refuses what ``_canonical`` cannot walk, such as a value that contains itself.
    encode(value)
    canonical = _canonical({} if value is None else value)
    return hashlib.blake2b(canonical, digest_size=16).digest()


def _canonical(value: Any) -> bytes:
    """Return bytes that identify ``value``. No result is the beginning of another, so they can be joined.

    Fingerprints are stored with tasks. If these bytes changed, a repeated submission would raise ``KeyTaken``.
    """
    # No value of MessagePack begins with 0xc1, so the forms that do cannot be taken for a scalar.
    if type(value) is float:
        if math.isnan(value):
            return b"\xc1nan"
        is_packable_integer = value.is_integer() and -(2**63) <= value < 2**64
        if is_packable_integer:
            return _pack(int(value))
    if type(value) is str and value.startswith(PREFIX) and is_name(name := split_reference(value)[0]):
        return _pack(name)
    if type(value) in SCALARS:
        return _pack(value)
    if isinstance(value, DICTS):
        pairs = sorted([_canonical(key) + _canonical(item) for key, item in value.items()])
        return b"\xc1{" + _pack(len(pairs)) + b"".join(pairs)
    if isinstance(value, list | tuple | set | frozenset):
        items = list(map(_canonical, value))
        if isinstance(value, set | frozenset):
            # The order of a set differs between processes.
            items.sort()
        return b"\xc1[" + _pack(len(items)) + b"".join(items)
    return _canonical(_unwrapped(value))


def _unwrapped(value: Any) -> Any:
    """Return ``value`` one step closer to its plain form. Sets inside it stay sets, so that they can be sorted."""
    if isinstance(value, Enum):
        return value.value
    if hasattr(value, "model_dump"):
        return value.model_dump()
    fields = fields_of(value)
    if fields is None:
        return plain(value)
    if hasattr(value, "__attrs_attrs__"):
        # msgspec does not store the private fields of an attrs class.
        return {name: field for name, field in fields.items() if not name.startswith("_")}
    if not isinstance(value, msgspec.Struct):
        return fields
    config = value.__struct_config__
    stored: dict[str, Any] = {}
    if config.tag_field is not None:
        stored[config.tag_field] = config.tag
    for name, key in zip(value.__struct_fields__, value.__struct_encode_fields__, strict=True):
        if name in fields:
            stored[key] = fields[name]
    return list(stored.values()) if config.array_like else stored


# -- the result type of a function -----------------------------------------------------------------------------------


def result_type(function: Callable[..., Any]) -> Any:
    """Return the type of the awaited result of ``function``, or ``Any`` if it is not known."""
    try:
        return _awaited(_return_annotation(function))
    except Exception:  # noqa: BLE001 - an annotation is any expression, and a callable any object
        return Any


def _return_annotation(function: Any) -> Any:
    if isinstance(function, partial):
        return _return_annotation(getattr(function, "__wrapped__", function.func))
    is_class = isinstance(get_origin(function) or function, type)
    if is_class:
        return function
    if inspect.ismethod(function):
        owner = function.__self__
        owner_class = owner if isinstance(owner, type) else type(owner)
        return with_self(_return_annotation(function.__func__), owner_class)
    if not inspect.isfunction(function):
        inner = inspect.unwrap(function)
        if inner is not function:
            return _return_annotation(inner)
        call = type(function).__call__
        return _return_annotation(call) if inspect.isfunction(call) else Any
    annotation = annotations_of(function).get("return", Any)
    if not has_text(annotation):
        return annotation
    # A decorator copies the annotations, but their names belong to the module of the function that it wraps.
    module = getattr(inspect.unwrap(function), "__globals__", function.__globals__)
    type_parameters = {parameter.__name__: parameter for parameter in getattr(function, "__type_params__", ())}
    if isinstance(annotation, str):
        # Usually all names are defined, and then this is ten times as fast as `resolved`.
        with suppress(NameError):
            annotation = eval(_compiled(annotation), module, type_parameters)
    return resolved(annotation, module, type_parameters) if has_text(annotation) else annotation


@lru_cache(TYPES_CACHED)
def _compiled(annotation: str) -> CodeType:
    return compile(annotation, "<annotation>", "eval")


def _awaited(annotation: Any) -> Any:
    origin = get_origin(annotation) or annotation
    if origin in (Awaitable, Coroutine, asyncio.Future, asyncio.Task):
        arguments = get_args(annotation)
        return arguments[-1] if arguments else Any
    if origin is Union or origin is UnionType:
        options = tuple(map(_awaited, get_args(annotation)))
        return annotation if options == get_args(annotation) else reduce(or_, options)
    return annotation


# -- answers ---------------------------------------------------------------------------------------------------------


def answer_schema(returns: Any) -> dict[str, Any]:
    """Return the JSON schema that ``check_answer`` needs. Raises ``ValueUnfit`` for a type that has none."""
    try:
        schema = converter_of(returns).schema(for_answers=True)
        # The node that answers reads the schema from the journal, so it must have a stored form.
        return dict(unpack(pack(schema)))
    except Exception as error:  # noqa: BLE001 - a model may write its own schema
        reason = f"answers cannot be checked against `{type_name(returns)}` ({describe(error)})"
        raise _unfit(reason, remedy="use plain types, dataclasses or models") from None


def check_answer(schema: dict[str, Any] | None, value: Any, *, remedy: str = "") -> None:
    """Raise ``ValueUnfit`` unless ``value`` fits ``schema``. An object may have only the fields that its type declares.

    Code of the application, such as a model's validators, is not in the schema: ``decode`` may still refuse the value.
    """
    value = decode(encode(value))
    if not schema:
        return
    try:
        validate(schema, value)
    except Mismatch as wrong:
        raise _unfit(wrong.text, wrong.path, wrong.remedy or remedy or f"give {accepted_answers(schema)}") from None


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
