"""Reads the JSON schemas of functions, and prepares them for clients.

A schema may come from an earlier release or from an imported server, so nothing here relies on how it was written.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeAlias
from urllib.parse import unquote

from mesh.messaging.content.part import Part

Schema: TypeAlias = Mapping[str, Any]

DEFS = "#/$defs/"
_BY_NAME = frozenset({"$defs", "definitions", "properties", "patternProperties", "dependentSchemas"})
_BELOW = frozenset({
    "additionalItems", "additionalProperties", "allOf", "anyOf", "contains", "else", "if", "items", "not", "oneOf",
    "prefixItems", "propertyNames", "then", "unevaluatedItems", "unevaluatedProperties",
})  # fmt: skip
_CONSTRAINING = frozenset({"type", "enum", "const", "allOf", "properties"})
# RFC 3339 has no time without a zone, and no duration that is negative or has a fraction. Some clients check that.
_NARROW_FORMATS = ("date-time", "time", "duration")


def options_of(schema: Any, root: Schema) -> list[Schema]:
    """The members of a union, or else the schema itself, with references followed."""
    found: list[Schema] = []
    pending, seen = [schema], set()
    for each in pending:
        if each is True:
            found.append({})
        elif isinstance(each, Mapping) and id(each) not in seen:
            seen.add(id(each))
            if "$ref" in each:
                pending.append(_target(each["$ref"], root))
            elif isinstance(members := each.get("anyOf") or each.get("oneOf"), list):
                pending += members
            else:
                found.append(each)
    return found


def items_of(schema: Any, root: Schema) -> list[Schema]:
    """What the items may be, if a value of this schema is a list."""
    lists = [each for each in options_of(schema, root) if each.get("type") == "array" or is_untyped(each)]
    items = [item for each in lists for item in each.get("prefixItems") or [each.get("items", True)]]
    return [option for each in items for option in options_of(each, root)]


def is_part(schema: Schema) -> bool:
    """Whether it is the schema of ``Part``, and not that of another class with this name."""
    return schema.get("title") == Part.__name__ and {*schema.get("properties", ())} == {*Part.__struct_fields__}


def is_bytes(schema: Any, root: Schema) -> bool:
    """Whether a schema accepts bytes, and no text. JSON has both as strings."""
    strings = [each for each in options_of(schema, root) if takes(each, "string", root)]
    return bool(strings) and all(each.get("contentEncoding") == "base64" for each in strings)


def is_untyped(schema: Schema) -> bool:
    return _CONSTRAINING.isdisjoint(schema)


def takes(schema: Any, kind: str, root: Schema) -> bool:
    """Whether a schema accepts some values of this JSON type."""
    kinds = (each.get("type", kind) for each in options_of(schema, root))
    return any(kind in each if isinstance(each, list) else kind == each for each in kinds)


def for_clients(schema: Schema, *, is_result: bool = False) -> dict[str, Any]:
    """``schema`` for the JSON form of its values, such that each reference resolves and older validators agree."""
    # Earlier releases left the definitions of a model inside it, and removed that of a recursive type at the top.
    defs = dict(schema.get("$defs", {}))
    inner: dict[str, Any] = {}
    _rewritten(schema, lambda each: inner.update(each.get("$defs", {})) or each)
    top = {key: each for key, each in schema.items() if key != "$defs"}
    known = {schema.get("title"): top} | inner

    def rewrite(each: dict[str, Any]) -> dict[str, Any]:
        if "$ref" in each and _target(each["$ref"], {**top, "$defs": defs}) is None:
            if (name := str(each["$ref"]).removeprefix(DEFS)) in known:
                defs[name] = known[name]
            else:
                del each["$ref"]
        if each.get("items") is False and "prefixItems" in each:  # draft 7 would allow no item at all
            del each["items"]
            each.setdefault("maxItems", len(each["prefixItems"]))
        if "propertyNames" in each and not all(map(_is_text, options_of(each["propertyNames"], schema))):
            del each["propertyNames"]  # in JSON each key is a text
        if is_result and each.get("format") in _NARROW_FORMATS:
            del each["format"]
        return each

    found: dict[str, Any] = _rewritten(top, rewrite)
    done: dict[str, Any] = {}
    while missing := [name for name in defs if name not in done]:
        done |= {name: _rewritten(defs[name], rewrite) for name in missing}
    return found | ({"$defs": done} if done else {})


def as_field(name: str, schema: Schema, *, is_list: bool = False) -> dict[str, Any]:
    """The schema of an object whose only field has a value of ``schema``, or a list of such values."""
    place = f"#/properties/{name}{'/items' if is_list else ''}"

    def moved(each: dict[str, Any]) -> dict[str, Any]:
        reference = each.get("$ref", "")
        is_moved = reference == "#" or (reference.startswith("#/") and not reference.startswith(DEFS))
        return each | {"$ref": place + reference[1:]} if is_moved else each

    inner = _rewritten(schema, moved)
    top = {key: inner.pop(key) for key in ("$schema", "$id", "$defs") if key in inner}
    field = {"type": "array", "items": inner} if is_list else inner
    return {"type": "object", "properties": {name: field}, "required": [name], **top}


def of_field(name: str, schema: Schema, *, otherwise: Schema | None = None) -> dict[str, Any]:
    """The schema of one field of an object, as a schema of its own. It also allows the values of ``otherwise``."""
    old, new = f"#/properties/{name}", "#" if otherwise is None else "#/anyOf/0"

    def moved(each: dict[str, Any]) -> dict[str, Any]:
        reference = str(each.get("$ref"))
        if reference == "#":  # the object itself is no longer described
            del each["$ref"]
        elif f"{reference}/".startswith(f"{old}/"):
            each["$ref"] = new + reference.removeprefix(old)
        return each

    whole = _rewritten(schema, moved)
    field = whole["properties"][name] if isinstance(whole["properties"][name], dict) else {}
    top = {key: whole[key] for key in ("$schema", "$defs", "definitions") if key in whole}
    return {**(field if otherwise is None else {"anyOf": [field, otherwise]}), **top}


def any_result(schemas: Sequence[Schema]) -> dict[str, Any]:
    """The schema of a result that fits one of ``schemas``. It is empty if one of them is."""

    def member(at: int, schema: Schema) -> Any:
        def moved(each: dict[str, Any]) -> dict[str, Any]:
            return each | {"$ref": f"#/anyOf/{at}{each['$ref'][1:]}"} if "$ref" in each else each

        whole = {
            key: each for key, each in for_clients(schema, is_result=True).items() if key not in ("$schema", "$id")
        }
        return _rewritten(whole, moved)

    if not all(schemas):
        return {}
    kind = {"type": "object"} if all(each.get("type") == "object" for each in schemas) else {}
    return {**kind, "anyOf": [member(*each) for each in enumerate(schemas)]}


def _is_text(schema: Schema) -> bool:
    choices = schema.get("enum", [schema.get("const", "")])
    return schema.get("type", "string") == "string" and all(isinstance(each, str) for each in choices)


def _target(reference: Any, root: Schema) -> Any:
    """What a JSON pointer leads to (RFC 6901), or None. Nothing is fetched."""
    first, *steps = unquote(str(reference)).split("/")
    found: Any = root if first == "#" else None
    for step in steps:
        if isinstance(found, list):
            found = {str(at): each for at, each in enumerate(found)}
        found = found.get(step.replace("~1", "/").replace("~0", "~")) if isinstance(found, Mapping) else None
    return found


def _rewritten(schema: Any, rewrite: Callable[[dict[str, Any]], dict[str, Any]]) -> Any:
    """A copy with ``rewrite`` applied to each schema in it, but not to defaults, examples or names of fields."""
    if isinstance(schema, list | tuple):
        return [_rewritten(each, rewrite) for each in schema]
    if not isinstance(schema, Mapping):
        return schema
    found = dict(schema)
    for key, each in schema.items():
        if key in _BY_NAME and isinstance(each, Mapping):
            found[key] = {name: _rewritten(part, rewrite) for name, part in each.items()}
        elif key in _BELOW:
            found[key] = _rewritten(each, rewrite)
    return rewrite(found)
