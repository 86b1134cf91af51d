"""Converts the type of a question's answer to a form for elicitation, and the filled form to the answer."""

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from gossamer.crdt.typed.schema_reader import Schema, is_untyped, options_of
from gossamer.mesh.integrations.gateway.base.schemas import for_clients
from gossamer.mesh.integrations.gateway.base.unknown_fields import closed
from gossamer.mesh.integrations.gateway.base.values import parts_in
from gossamer.mesh.integrations.mcp.content import as_progress, as_text
from gossamer.mesh.integrations.mcp.tool_access import Question

FIELD = "answer"
_KEYWORDS = {
    "string": ("minLength", "maxLength"), "integer": ("minimum", "maximum"), "number": ("minimum", "maximum"),
    "boolean": (),
}  # fmt: skip
_LABELS = ("title", "description")
_MULTIPLE_CHOICE_SINCE = "2025-11-25"  # protocol versions are dates, so they sort as texts
_FORMATS = ("date", "date-time", "email", "uri")


@dataclass(frozen=True, slots=True)
class Form:
    """An MCP form. ``is_wrapped``: the answer is the only field. ``nullable``: fields that are None if left empty.

    ``is_json``: that only field is a text with the answer in JSON.
    """

    schema: dict[str, Any]
    is_wrapped: bool
    nullable: tuple[str, ...]
    is_json: bool = False

    def answer(self, content: Mapping[str, Any] | None) -> Any:
        """Convert what the user has filled in. Raises ``ValueError``."""
        filled = dict.fromkeys(self.nullable) | dict(content or {})
        if not self.is_wrapped:
            return filled
        if unknown := filled.keys() - {FIELD}:
            raise ValueError(f"the form has no field {min(unknown)!r:.80}; its only field is {FIELD!r}")
        value = filled.get(FIELD)
        if self.is_json and isinstance(value, str):
            with suppress(ValueError):  # any other text is checked as a text
                return json.loads(value)
        return value

    def fits(self, protocol_version: str) -> bool:
        """Whether a client of this protocol knows all its kinds of fields."""
        has_multiple_choice = any(field["type"] == "array" for field in self.schema["properties"].values())
        return not has_multiple_choice or protocol_version >= _MULTIPLE_CHOICE_SINCE


def form_for(returns: Schema | None) -> Form | None:
    """The form for an answer with this schema. None if there is none: a form has only texts, numbers and choices."""
    root = returns or {}
    is_wrapped = "properties" not in root
    wanted = {FIELD: root} if is_wrapped else root["properties"]
    needed = [FIELD] if is_wrapped else root.get("required", [])
    fields = {name: _field(each, root) for name, each in wanted.items()}
    if not all(fields.values()):
        return None
    nullable = tuple(name for name in needed if any(map(_is_null, options_of(wanted[name], root))))
    required = [name for name in needed if name not in nullable]
    return Form({"type": "object", "properties": fields, "required": required}, is_wrapped, nullable)


def json_form(returns: Schema | None) -> Form:
    """The form for an answer that has no other, where a form is the only way to ask."""
    description = f"The answer in JSON, with this schema: {as_text(closed(for_clients(returns or {})))}"
    fields = {FIELD: {"type": "string", "description": description}}
    return Form({"type": "object", "properties": fields, "required": [FIELD]}, True, (), is_json=True)


def message_of(question: Question) -> str:
    """The text above a form. It can only name the files of a question."""
    refusal = question.refusal and f"The last answer was refused: {question.refusal}"
    show = as_progress if parts_in(question.data) else as_text
    return "\n\n".join(filter(None, [question.text, "" if question.is_bare else show(question.data), refusal]))


def _field(schema: Schema, root: Schema) -> dict[str, Any] | None:
    options = [each for each in options_of(schema, root) if not _is_null(each)]
    if len(options) != 1:
        return None
    (only,) = options
    labels: dict[str, Any] = {key: text for key in _LABELS if isinstance(text := schema.get(key), str)}
    if isinstance(default := schema.get("default"), str | int | float):  # None is an empty field
        labels["default"] = default
    if "enum" in only or "const" in only:
        choices = _choices([only])
        return {"type": "string", "enum": choices, **labels} if choices else None
    if only.get("type") == "array" and "prefixItems" not in only:
        choices = _choices(options_of(only.get("items"), root))
        counts = {key: only[key] for key in ("minItems", "maxItems") if key in only}
        if isinstance(default, list | tuple):
            labels["default"] = [*default]
        return {"type": "array", "items": {"type": "string", "enum": choices}, **labels, **counts} if choices else None
    kind = "string" if is_untyped(only) else only.get("type")
    if not isinstance(kind, str) or kind not in _KEYWORDS or "contentEncoding" in only:
        return None
    limits = {key: only[key] for key in _KEYWORDS[kind] if key in only}
    return {"type": kind, **labels, **limits, **({"format": only["format"]} if only.get("format") in _FORMATS else {})}


def _choices(options: list[Schema]) -> list[str]:
    """The texts that these schemas list. Empty if they allow any other value."""
    values = [value for option in options for value in option.get("enum", [option.get("const")])]
    return values if all(type(value) is str for value in values) else []


def _is_null(schema: Schema) -> bool:
    return schema.get("type") == "null"
