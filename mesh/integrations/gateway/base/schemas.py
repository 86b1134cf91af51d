"""Prepares the JSON schemas of functions for clients.

A schema may come from a stored task or from an imported server, so nothing here relies on how it was written.
"""

from collections.abc import Sequence
from typing import Any

from gossamer.crdt.typed.schema_reader import DEFS, Schema, definitions_of, options_of, rewritten, takes, target_of
from gossamer.mesh.messaging.content.part import Part

# RFC 3339 has no time without a zone, and no duration that is negative or has a fraction. Some clients check that.
_NARROW_FORMATS = ("date-time", "time", "duration")


def is_part(schema: Schema) -> bool:
    """Whether it is the schema of ``Part``, and not that of another class with this name."""
    return schema.get("title") == Part.__name__ and {*schema.get("properties", ())} == {*Part.__struct_fields__}


def is_bytes(schema: Any, root: Schema) -> bool:
    """Whether a schema accepts bytes, and no text. JSON has both as strings."""
    strings = [each for each in options_of(schema, root) if takes(each, "string", root)]
    return bool(strings) and all(each.get("contentEncoding") == "base64" for each in strings)


def for_clients(schema: Schema, *, is_result: bool = False) -> dict[str, Any]:
    """``schema`` for the JSON form of its values, such that each reference resolves and older validators agree."""
    defs = dict(schema.get("$defs", {}))
    top = {key: each for key, each in schema.items() if key != "$defs"}
    known = definitions_of(schema)

    def rewrite(each: dict[str, Any]) -> dict[str, Any]:
        if "$ref" in each and target_of(each["$ref"], {**top, "$defs": defs}) is None:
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

    found: dict[str, Any] = rewritten(top, rewrite)
    done: dict[str, Any] = {}
    while missing := [name for name in defs if name not in done]:
        done |= {name: rewritten(defs[name], rewrite) for name in missing}
    return found | ({"$defs": done} if done else {})


def as_field(name: str, schema: Schema, *, is_list: bool = False) -> dict[str, Any]:
    """The schema of an object whose only field has a value of ``schema``, or a list of such values."""
    place = f"#/properties/{name}{'/items' if is_list else ''}"

    def moved(each: dict[str, Any]) -> dict[str, Any]:
        reference = each.get("$ref", "")
        is_moved = reference == "#" or (reference.startswith("#/") and not reference.startswith(DEFS))
        return each | {"$ref": place + reference[1:]} if is_moved else each

    inner = rewritten(schema, moved)
    top = {key: inner.pop(key) for key in ("$schema", "$id", "$defs") if key in inner}
    field = {"type": "array", "items": inner} if is_list else inner
    return {"type": "object", "properties": {name: field}, "required": [name], **top}


def of_field(name: str, schema: Schema, *, otherwise: Schema | None = None) -> dict[str, Any]:
    """The schema of one field of an object, as a schema of its own. It also allows the values of ``otherwise``."""
    old = f"#/properties/{name}"
    new = "#" if otherwise is None else "#/anyOf/0"

    def moved(each: dict[str, Any]) -> dict[str, Any]:
        reference = str(each.get("$ref"))
        if reference == "#":  # the object itself is no longer described
            del each["$ref"]
        elif f"{reference}/".startswith(f"{old}/"):
            each["$ref"] = new + reference.removeprefix(old)
        return each

    whole = rewritten(schema, moved)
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
        return rewritten(whole, moved)

    if not all(schemas):
        return {}
    kind = {"type": "object"} if all(each.get("type") == "object" for each in schemas) else {}
    return {**kind, "anyOf": [member(*each) for each in enumerate(schemas)]}


def _is_text(schema: Schema) -> bool:
    choices = schema.get("enum", [schema.get("const", "")])
    return schema.get("type", "string") == "string" and all(isinstance(each, str) for each in choices)
