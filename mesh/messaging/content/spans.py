"""Distributed tracing: records the spans of one node, and keeps the latest in memory.

Spans add a sixth to the CPU time of an empty call. So a busy node records only some calls (``wants_call``), and
names and attributes are put together when a span is read.
"""

import asyncio
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from contextvars import ContextVar, Token
from dataclasses import replace
from itertools import chain
from random import Random
from types import TracebackType
from typing import Any, NamedTuple, Protocol, Self

import msgspec

from gossamer.mesh.base.error_texts import summary
from gossamer.mesh.messaging.content.metadata import NOTHING, SAMPLED, Context, Trace
from gossamer.mesh.messaging.content.received import handling
from gossamer.mesh.messaging.content.span_buffer import SpanBuffer
from gossamer.transport.base import SECOND

NAME_CHARS_MAX = 200  # length of a subject
TEXT_CHARS_MAX = 300  # length of an error
# The most calls that a node records in a second, beside those of ``CALLS_PER_SPAN``. They take about 1 % of a core.
CALLS_PER_S = 100
CALLS_PER_SPAN = 100  # a handler, task or step that has a span always records this many of its calls
LEFT_OUT = "gossamer.calls_left_out"  # an attribute of a span with more calls than were recorded
CANCELLED = (asyncio.CancelledError, GeneratorExit)

# What comes last before an error of pydantic or msgspec quotes the value that it refuses, or a key on the way to it.
_BEFORE_QUOTE = re.compile(
    r"\d validation errors? for [^\s\\]*|Invalid enum value|contains unknown field|`\$[^`\[]*(?=\[)"
    r"|(?:Invalid value|Input tag)(?= ['\"\d])|(?= \[type=[^,]*, input_value=)"
)
_encode = msgspec.msgpack.Encoder().encode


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
        return None if trace is None else cls(trace.id, trace.span, trace.flags, trace.state)


class Exporter(Protocol):
    """Receives each span as it begins and ends, to export it. Its methods do not raise or wait."""

    def begin(self, span: Span, *, is_active: bool) -> Any:
        """May set ``flags`` and ``state`` of the span. Returns what ``end`` receives."""

    def end(self, span: Span, begun: Any) -> None: ...


class Span(msgspec.Struct, eq=False):
    """``with span:`` times a block. Spans that begin inside it are its children.

    ``operation`` is a verb such as "request" or "step", and ``subject`` its name. ``task`` is the id of the task that
    it works for. Times are monotonic; ``end_ns`` is 0 while it is open. ``parent_id`` is "" for a root.
    """

    spans: Spans
    operation: str
    subject: str
    trace_id: str
    span_id: str
    parent_id: str
    task: str
    peer: bytes | None
    flags: int = SAMPLED
    state: str = ""
    start_ns: int = 0
    end_ns: int = 0
    error: str = ""
    attributes: dict[str, str | int | bool] | None = None
    calls: int = 0  # made inside this span, for the limit ``CALLS_PER_SPAN``
    between_id: str = ""  # a span of the application between the parent and this one, which only an export knows
    _begun: Any = None
    _token: Token[Span | None] | None = None

    def __enter__(self) -> Self:
        spans = self.spans
        spans.open[self] = None
        self.start_ns = self.start_ns or spans.mono()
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
        del spans.open[self]
        row = (
            self.operation, self.subject[:NAME_CHARS_MAX], self.trace_id, self.span_id, self.parent_id, self.task,
            self.peer and self.peer[:], 0, "", self.start_ns, self.end_ns, self.error, self.attributes,
        )  # fmt: skip
        try:
            encoded = _encode(row)
        except UnicodeEncodeError:
            encoded = _encode(valid(row))
        spans.ended.add(encoded, self.end_ns)
        if self.error:
            spans.ended.failed.append(encoded)
        if self._begun is not None and spans.exporter is not None:
            spans.exporter.end(self, self._begun)
            self._begun = None

    def note(self, name: str, value: str | int | bool) -> None:
        """Set an attribute."""
        self.attributes = {**(self.attributes or {}), name: value}

    def fail(self, error: BaseException) -> None:
        """Record why the span ends. A cancellation is not an error."""
        if isinstance(error, CANCELLED):
            self.note("gossamer.cancelled", True)
            return
        self.note("error.type", type(error).__name__)
        self.error = error_text(summary(error))


class Sending(Span):
    """The span of a message or request on its sender. Its children are on other nodes, so it is never the active one.

    ``with`` gives the encoded ``context`` of the message, under this span.
    """

    context: Context = NOTHING

    def __enter__(self) -> bytes:  # type: ignore[override]
        spans = self.spans
        spans.open[self] = None
        self.start_ns = spans.mono()
        if spans.exporter is not None:
            self._begun = spans.exporter.begin(self, is_active=False)
        trace = Trace(self.trace_id, self.span_id, self.flags, self.state)
        self.context = replace(self.context, trace=trace, is_recorded=True)
        return self.context.about


ACTIVE: ContextVar[Span | None] = ContextVar("gossamer.span", default=None)
"""The span of the handler, call, task or step that is running."""


class Spans:
    """Records the spans of a running node: those that are ``open``, and the latest that have ``ended``."""

    def __init__(self, mono: Callable[[], int], now: Callable[[], int], rng: Random, bytes_max: int) -> None:
        self.mono = mono
        self._now = now
        self._bits = rng.getrandbits
        self.open: dict[Span, None] = {}
        self.ended = SpanBuffer(bytes_max)
        self.exporter: Exporter | None = None
        self._calls_left = 0  # calls that may be recorded in the current second
        self._until_ns = 0  # the end of that second

    def wants_call(self) -> bool:
        """Whether to record a call or message that begins now. An exporter gets all, and has a sampler of its own."""
        if self.exporter is not None:
            return True
        if (active := ACTIVE.get()) is not None:
            active.calls += 1
            if active.calls <= CALLS_PER_SPAN:
                return True
        elif handling.get() is not None:
            return False  # this handler has no span, so its calls get none either
        if (now_ns := self.mono()) >= self._until_ns:
            self._calls_left = CALLS_PER_S
            self._until_ns = now_ns + SECOND
        if self._calls_left:
            self._calls_left -= 1
            return True
        if active is not None:
            active.note(LEFT_OUT, True)
        return False

    def of_trace(self, trace_id: str) -> list[Span]:
        """The known spans of a trace. One that has failed may be listed twice."""
        wanted = trace_id.encode()
        rows = chain(self.ended.failed_rows(wanted), self.ended.rows(wanted))
        return [span for span in chain(self.open, (Span(self, *row) for row in rows)) if span.trace_id == trace_id]

    def latest(self, *, has_failed: bool) -> Iterator[Span]:
        """The open spans, and then those that have ended, the newest first; or only those that have failed."""
        if not has_failed:
            yield from [*reversed(self.open)]
        yield from (Span(self, *row) for row in (self.ended.failed_rows() if has_failed else self.ended.rows()))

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
            return Span(self, operation, subject, ids[:32], ids[32:], "", "", None)
        return Span(
            self, operation, subject, parent.trace_id, self.new_id(), parent.span_id, parent.task, None,
            parent.flags, parent.state,
        )  # fmt: skip


def name_of(operation: str, subject: str) -> str:
    return f"{operation} {valid(subject)[:NAME_CHARS_MAX]}".rstrip()


def error_text(text: str) -> str:
    """Truncate the text of an error before it quotes a refused value, since an argument or a result may be a secret."""
    found = _BEFORE_QUOTE.search(text, 0, TEXT_CHARS_MAX)
    return text[: found.end() if found else TEXT_CHARS_MAX]


def valid(value: Any) -> Any:
    """``value`` without lone surrogates in its texts, which neither MessagePack nor Protobuf can carry."""
    if isinstance(value, str):
        return value.encode(errors="backslashreplace").decode()
    if isinstance(value, dict):
        return {name: valid(item) for name, item in value.items()}
    return tuple(map(valid, value)) if isinstance(value, tuple) else value


def _application_span() -> Any:
    """The ``SpanContext`` of the current span of OpenTelemetry, or None."""
    otel = sys.modules.get("opentelemetry.trace")
    if not hasattr(otel, "get_current_span"):
        return None
    found = otel.get_current_span().get_span_context()  # type: ignore[union-attr]
    return found if found.is_valid else None


def current_parent() -> Span | Parent | None:
    """The active span, unless the application has begun another trace with OpenTelemetry."""
    active = ACTIVE.get()
    found = _application_span()
    if found is None or (active is not None and int(active.trace_id, 16) == found.trace_id):
        return active
    traceparent = f"00-{found.trace_id:032x}-{found.span_id:016x}-{found.trace_flags:02x}"
    return Parent.parse(traceparent, found.trace_state.to_header())


@contextmanager
def outside_spans() -> Iterator[None]:
    """Background work that is started in this block does not inherit the current span, which it would outlive."""
    otel = _application_span() and sys.modules["opentelemetry.trace"]
    token = ACTIVE.set(None)
    try:
        with otel.use_span(otel.INVALID_SPAN) if otel else nullcontext():
            yield
    finally:
        with suppress(ValueError):  # the garbage collector closes its coroutine, in another context
            ACTIVE.reset(token)


def is_in_span() -> bool:
    """Whether there is a current span, of the node or of the application."""
    return ACTIVE.get() is not None or _application_span() is not None


def parent_text() -> str:
    """``current_parent`` as text to store or send, or "".

    A span that the application has begun inside of it is a further field, which version 01 of ``traceparent`` allows.
    """
    if (parent := current_parent()) is None:
        return ""
    text = str(Trace(parent.trace_id, parent.span_id, parent.flags))
    found = _application_span()
    if found is not None and (id := f"{found.span_id:016x}") != parent.span_id:
        text = f"01{text[2:]}-{id}"
    return f"{text} {parent.state}".rstrip()


def between_in(text: str) -> str:
    """The id of the application's span in a ``parent_text``, or ""."""
    return "".join(text.partition(" ")[0].split("-")[4:5])
