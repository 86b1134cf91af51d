"""Reads JSON schemas: references, unions, fields and items.

A schema may come from a peer, a stored task or an imported server. So it may be malformed, or refer to itself.
"""

from collections.abc import Callable, Iterable, Mapping
from types import NoneType
from typing import Any, TypeAlias
from urllib.parse import unquote

Schema: TypeAlias = Mapping[str, Any]

DEFS = "#/$defs/"
_BY_NAME = frozenset({"$defs", "definitions", "properties", "patternProperties", "dependentSchemas"})
_BELOW = frozenset({
    "additionalItems", "additionalProperties", "allOf", "anyOf", "contains", "else", "if", "items", "not", "oneOf",
    "prefixItems", "propertyNames", "then", "unevaluatedItems", "unevaluatedProperties",
})  # fmt: skip
_CONSTRAINING = frozenset({"type", "enum", "const", "allOf", "properties"})
_KINDS = {NoneType: "null", bool: "boolean", int: "integer", float: "number", list: "array", dict: "object"}

PARAMETERS = "Arguments"  # the title of a function's parameters; a single model has its own name there
ANY_KIND = frozenset({*_KINDS.values(), "string"})
OPTIONS_MAX = 1000  # parts of a schema that are read for one value; a guess, far above any real union


def options_of(schema: Any, root: Any) -> list[Schema]:
    """The members of a union, or else the schema itself, with references followed.

    A schema that is False or absent has none. One that cannot be read is ``{}``, which allows everything.
    """
    if schema is None or schema is False:
        return []
    options: list[Schema] = []
    pending = [schema]
    seen = set()
    for part in pending:
        if len(pending) > OPTIONS_MAX:
            return [{}]
        if part is False or id(part) in seen:
            continue
        seen.add(id(part))
        match part:
            case {"$ref": reference}:
                pending.append(target_of(reference, root))
            case {"anyOf": [*members]} | {"oneOf": [*members]} if members:
                pending += members
            case {"allOf": [only]} if "type" not in part and "properties" not in part:
                pending.append(only)  # how older drafts add a description to a reference
            case _:
                options.append(part if isinstance(part, Mapping) else {})
    return options


def target_of(reference: Any, root: Any) -> Any:
    """What a JSON pointer leads to (RFC 6901), or None. Nothing is fetched."""
    first, *steps = unquote(str(reference)).split("/")
    found: Any = root if first == "#" else None
    for step in steps:
        if isinstance(found, list):
            found = {str(at): member for at, member in enumerate(found)}
        found = found.get(step.replace("~1", "/").replace("~0", "~")) if isinstance(found, Mapping) else None
    return found


def kind_of(value: Any) -> str:
    """The JSON type of a plain value."""
    return next((kind for cls, kind in _KINDS.items() if isinstance(value, cls)), "string")


def choices_of(option: Schema) -> list[Any] | None:
    """The values of an enumeration; None for any other option."""
    if "const" in option:
        return [option["const"]]
    choices = option.get("enum")
    return choices if isinstance(choices, list) else None


def kinds_of(option: Schema) -> frozenset[str]:
    """The JSON types that an option names, or else that its choices have. Empty if it leaves the type open."""
    named = option.get("type")
    kinds = frozenset(kind for kind in (named if isinstance(named, list) else [named]) if isinstance(kind, str))
    return kinds or frozenset(map(kind_of, choices_of(option) or ()))


def is_binary(option: Schema) -> bool:
    """Whether it stands for bytes, as msgspec or pydantic describe them."""
    return option.get("contentEncoding") == "base64" or option.get("format") == "binary"


def is_untyped(schema: Schema) -> bool:
    """Whether an option allows any value."""
    return _CONSTRAINING.isdisjoint(schema)


def takes(schema: Any, kind: str, root: Schema) -> bool:
    """Whether a schema accepts some values of this JSON type."""
    kinds = (option.get("type", kind) for option in options_of(schema, root))
    return any(kind in named if isinstance(named, list) else kind == named for named in kinds)


def field_options(options: Iterable[Schema], key: Any, root: Any) -> list[Schema]:
    """What the field ``key`` of an object may be. A class that lacks the field would ignore it, and does not count."""
    found = []
    for option in options:
        properties = option.get("properties")
        if isinstance(properties, Mapping):
            field = properties.get(key, option.get("additionalProperties"))
        else:
            field = option.get("additionalProperties", "object" in (kinds_of(option) or ANY_KIND))
        found += options_of(field, root)
    return found


def item_options(options: Iterable[Schema], at: int, root: Any) -> list[Schema]:
    """What the item ``at`` of a list or a tuple may be."""
    found = []
    for option in options:
        if "array" in (kinds_of(option) or ANY_KIND):
            first = option.get("prefixItems")
            item = first[at] if isinstance(first, list) and at < len(first) else option.get("items", True)
            found += options_of(item, root)
    return found


def items_of(schema: Any, root: Schema) -> list[Schema]:
    """What the items may be, if a value of this schema is a list."""
    lists = [option for option in options_of(schema, root) if option.get("type") == "array" or is_untyped(option)]
    items = [item for array in lists for item in array.get("prefixItems") or [array.get("items", True)]]
    return [option for item in items for option in options_of(item, root)]


def rewritten(schema: Any, rewrite: Callable[[dict[str, Any]], dict[str, Any]]) -> Any:
    """A copy with ``rewrite`` applied to each schema in it, but not to defaults, examples or names of fields."""
    if isinstance(schema, list | tuple):
        return [rewritten(member, rewrite) for member in schema]
    if not isinstance(schema, Mapping):
        return schema
    found = dict(schema)
    for keyword, below in schema.items():
        if keyword in _BY_NAME and isinstance(below, Mapping):
            found[keyword] = {name: rewritten(part, rewrite) for name, part in below.items()}
        elif keyword in _BELOW:
            found[keyword] = rewritten(below, rewrite)
    return rewrite(found)


def parts_of(schema: Schema) -> list[Schema]:
    """All schemas in ``schema``, and last the whole."""
    parts: list[Schema] = []

    def collect(part: dict[str, Any]) -> dict[str, Any]:
        parts.append(part)
        return part

    rewritten(schema, collect)
    return parts


def definitions_of(schema: Schema) -> dict[Any, Any]:
    """Return all definitions that the references in ``schema`` may name.

    A schema in a task of format 2 nests the definitions of a model, and lacks that of a recursive type at the top.
    """
    top = {keyword: below for keyword, below in schema.items() if keyword != "$defs"}
    definitions = {schema.get("title"): top}
    for part in parts_of(schema):
        definitions |= part.get("$defs", {})
    return definitions
