"""Reads what an imported MCP server sends: the pages of its tools, and lines that the SDK cannot read."""

import json
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import islice
from typing import Any

import mcp_types as types
from mcp import MCPError
from mcp_types.methods import validate_server_result
from pydantic import ValidationError

from gossamer.mesh.integrations.gateway.backends.imported import Failure

PAGES_MAX = 1000  # per list of tools; a server with more is refused
BRACES_MAX = 32  # places in an unreadable line at which a reply is looked for
REPLY_ID = re.compile(r'"jsonrpc"\s*:\s*"2\.0"\s*,\s*"id"\s*:\s*(\d{1,18})\s*(?:}|,\s*"(?:result|error)")')


async def all_tools(fetch: Callable[[str | None], Awaitable[types.ListToolsResult]]) -> list[types.Tool]:
    """Return the tools of all pages. ``fetch`` returns the page at a cursor.

    An empty cursor is valid, but many servers mean the end by it. They refuse it, or begin the list again.
    """
    found: list[types.Tool] = []
    cursor = None
    for _ in range(PAGES_MAX):
        try:
            page = await fetch(cursor)
        except MCPError as failed:
            if cursor == "" and failed.code != types.CONNECTION_CLOSED:
                return found
            raise
        if cursor == "" and {each.name for each in page.tools} <= {each.name for each in found}:
            return found
        found += page.tools
        if (cursor := page.next_cursor) is None:
            return found
    raise Failure(f"the server's list of tools has more than {PAGES_MAX} pages")


def valid_tools(page: dict[str, Any], version: str) -> tuple[list[Any], list[str]]:
    """Return the tools of a page that the SDK accepts, and why it refuses the others. One would spoil the page."""
    valid = []
    refusals = []
    for tool in map(_with_input_type, page["tools"]):
        try:
            validate_server_result("tools/list", version, {**page, "tools": [tool]})
        except ValidationError as refused:
            if errors := [each for each in refused.errors() if each["loc"][:1] == ("tools",)]:
                name = tool.get("name") if isinstance(tool, dict) else tool
                place = ".".join(map(str, errors[0]["loc"][2:]))
                refusals.append(f"the tool {name!r:.100} is left out: {place:.100}: {errors[0]['msg']:.200}")
                continue
        valid.append(tool)
    return valid, refusals


def _with_input_type(tool: Any) -> Any:
    """Arguments are always an object, which servers often omit for a tool that has none."""
    if isinstance(tool, dict) and isinstance(schema := tool.get("inputSchema") or {}, dict):
        return tool | {"inputSchema": {"type": "object", **schema}}
    return tool


def reply_in(unreadable: Exception) -> types.JSONRPCResponse | types.JSONRPCError | None:
    """Return the reply in a line that the SDK has refused, or an error for the request that it was meant to answer.

    Returns None for any other output. The SDK logs that.
    """
    if not isinstance(unreadable, ValidationError):
        return None
    for error in unreadable.errors():
        if error["type"] == "json_invalid" and isinstance(error["input"], str):
            return _reply_in_text(error["input"])
        if error["type"] == "missing" and len(error["loc"]) == 2:  # its input is the whole message
            return _as_reply(error["input"])
    return None


def _reply_in_text(line: str) -> types.JSONRPCResponse | types.JSONRPCError | None:
    for brace in islice(re.finditer("{", line), BRACES_MAX):
        with suppress(ValueError, RecursionError):
            if reply := _as_reply(json.JSONDecoder().raw_decode(line, brace.start())[0]):
                return reply
    found = REPLY_ID.search(line) if line.startswith("{") else None  # else it may be a log with a shortened reply
    return invalid_reply(int(found[1]), line) if found else None


def _as_reply(message: Any) -> types.JSONRPCResponse | types.JSONRPCError | None:
    if not isinstance(message, dict) or "jsonrpc" not in message or "method" in message:
        return None
    id = message.get("id")
    text = json.dumps(message)
    if type(id) not in (int, str):
        if message.keys().isdisjoint(("result", "error")):
            return None
        id = None
        text = json.dumps(message | {"id": None})
    with suppress(ValidationError):
        return (types.JSONRPCError if message.get("error") else types.JSONRPCResponse).model_validate_json(text)
    return invalid_reply(id, text)


def invalid_reply(id: int | str | None, text: str) -> types.JSONRPCError:
    error = types.ErrorData(code=types.PARSE_ERROR, message=f"the server's reply is not valid MCP: {text!r:.300}")
    return types.JSONRPCError(jsonrpc="2.0", id=id, error=error)
