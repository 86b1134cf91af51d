"""Assembles the tracing spans that several members report into the tree of one trace."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta
from msgspec.structs import replace

TASK_ID = "gossamer.task.id"
STATE = "gossamer.task.state"  # the attribute of a task's span that is set when the task has ended
OPEN = "gossamer.open"
MISSING = "(missing span)"

Nanoseconds: TypeAlias = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]


class SpanRecord(msgspec.Struct, frozen=True):
    """One span. ``kind`` is OpenTelemetry's, in lower case. Times are Unix times, by the clock of ``node``.

    A span that has not ended has the attribute ``OPEN``, and the present as its end.
    """

    span_id: str
    parent_id: str | None
    name: str
    kind: str
    node: str
    start_ns: Nanoseconds
    end_ns: Nanoseconds
    error: str | None
    attributes: dict[str, str | int | bool]


class Report(msgspec.Struct, frozen=True):
    """The answer of one member: spans with the ids of their traces.

    ``is_cut``: the list is truncated. ``since_ns``: the member has dropped the spans that ended earlier, or else 0.
    """

    spans: list[tuple[str, SpanRecord]]
    is_cut: bool = False
    since_ns: int = 0


def joined(spans: Iterable[SpanRecord]) -> tuple[list[SpanRecord], bool]:
    """The spans in the order of ``walk``, and whether some are missing between them. Of equal ids the last counts.

    The top of a trace may have a parent outside of the mesh. Any other parent that is missing gets a placeholder.
    """
    known = {each.span_id: each for each in spans}
    tops: dict[str | None, list[SpanRecord]] = defaultdict(list)
    for each in sorted(known.values(), key=lambda each: (each.parent_id is not None, each.start_ns)):
        if each.parent_id not in known:
            tops[each.parent_id].append(each)
    groups = [*tops.items()]
    for id, orphans in groups[1:]:
        outside, first = groups[0]
        above = first[0].span_id if len(first) == 1 else outside
        end_ns = max(each.end_ns for each in orphans)
        known[id or ""] = SpanRecord(id or "", above, MISSING, "internal", "", orphans[0].start_ns, end_ns, None, {})
    ordered = [each for _, each in walk(known.values())]
    in_circles = known.keys() - {each.span_id for each in ordered}  # only a faulty member reports these
    ordered += [replace(known[id], parent_id=None) for id in sorted(in_circles)]
    return ordered, len(groups) > 1 or bool(in_circles)


def walk(spans: Iterable[SpanRecord]) -> Iterator[tuple[tuple[bool, ...], SpanRecord]]:
    """Each span before its children, and these by their start. With each comes its path from the top: for each level
    below that, whether the span there is the last of its siblings."""
    known = {each.span_id: each for each in spans}
    children: dict[str | None, list[SpanRecord]] = defaultdict(list)
    for each in sorted(known.values(), key=lambda each: each.start_ns):
        children[each.parent_id if each.parent_id in known else None].append(each)
    left: list[tuple[tuple[bool, ...], SpanRecord]] = [((), each) for each in reversed(children[None])]
    while left:
        path, span = left.pop()
        yield path, span
        left += [((*path, at == 0), each) for at, each in enumerate(reversed(children[span.span_id]))]
