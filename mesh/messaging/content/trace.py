"""Creates trace context for outgoing messages: a new trace, or the one of the running handler."""

from __future__ import annotations

from random import Random
from typing import Any, Protocol, TypeAlias

from mesh.messaging.content.metadata import NOTHING, Context, Trace, check_key
from mesh.messaging.content.received import handling
from mesh.transport.identity import NodeId


class Arrived(Protocol):
    """A received message or request. Pass it as ``cause`` to continue its trace."""

    @property
    def sender(self) -> NodeId: ...

    @property
    def context(self) -> Context: ...


Cause: TypeAlias = Arrived | Trace | str | None


class TraceContexts:
    """Makes what travels beside each call. ``rng`` draws the ids of traces and spans."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng

    def of(self, cause: Cause, key: str = "") -> Context:
        """The context of a call that follows from ``cause``, or from what is handled here and now; without
        either a new trace begins. Raises ``ChainTooLong``, and ``ValueError`` for a key."""
        context = self._context(cause)
        trace = context.trace or Trace.begin(self._rng)
        return Context(trace, context.on_behalf_of, check_key(key), context.more)

    def of_topic(self, cause: Cause) -> Context:
        """The same for a message to many: nothing where it follows from nothing, since 25 bytes are much there."""
        return NOTHING if cause is None and handling.get() is None else self._context(cause)

    def _context(self, cause: Any) -> Context:
        if isinstance(cause, str | Trace):
            trace = Trace.parse(cause) if isinstance(cause, str) else cause.checked()
            return NOTHING if trace is None else Context(trace.follow(self._rng))
        arrived = handling.get() if cause is None else cause
        return NOTHING if arrived is None else arrived.context.handed_on(arrived.sender, self._rng)
