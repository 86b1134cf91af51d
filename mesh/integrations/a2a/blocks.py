"""Converts the tool calls and content blocks of language models to and from A2A message parts.

A2A has no part for a tool call, so frameworks use data parts, in one of two styles. In "block", the data is a
``tool_use`` or ``tool_result`` block, as in AgentScope. In "adk", the metadata names the kind, as in Google's ADK.
"""

import base64
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

from gossamer.mesh.messaging.content.part import Part

ADK_TYPE = "adk_type"  # a key of the metadata
MEDIA = ("image", "audio", "video")  # kinds of blocks; any other file is a "file"


@dataclass(frozen=True, slots=True)
class ToolCall:
    """A model asks for the tool ``name`` with ``arguments``. Its ``ToolResult`` has the same ``id``."""

    id: str
    name: str
    arguments: dict[str, Any] = field(default_factory=dict)

    def to_part(self, style: Literal["block", "adk"] = "block") -> Part:
        """Return it as a data part: a ``tool_use`` block, or a ``function_call`` of Google's ADK."""
        fields = {"id": self.id, "name": self.name}
        if _is_adk(style):
            return Part(data={**fields, "args": self.arguments}, metadata={ADK_TYPE: "function_call"})
        return Part(data={"type": "tool_use", **fields, "input": self.arguments})

    @classmethod
    def from_part(cls, part: Part) -> ToolCall | None:
        """Return the call that a part has in either style, or None if it is something else."""
        match part.metadata.get(ADK_TYPE), part.data:
            case _, {"type": "tool_use", "id": str(id), "name": str(name), "input": dict(arguments)}:
                return cls(id, name, arguments)
            case "function_call", {"name": str(name), **rest}:
                given = rest.get("args") or {}
                if isinstance(given, dict):
                    return cls(str(rest.get("id") or ""), name, given)
        return None


@dataclass(frozen=True, slots=True)
class ToolResult:
    """The ``output`` of the tool ``name`` for the call ``id``. With ``is_error``, it describes a failure."""

    id: str
    name: str
    output: Any = None
    is_error: bool = False

    def to_part(self, style: Literal["block", "adk"] = "block") -> Part:
        """Return it as a data part: a ``tool_result`` block, or a ``function_response`` of Google's ADK."""
        fields: dict[str, Any] = {"id": self.id, "name": self.name}
        if _is_adk(style):
            return Part(data={**fields, "response": self._response()}, metadata={ADK_TYPE: "function_response"})
        if self.is_error:
            fields["is_error"] = True
        return Part(data={"type": "tool_result", **fields, "output": self.output})

    def _response(self) -> dict[str, Any]:
        """Return the output as an object, which is all that ADK takes."""
        if self.is_error:
            return {"error": self.output}
        return (
            self.output if isinstance(self.output, dict) and not _is_wrapped(self.output) else {"result": self.output}
        )

    @classmethod
    def from_part(cls, part: Part) -> ToolResult | None:
        """Return the result that a part has in either style, or None if it is something else."""
        match part.metadata.get(ADK_TYPE), part.data:
            case _, {"type": "tool_result", "id": str(id), "name": str(name), "output": output, **rest}:
                return cls(id, name, output, bool(rest.get("is_error")))
            case "function_response", {"name": str(name), "response": dict(response), **rest}:
                id = str(rest.get("id") or "")
                if not _is_wrapped(response):
                    return cls(id, name, response)
                (output,) = response.values()
                return cls(id, name, output, is_error="error" in response)
        return None


def _is_wrapped(response: dict[str, Any]) -> bool:
    return list(response) in (["result"], ["error"])


def _is_adk(style: str) -> bool:
    if style not in ("block", "adk"):
        raise ValueError(f'the style of a tool call must be "block" or "adk", got {style!r:.80}')
    return style == "adk"


def to_block(part: Part) -> dict[str, Any]:
    """Convert a part to a content block, such as ``{"type": "text", "text": "hello"}``. ``from_block`` undoes that.

    A tool call or result in the style "adk" becomes a block too, and loses its metadata.
    """
    tool = ToolCall.from_part(part) or ToolResult.from_part(part)
    if tool is not None and ADK_TYPE in part.metadata:
        part = tool.to_part()
    details = {name: getattr(part, name) for name in ("media_type", "filename", "metadata") if getattr(part, name)}
    if tool is not None:
        return {**part.data, **details}
    if part.text is not None:
        return {"type": "text", "text": part.text, **details}
    if part.data is not None:
        return {"type": "data", "data": part.data, **details}
    if part.raw is None:
        source = {"type": "url", "url": part.url}
    else:
        source = {"type": "base64", "data": base64.b64encode(part.raw).decode()}
    if part.media_type:
        source["media_type"] = details.pop("media_type")
    kind = part.media_type.partition("/")[0]
    return {"type": kind if kind in MEDIA else "file", "source": source, **details}


def from_block(block: Mapping[str, Any]) -> Part:
    """Convert a content block to a part. One of an unknown type becomes data. Raises ``ValueError`` for bad base64."""
    content = dict(block)
    details = {name: content.pop(name) for name in ("media_type", "filename", "metadata") if content.get(name)}
    match content:
        case {"source": {"media_type": str(media_type)}}:
            details["media_type"] = media_type
        case {"type": kind} if kind in MEDIA:
            details.setdefault("media_type", f"{kind}/*")
    match content:
        case {"type": "text", "text": str(text)}:
            return Part(text=text, **details)
        case {"type": "data", "data": data} if data is not None:
            return Part(data=data, **details)
        case {"source": {"type": "url", "url": str(url)}}:
            return Part(url=url, **details)
        case {"source": {"type": "base64", "data": str(digits)}}:
            return Part(raw=base64.b64decode(digits, validate=True), **details)
    return Part(data=content, **details)
