"""Converts values of the mesh to MCP content, and back."""

from __future__ import annotations

import base64
import json
from typing import Any

import mcp_types as types

from mesh.gateway.base.values import as_parts, to_json
from mesh.messaging.content.part import Part

WRAPPED = "result"  # a tool must return an object, so any other value is wrapped in this field


def output_schema(result: dict[str, Any], streams: bool) -> dict[str, Any] | None:
    """Convert the schema of a capability's result to that of a tool's result.

    Returns None if the result has no schema, or consists of parts, which need only the content.
    """
    if not result or result.get("title") == Part.__name__:
        return None
    if not streams and result.get("type") == "object":
        return result
    inner = {key: value for key, value in result.items() if key != "$defs"}
    if streams:
        inner = {"type": "array", "items": inner}
    parts = {"$defs": result["$defs"]} if "$defs" in result else {}
    return {"type": "object", "properties": {WRAPPED: inner}, "required": [WRAPPED], **parts}


def to_result(value: Any, schema: dict[str, Any] | None) -> types.CallToolResult:
    """Convert a return value to a tool's result: content for a model, and also data if it has a schema."""
    plain = to_json(value)
    structured = None
    if schema is not None:
        structured = (
            {WRAPPED: plain} if WRAPPED in schema.get("required", ()) and not _is_whole(plain, schema) else plain
        )
    if (parts := as_parts(value)) is not None:
        content = [to_content(each) for each in parts]
    else:
        text = plain if isinstance(plain, str) else json.dumps(plain, ensure_ascii=False)
        content = [types.TextContent(text=text)] if plain is not None else []
    return types.CallToolResult(content=content, structured_content=structured)


def _is_whole(plain: Any, schema: dict[str, Any]) -> bool:
    """Whether ``plain`` is an object that has the wrapper field itself, and so is not wrapped."""
    return isinstance(plain, dict) and {*schema["properties"]} == {*plain}


def to_content(part: Part) -> Any:
    """A part as content of a message."""
    kind, _, _ = part.media_type.partition("/")
    if part.text is not None:
        return types.TextContent(text=part.text)
    if part.raw is not None:
        data = base64.b64encode(part.raw).decode()
        if kind == "image":
            return types.ImageContent(data=data, mime_type=part.media_type)
        if kind == "audio":
            return types.AudioContent(data=data, mime_type=part.media_type)
        where = f"attachment:{part.filename or 'file'}"
        held = types.BlobResourceContents(uri=where, blob=data, mime_type=part.media_type or None)
        return types.EmbeddedResource(resource=held)
    if part.url is not None:
        name = part.filename or part.url
        return types.ResourceLink(uri=part.url, name=name, mime_type=part.media_type or None)
    return types.TextContent(text=json.dumps(to_json(part.data), ensure_ascii=False))


def from_content(content: Any) -> Part:
    """Content of a message as a part."""
    match content:
        case types.TextContent(text=text):
            return Part(text=text)
        case types.ImageContent(data=data, mime_type=kind) | types.AudioContent(data=data, mime_type=kind):
            return Part(raw=base64.b64decode(data), media_type=kind)
        case types.ResourceLink(uri=uri, name=name, mime_type=kind):
            return Part(url=str(uri), media_type=kind or "", filename="" if name == str(uri) else name)
        case types.EmbeddedResource(resource=types.TextResourceContents(text=text, uri=uri, mime_type=kind)):
            return Part(text=text, media_type=kind or "", filename=_file(uri))
        case types.EmbeddedResource(resource=types.BlobResourceContents(blob=data, uri=uri, mime_type=kind)):
            return Part(raw=base64.b64decode(data), media_type=kind or "", filename=_file(uri))
        case other:
            return Part(data=other.model_dump(mode="json", by_alias=True, exclude_none=True))


def _file(uri: Any) -> str:
    return str(uri).removeprefix("attachment:") if str(uri).startswith("attachment:") else ""


def from_result(result: types.CallToolResult, schema: dict[str, Any] | None) -> Any:
    """Convert a tool's result to a value: its data if it has a schema, else its text, else its parts."""
    if result.structured_content is not None:
        data = result.structured_content
        is_wrapped = schema is not None and {*schema.get("properties", ())} == {WRAPPED} == {*data}
        return data[WRAPPED] if is_wrapped else data
    parts = [from_content(each) for each in result.content]
    if all(each.text is not None for each in parts):
        return "\n".join(each.text or "" for each in parts)
    return parts
