"""Describes in words which answers a question accepts, from the JSON schema of its type."""

import json
from typing import Any

from gossamer.crdt.typed.schema_reader import Schema, choices_of, is_binary, kinds_of, options_of

DEPTH_MAX = 2  # levels of fields and items that are described, since a type may contain itself
CHARS_MAX = 1000

_KINDS = {
    "boolean": "true or false",
    "integer": "an integer",
    "number": "a number",
    "string": "a text",
    "array": "a list",
    "object": "an object",
    "null": "null",
}
_LIMITS = {
    "minimum": "at least {}",
    "exclusiveMinimum": "above {}",
    "maximum": "at most {}",
    "exclusiveMaximum": "below {}",
    "multipleOf": "a multiple of {}",
    "minLength": "length at least {}",
    "maxLength": "length at most {}",
    "minItems": "length at least {}",
    "maxItems": "length at most {}",
    "pattern": "matching {}",
    "format": "in the format {}",
}


def accepted_answers(schema: Any) -> str:
    """Return a phrase such as "true or false"."""
    text = _describe(schema, schema, 0)
    return text if len(text) <= CHARS_MAX else f"{text[:CHARS_MAX]}…"


def _describe(schema: Any, root: Any, depth: int) -> str:
    texts = [_describe_option(option, root, depth) for option in options_of(schema, root)]
    return " or ".join(dict.fromkeys(texts)) or "any value"


def _describe_option(option: Schema, root: Any, depth: int) -> str:
    if (choices := choices_of(option)) is not None:
        return " or ".join(map(_literal, choices))
    if is_binary(option):
        return "bytes"
    text = " or ".join(word for kind, word in _KINDS.items() if kind in kinds_of(option)) or "any value"
    if limits := [phrase.format(option[keyword]) for keyword, phrase in _LIMITS.items() if keyword in option]:
        text += f" ({', '.join(limits)})"
    if depth < DEPTH_MAX and (content := _describe_content(option, root, depth + 1)):
        text += f" {content}"
    return text


def _describe_content(option: Schema, root: Any, depth: int) -> str:
    if properties := option.get("properties"):
        fields = []
        for name, field in properties.items():
            note = "" if name in option.get("required", ()) else " (optional)"
            fields.append(f"{_literal(name)}{note}: {_describe(field, root, depth)}")
        return f"{{{', '.join(fields)}}}"
    if entry := option.get("additionalProperties"):
        return f"{{each key: {_describe(entry, root, depth)}}}"
    if items := option.get("prefixItems"):
        return f"[{', '.join(_describe(item, root, depth) for item in items)}]"
    if item := option.get("items"):
        return f"[{_describe(item, root, depth)}, …]"
    return ""


def _literal(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, default=str, skipkeys=True)
