"""The base classes of the requests that commands and clients send to a running node.

One class defines both the fields of a request and the method that answers it on the node. Clients import some of
the modules with requests, so those import the parts of a node only for type checkers.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Literal, TypeAlias

import msgspec
from msgspec import Meta

from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.trust.policy import Need
from gossamer.mesh.trust.statements import Role
from gossamer.transport.identity import NodeId

if TYPE_CHECKING:
    from gossamer.mesh.core.node import CoreNode

Limit: TypeAlias = Annotated[int, Meta(ge=1, le=1000)]  # rows in one answer
Name: TypeAlias = Annotated[str, Meta(min_length=1, max_length=256)]
Priority: TypeAlias = Literal["high", "normal", "low"]
Seconds: TypeAlias = Annotated[float, Meta(gt=0, le=86_400)]


class NotSo(Exception):
    """The request is well formed, but this node cannot fulfil it."""


class NoSuchRequest(ValueError):
    """This node has no request with that tag."""


class ControlRequest(msgspec.Struct, frozen=True, tag_field="do", kw_only=True):
    """A request with one answer. Its ``tag`` is its name on the wire; a class without one is a base class.

    Each request declares what is allowed. By default nothing is:

    - ``for_clients``: a client on another machine may ask it. It must not use this machine's files, or write under
      this node's key, except to a table that the client may write.
    - ``right``: what a client or a caller of the page needs. Override ``need`` if that depends on the fields.
    - ``repeatable``: if its member fails, a client may send it unchanged to another one. A stream starts again.
    - ``delays_stop``: a node that stops lets it finish.
    - ``delays_takeover``: it is long but ends by itself, so the host of a shared directory finishes it for a command.
    """

    for_clients: ClassVar[bool] = False
    right: ClassVar[Role | Need] = "admin"
    repeatable: ClassVar[bool] = False
    delays_stop: ClassVar[bool] = False
    delays_takeover: ClassVar[bool] = False

    async def need(self, node: CoreNode) -> Need:
        """The right that the caller needs."""
        if isinstance(self.right, Need):
            return self.right
        return Need(None, f"send the request {self.__struct_config__.tag!r}", role=self.right)

    async def answer(self, node: CoreNode) -> Any:
        """The answer, as plain values. Raises the node's errors, and ``NotSo``."""
        raise NotImplementedError


class ControlQuery(ControlRequest, frozen=True):
    """A request that changes nothing, and that any reader may send to any member."""

    for_clients = True
    right = "reader"
    repeatable = True


class DangerousRequest(ControlRequest, frozen=True):
    """A request that destroys data or overrides a safeguard. A command sends it with ``ask_dangerous``."""

    async def danger(self, node: CoreNode) -> Danger | None:
        """What ``answer`` would pass to ``Dangers.begin``, or None if it would do nothing. This changes nothing."""
        raise NotImplementedError


class ControlStream(ControlRequest, frozen=True):
    """A request with any number of answers."""

    def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        """The answers, as plain values. Nothing happens before the first step of the iteration."""
        raise NotImplementedError

    def items_in_session(self, node: CoreNode, since_upload_s: Callable[[], float]) -> AsyncGenerator[Any]:
        """Like ``items``, for a stream that has to know whether its client is busy sending another request."""
        return self.items(node)


class ControlUpload(ControlRequest, frozen=True):
    """A request after which the client sends any number of items, and then gets one answer."""

    async def receive(self, node: CoreNode, items: AsyncIterator[Any]) -> Any:
        """The answer, as plain values."""
        raise NotImplementedError


class ControlExchange(ControlRequest, frozen=True):
    """Like ``ControlUpload``, with any number of answers after the last item, such as reports of progress."""

    def answers(self, node: CoreNode, items: AsyncIterator[Any]) -> AsyncGenerator[Any]:
        """The answers, as plain values. It reads all items before the first one."""
        raise NotImplementedError


def member(text: str) -> NodeId | str:
    """Parse the id or the name of a member, as the user typed it."""
    with suppress(ValueError):
        return NodeId.parse(text)
    return text
