"""The requests with which commands and the live page read metrics from a node."""

import asyncio
import sys
from contextlib import suppress
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.control_request import ControlQuery
from gossamer.mesh.core.extension import Context, Peer
from gossamer.mesh.core.metrics import SERIES_MAX
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.observe.metrics.extension import AGENTS, HISTORY, MetricsExtension
from gossamer.mesh.extensions.observe.metrics.history import POINTS_MAX, STEP_S

ANSWER_S = 2.0  # a member that takes longer is listed as missing
ALL_ANSWERS_S = 5.0  # and so are all that have not answered by then
ASKED_AT_ONCE = 64

Figure = Annotated[float, Meta(ge=0, le=sys.float_info.max)]  # JSON has no NaN and no infinity
Whole = Annotated[int, Meta(ge=0, le=2**53)]
Points = Annotated[list[Figure | None], Meta(max_length=POINTS_MAX)]


class _History(msgspec.Struct):
    age_ms: Whole
    series: Annotated[dict[str, Points], Meta(max_length=64)]


class _Calls(msgspec.Struct):
    namespace: str
    agent: str
    capability: str
    calls: Whole
    errors: Whole
    p50_s: Figure | None
    p99_s: Figure | None


class MetricsText(ControlQuery, frozen=True, tag="metrics"):
    """The metrics of this node, for Prometheus."""

    async def answer(self, node: CoreNode) -> Any:
        return {"text": MetricsExtension.of(node).text()}


class MetricsHistory(ControlQuery, frozen=True, tag="metrics-history"):
    """The latest ``points`` of the series of ``history.figures``, for each member. A member that started less than an
    hour ago has fewer. ``end_ms`` is the time of its last point, by this node's clock."""

    points: Annotated[int, Meta(ge=1, le=POINTS_MAX)] = POINTS_MAX

    async def answer(self, node: CoreNode) -> Any:
        context = MetricsExtension.of(node).context
        answers, missing = await _ask_members(context, HISTORY, self.points, _History)
        members = [
            {"id": str(peer.id), "name": peer.name, "end_ms": at_ms - history.age_ms, "series": history.series}
            for peer, history, at_ms in answers
        ]
        return {"step_s": STEP_S, "members": members, "missing": missing}


class AgentMetrics(ControlQuery, frozen=True, tag="agent-metrics"):
    """The calls that each capability of each member has answered since it started, and its attempts of tasks."""

    async def answer(self, node: CoreNode) -> Any:
        rows: Any = Annotated[list[_Calls], Meta(max_length=2 * (SERIES_MAX + 1))]
        context = MetricsExtension.of(node).context
        answers, missing = await _ask_members(context, AGENTS, None, rows)
        answers = [
            (peer, [it for it in calls if context.rights.may_see(it.namespace)], at) for peer, calls, at in answers
        ]
        members = [
            {
                "id": str(peer.id),
                "name": peer.name,
                "agents": msgspec.to_builtins([row for row in calls if row.agent]),
                "tasks": msgspec.to_builtins([row for row in calls if not row.agent]),
            }
            for peer, calls, _ in answers
        ]
        return {"members": members, "missing": missing}


async def _ask_members[T](
    context: Context, name: str, body: Any, returns: type[T]
) -> tuple[list[tuple[Peer, T, int]], list[str]]:
    """Each member with its answer and the time at which that arrived, and the names of those without a valid answer:
    they are down, slow, or lack this extension. Members that have left or were retired are not listed."""
    peers = [
        each for each in context.peers.values() if each.state != "left" and not context.members.is_retired(each.id)
    ]
    answers: dict[Peer, tuple[T, int]] = {}
    turns = asyncio.Semaphore(ASKED_AT_ONCE)

    async def ask(peer: Peer) -> None:
        async with turns:
            with suppress(MeshError, msgspec.ValidationError):
                answer = await context.request(peer.id, name, body, timeout=ANSWER_S)
                answers[peer] = msgspec.convert(answer, returns), context.now_ms()

    with suppress(TimeoutError):
        async with asyncio.timeout(ALL_ANSWERS_S):
            await asyncio.gather(*(ask(each) for each in peers if each.is_present))
    missing = [each.name for each in peers if each not in answers]
    return [(each, *answers[each]) for each in peers if each in answers], missing
