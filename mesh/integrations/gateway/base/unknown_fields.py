"""Refuses arguments with a field that their type lacks.

A function ignores such a field in a structure, since a member that calls it may be newer. A gateway's client is not
newer, and a language model has guessed: without its misspelled ``dry_run``, a function would really run.
The check reads the schema, so that it precedes the submission of a task, and holds for providers of any version.
"""

from collections.abc import Mapping
from typing import Any

from gossamer.crdt.typed.argument_schema import PARAMETER
from gossamer.crdt.typed.schema import KEYS
from gossamer.crdt.typed.schema_reader import (
    ANY_KIND,
    Schema,
    choices_of,
    item_options,
    kind_of,
    kinds_of,
    options_of,
    rewritten,
)
from gossamer.mesh.integrations.gateway.base.values import NoParameter


def closed(schema: Schema) -> dict[str, Any]:
    """Return ``schema`` for clients, with ``additionalProperties: false`` wherever unknown fields are refused."""

    def close(part: dict[str, Any]) -> dict[str, Any]:
        shown = {keyword: value for keyword, value in part.items() if keyword not in (KEYS, PARAMETER)}
        return shown | {"additionalProperties": False} if _is_closed(part) else shown

    found: dict[str, Any] = rewritten(schema, close)
    return found


def refuse_unknown_fields(arguments: Any, schema: Schema) -> None:
    """Raise ``NoParameter`` if ``arguments`` have a field, at any depth, that the function's ``schema`` lacks."""
    if isinstance(arguments, dict) and arguments.keys() == {schema.get(PARAMETER)}:
        (arguments,) = arguments.values()
    if refusal := _Search(schema).in_value(arguments, options_of(schema, schema), "$"):
        raise NoParameter(refusal)


def _is_closed(option: Schema) -> bool:
    is_class = option.get("type") == "object" and isinstance(option.get("properties"), Mapping)
    return is_class and option.get("additionalProperties", False) is False and "patternProperties" not in option


class _Search:
    """Looks for an unknown field in one value. Its methods return the text of the refusal, or ""."""

    def __init__(self, root: Schema) -> None:
        self._root = root
        # By the ids of a value and an option. Without it, nested unions would take exponential time.
        self._results: dict[tuple[int, int], str] = {}

    def in_value(self, value: Any, options: list[Schema], path: str) -> str:
        """A value of a union needs one member that could be its type, and has all of its fields."""
        if not isinstance(value, dict | list):
            return ""
        if not all(options):  # one allows any value
            return ""
        options = [option for option in options if kind_of(value) in (kinds_of(option) or ANY_KIND)]
        if len(options) > 1 and isinstance(value, dict):
            options = [option for option in options if self._could_be(value, option)] or options
        refusals = []
        for option in options:
            pair = id(value), id(option)
            if pair not in self._results:
                search = self._in_object if isinstance(value, dict) else self._in_list
                self._results[pair] = search(value, option, path)
            refusals.append(self._results[pair])
        return refusals[0] if refusals and all(refusals) else ""

    def _in_object(self, value: Any, option: Schema, path: str) -> str:
        properties = option.get("properties", {})
        aliases = option.get(KEYS, {})
        for key, field in value.items():
            if key not in properties and key not in aliases and _is_closed(option):
                names = ", ".join(properties) or "none"
                return f"Object contains unknown field `{key!s:.80}` - at `{path:.200}`; its fields are: {names}"
            schema = properties.get(aliases.get(key, key), option.get("additionalProperties"))
            if refusal := self.in_value(field, options_of(schema, self._root), f"{path}.{key}"):
                return refusal
        return ""

    def _in_list(self, value: Any, option: Schema, path: str) -> str:
        for at, item in enumerate(value):
            if isinstance(item, dict | list) and (
                refusal := self.in_value(item, item_options([option], at, self._root), f"{path}[{at}]")
            ):
                return refusal
        return ""

    def _could_be(self, value: dict[Any, Any], option: Schema) -> bool:
        """Whether ``value`` has the required fields of a union's member, with the right tags and kinds."""
        aliases = option.get(KEYS, {})
        fields = {aliases.get(key, key): field for key, field in value.items()}
        properties = option.get("properties", {})
        return fields.keys() >= {*option.get("required", ())} and all(
            any(_could_fit(fields[key], wanted) for wanted in options_of(properties[key], self._root))
            for key in fields.keys() & properties.keys()
        )


def _could_fit(value: Any, option: Schema) -> bool:
    if (choices := choices_of(option)) is not None:
        return value in choices
    kinds = {"integer", "number"} if kind_of(value) in ("integer", "number") else {kind_of(value)}
    return not kinds.isdisjoint(kinds_of(option) or ANY_KIND)
