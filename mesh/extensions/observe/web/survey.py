"""Polls the members for their links and their replication lag, while the live page is open."""

import asyncio
from itertools import islice
from math import inf
from typing import Any

import msgspec

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.control.server.extension import ClientsExtension
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.member_health import health
from gossamer.mesh.extensions.observe.web.topology import REPORTED_MAX, Report, picture
from gossamer.mesh.trust.trust import Trust
from gossamer.transport.identity import NodeId

ANSWER_S = 3.0  # a member that takes longer is shown as one that does not report
STALE_S = 10.0  # reports that were due this long ago are dropped, since no page was open
PATIENCE_S = 0.5  # only then does an answer wait for new ones; otherwise they are in the next answer
ASKED_AT_ONCE = 32
REQUESTS_PER_S = 20  # on average, however many pages are open: a large mesh is asked less often
PAUSE_MIN_S = 0.5  # between two rounds
LAG_PAUSES = 4  # lag is measured that many times less often, since its requests list all logs


class Survey:
    """The last report of each member. ``name`` is that of the request."""

    def __init__(self, context: Context, name: str) -> None:
        self._context = context
        self._name = name
        self._reports: dict[NodeId, Report] = {}  # bounded by the member table
        self._lags: dict[NodeId, int] = {}
        self._lags_next_at = -inf  # infinite during a round
        self._next_at = -inf
        self._is_over = asyncio.Event()
        self._is_over.set()

    def own_report(self) -> Report:
        context = self._context
        linked = (each for each in context.node.members() if each.id != context.id and context.is_linked(each.id))
        links = ((str(each.id), each.rtt_ms) for each in linked if each.rtt_ms is not None)
        ended = (str(each.id) for each in context.peers.values() if context.members.has_crashed(each))
        return Report(dict(islice(links, REPORTED_MAX)), [*islice(ended, REPORTED_MAX)])

    async def picture(self) -> dict[str, Any]:
        """The members as this node sees them now, with the latest reports. See ``topology.picture``."""
        context = self._context
        if context.clock() >= self._lags_next_at:
            if context.clock() > self._lags_next_at + STALE_S:
                self._lags = {}
            self._lags_next_at = inf
            context.spawn(self._measure_lags(), "lag of the members")
        if self._is_over.is_set() and context.clock() >= self._next_at:
            self._is_over.clear()
            if is_stale := context.clock() > self._next_at + STALE_S:
                self._reports = {}
            context.spawn(self._ask_all(), "links of the members")
            if is_stale:
                await wait_for_event(self._is_over, PATIENCE_S)
        peers = context.peers
        now = context.clock()
        known = health(context)
        members = [
            {
                **each.as_dict(),
                **known[each.id],
                "behind": self._lags.get(each.id) if each.state == "alive" else None,
                "has_disk": each.has_disk,
                "status": peers[each.id].status if each.id in peers else "",
                "for_s": now - peers[each.id].since
                if each.id in peers
                else context.members.absences().get(each.id, 0.0),
                "is_retired": context.members.is_retired(each.id),
                **({} if context.rights.trust is None else _rights(context.rights.trust, each.id)),
            }
            for each in context.node.members()
        ]
        reports = {**self._reports, context.id: self.own_report()}
        return picture(members, {str(id): each for id, each in reports.items()})

    async def _measure_lags(self) -> None:
        """Measure replication lag in separate rounds, since a member that is far behind responds slowly."""
        context = self._context
        try:
            self._lags = await ClientsExtension.of(context.node).lags.measure()
        finally:
            pause_s = max(PAUSE_MIN_S, len(self._lags) / REQUESTS_PER_S)
            self._lags_next_at = context.clock() + LAG_PAUSES * pause_s

    async def _ask_all(self) -> None:
        context = self._context
        turns = asyncio.Semaphore(ASKED_AT_ONCE)

        async def ask(member: NodeId) -> None:
            async with turns:
                try:
                    body = await context.request(member, self._name, timeout=ANSWER_S)
                    self._reports[member] = msgspec.convert(body, Report)
                except MeshError, msgspec.ValidationError:
                    self._reports.pop(member, None)

        asked = [each.id for each in context.peers.values() if each.state == "alive" and each.id != context.id]
        self._reports = {id: self._reports[id] for id in asked if id in self._reports}
        try:
            await asyncio.gather(*map(ask, asked))
        finally:
            self._next_at = context.clock() + max(PAUSE_MIN_S, len(asked) / REQUESTS_PER_S)
            self._is_over.set()


def _rights(trust: Trust, member: NodeId) -> dict[str, Any]:
    grants = (each.grant for each in trust.grants(member) if not each.cutoffs)
    shown = {f"{each.kind} {each.pattern}" + (" (read-only)" if each.access == "read" else "") for each in grants}
    return {**trust.describe(member), "grants": sorted(shown)}
