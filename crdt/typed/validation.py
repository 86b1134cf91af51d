"""Checks a plain value against a JSON schema, on a node that does not have the type."""

import ipaddress
import math
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from typing import Annotated, Any
from uuid import UUID

import msgspec

from gossamer.crdt.typed.conversion import Mismatch
from gossamer.crdt.typed.plain import SCALARS, is_same
from gossamer.crdt.typed.schema import FIELDS, KEYS, LAX, LIMITS
from gossamer.crdt.typed.schema_reader import definitions_of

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


def validate(schema: dict[str, Any], value: Any) -> None:
    """Raise ``Mismatch`` unless ``value`` fits. An object may have only the fields that its type declares."""
    from jsonschema.exceptions import best_match
    from referencing import Registry

    try:
        whole = {**schema, "$defs": definitions_of(schema)}
        validator = _validator_class()(whole, registry=Registry())  # which fetches nothing
        error = next(validator.iter_errors(value), None)
    except RecursionError:
        raise Mismatch("the answer is nested too deeply to be checked", remedy="flatten it") from None
    except Exception:  # noqa: BLE001 - a schema that cannot be read must not keep its question open for ever
        return
    if error is not None:
        with suppress(TypeError):  # it sorts paths, whose keys may have different types
            error = best_match([error])
        reason = " and ".join(dict.fromkeys(cause.message for cause in error.context or ())) or error.message
        path = "".join(f".{step}" if isinstance(step, str) else f"[{step!r}]" for step in error.absolute_path)
        raise Mismatch(reason, path)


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
                for key in (key for key in value if key not in argument):
                    yield ValidationError(f"{key!r:.200} is not one of the fields {list(argument)}")
            if keyword == "properties":  # scalars first: a wrong tag ends the check of an option at once
                names = sorted(argument, key=lambda name: type(value.get(name)) not in SCALARS)
                argument = {name: argument[name] for name in names}
            yield from standard[keyword](validator, argument, value, schema)

        return check

    def any_of(validator: Any, options: list[Any], value: Any, _: dict[str, Any]) -> Iterator[Exception]:
        errors = [next(validator.descend(value, option, schema_path=at), None) for at, option in enumerate(options)]
        sizes = [option.get(FIELDS) for option, error in zip(options, errors, strict=True) if error is None]
        if not sizes:
            yield ValidationError(f"{value!r:.200} fits no member of the union", context=errors)
        elif None not in sizes and sizes.count(min(sizes)) > 1:
            yield ValidationError(f"{value!r:.200} fits several members of the union, and has no discriminator field")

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
    return None if any(is_same(choice, value) for choice in choices) else f"is not one of {choices}"


def _pattern_fault(pattern: str, value: Any, _: dict[str, Any]) -> str | None:
    with suppress(re.error):  # pydantic uses Rust's syntax for patterns, which Python may not understand
        if isinstance(value, str) and not re.search(pattern, value):
            return f"does not match {pattern!r}"
    return None


def _as_model_reads(value: dict[Any, Any], schema: dict[str, Any]) -> dict[Any, Any]:
    """``value`` with the keys of the schema, and with text converted where a model converts it."""
    if keys := schema.get(KEYS):
        value = {keys.get(key, key): entry for key, entry in value.items() if keys.get(key, key) is not None}
    for key in schema.get(LAX, ()):
        field = schema["properties"][key]
        names = {option.get("type") for option in field.get("anyOf", [field])} - {"null"}
        if key in value and names in ({"integer"}, {"number"}, {"boolean"}):
            with suppress(msgspec.ValidationError):
                value = {**value, key: msgspec.convert(value[key], _JSON_TYPES[names.pop()][-1], strict=False)}
    return value
