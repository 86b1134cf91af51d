"""What a member reports of the spans that it keeps."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from mesh.core.extension import Context
from mesh.messaging.content.spans import Span
from mesh.tracing.tree import OPEN, TASK_ID, Report, SpanRecord

NAME_CHARS_MAX = 200
REPORT_BYTES_MAX = 200_000  # fits one message, and holds about 700 spans

KINDS = {
    "request": "client", "stream": "client", "send": "producer", "publish": "producer", "broadcast": "producer",
    "handle": "server", "receive": "consumer", "gateway": "server", "client": "server", "task": "consumer",
}  # fmt: skip


def valid(text: str) -> str:
    """``text`` without lone surrogates, which neither MessagePack nor Protobuf can carry."""
    return text.encode(errors="backslashreplace").decode()


def name_of(operation: str, subject: str) -> str:
    return valid(f"{operation} {subject[:NAME_CHARS_MAX]}".rstrip())


def kind_of(span: Span) -> str:
    return KINDS.get(span.operation, "internal")


def attributes_of(span: Span, context: Context) -> dict[str, str | int | bool]:
    found = {name: valid(each) if isinstance(each, str) else each for name, each in (span.attributes or {}).items()}
    if span.task:
        found[TASK_ID] = span.task
    if span.peer is not None:
        peer = context.peers.get(span.peer)
        found["gossamer.peer"] = span.peer.short if peer is None else peer.name
    return found


def spans_of(context: Context, trace_id: str) -> Report:
    """The spans of one trace, the oldest first."""
    spans = context.spans
    kept = (each for kept in (spans.failed, spans.latest) for each in kept if each.trace_id == trace_id)
    return _report(context, dict.fromkeys(kept))


def latest(context: Context, count: int, *, has_failed: bool) -> Report:
    """The outermost span on this node of each of its last ``count`` traces; or of the last ones that failed here."""
    found: dict[str, Span] = {}
    for each in reversed(context.spans.failed if has_failed else context.spans.latest):
        if (known := found.get(each.trace_id)) is None and len(found) >= count:
            continue
        if known is None or each.start_ns <= known.start_ns:
            found[each.trace_id] = each
    return _report(context, found.values())


def _report(context: Context, spans: Iterable[Span]) -> Report:
    kept, offset_ns, now_ns = context.spans.latest, context.spans.wall_offset_ns(), context.spans.mono()
    since_ns = 0
    if len(kept) == kept.maxlen:  # a task's span is dated back to its submission
        since_ns = offset_ns + next((each.start_ns for each in kept if each.operation != "task"), now_ns)
    found, size = list[tuple[str, SpanRecord]](), 0
    for each in spans:
        attributes = attributes_of(each, context)
        record = SpanRecord(
            span_id=each.span_id,
            parent_id=each.parent_id or None,
            name=name_of(each.operation, each.subject),
            kind=kind_of(each),
            node=context.node.name,
            start_ns=max(0, each.start_ns + offset_ns),
            end_ns=max(0, (each.end_ns or now_ns) + offset_ns),
            error=valid(each.error) or None,
            attributes=attributes if each.end_ns else {**attributes, OPEN: True},
        )
        if (size := size + len(msgspec.msgpack.encode((each.trace_id, record)))) > REPORT_BYTES_MAX:
            return Report(found, True, since_ns)
        found.append((each.trace_id, record))
    return Report(found, False, since_ns)
