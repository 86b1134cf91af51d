"""Exports the spans of a node to OpenTelemetry, with the same ids."""

from collections.abc import Callable
from contextlib import suppress
from contextvars import Token
from copy import copy
from typing import Any

from opentelemetry import context as otel_context
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.id_generator import IdGenerator

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.span_tree import STATE
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.observe.tracing.reports import attributes_of, kind_of
from gossamer.mesh.messaging.content.spans import ACTIVE, Span, name_of, valid

log = escaping_logger("gossamer.traces")


class _GivenIds(IdGenerator):
    """An id generator that returns the preset ids of the span that is about to start."""

    trace_id = span_id = 0

    def generate_trace_id(self) -> int:
        return self.trace_id

    def generate_span_id(self) -> int:
        return self.span_id


class Export:
    """Passes the spans of one node to ``provider``, whose sampler and processors decide the rest."""

    def __init__(self, context: Context, provider: Any, close: Callable[[], None] = lambda: None) -> None:
        self._context = context
        self.close = close
        self._tracer = copy(provider.get_tracer("gossamer"))  # the provider gives all nodes the same one
        self._ids = self._tracer.id_generator = _GivenIds()
        self._node = {"gossamer.node": context.node.name}
        self._has_warned = False

    def begin(self, span: Span, *, is_active: bool) -> Any:
        try:
            self._ids.trace_id = int(span.trace_id, 16)
            self._ids.span_id = int(span.span_id, 16)
            offset_ns = span.spans.wall_offset_ns()
            live = self._tracer.start_span(
                name_of(span.operation, span.subject),
                self._parent_of(span),
                trace.SpanKind[kind_of(span).upper()],
                self._node,
                start_time=span.start_ns + offset_ns,
            )
            span.flags = int(live.get_span_context().trace_flags.sampled)
            return live, offset_ns, otel_context.attach(trace.set_span_in_context(live)) if is_active else None
        except Exception:  # noqa: BLE001 - samplers and processors of the application raise anything
            self._warn()
            return None

    def end(self, span: Span, begun: tuple[Any, int, Token[Any] | None]) -> None:
        live, offset_ns, token = begun
        if token is not None:
            with suppress(ValueError):  # ``detach`` would log it: the garbage collector ends the span
                token.var.reset(token)
        if not live.is_recording() or (span.operation == "task" and STATE not in (span.attributes or ())):
            return  # a task that has not ended continues elsewhere, in the same span
        try:
            live.set_attributes(attributes_of(span, self._context))
            if span.error:
                live.set_status(trace.Status(trace.StatusCode.ERROR, valid(span.error)))
            live.end(span.end_ns + offset_ns)
        except Exception:  # noqa: BLE001 - as above
            self._warn()

    def _parent_of(self, span: Span) -> Any:
        """The context with the parent. Inside of a node's span, the application may have begun one of its own."""
        active = ACTIVE.get()
        current = trace.get_current_span().get_span_context()
        is_local = active is not None and active.span_id == span.parent_id
        if current.trace_id == self._ids.trace_id and (is_local or f"{current.span_id:016x}" == span.parent_id):
            return None
        parent = trace.INVALID_SPAN_CONTEXT
        if span.parent_id:
            state = trace.TraceState.from_header([span.state]) if span.state else None
            parent = trace.SpanContext(
                self._ids.trace_id,
                int(span.between_id or span.parent_id, 16),
                True,
                trace.TraceFlags(span.flags),
                state,
            )
        return trace.set_span_in_context(trace.NonRecordingSpan(parent))

    def _warn(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            log.warning("OpenTelemetry raised an error, and a span is lost; further ones are not logged", exc_info=True)


def open_export(context: Context, *, is_configured: bool) -> Export | None:
    """An export to the application's provider; or else, if ``is_configured``, to where the variables point."""
    if isinstance(provider := trace.get_tracer_provider(), TracerProvider):
        return Export(context, provider)
    if not is_configured:
        return None
    from gossamer.mesh.extensions.observe.tracing.pipeline import Pipeline

    pipeline = Pipeline(str(context.id))
    return Export(context, pipeline.provider, pipeline.close)
