"""Spans: the timed pieces of work of one node, of which it keeps the latest in memory.

Each request and call makes some, so they are cheap: names and attributes are put together when a span is read.
"""

from __future__ import annotations

import asyncio
import sys
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar, Token
from random import Random
from types import TracebackType
from typing import Any, NamedTuple, Protocol, Self

from mesh.messaging.content.metadata import SAMPLED, Trace
from mesh.transport.identity import NodeId

TEXT_CHARS_MAX = 300  # of an error
FAILED_SHARE = 8  # one in this many spans may be kept longer because it failed
CANCELLED = (asyncio.CancelledError, GeneratorExit)


class Parent(NamedTuple):
    """A span that this node does not record: that of another node, or of the application."""

    trace_id: str
    span_id: str
    flags: int = SAMPLED
    state: str = ""
    task: str = ""

    @classmethod
    def parse(cls, traceparent: str, state: str = "") -> Parent | None:
        """Read the W3C headers, or what ``parent_text`` returned. None if that is invalid."""
        traceparent, _, rest = traceparent.strip().partition(" ")
        trace = Trace.parse(traceparent, state or rest)
        return trace and cls(trace.id, trace.span, trace.flags, trace.state)


class Exporter(Protocol):
    """Passes spans on while they run. Its methods do not raise or wait."""

    def begin(self, span: Span, *, is_active: bool) -> Any:
        """May set ``flags`` and ``state`` of the span. Returns what ``end`` receives."""

    def end(self, span: Span, begun: Any) -> None: ...


class Span:
    """``with span:`` times a block. Spans that begin inside it are its children.

    ``operation`` is a verb such as "request" or "step", and ``subject`` its name. ``task`` is the id of the task that
    it works for. Times are monotonic; ``end_ns`` is 0 while it is open. ``parent_id`` is "" for a root.
    """

    __slots__ = (
        "_begun", "_token", "attributes", "end_ns", "error", "flags", "operation", "parent_id", "peer", "span_id",
        "spans", "start_ns", "state", "subject", "task", "trace_id",
    )  # fmt: skip

    def __init__(
        self,
        spans: Spans,
        operation: str,
        subject: str,
        trace_id: str,
        span_id: str,
        parent_id: str,
        flags: int,
        state: str,
        task: str = "",
        peer: NodeId | None = None,
    ) -> None:
        self.spans = spans
        self.operation = operation
        self.subject = subject
        self.trace_id = trace_id
        self.span_id = span_id
        self.parent_id = parent_id
        self.flags = flags
        self.state = state
        self.task = task
        self.peer = peer
        self.start_ns = spans.mono()
        self.end_ns = 0
        self.error = ""
        self.attributes: dict[str, str | int | bool] | None = None
        self._begun: Any = None
        self._token: Token[Span | None] | None = None

    def __enter__(self) -> Self:
        spans = self.spans
        spans.latest.append(self)
        if spans.exporter is not None:
            self._begun = spans.exporter.begin(self, is_active=True)
        self._token = ACTIVE.set(self)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        spans = self.spans
        self.end_ns = spans.mono() or 1
        if error is not None:
            self.fail(error)
        if self._token is not None:
            try:
                ACTIVE.reset(self._token)
            except ValueError:
                pass  # the garbage collector closes its coroutine, in another context
            self._token = None
        if self.error:
            spans.failed.append(self)
        if self._begun is not None and spans.exporter is not None:
            spans.exporter.end(self, self._begun)
        self._begun = None

    def note(self, name: str, value: str | int | bool) -> None:
        """Set an attribute."""
        self.attributes = {**(self.attributes or {}), name: value}

    def fail(self, error: BaseException) -> None:
        """Record why it ends. A cancellation is no error."""
        if isinstance(error, CANCELLED):
            self.note("gossamer.cancelled", True)
            return
        self.error = type(error).__name__
        self.note("error.type", self.error)
        with suppress(Exception):  # an application's error may fail to become text
            self.error = f"{self.error}: {error}".removesuffix(": ")[:TEXT_CHARS_MAX]


class Sending(Span):
    """The span of a message or request on its sender. Its children are on other nodes, so it is never the active one.

    ``about`` encodes the metadata of the message under this span, and ``with`` gives the result.
    """

    __slots__ = ("about",)

    about: Callable[[str, str, int, str], bytes]

    def __enter__(self) -> bytes:  # type: ignore[override]
        spans, about = self.spans, self.about
        del self.about
        spans.latest.append(self)
        if spans.exporter is not None:
            self._begun = spans.exporter.begin(self, is_active=False)
        return about(self.trace_id, self.span_id, self.flags, self.state)


ACTIVE: ContextVar[Span | None] = ContextVar("gossamer.span", default=None)
"""The span of the handler, call, task or step that is running."""


class Spans:
    """The last ``count_max`` spans that began in one run of a node, and some older ones that failed."""

    def __init__(self, mono: Callable[[], int], now: Callable[[], int], rng: Random, count_max: int) -> None:
        self.mono, self._now, self._bits = mono, now, rng.getrandbits
        self.latest: deque[Span] = deque(maxlen=count_max)
        self.failed: deque[Span] = deque(maxlen=count_max // FAILED_SHARE)
        self.exporter: Exporter | None = None

    def wall_offset_ns(self) -> int:
        """What to add to the times of a span to get the time since 1970."""
        return self._now() - self.mono()

    def new_id(self) -> str:
        return (self._bits(64) or 1).to_bytes(8).hex()

    def current(self) -> Span | Parent | None:
        """The span that new work belongs to."""
        return ACTIVE.get() if self.exporter is None else current_parent()

    def span(self, operation: str, subject: str, parent: Span | Parent | None = None) -> Span:
        """A new span below ``parent``, or else below the current one, or else in a new trace."""
        if (parent := parent or self.current()) is None:
            ids = self._bits(192).to_bytes(24).hex()
            return Span(self, operation, subject, ids[:32], ids[32:], "", SAMPLED, "")
        return Span(
            self, operation, subject, parent.trace_id, self.new_id(), parent.span_id, parent.flags, parent.state,
            parent.task,
        )  # fmt: skip


def current_parent() -> Span | Parent | None:
    """The active span, unless the application has begun another trace with OpenTelemetry."""
    active, otel = ACTIVE.get(), sys.modules.get("opentelemetry.trace")
    if not hasattr(otel, "get_current_span"):
        return active
    found = otel.get_current_span().get_span_context()  # type: ignore[union-attr]
    if not found.is_valid or (active is not None and int(active.trace_id, 16) == found.trace_id):
        return active
    traceparent = f"00-{found.trace_id:032x}-{found.span_id:016x}-{found.trace_flags:02x}"
    return Parent.parse(traceparent, found.trace_state.to_header())


def parent_text() -> str:
    """``current_parent`` as text to store or send, or ""."""
    if (parent := current_parent()) is None:
        return ""
    return f"{Trace(parent.trace_id, parent.span_id, parent.flags)} {parent.state}".rstrip()
