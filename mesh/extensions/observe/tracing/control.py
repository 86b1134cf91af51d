"""The control requests about traces. They ask all members for their spans, and extensions for stored ones."""

import asyncio
import re
from contextlib import suppress
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.extensions import entry_points, load
from gossamer.mesh.base.span_tree import Report, SpanRecord, joined
from gossamer.mesh.core.control_request import ControlQuery, Name, NotSo
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.observe.tracing.extension import LATEST, LISTED_MAX, SPANS, TracingExtension
from gossamer.mesh.messaging.content.spans import LEFT_OUT, Parent
from gossamer.transport.identity import NodeId

ANSWER_S = 3.0  # timeout for all members together
ASKED_MAX = 64  # members queried at a time
SPANS_MAX = 5000  # in one answer; the later ones in the tree are left out

_TRACE_ID = re.compile("[0-9a-f]{32}")


class ShowTrace(ControlQuery, frozen=True, tag="trace"):
    """The spans of a trace, each before its children. ``id``: of a trace or a task, or a W3C ``traceparent``.

    ``missing``: the members that are down or do not report. ``incomplete``: spans were dropped or left out, or may be.
    """

    id: Name

    async def answer(self, node: CoreNode) -> Any:
        context = TracingExtension.of(node).context
        trace_id, task_id = await _resolve(context, self.id)
        reports, missing = await _ask_members(context, SPANS, trace_id)
        kept = [span for each in reports for _, span in each.spans]
        are_all = True
        for extension, target in entry_points("spans").items():
            recorded, is_complete = await load(extension, target)(context, trace_id, task_id, kept)
            kept += recorded
            are_all &= is_complete
        if not kept:
            silent = f", and {len(missing)} did not report" if missing else ""
            raise NotSo(
                f"no member has spans of the trace {trace_id}: members keep only their latest spans, "
                f"and a busy one records only some calls{silent}"
            )
        spans, has_holes = joined(kept)
        has_holes |= any(LEFT_OUT in each.attributes for each in kept)
        began_ns = min(each.start_ns for each in spans)
        is_cut = len(spans) > SPANS_MAX or any(each.is_cut or each.since_ns >= began_ns for each in reports)
        return {
            "trace_id": trace_id,
            "spans": msgspec.to_builtins(spans[:SPANS_MAX]),
            "missing": missing,
            "incomplete": has_holes or is_cut or not are_all,
        }


class ListTraces(ControlQuery, frozen=True, tag="traces"):
    """The latest traces, the newest first: each as its first span that a member keeps, with ``trace_id``."""

    limit: Annotated[int, Meta(ge=1, le=LISTED_MAX)] = 20
    failed: bool = False

    async def answer(self, node: CoreNode) -> Any:
        reports, missing = await _ask_members(TracingExtension.of(node).context, LATEST, (self.limit, self.failed))
        by_end = sorted((pair for each in reports for pair in each.spans), key=lambda pair: pair[1].end_ns)
        found = [*{(id, each.span_id): (id, each) for id, each in by_end}.values()]  # of a task, its last owner's
        found.sort(key=lambda pair: (pair[1].parent_id is not None, pair[1].start_ns), reverse=True)
        first: dict[str, SpanRecord] = dict(found)
        newest = sorted(first.items(), key=lambda pair: pair[1].start_ns, reverse=True)[: self.limit]
        return {"traces": [{"trace_id": id, **msgspec.to_builtins(each)} for id, each in newest], "missing": missing}


async def _resolve(context: Context, given: str) -> tuple[str, str | None]:
    """The id of the trace, and that of the task if one was given. Raises ``NotSo``."""
    id = given.strip().lower()
    id = parent.trace_id if (parent := Parent.parse(id)) else id
    if _TRACE_ID.fullmatch(id):
        return id, None
    for extension, target in entry_points("trace").items():
        found: tuple[str, str] | None = await load(extension, target)(context, given.strip())
        if found is not None:
            return found
    raise NotSo(f"no task has the id {given!r}, and a trace id must have 32 hex digits")


async def _ask_members(context: Context, name: str, body: Any) -> tuple[list[Report], list[str]]:
    """The reports of the members, and the names of those without one. A member that has left is not counted."""
    context.rights.require_clearance()
    peers = [*context.peers.values()]
    slots = asyncio.Semaphore(ASKED_MAX)
    reports: dict[NodeId, Report] = {}
    hidden = (
        [each for each in context.rights.trust.private if not context.rights.may_see(each, context.id)]
        if context.rights.trust
        else []
    )

    async def ask(member: NodeId) -> None:
        if any(context.rights.may_see(each, member) for each in hidden):
            return  # it would refuse, and log that
        async with slots:
            with suppress(MeshError, msgspec.ValidationError):
                reports[member] = msgspec.convert(await context.request(member, name, body, timeout=ANSWER_S), Report)

    with suppress(TimeoutError):
        async with asyncio.timeout(ANSWER_S):
            await asyncio.gather(*(ask(each.id) for each in peers if each.is_present))
    missing = [each for each in peers if each.id not in reports and each.state != "left"]
    return (
        [reports[each.id] for each in peers if each.id in reports],
        [each.name for each in missing if not context.members.is_retired(each.id)],
    )
