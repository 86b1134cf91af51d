"""``Message`` and ``Request``, as handlers receive them."""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Literal

from gossamer.mesh.base.own_loop import running_task
from gossamer.mesh.messaging.content.metadata import NOTHING, Context, Envelope, KeyScope, Trace, WithMetadata
from gossamer.mesh.trust.principal import Principal
from gossamer.transport.identity import NodeId, fingerprint


class HandlerInput(WithMetadata):
    """The base of the messages and requests that handlers receive."""

    __slots__ = ()

    @property
    def key(self) -> str:
        """The idempotency key of the sender, or ""."""
        return self.context.key


@dataclass(frozen=True, slots=True)
class Message[T](HandlerInput):
    """A message from ``node.send`` or ``node.broadcast``. Annotate ``Message[Order]`` to get an ``Order`` as body.

    Only durable messages have an ``id``. It stays the same when the message is delivered again. That happens until a
    handler has succeeded, and if this node crashes before it has recorded the success.

    ``caller`` has the name and the role of the sender in a mesh with invitations.
    """

    body: T
    sender: NodeId
    id: str = ""
    context: Context = NOTHING
    caller: Principal | None = None

    @property
    def time(self) -> datetime | None:
        """When it was sent, by the sender's clock, in UTC. None for a durable message from before format 4."""
        envelope = self._envelope()
        return None if envelope is None else datetime.fromtimestamp(envelope.at_ms / 1000, UTC)

    @property
    def ttl(self) -> float | None:
        """The ``ttl`` with which it was sent, in seconds, or None."""
        envelope = self._envelope()
        return None if envelope is None else envelope.ttl_s

    @property
    def priority(self) -> Literal["high", "normal", "low"]:
        """The ``priority`` with which it was sent."""
        envelope = self._envelope()
        return "normal" if envelope is None else envelope.priority

    def _envelope(self) -> Envelope | None:
        envelope = self.context.envelope
        return envelope if envelope is not None and self.sender.startswith(envelope.sender) else None


@dataclass(frozen=True, slots=True)
class Request[T](HandlerInput):
    """A request from ``node.request`` or ``node.stream``.

    ``deadline`` is the event loop time at which it times out, as ``asyncio.timeout_at`` expects it. It is infinite for
    a stream. Annotate ``Request[AsyncIterator[Order]]`` to read a streamed body with
    ``async for order in request.body``.

    ``caller`` has the name and the role of the sender in a mesh with invitations.
    """

    body: T
    sender: NodeId
    deadline: float
    context: Context = NOTHING
    caller: Principal | None = None


handling: ContextVar[Message[Any] | Request[Any] | None] = ContextVar("gossamer.handling", default=None)
"""The message or request that the running handler has received."""

at_work: ContextVar[asyncio.Task[Any] | None] = ContextVar("gossamer.at_work", default=None)
"""The task of the running handler. Tasks that the handler creates inherit this value."""

key_scope: ContextVar[KeyScope | None] = ContextVar("gossamer.key_scope", default=None)
"""The task or client for which the running code makes its calls."""

type Follower = Callable[[NodeId], AbstractAsyncContextManager[str]]
follower: ContextVar[Follower | None] = ContextVar("gossamer.follower", default=None)
"""Encloses each request of the running step of a task. It gets the receiver, and gives ``Context.task``."""


def enter_key_scope(caller: bytes, namespace: str = "default", *, is_task: bool = False) -> None:
    """Let the keyed calls of the current context count as those of ``caller``, whichever node sends them."""
    key_scope.set(KeyScope(fingerprint(caller), namespace, is_task))
    handling.set(None)  # the context may be a copy of a handler's


def is_handling_once() -> bool:
    """Whether the caller is the handler of a durable or keyed message or request, whose success will be recorded."""
    received = handling.get()
    if received is None or at_work.get() is not running_task():
        return False
    return bool(received.key or (isinstance(received, Message) and received.id))


@dataclass(frozen=True, slots=True)
class Forwarded:
    """The ``cause`` of a message that the node ``sender`` has received from a broker, with these headers."""

    sender: NodeId
    traceparent: str
    tracestate: str
    via: str

    @property
    def context(self) -> Context:
        return Context(Trace.parse(self.traceparent, self.tracestate), via=self.via)


@dataclass(frozen=True, slots=True)
class Declined:
    """The result of a handler that has done nothing. The caller gets ``answer``, which is not stored under a key."""

    answer: Any


@dataclass(slots=True)
class Encoded:
    """A body or an answer for which ``encode_value`` was called already."""

    raw: bytes
