"""Writes the JSON schema of a type, for callers and nodes that do not have its class.

msgspec and pydantic describe the parts that they support. This module describes the rest, and combines the results.
"""

import math
import re
import sys
from collections import abc
from contextlib import suppress
from datetime import datetime, time, timedelta
from decimal import Decimal
from enum import Flag
from functools import lru_cache
from pathlib import PurePath
from typing import Any, get_origin

import msgspec

from gossamer.crdt.typed.fields import TEXT_TYPES, constant_defaults, is_model, keys_of, model_fields
from gossamer.crdt.typed.forms import Form, forms_of
from gossamer.crdt.typed.hints import is_unresolved, type_name
from gossamer.crdt.typed.plain import plain
from gossamer.crdt.typed.schema_reader import DEFS

# Keywords that a schema for answers has beyond JSON Schema, which other validators ignore.
LIMITS = "x-limits"  # arguments of `msgspec.Meta` that JSON Schema cannot express
KEYS = "x-keys"  # further keys that a model accepts, each with the property that it stands for, or None
LAX = "x-lax"  # the properties of a model that also accept a number or a boolean as text
FIELDS = "x-fields"  # how many fields an option of a union has; of those that fit, the one with the fewest is taken

_TIME_FORMATS = {datetime: "date-time", time: "time"}


class SchemaWriter:
    """Writes one schema. The definitions of all its parts are collected at the top, where references point."""

    def __init__(self, for_answers: bool, for_results: bool) -> None:
        self._for_answers = for_answers  # ``Converter.schema`` explains both
        self._for_results = for_results
        self._defs: dict[str, Any] = {}  # becomes "$defs"
        self._names: dict[Form, str] = {}  # the key of each form that has a definition
        self._open: set[Form] = set()  # being described; meeting one of these again means that the type is recursive

    def of(self, form: Form) -> dict[str, Any]:
        top = self._describe(form)
        while set(top) == {"$ref"}:
            reference = top["$ref"]
            top = self._defs[reference.removeprefix(DEFS)]
            if reference not in _references([*self._defs.values()]):
                del self._defs[reference.removeprefix(DEFS)]
        return {**top, **({"$defs": self._defs} if self._defs else {})}

    def _describe(self, form: Form) -> dict[str, Any]:
        if form.is_native and not self._for_answers and not any(map(_is_flag, form.below())):
            with suppress(TypeError, KeyError):  # some versions convert types that they cannot describe
                found = self._from_msgspec(form.annotation)
                self._add_omitted(form, found, set())
                return found
        if form not in self._names and (form.kind == "structure" or form in self._open):
            name = self._free_name(re.sub(r"\W", "_", type_name(form.annotation)))
            self._names[form] = name
            self._defs[name] = {}
        if form not in self._open and not self._defs.get(self._names.get(form, "")):
            self._open.add(form)
            found = self._body(form)
            self._open.remove(form)
            for meta in form.metas:
                found |= {key: getattr(meta, key) for key in ("title", "description") if getattr(meta, key)}
            if form.constraints is not None and not self._for_results:  # a validator may have changed a result
                found = found | form.constraints.keywords()
            if form not in self._names:
                return found
            self._defs[self._names[form]] = found
        return {"$ref": DEFS + self._names[form]}

    def _body(self, form: Form) -> dict[str, Any]:
        if form.kind == "custom" and form.custom.schema is not None:
            return self._hoisted(form.custom.schema)
        parts = [self._describe(part) for part in form.parts]
        match form.kind:
            case "unknown" if is_unresolved(form.annotation):
                raise TypeError(form.annotation.reason)
            case "unknown":
                raise TypeError(f"{form.annotation!r} has no JSON schema; add it with `gossamer.register_type`")
            case "any":
                return {}
            case "custom":
                return parts[0]
            case "model" | "text":
                return self._custom(form.cls)
            case "leaf":
                return self._leaf(form)
            case "choice" if _is_flag(form):
                return {"type": "integer", "minimum": 0, "maximum": sum(choice.value for choice in form.choices)}
            case "choice":
                return {"enum": plain(list(form.choices))}
            case "union":
                needs_tags = form.is_native and sum(bool(option.config("tag_field")) for option in form.parts) > 1
                classes = [option for option in form.parts if option.fields and option.cls is not dict]
                for option, part in zip(form.parts, parts, strict=True):
                    if needs_tags and option.config("tag_field"):
                        part["required"] = [option.config("tag_field")]
                    if self._for_answers and option in classes and len(classes) > 1:
                        part[FIELDS] = len(option.fields)
                return parts[0] if len(parts) == 1 else {"anyOf": parts}
            case "dict":
                found = msgspec.json.schema(form.constrained(dict))
                return found | {"propertyNames": parts[0], "additionalProperties": parts[1]}
            case "list":
                hashable = {"not": {"type": ["array", "object"]}} if form.cls in (set, frozenset) else {}
                return {**msgspec.json.schema(form.constrained(list)), "items": parts[0] or hashable}
            case "tuple":
                return _array(parts, len(parts))
        if form.is_positional:
            return _array(parts, sum(field.is_required or field.name is None for field in form.fields))
        defaults = constant_defaults(form.cls)
        for at, field in enumerate(form.fields):
            if field.name in defaults:
                parts[at] = parts[at] | default_keyword(defaults[field.name])
        return {
            "title": type_name(get_origin(form.annotation) or form.annotation),
            "type": "object",
            "properties": {field.key: part for field, part in zip(form.fields, parts, strict=True)},
            "required": [field.key for field in form.fields if field.is_required],
            **({"additionalProperties": False} if form.config("forbid_unknown_fields") else {}),
            **({"additionalProperties": self._describe(form.extra) or True} if form.extra else {}),
        }

    def _leaf(self, form: Form) -> dict[str, Any]:
        found = msgspec.json.schema(form.constrained(form.cls))
        if form.cls in _TIME_FORMATS:
            found["format"] = _TIME_FORMATS[form.cls]
        if self._for_answers and form.cls is not str and found.get("type") == "string":
            names = ("tz", "min_length", "max_length")
            limits = [(name, getattr(meta, name)) for meta in form.metas for name in names]
            found[LIMITS] = {name: limit for name, limit in limits if limit is not None}
        return found

    def _from_msgspec(self, annotation: Any) -> dict[str, Any]:
        customs: dict[str, Any] = {}

        def placeholder(cls: type) -> dict[str, Any]:  # the references in a model's schema are not msgspec's
            name = str(len(customs))
            customs[name] = cls
            return {"$custom": name}

        def filled(part: Any) -> Any:
            if isinstance(part, list):
                return [filled(item) for item in part]
            if not isinstance(part, dict):
                return part
            custom = self._custom(customs[part["$custom"]]) if "$custom" in part else {}
            return custom | {key: filled(entry) for key, entry in part.items() if key != "$custom"}

        before = set(self._defs)
        top = self._hoisted(msgspec.json.schema(annotation, schema_hook=placeholder))
        for name in [defined for defined in self._defs if defined not in before]:
            self._defs[name] = filled(self._defs[name])
        return dict(filled(top))

    def _add_omitted(self, form: Form, schema: Any, seen: set[tuple[Form, int]]) -> None:
        """Add what msgspec leaves out: the format of a time that may lack a zone, and that a dict has numeric keys."""
        if not isinstance(schema, dict) or (form, id(schema)) in seen:
            return
        seen.add((form, id(schema)))
        below: list[tuple[Form, Any]] = []
        if "$ref" in schema:
            below = [(form, self._defs.get(schema["$ref"].removeprefix(DEFS)))]
        elif "anyOf" in schema:
            below = [(form, option) for option in schema["anyOf"]]
        elif form.kind == "union":
            below = [(option, schema) for option in form.parts]
        elif form.cls in _TIME_FORMATS and schema.get("type") == "string":
            schema["format"] = _TIME_FORMATS[form.cls]
        elif form.kind in ("list", "dict"):
            below = [(form.parts[-1], schema.get("items" if form.kind == "list" else "additionalProperties"))]
            if form.kind == "dict" and schema.get("type") == "object" and not self._for_results:
                keys = form.parts[0]
                if keys.cls in (int, float) or (
                    keys.choices and all(isinstance(choice, int) for choice in keys.choices)
                ):
                    schema["propertyNames"] = self._body(keys)
        elif form.kind == "tuple" or (form.kind == "structure" and form.is_positional):
            below = [*zip(form.parts, schema.get("prefixItems", ()), strict=False)]
        elif form.kind == "structure" and schema.get("properties", {}).keys() == {field.key for field in form.fields}:
            tag = form.config("tag_field")
            if not tag or schema["properties"][tag].get("enum") == [form.config("tag")]:
                below = [(field.form, schema["properties"][field.key]) for field in form.fields]
        for part, described in below:
            self._add_omitted(part, described, seen)

    def _custom(self, cls: Any) -> dict[str, Any]:
        if not is_model(cls):
            return {"type": "string", **_text_format(cls)}
        try:
            if self._for_answers and hasattr(cls, "__pydantic_core_schema__"):
                return self._hoisted(cls.model_json_schema(schema_generator=_answer_generator()))
            if self._for_results and hasattr(cls, "__pydantic_core_schema__"):
                return self._hoisted(cls.model_json_schema(schema_generator=_result_generator(), mode="serialization"))
            if hasattr(cls, "__pydantic_core_schema__") and any(form.cls is Decimal for form in forms_of(cls)):
                return self._hoisted(cls.model_json_schema(schema_generator=_decimal_generator()))
            return self._hoisted(cls.model_json_schema())
        except RuntimeError as wrong:  # pydantic's errors of use
            raise TypeError(f"{cls!r} has no JSON schema: {wrong}") from None

    def _hoisted(self, schema: dict[str, Any]) -> dict[str, Any]:
        """``schema`` without its definitions, which move to the top. They get new names if one of theirs is taken."""
        defs = schema.get("$defs", {})
        is_clash = any(
            self._defs.get(name, definition) != definition or "$custom" in repr(definition)
            for name, definition in defs.items()
        )
        names = {name: self._free_name(name, defs) if is_clash and name in self._defs else name for name in defs}
        references = {DEFS + old: DEFS + new for old, new in names.items()}

        def renamed(part: Any) -> Any:
            if isinstance(part, dict):
                return {key: renamed(entry) for key, entry in part.items()}
            if isinstance(part, list):
                return [renamed(item) for item in part]
            return references.get(part, part) if isinstance(part, str) else part

        self._defs |= {names[name]: renamed(definition) for name, definition in defs.items()}
        return {key: renamed(entry) for key, entry in schema.items() if key != "$defs"}

    def _free_name(self, name: str, taken: abc.Container[str] = ()) -> str:
        while name in self._defs or name in taken:
            name += "_"
        return name


def _is_flag(form: Form) -> bool:
    """Whether it is an ``enum.Flag``. The schemas of msgspec and pydantic would reject combinations of its members."""
    return form.kind == "choice" and form.cls is not None and issubclass(form.cls, Flag)


def default_keyword(value: Any) -> dict[str, Any]:
    """The keyword "default", if JSON and MessagePack both have that value."""
    with suppress(TypeError, ValueError, OverflowError):
        simple = plain(value)
        msgspec.msgpack.encode(simple)
        if type(simple) in (str, int, bool) or (type(simple) is float and math.isfinite(simple)):
            return {"default": simple}
    return {}


def _references(part: Any) -> list[str]:
    if isinstance(part, dict):
        part = list(part.values())
    if isinstance(part, list):
        return [found for item in part for found in _references(item)]
    return [part] if isinstance(part, str) and part.startswith(DEFS) else []


def _array(items: list[dict[str, Any]], least: int) -> dict[str, Any]:
    return {"type": "array", "minItems": least, "maxItems": len(items), **({"prefixItems": items} if items else {})}


def _text_format(cls: type) -> dict[str, str]:
    if issubclass(cls, TEXT_TYPES):
        return {"format": "path" if issubclass(cls, PurePath) else cls.__name__.lower().removesuffix("address")}
    return {"format": "uri"}


@lru_cache(1)
def _decimal_generator() -> type:
    """pydantic's schema generator, with the format that distinguishes a ``Decimal`` from ``float | str``."""

    class DecimalSchema(sys.modules["pydantic.json_schema"].GenerateJsonSchema):  # type: ignore[misc]
        def decimal_schema(self, schema: Any) -> Any:
            found = super().decimal_schema(schema)
            for option in found.get("anyOf", [found]):
                if option.get("type") == "string":
                    option["format"] = "decimal"
            return found

    return DecimalSchema


@lru_cache(1)
def _result_generator() -> type:
    """pydantic's schema generator, for what ``plain`` makes of ``model_dump()`` rather than for pydantic's own JSON."""

    class ResultSchema(sys.modules["pydantic.json_schema"].GenerateJsonSchema):  # type: ignore[misc]
        by_alias: bool

        def model_schema(self, schema: Any) -> Any:
            outer = self.by_alias
            self.by_alias = bool(schema["cls"].model_config.get("serialize_by_alias"))
            try:
                return super().model_schema(schema)
            finally:
                self.by_alias = outer

        def ser_schema(self, schema: Any) -> Any:
            return None if schema.get("when_used", "").startswith("json") else super().ser_schema(schema)

        def enum_schema(self, schema: Any) -> Any:
            return {"type": "integer"} if issubclass(schema["cls"], Flag) else super().enum_schema(schema)

        def bytes_schema(self, schema: Any) -> Any:
            return msgspec.json.schema(bytes)

        def decimal_schema(self, schema: Any) -> Any:
            return msgspec.json.schema(Decimal)

        def timedelta_schema(self, schema: Any) -> Any:
            return msgspec.json.schema(timedelta)

    return ResultSchema


@lru_cache(1)
def _answer_generator() -> type:
    """pydantic's schema generator, extended by what a model accepts beyond its schema."""

    class AnswerSchema(_decimal_generator()):  # type: ignore[misc]
        def model_schema(self, schema: Any) -> Any:
            found = super().model_schema(schema)
            cls = schema["cls"]
            properties = found.get("properties", {})
            keys = keys_of(cls)
            listed = {keys.get(key): key for key in properties}
            others = {key: listed.get(name) if name else None for key, name in keys.items() if key not in properties}
            if others:
                found[KEYS] = others
            fields = model_fields(cls)
            lax = [
                listed[name] for name in fields if name in listed and "strict=True" not in repr(fields[name].metadata)
            ]
            if lax and not cls.model_config.get("strict"):
                found[LAX] = lax
            return found

    return AnswerSchema
