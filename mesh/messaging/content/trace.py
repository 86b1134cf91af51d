"""The trace context of outgoing messages, and the spans of senders and handlers."""

from random import Random
from typing import Any, Protocol

from gossamer.mesh.messaging.content.metadata import NOTHING, Context, Envelope, Trace, check_key
from gossamer.mesh.messaging.content.received import Forwarded, handling, key_scope
from gossamer.mesh.messaging.content.spans import ACTIVE, Parent, Sending, Span, Spans
from gossamer.transport.identity import NodeId


class Arrived(Protocol):
    """A received message or request. Pass it as ``cause`` to continue its trace."""

    @property
    def sender(self) -> NodeId: ...

    @property
    def context(self) -> Context: ...


type Cause = Arrived | Trace | str | None


class TraceContexts:
    """Creates the metadata of outgoing calls. ``rng`` draws the ids of traces and spans."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng

    def of(self, cause: Cause, key: str = "", envelope: Envelope | None = None) -> Context:
        """Return metadata that continues the trace of ``cause``, or of the running handler, or else begins a new trace.
        Raises ``ChainTooLong``, and ``ValueError`` for an invalid key."""
        if cause is None and handling.get() is None and key == "":
            return Context(Trace.begin(self._rng), envelope=envelope)
        context = self._context(cause)
        trace = context.trace or Trace.begin(self._rng)
        # A handler inherits the variables of a local caller, but its keys are those of its node.
        scope = key_scope.get() if key and handling.get() is None else None
        return Context(trace, context.on_behalf_of, check_key(key), context.more, envelope=envelope, scope=scope)

    def of_topic(self, cause: Cause) -> Context:
        """Like ``of``, but begin no new trace: its 25 bytes would be a large part of a small published message."""
        return NOTHING if cause is None and handling.get() is None else self._context(cause)

    def _context(self, cause: Any) -> Context:
        if isinstance(cause, str | Trace):
            trace = Trace.parse(cause) if isinstance(cause, str) else cause.checked()
            return NOTHING if trace is None else Context(trace.follow(self._rng))
        if isinstance(cause, Forwarded):
            trace = cause.context.trace
            return Context(trace and trace.follow(self._rng), via=cause.via)
        arrived = handling.get() if cause is None else cause
        return NOTHING if arrived is None else arrived.context.handed_on(arrived.sender, self._rng)


def sender_span(
    spans: Spans, kind: str, name: str, peer: NodeId | None, context: Context, cause: Cause
) -> Sending | None:
    """Return the span of an outgoing call, as a child of its ``cause`` or else of the current span.

    Returns None if the call is not sampled. A call whose ``cause`` is a ``Trace`` or a ``traceparent`` is always
    sampled.
    """
    is_named = cause is not None and isinstance(cause, str | Trace)
    if (trace := context.trace) is None or not (is_named or spans.wants_call()):
        return None
    parent = spans.current()
    if cause is not None and (parent is None or parent.trace_id != trace.id or is_named):
        given = cause if isinstance(cause, str | Trace) else cause.context.trace
        parent = Parent.parse(str(given), trace.state)
    if parent is None:
        span = Sending(spans, kind, name, trace.id, trace.span, "", "", peer, trace.flags, trace.state)
    else:
        span = Sending(
            spans, kind, name, parent.trace_id, trace.span, parent.span_id, parent.task, peer,
            parent.flags, parent.state,
        )  # fmt: skip
    span.context = context
    return span


def handler_span(spans: Spans, name: str, received: Arrived) -> Span | None:
    """The span of a handler of the request ``name``, or of a message. None if its sender has recorded none."""
    if not received.context.is_recorded and spans.exporter is None:
        if ACTIVE.get() is not None:  # the handler's task has inherited the span in which its link was opened
            ACTIVE.set(None)
        return None
    operation = "handle" if name else "receive"
    id = spans.new_id()
    trace = received.context.trace
    if trace is None:
        return Span(spans, operation, name, spans.new_id() + id, id, "", "", received.sender)
    return Span(spans, operation, name, trace.id, id, trace.span, "", received.sender, trace.flags, trace.state)
