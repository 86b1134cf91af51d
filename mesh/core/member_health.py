"""Collects each member's replication lag, disk, downtime and release, for `gossamer members` and the web page.

Lag is measured only when it is asked for, so it costs an idle mesh nothing.
"""

import asyncio
from contextlib import suppress
from typing import Annotated, Any, TypeAlias

import msgspec
from msgspec import Meta

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.messages import ORIGIN, SEQ, STREAM
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.membership import Member
from gossamer.mesh.messaging.content.received import Request
from gossamer.mesh.state.positions import LogPositions
from gossamer.transport.identity import NodeId

LAG = "mesh/lag"  # a request with ``Heads``; see ``Lags._answer``
ANSWER_S = 3.0  # the lag of a member that takes longer is unknown
ANSWER_RTTS = 10  # are added to that, since a request waits behind the backlog of a slow link
ANSWER_MAX_S = 15.0
ASKED_AT_ONCE = 32
HEADS_MAX = 1024  # in one message: it has 256 KiB, and a head at most 200 B

Heads: TypeAlias = Annotated[list[tuple[STREAM, ORIGIN, SEQ]], Meta(max_length=HEADS_MAX)]
_Answer: TypeAlias = tuple[Annotated[int, Meta(ge=0, lt=1 << 53)], Heads]


def health(context: Context) -> dict[NodeId, dict[str, Any]]:
    """Return what this node knows of each member without asking it. None stands for an unknown value."""
    return {member.id: _health_of(context, member) for member in context.node.members()}


def _health_of(context: Context, member: Member) -> dict[str, Any]:
    peer = context.peers.get(member.id)
    absent_s = 0.0 if member.state == "alive" else context.members.state_age_s(member.id)
    is_keeper = context.members.votes(member.id) if peer is None else peer.is_keeper
    is_retired = context.members.is_retired(member.id)
    disk = "ok" if member.has_disk else "none"
    return {
        "disk": "full" if peer is not None and peer.status == "full" else disk,
        "keeper": is_keeper and context.rights.may_keep(member.id) and not is_retired,
        "last_seen_s": None if absent_s is None else round(absent_s, 1),
        "release": None if peer is None else context.members.release_of(member.id),
        "retired": is_retired,
    }


def offline_members(context: Context) -> dict[NodeId, dict[str, Any]]:
    """Return a whole row for each member with a disk that is not retired, and that ``node.members()`` omits.

    Nothing waits for a member that has stopped cleanly, but its owner still has to see it.
    """
    names = context.members.absent_disks()
    rows = {}
    for id in sorted(names.keys() - {member.id for member in context.node.members()}):
        member = Member(id, names[id], "down", (), 0, None, has_disk=True)
        rows[id] = member.as_dict() | _health_of(context, member) | {"state": "offline"}
        if context.members.state_age_s(id) is None and context.rights.may_keep(id):
            rows[id]["keeper"] = None  # only its name is stored
    return rows


class Lags:
    """Counts the operations in spaces that members have not stored yet."""

    def __init__(self, context: Context) -> None:
        self._context = context
        context.serve(LAG, self._answer)

    @property
    def _positions(self) -> LogPositions:
        return self._context.node._running("the lag of members").spaces.positions

    async def measure(self) -> dict[NodeId, int]:
        """Return how far each member that answers is behind this node, and this node behind the furthest of them."""
        context = self._context
        lags: dict[NodeId, int] = {}
        turns = asyncio.Semaphore(ASKED_AT_ONCE)

        async def ask(member: Member) -> None:
            wait_s = min(ANSWER_S + ANSWER_RTTS * (member.rtt_ms or 0) / 1000, ANSWER_MAX_S)
            with suppress(MeshError, msgspec.ValidationError, TimeoutError):
                async with asyncio.timeout(wait_s), turns:
                    lags[member.id], own_lag = await self._compare(member.id, wait_s)
                lags[context.id] = max(lags.get(context.id, 0), own_lag)

        others = [member for member in context.node.members() if member.state == "alive" and member.id != context.id]
        await asyncio.gather(*(ask(member) for member in others))
        return lags

    async def _compare(self, member: NodeId, wait_s: float) -> tuple[int, int]:
        """Return what ``member`` lacks, and what this node lacks. With very many logs, the latter may be too low."""
        heads = self._positions.all_heads_for(member)
        lag = 0
        own_lag = 0
        for at in range(0, len(heads) or 1, HEADS_MAX):
            body = await self._context.request(member, LAG, [*map(list, heads[at : at + HEADS_MAX])], timeout=wait_s)
            missing, other_heads = msgspec.convert(body, _Answer)
            lag += missing
            own_lag = max(own_lag, self._positions.count_missing(member, other_heads))
        return lag, own_lag

    async def _answer(self, request: Request[Any]) -> list[Any]:
        """Return how many of the sender's operations this node lacks, and those of its own heads that differ."""
        heads = set(msgspec.convert(request.body, Heads))
        differing = [list(head) for head in self._positions.all_heads_for(request.sender) if head not in heads]
        return [self._positions.count_missing(request.sender, heads), differing[:HEADS_MAX]]
