"""Creates a tracing span for each gateway request. It continues the trace in the client's W3C headers."""

from collections.abc import Iterable, Mapping, MutableMapping
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.http.request_checks import App, Receive, Scope, Send
from gossamer.mesh.messaging.content.spans import ACTIVE, Parent, Span, Spans

PATH_CHARS_MAX = 200
METHODS = frozenset({"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"})


class _NodeSpans(Extension):
    spans: Spans | None = None  # of the current run, or of the last one: a gateway may outlast its node

    def open(self, context: Context) -> None:
        super().open(context)
        self.spans = context.spans

    @property
    def is_idle(self) -> bool:
        return True


def request_span(node: CoreNode, name: str, headers: Iterable[tuple[str, Any]]) -> Span | None:
    """Return a span, or None before the node has run. Invalid headers begin a new trace, as the standard asks."""
    spans = _NodeSpans.of(node).spans
    return None if spans is None else spans.span("gateway", name, _parent_in(headers))


def tool_span(name: str, meta: Mapping[str, Any] | None) -> AbstractContextManager[object]:
    """The span of a call of an MCP tool over HTTP. MCP clients send their trace in ``_meta``, and not in headers."""
    if (active := ACTIVE.get()) is None:
        return nullcontext()
    return active.spans.span("tool", name, _parent_in((meta or {}).items()))


def _parent_in(fields: Iterable[tuple[str, Any]]) -> Parent | None:
    """Read the parent span from the headers. Repeated lines form a list, which is valid only for ``tracestate``."""
    lines: dict[str, list[str]] = {"traceparent": [], "tracestate": []}
    for name, value in fields:
        if name in lines:
            lines[name].append(str(value))
    return Parent.parse(*map(",".join, lines.values()))


def traced(app: App, node: CoreNode, protocol: str) -> App:
    """``app`` with a span around each request. The header ``traceresponse`` of the response names that span."""

    async def answer(scope: Scope, receive: Receive, send: Send) -> None:
        headers = ((key.decode("latin-1"), value.decode("latin-1")) for key, value in scope.get("headers", ()))
        method = scope["method"] if scope.get("method") in METHODS else "_OTHER"
        if scope["type"] != "http" or (span := request_span(node, f"{protocol} {method}", headers)) is None:
            await app(scope, receive, send)
            return
        span.attributes = {"http.request.method": method, "url.path": scope["path"][:PATH_CHARS_MAX]}

        async def send_traced(message: MutableMapping[str, Any]) -> None:
            if message["type"] == "http.response.start":
                span.note("http.response.status_code", status := message["status"])
                span.error = f"HTTP status {status}" if status >= 500 else ""
                header = b"traceresponse", f"00-{span.trace_id}-{span.span_id}-{span.flags:02x}".encode()
                message = {**message, "headers": [*message.get("headers", ()), header]}
            await send(message)

        with span:
            await app(scope, receive, send_traced)

    return answer
