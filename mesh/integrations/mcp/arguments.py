"""Converts the arguments of a call to those of an imported MCP tool."""

from collections.abc import Mapping
from typing import Any

from gossamer.crdt.typed.schema_reader import Schema, items_of, options_of, takes
from gossamer.mesh.integrations.gateway.base.values import to_json

KINDS = {
    bool: ("boolean",), int: ("integer", "number"), float: ("number",), str: ("string",), bytes: ("string",),
}  # fmt: skip


def for_tool(arguments: Any, schema: Schema) -> dict[str, Any]:
    """Return ``arguments`` as a JSON object for a tool with this input schema. Raises ``ValueError``."""
    named = arguments if isinstance(arguments, Mapping) else {_name_for(arguments, schema): arguments}
    return dict(to_json(_with_texts(named, options_of(schema, schema), schema, "$")))


def _name_for(value: Any, schema: Schema) -> str:
    """The parameter for a value without a name: the only required one, or else the only one that takes its type."""
    properties = schema.get("properties") or {"text": True}
    names = schema.get("required") or [*properties]
    if len(names) > 1 and not schema.get("required"):
        kinds = KINDS.get(type(value), ("array",))
        names = [name for name in names if any(takes(properties[name], kind, schema) for kind in kinds)]
    if len(names) != 1:
        raise ValueError(f"the tool has the parameters {[*properties]!r:.500}: pass the arguments by name, as a dict")
    return str(names[0])


def _with_texts(value: Any, options: list[Schema], root: Schema, path: str) -> Any:
    """``value`` with its bytes as text where the tool takes only plain text. Other bytes are sent as base64."""
    if isinstance(value, Mapping):
        return {
            key: _with_texts(each, _field(options, key, root), root, f"{path}.{key}") for key, each in value.items()
        }
    if isinstance(value, list | tuple):
        items = [item for each in options for item in items_of(each, root)]
        return [_with_texts(each, items, root, f"{path}[{at}]") for at, each in enumerate(value)]
    texts = [each for each in options if takes(each, "string", root)] if isinstance(value, bytes) else []
    if not texts or not all(map(_is_plain_text, texts)):
        return value
    try:
        return value.decode()
    except UnicodeDecodeError:
        raise ValueError(
            f"the tool takes a string at `{path:.200}`, and these bytes are not UTF-8. If it expects base64, pass "
            "base64.b64encode(…)"
        ) from None


def _field(options: list[Schema], key: Any, root: Schema) -> list[Schema]:
    found = ((each.get("properties") or {}).get(key, each.get("additionalProperties")) for each in options)
    return [option for each in found for option in options_of(each, root)]


def _is_plain_text(schema: Schema) -> bool:
    is_encoded = "contentEncoding" in schema or schema.get("format") in ("byte", "base64", "base64url")
    return "type" in schema and not is_encoded
