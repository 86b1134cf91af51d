"""The boundary that every value of a task crosses: it is encoded, checked, recorded, and decoded again.

The stored form is the MessagePack of ``plain(value)``, without extension types. It does not name classes: the
annotation decides what comes back.
"""

from __future__ import annotations

import asyncio
import gc
import hashlib
import inspect
import ipaddress
import math
import re
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache, lru_cache, partial, reduce
from operator import or_
from types import CodeType, UnionType
from typing import Annotated, Any, ForwardRef, Literal, Union, get_args, get_origin
from uuid import UUID

import msgspec

from mesh.base.values.conversion import Mismatch
from mesh.base.values.converter import converter_of
from mesh.base.values.defaults import Keys, Made, is_equal, made_parts, with_parts
from mesh.base.values.differences import Difference
from mesh.base.values.fields import TYPES_CACHED, fields_of, has_fields
from mesh.base.values.hints import annotations_of, resolved, type_name, with_self
from mesh.base.values.plain import SCALARS, is_same, plain
from mesh.base.values.schema import FIELDS, KEYS, LAX, LIMITS
from mesh.work.agents.parameters import Parameters

DEPTH_MAX = 128  # levels of nesting; the decoder takes one of Python's 1,000 stack frames for each
TEXT_CHARS_MAX = 1000  # of the reason in an error, which may quote a large value

_pack = msgspec.msgpack.Encoder().encode
_unpack = msgspec.msgpack.Decoder().decode
_TOO_DEEP = f"the value is nested more than {DEPTH_MAX} levels deep: flatten it"


class ValueUnfit(ValueError):
    """A value cannot be stored, or does not fit its annotation. The text names the field and the remedy."""


def _unfit(reason: object, path: str = "", remedy: str = "") -> ValueUnfit:
    """An error whose text can be stored, whatever it quotes."""
    place = f" - at `${path:.{TEXT_CHARS_MAX}}`" if path else ""
    text = f"{reason!s:.{TEXT_CHARS_MAX}}{place}{f'; {remedy}' if remedy else ''}"
    return ValueUnfit(text.encode(errors="backslashreplace").decode())


def _summary(error: Exception) -> str:
    with suppress(Exception):
        return f"{type(error).__name__}: {error}"
    return type(error).__name__


# -- encoding --------------------------------------------------------------------------------------------------------


def encode(value: Any, wanted: Any = Any) -> bytes:
    """The stored form of ``value``. Raises ``ValueUnfit`` if it has none, or if ``decode(raw, wanted)`` would fail or
    would lose a part of it."""
    try:
        raw = _encoded(value)
    except Exception as error:  # noqa: BLE001 - serializers of the application raise anything
        raise _locate(value, error) from None
    if _is_as_wanted(value, wanted):
        return raw
    built = decode(raw, wanted)
    converter = converter_of(wanted)
    # A dict that becomes a structure may be JSON, whose texts are meant as base64.
    is_exact = (converter.has_bytes and (has_fields(type(value)) or not converter.has_structures)) or (
        type(value) is bytearray
    )
    if converter.can_lose or is_exact:
        _refuse_losses(converter.changes(value, built, is_exact=is_exact))
    return _completed(raw, built, partial(decode, wanted=wanted)) if converter.has_factories else raw


def check_arguments(arguments: Any, raw: bytes, parameters: Parameters) -> None:
    """Raise ``ArgumentsRefused`` or ``ValueUnfit`` unless the function receives ``arguments``, which are stored as
    ``raw``, as they are."""
    _refuse_losses([*parameters.changes(arguments, decode(raw))])


def _refuse_losses(found: Iterable[Difference]) -> None:
    try:
        loss = next((each for each in found if each.dropped or each.is_changed), None)
    except Exception as error:
        raise _unfit(f"the value cannot be compared with its stored form ({_summary(error)})") from error
    if loss is not None:
        raise _explain_loss(loss)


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
    if type(built) in SCALARS or not (made := dict(made_parts(given := _unpack(raw), built))):
        return raw

    def stored(parts: dict[Keys, Made], may_change: bool = False) -> bytes | None:
        """``raw`` with ``parts``, if they are read again as they are."""
        with suppress(Exception):  # serializers and validators of the application raise anything
            filled = _encoded(with_parts(_unpack(raw), parts))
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


def _is_as_wanted(value: Any, wanted: Any) -> bool:
    return wanted is Any or (wanted is type(value) and wanted in SCALARS) or (wanted is None and value is None)


def _encoded(value: Any) -> bytes:
    simple = plain(value)
    raw = _pack(simple)
    if len(raw) > DEPTH_MAX and _is_too_deep(simple):  # each level takes at least one byte
        raise RecursionError
    return raw


def _is_too_deep(simple: Any) -> bool:
    level = [simple]
    for _ in range(DEPTH_MAX):
        if not (level := gc.get_referents(*level)):  # the keys and items of all containers, at the speed of C
            return False
    return not SCALARS.issuperset(map(type, level))


def _locate(value: Any, error: Exception) -> ValueUnfit:
    """Descend to the innermost part of ``value`` that cannot be encoded."""
    path, above = "", [value]
    while (found := _failing_part(value)) is not None:
        step, value, error = found
        path += step
        if any(value is each for each in above):
            return _unfit("the value contains itself", path, "remove the cycle")
        above.append(value)
        if len(above) > DEPTH_MAX:
            break
    match error:
        case RecursionError():
            return _unfit(_TOO_DEEP, path[:60])
        case OverflowError() if isinstance(value, int):
            return _unfit("the integer has more than 64 bits", path, "store it as a str")
        case UnicodeEncodeError():
            return _unfit("the text contains a lone surrogate", path, "store it as bytes, as `os.fsencode` gives them")
        case TypeError() if isinstance(value, dict) and "unhashable" in _summary(error):
            return _unfit("a key is a dataclass or a model", path, "use str, int or tuple keys, or a list of pairs")
        case TypeError() if type(error) is TypeError:
            return _unfit(_summary(error).removeprefix("TypeError: "), path)
    return _unfit(f"`{type(value).__name__}` cannot be encoded ({_summary(error)})", path, "convert it to plain values")


def _failing_part(value: Any) -> tuple[str, Any, Exception] | None:
    with suppress(Exception):
        for step, part in _parts(value):
            try:
                _encoded(part)
            except Exception as error:  # noqa: BLE001 - as in `encode`
                return step, part, error
    return None


def _parts(value: Any) -> Iterator[tuple[str, Any]]:
    if isinstance(value, dict):
        for key, each in value.items():
            yield "[key]", key
            yield f".{key}" if isinstance(key, str) and key.isidentifier() else f"[{key!r:.60}]", each
    elif isinstance(value, list | tuple | set | frozenset):
        yield from ((f"[{at}]", each) for at, each in enumerate(value))
    else:
        yield from ((f".{name}", each) for name, each in (fields_of(value) or {}).items())


def _explain_loss(loss: Difference) -> ValueUnfit:
    old, new = type(loss.given).__name__, loss.cls.__name__
    if loss.dropped:
        return _unfit(f"the field `{loss.dropped[0]}` would be lost", loss.path, "declare it, or leave it out")
    if isinstance(loss.given, str | bytearray) and loss.cls in {str, bytes, bytearray} - {type(loss.given)}:
        reason = f"a `{old}` would come back as `{new}`, by way of base64"
        return _unfit(reason, loss.path, "convert it with `encode()` or `decode()`")
    if fields_of(loss.given) is not None or (type(loss.given) not in SCALARS and type(loss.given) is not loss.cls):
        remedy = f"annotate it as `{old}`, or as a union whose members have different fields"
        return _unfit(f"a `{old}` would come back as `{new}`", loss.path, remedy)
    remedy = "its class must not exclude the field, or change it again when it is read"
    return _unfit("the field would come back with another value", loss.path, remedy)


def decode(raw: bytes, wanted: Any = Any) -> Any:
    """A new object of the type ``wanted``. Raises ``ValueUnfit``.

    Keys that ``wanted`` does not declare are ignored, so a field may be removed from a class while tasks run.
    """
    try:
        value = _unpack(raw)
        if _is_as_wanted(value, wanted):
            return value
        return converter_of(wanted).convert(value)
    except Mismatch as error:
        reason = f"the value does not fit `{type_name(wanted)}`: {error.text}"
        raise _unfit(reason, error.path, "change the value or the annotation") from None
    except Exception as error:
        raise _unfit(f"the value cannot be read as `{type_name(wanted)}` ({_summary(error)})") from error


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
        return dict(_unpack(_encoded(converter_of(returns).schema(for_answers=True))))
    except Exception as error:  # noqa: BLE001 - a model may write its own schema
        reason = f"answers cannot be checked against `{type_name(returns)}` ({_summary(error)})"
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
    from jsonschema.exceptions import best_match
    from referencing import Registry

    try:
        validator = _validator_class()(_with_definitions_at_top(schema), registry=Registry())  # which fetches nothing
        error = next(validator.iter_errors(value), None)
    except RecursionError:
        raise _unfit("the answer is nested too deeply to be checked", remedy="flatten it") from None
    except Exception:  # noqa: BLE001 - a schema that cannot be read must not keep its question open for ever
        return
    if error is not None:
        with suppress(TypeError):  # it sorts paths, whose keys may have different types
            error = best_match([error])
        reason = " and ".join(dict.fromkeys(each.message for each in error.context or ())) or error.message
        path = "".join(f".{each}" if isinstance(each, str) else f"[{each!r}]" for each in error.absolute_path)
        raise _unfit(reason, path, remedy)


def _with_definitions_at_top(schema: dict[str, Any]) -> dict[str, Any]:
    """Earlier releases left the definitions of a model inside it, and removed that of a recursive type at the top."""
    defs = {schema.get("title"): schema}
    parts: list[Any] = [schema]
    for part in parts:
        if isinstance(part, dict):
            defs |= part.get("$defs", {})
            parts += part.values()
        elif isinstance(part, list):
            parts += part
    return {**schema, "$defs": defs}


_FORMATS: dict[str, Any] = {
    "base64": bytes,
    "date": date,
    "date-time": datetime,
    "decimal": Decimal,
    "duration": timedelta,
    "partial-time": time,
    "time": time,
    **dict.fromkeys(("uuid", "uuid1", "uuid3", "uuid4", "uuid5"), UUID),
}
_PARSERS: dict[str, Callable[[str], object]] = {
    "ipv4": ipaddress.IPv4Address,
    "ipv6": ipaddress.IPv6Address,
    "ipv4network": ipaddress.IPv4Network,
    "ipv6network": ipaddress.IPv6Network,
    "uri": re.compile(r"\s*[A-Za-z][A-Za-z0-9+.-]*:.").match,
}
_JSON_TYPES: dict[str, tuple[type, ...]] = {
    "array": (list, tuple),
    "boolean": (bool,),
    "integer": (int,),
    "null": (type(None),),
    "number": (int, float),
    "object": (dict,),
    "string": (str,),
}
_BOUNDS = frozenset({"minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"})


@cache
def _validator_class() -> Any:
    """jsonschema's validator, with the keywords replaced in which plain values differ from JSON."""
    from jsonschema import Draft202012Validator, ValidationError, validators

    standard = Draft202012Validator.VALIDATORS

    def rule(find_fault: Callable[[Any, Any, dict[str, Any]], str | None]) -> Any:
        def check(_: Any, argument: Any, value: Any, schema: dict[str, Any]) -> Iterator[Exception]:
            if fault := find_fault(argument, value, schema):
                yield ValidationError(f"{value!r:.200} {fault}")

        return check

    def on_fields(keyword: str) -> Any:
        def check(validator: Any, argument: Any, value: Any, schema: dict[str, Any]) -> Iterator[Exception]:
            if not isinstance(value, dict):
                return
            value = _as_model_reads(value, schema)
            if keyword == "properties" and not schema.keys() & {"additionalProperties", "patternProperties"}:
                for key in (each for each in value if each not in argument):
                    yield ValidationError(f"{key!r:.200} is not one of the fields {list(argument)}")
            if keyword == "properties":  # scalars first: a wrong tag ends the check of an option at once
                argument = dict(sorted(argument.items(), key=lambda each: type(value.get(each[0])) not in SCALARS))
            yield from standard[keyword](validator, argument, value, schema)

        return check

    def any_of(validator: Any, options: list[Any], value: Any, _: dict[str, Any]) -> Iterator[Exception]:
        errors = [next(validator.descend(value, each, schema_path=at), None) for at, each in enumerate(options)]
        sizes = [each.get(FIELDS) for each, error in zip(options, errors, strict=True) if error is None]
        if not sizes:
            yield ValidationError(f"{value!r:.200} fits no member of the union", context=errors)
        elif None not in sizes and sizes.count(min(sizes)) > 1:
            yield ValidationError(f"{value!r:.200} fits several members of the union, and lacks a field that decides")

    keywords = {name: on_fields(name) for name in ("properties", "required", "additionalProperties")}
    keywords |= {"type": rule(_type_fault), "enum": rule(_enum_fault), "pattern": rule(_pattern_fault)}
    keywords["anyOf"] = any_of
    keywords["const"] = rule(lambda only, value, schema: _enum_fault([only], value, schema))
    checker = Draft202012Validator.TYPE_CHECKER.redefine("array", lambda _, value: isinstance(value, list | tuple))
    return validators.extend(Draft202012Validator, keywords, type_checker=checker)


def _type_fault(names: str | list[str], value: Any, schema: dict[str, Any]) -> str | None:
    form = schema.get("contentEncoding") or schema.get("format", "")
    if names == "string" and form in _FORMATS:
        if LIMITS not in schema and form == "date-time" and _is_short_datetime(value):
            return None
        try:
            limits = schema.get(LIMITS)
            msgspec.convert(value, Annotated[_FORMATS[form], msgspec.Meta(**limits)] if limits else _FORMATS[form])
        except msgspec.ValidationError as error:
            return f"is not valid: {error}"
        return None
    if form == "binary" and type(value) is bytes:
        return None
    if not any(type(value) in _JSON_TYPES[name] for name in ([names] if isinstance(names, str) else names)):
        return f"is not of type {names!r}"
    if type(value) is float and math.isnan(value) and schema.keys() & _BOUNDS:
        return "is not within the bounds"
    if type(value) is str and form in _PARSERS:
        with suppress(ValueError):
            if _PARSERS[form](value):
                return None
        return f"is not a valid {form}"
    return None


def _is_short_datetime(value: Any) -> bool:
    """Whether it lacks the seconds or the time, which pydantic allows."""
    with suppress(TypeError, ValueError):
        return bool(re.fullmatch(r"\d{4}-\d\d-\d\d([T ]\d\d:\d\d)?", value) and datetime.fromisoformat(value))
    return False


def _enum_fault(choices: list[Any], value: Any, _: dict[str, Any]) -> str | None:
    return None if any(is_same(each, value) for each in choices) else f"is not one of {choices}"


def _pattern_fault(pattern: str, value: Any, _: dict[str, Any]) -> str | None:
    with suppress(re.error):  # pydantic's patterns are Rust's
        if isinstance(value, str) and not re.search(pattern, value):
            return f"does not match {pattern!r}"
    return None


def _as_model_reads(value: dict[Any, Any], schema: dict[str, Any]) -> dict[Any, Any]:
    """``value`` with the keys of the schema, and with text converted where a model converts it."""
    if keys := schema.get(KEYS):
        value = {keys.get(key, key): each for key, each in value.items() if keys.get(key, key) is not None}
    for key in schema.get(LAX, ()):
        field = schema["properties"][key]
        names = {each.get("type") for each in field.get("anyOf", [field])} - {"null"}
        if key in value and names in ({"integer"}, {"number"}, {"boolean"}):
            with suppress(msgspec.ValidationError):
                value = {**value, key: msgspec.convert(value[key], _JSON_TYPES[names.pop()][-1], strict=False)}
    return value
