"""Converts plain values to objects of an annotated type.

msgspec converts each part that it supports. This module walks the others, above all unions of several classes: a plain
value does not name its class, so every option is tried.
"""

import dataclasses
import re
from contextlib import suppress
from types import NoneType
from typing import Any

import msgspec

from gossamer.crdt.typed.differences import differences
from gossamer.crdt.typed.fields import is_pydantic_dataclass, keys_of
from gossamer.crdt.typed.forms import Form
from gossamer.crdt.typed.hints import signature_of, type_name
from gossamer.crdt.typed.models import build_custom
from gossamer.crdt.typed.plain import SCALARS, is_same, plain

_LOCATION = re.compile(r"(.*) - at `\$([^`]*)`", re.DOTALL)

# What each union made of each container, within one conversion. Without it a recursive union takes exponential time.
_Memo = dict[tuple[Form, int], tuple[Any, Any]]


class Mismatch(ValueError):
    """A value does not fit a type, or has no plain form. ``path`` leads to the field, as in ``.orders[0].item``."""

    def __init__(self, text: str, path: str = "", remedy: str = "") -> None:
        while found := _LOCATION.fullmatch(text):  # msgspec appends one location for each converter on the way out
            text, location = found.groups()
            path += location
        super().__init__(f"{text} - at `${path}`" if path else text)
        self.text = text
        self.path = path
        self.remedy = remedy

    @property
    def rule(self) -> str:
        """The text and the remedy, as ``ValueRefused`` has them."""
        return f"{self.text}; {self.remedy}" if self.remedy else self.text


def build(form: Form, value: Any, memo: _Memo, step: str = "") -> Any:
    """Convert ``value`` to the type of ``form``. ``step`` is its part of the path in a ``Mismatch``."""
    try:
        built = _typed(form, value, memo)
        return built if form.constraints is None else form.constraints.checked(built)
    except Mismatch as wrong:
        raise Mismatch(wrong.text, step + wrong.path) from None
    except (ValueError, TypeError, msgspec.ValidationError) as wrong:
        raise Mismatch(str(wrong), step) from None


def _typed(form: Form, value: Any, memo: _Memo) -> Any:
    if form.kind in ("any", "unknown"):
        return value
    if form.is_native:
        if form.kind == "model" and form.annotation is form.cls and type(value) is dict:
            return _build_model(form.cls, value)
        return msgspec.convert(value, form.annotation, dec_hook=_build_custom)
    match form.kind:
        case "union":
            return _build_union(form, value, memo)
        case "structure":
            return _build_structure(form, value, memo)
        case "model" | "text":
            return _build_custom(form.cls, value)
        case "custom":
            return _build_stored(form, value, memo)
        case "leaf":
            return msgspec.convert(value, form.constrained(form.cls))
        case "choice":
            for choice in form.choices:
                if is_same(plain(choice), value):
                    return choice
            raise Mismatch(f"Invalid enum value {value!r:.100}")
        case "dict":
            keys, values = form.parts
            pairs = msgspec.convert(value, form.constrained(dict)).items()
            return form.cls({build(keys, key, memo): build(values, entry, memo, f"[{key!r}]") for key, entry in pairs})
    items = msgspec.convert(value, form.constrained(list))
    parts = form.parts if form.kind == "tuple" else form.parts * len(items)
    if len(parts) != len(items):
        raise Mismatch(f"Expected `array` of length {len(parts)}, got {len(items)}")
    return form.cls([build(parts[at], item, memo, f"[{at}]") for at, item in enumerate(items)])


def _build_model(cls: Any, value: dict[Any, Any]) -> Any:
    """Do what msgspec would, which takes twice as long to look at the class as pydantic takes to build it."""
    built = build_custom(cls, value, _build_field)
    if not isinstance(built, cls):  # a validator has returned something else
        raise Mismatch(f"Expected `{cls.__name__}`, got `{type(built).__name__}`")
    return built


def _build_custom(cls: Any, value: Any) -> Any:
    return build_custom(cls, value, _build_field)


def _build_field(form: Form, value: Any) -> Any:
    return build(form, value, {})


def _build_stored(form: Form, value: Any, memo: _Memo) -> Any:
    try:
        stored = build(form.parts[0], value, memo)
    except Mismatch:
        if form.custom.keeps_others:
            return value
        raise
    return _decode(form, stored)


def _decode(form: Form, stored: Any) -> Any:
    try:
        built = form.custom.decode(stored)
    except Exception as wrong:  # noqa: BLE001 - a function of the application raises anything
        raise Mismatch(f"Invalid `{form.cls.__name__}` ({type(wrong).__name__}: {wrong!s:.200})") from None
    if not isinstance(built, form.cls):
        raise Mismatch(f"Expected `{form.cls.__name__}`, but its decode function returned `{type(built).__name__}`")
    return built


def _differs(one: Any, other: Any) -> bool:
    """``!=``, also for arrays, whose comparison is an array or raises."""
    with suppress(ValueError):
        return (one != other) is not False
    return True


def _build_union(form: Form, value: Any, memo: _Memo) -> Any:
    """Build the option that fits best, whatever the order of the options. Two that fit equally well are an error."""
    key = form, id(value)
    if key not in memo or type(value) in SCALARS:
        candidates = []
        errors = []
        for option in form.parts:
            try:
                candidates.append((option, build(option, value, memo)))
            except Mismatch as wrong:
                errors.append((option, wrong))
        outcome = _best(candidates, value) if candidates else _closest(errors)
        memo[key] = (value, outcome)  # holding the value keeps Python from reusing its id
    _, outcome = memo[key]
    if isinstance(outcome, Mismatch):
        raise outcome
    return outcome


def _best(candidates: list[tuple[Form, Any]], value: Any) -> Any:
    """Return the built object that is nearest to ``value``, or a ``Mismatch`` if different ones are equally near."""

    def distance(option: Form, built: Any) -> tuple[int, ...]:
        changes = list(differences(value, built))
        dropped = sum(len(change.dropped) for change in changes)
        filled = sum(change.filled for change in changes)
        is_unchecked = option.kind in ("any", "unknown")
        # Losing a field counts most, and filling in a default counts least.
        return dropped, is_unchecked, _differs(built, value), type(built) is not type(value), filled

    if len(candidates) > 1:
        distances = [distance(option, built) for option, built in candidates]
        candidates = [candidate for at, candidate in enumerate(candidates) if distances[at] == min(distances)]
    if len(candidates) > 1:
        with suppress(TypeError):  # prefer those that converted no field
            candidates = [(option, built) for option, built in candidates if plain(built) == value] or candidates
    (first, built), *others = candidates
    for other, other_built in others:
        if _differs(other_built, built):
            names = " and ".join(sorted(f"`{type_name(option.annotation)}`" for option in (first, other)))
            return Mismatch(f"The value fits both {names}; add a `Literal` field that differs between them")
    return built


def _closest(errors: list[tuple[Form, Mismatch]]) -> Mismatch:
    """Return the error with the deepest path, since its option is probably the one that was meant."""
    errors = [(option, wrong) for option, wrong in errors if option.cls is not NoneType] or errors
    depths = [wrong.path.count(".") + wrong.path.count("[") for _, wrong in errors]
    errors = [error for at, error in enumerate(errors) if depths[at] == max(depths)]
    if len({str(wrong) for _, wrong in errors}) == 1:
        _, wrong = errors[0]
        return wrong
    reasons = "; ".join(f"`{type_name(option.annotation)}` ({wrong!s:.200})" for option, wrong in errors)
    return Mismatch(f"The value fits none of {reasons}")


def _build_structure(form: Form, value: Any, memo: _Memo) -> Any:
    if form.is_positional:
        items = msgspec.convert(value, list)
        if len(items) > len(form.fields):
            raise Mismatch(f"Expected `array` of at most length {len(form.fields)}, got {len(items)}")
        given = {field.key: item for field, item in zip(form.fields, items, strict=False)}
    else:
        given = msgspec.convert(value, dict)
    if form.config("forbid_unknown_fields"):
        for key in given:
            if key not in keys_of(form.cls):
                raise Mismatch(f"Object contains unknown field `{key}`")
    found = {}
    for name, key, part, is_required in form.fields:
        if key in given:
            built = build(part, given[key], memo, f".{key}")
            if name is not None:
                found[name] = built
        elif is_required:
            raise Mismatch(f"Object missing required field `{key}`")
    if form.extra is not None:
        declared = {field.key for field in form.fields}
        for key, entry in given.items():
            if key not in declared:
                found[msgspec.convert(key, str)] = build(form.extra, entry, memo, f".{key}")
    if is_pydantic_dataclass(form.cls):
        return _validated(form.cls, given | found)
    return _instance(form.cls, found)


def _validated(cls: Any, fields: dict[str, Any]) -> Any:
    """Build a pydantic dataclass. It is stored by the names of its fields, which pydantic reads from 2.11 on."""
    validate = cls.__pydantic_validator__.validate_python
    options = {"by_name": True} if "by_name" in (validate.__text_signature__ or "") else {}
    return validate(fields, strict=False, **options)


def _instance(cls: Any, fields: dict[str, Any]) -> Any:
    if hasattr(cls, "__attrs_attrs__"):
        return cls(
            **{field.alias: fields[field.name] for field in cls.__attrs_attrs__ if field.init and field.name in fields}
        )
    if not hasattr(cls, "__dataclass_fields__"):
        return cls(**fields)
    made = object.__new__(cls)  # as msgspec does: `__init__` may take other arguments than the fields
    for field in dataclasses.fields(cls):
        if field.name not in fields:
            fields[field.name] = (
                field.default if field.default_factory is dataclasses.MISSING else field.default_factory()
            )
        object.__setattr__(made, field.name, fields[field.name])
    if hasattr(made, "__post_init__") and not signature_of(made.__post_init__).parameters:  # no `InitVar`
        made.__post_init__()
    return made
