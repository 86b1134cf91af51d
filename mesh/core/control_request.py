"""The base classes of what a command can ask a running node. A request is its fields and its handler."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import Annotated, Any, Literal, TypeAlias

import msgspec
from msgspec import Meta

from mesh.core.node import CoreNode
from mesh.transport.identity import NodeId

Name: TypeAlias = Annotated[str, Meta(min_length=1, max_length=256)]
Priority: TypeAlias = Literal["high", "normal", "low"]
Seconds: TypeAlias = Annotated[float, Meta(gt=0, le=86_400)]


class NotSo(Exception):
    """The request is well formed, but this node cannot fulfil it."""


class ControlRequest(msgspec.Struct, frozen=True, tag_field="do", kw_only=True):
    """A request with one answer. Its ``tag`` is its name on the wire; a class without one is a base class."""

    async def answer(self, node: CoreNode) -> Any:
        """The answer, as plain values. Raises the node's errors, and ``NotSo``."""
        raise NotImplementedError


class ControlStream(ControlRequest, frozen=True):
    """A request with any number of answers."""

    def items(self, node: CoreNode) -> AsyncGenerator[Any, None]:
        """The answers, as plain values. Nothing happens before the first step of the iteration."""
        raise NotImplementedError


def member(text: str) -> NodeId | str:
    """The id or the name of a member, as a person gave it."""
    with suppress(ValueError):
        return NodeId.parse(text)
    return text
