"""Shortens the tool list of an external MCP or A2A server until it fits the size limits of the agent directory."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import msgspec

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.extensions.agents.records import (
    CAPABILITIES_MAX,
    DESCRIPTION_CHARS_MAX,
    TITLE_CHARS_MAX,
    WORD_CHARS_MAX,
)

SHORT_CHARS_MAX = 200  # length of a description in a list that would not fit otherwise
DEPTH_MAX = 28  # nesting depth of a schema: a shared value has 32 levels, of which the directory takes 4
FIELDS_BYTES = 2 * WORD_CHARS_MAX  # what the directory stores with a tool, besides its own texts and schemas
VALUES = ("const", "default", "enum", "examples")  # keywords whose values are no schemas

log = escaping_logger("gossamer.gateway")


class TooManyTools(ValueError):
    """The tools of a server do not fit into the directory of agents. None of them was imported."""

    def __init__(self, where: str, count: int, bytes_free: int) -> None:
        super().__init__(
            f"the {count} tools of {where} do not fit into the directory: an agent has at most {CAPABILITIES_MAX}, and "
            f"this node has {bytes_free} bytes left for them. Choose some with tools=[…], or import on another node"
        )


@dataclass(frozen=True, slots=True)
class Tool:
    """A function of a server. ``arguments`` and ``result`` are JSON schemas. ``source`` is the server's own record."""

    name: str
    description: str = ""
    arguments: dict[str, Any] = field(default_factory=dict)
    result: dict[str, Any] = field(default_factory=dict)
    tags: tuple[str, ...] = ()
    idempotent: bool = False
    title: str = ""
    hints: dict[str, bool] = field(default_factory=dict)
    source: Any = None


def fitting(where: str, tools: Sequence[Tool], bytes_free: int) -> list[Tool]:
    """Return ``tools`` so that they take at most ``bytes_free``, if need be with less text. Raises ``TooManyTools``."""
    if len(tools) <= CAPABILITIES_MAX:
        whole = [_fit(each, DESCRIPTION_CHARS_MAX, has_texts=True) for each in tools]
        if _size(whole) <= bytes_free:
            return whole
        short = [_fit(each, SHORT_CHARS_MAX, has_texts=False) for each in tools]
        if _size(short) <= bytes_free:
            log.warning(
                "the %d tools of %s are listed with short descriptions, since the directory has no space for more. "
                "Choose fewer with tools=[…]", len(tools), where,
            )  # fmt: skip
            return short
    raise TooManyTools(where, len(tools), max(0, bytes_free))


def _fit(tool: Tool, chars_max: int, *, has_texts: bool) -> Tool:
    arguments, result = (_storable(each, DEPTH_MAX, has_texts) for each in (tool.arguments, tool.result))
    description = tool.description[:chars_max]
    title = tool.title[:TITLE_CHARS_MAX]
    return replace(tool, description=description, title=title, arguments=arguments, result=result)


def _storable(schema: Any, depth: int, has_texts: bool) -> Any:
    """Return ``schema`` as a shared value: what is nested too deeply is empty, and a huge integer is a float."""
    if isinstance(schema, dict):
        return {
            key: _storable(each, depth - 1, has_texts or key in VALUES)
            for key, each in schema.items()
            if depth > 1 and (has_texts or key != "description" or not isinstance(each, str))
        }
    if isinstance(schema, list):
        return [_storable(each, depth - 1, has_texts) for each in schema if depth > 1]
    if isinstance(schema, int) and abs(schema) >= 1 << 63:
        return float(max(-1e308, min(schema, 1e308)))
    return schema


def _size(tools: Sequence[Tool]) -> int:
    listed = [
        (each.name, each.description, each.arguments, each.result, each.tags, each.title, each.hints) for each in tools
    ]
    return len(msgspec.msgpack.encode(listed)) + FIELDS_BYTES * len(tools)
