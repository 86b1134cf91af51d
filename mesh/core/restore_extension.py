"""Keeps a node that was restored from a backup from spending its shares of bounded counters and quotas twice.

A share (its rights) belongs to a log. A restored node writes to new logs, which have to inherit the rights of its
former ones. But it may have spent some after the backup, and a single member may be the only one with those writes. So
it first asks all members how far they have its former logs, and waits until it has fetched as much.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeAlias

import msgspec

from gossamer.crdt import CrdtError
from gossamer.mesh.base.errors import AccessDenied, MeshError
from gossamer.mesh.core.extension import JOIN_S, Context, Extension
from gossamer.mesh.messaging.content.received import Message
from gossamer.mesh.protocol.facts import NodeRestored
from gossamer.mesh.state.disk.restore_mark import RestoreMark
from gossamer.transport.backoff import Backoff
from gossamer.transport.base import Timer
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import Upkeep

POSITIONS = "mesh/restore/positions"
TIME = "mesh/restore/time"
ASK_S = 3.0
AGAIN_S = 0.05  # between rounds of requests, at first
AGAIN_MAX_S = 2.0
NAMES_SHOWN = 8

Positions: TypeAlias = dict[str, dict[str, int]]  # by stream and actor: the last sequence number
type Wait = tuple[str, str]  # what waits, and the remedy

log = logging.getLogger("gossamer.node")


class RestoreExtension(Extension):
    """Reconciles a restored node with the other members, and reports what waits. Other extensions add to ``waits``."""

    is_idle = True

    def __init__(self) -> None:
        self._tasks: list[Timer] = []
        self.event: NodeRestored | None = None  # of this start, for those that begin to listen after it

    def open(self, context: Context) -> None:
        super().open(context)
        self._spaces = context.node._running("a restore").spaces
        self._compared: set[NodeId] = set()  # members that have no former write of this node that it lacks
        self.waits: list[Callable[[], Wait | None]] = [self._wait_of_shares]
        self.on_restored: list[Callable[[int], None]] = []  # each receives the time of the restore, in milliseconds
        self.event = None
        context.reports.explain.append(self._explain)
        context.serve(POSITIONS, self._on_positions)
        context.serve(TIME, self._on_time)

    def start(self) -> None:
        context = self.context
        mark = context.disk.restore
        if mark is None:
            return
        if mark.is_copy or not mark.has_rights:
            self.event = NodeRestored(mark.is_copy)
            context.emit(self.event)
        if not mark.has_rights:
            for notify in self.on_restored:
                notify(mark.at_ms)
            # A mesh of one has its rights when the start returns.
            self._advance(mark)
            self._tasks.append(context.spawn(self._run(mark), "restore"))
        self._tasks.append(context.spawn(self._log_waits(), "report of a restore"))

    def close(self) -> None:
        while self._tasks:
            self._tasks.pop().cancel()
        super().close()

    async def _run(self, mark: RestoreMark) -> None:
        context = self.context
        backoff = Backoff(AGAIN_S, AGAIN_MAX_S, context.rng("backoff"))
        await context.catch_up()
        while not mark.has_rights:
            await asyncio.gather(*(self._compare(member) for member in self._awaited() if context.is_present(member)))
            self._advance(mark)
            with Upkeep():
                await asyncio.sleep(backoff.next_s())

    def _awaited(self) -> list[NodeId]:
        """Return the members that may have writes from this node's former logs, and are not compared yet."""
        context = self.context
        members = {*context.members.unheard()}
        for member in context.members.voters():
            peer = context.peers.get(member)
            if peer is not None and (peer.has_disk or peer.is_present):
                members.add(member)
        return sorted(members - self._compared)

    async def _on_positions(self, request: Message[None]) -> Positions:
        return self._spaces.positions.of_node(request.sender)

    async def _compare(self, member: NodeId) -> None:
        """Count ``member`` as compared if this node has all of its own former writes that the member has.

        This fetches nothing. Replication brings the missing writes, and a later round then succeeds.
        """
        try:
            theirs = msgspec.convert(await self.context.request(member, POSITIONS, timeout=ASK_S), Positions)
        except AccessDenied:
            theirs = {}  # this member will never answer, so the writes that joining fetches have to suffice
        except MeshError, msgspec.ValidationError:
            return
        if all(self._spaces.positions.covers(stream, clock) for stream, clock in theirs.items()):
            self._compared.add(member)

    def _advance(self, mark: RestoreMark) -> None:
        """Inherit the rights once the former writes have arrived. Both steps are recorded on disk."""
        context = self.context
        if not mark.has_former_writes:
            joining = context.joining
            if joining.awaits("first member") or joining.state not in ("joined", "alone") or self._awaited():
                return
            mark.has_former_writes = True
            self.context.progress.notify()
            context.disk.save_restore()
        with suppress(MeshError, CrdtError):  # a space takes no writes at present
            if self._spaces.inherit_rights():
                mark.has_rights = True
                context.disk.save_restore()

    # -- for other extensions ----------------------------------------------------------------------------------------

    async def last_restore_ms(self) -> int:
        """When a member that is online was last restored, or 0. Raises ``MeshError`` if one does not answer."""
        context = self.context

        async def ask(member: NodeId) -> int:
            try:
                return msgspec.convert(await context.request(member, TIME, timeout=ASK_S), int)
            except AccessDenied, msgspec.ValidationError:
                return 0

        disks = [peer.id for peer in context.peers.values() if peer.has_disk and peer.is_present]
        return max(await asyncio.gather(*map(ask, disks)), default=0)

    async def _on_time(self, request: Message[None]) -> int:
        mark = self.context.disk.restore
        return 0 if mark is None else mark.at_ms

    # -- for people --------------------------------------------------------------------------------------------------

    def _wait_of_shares(self) -> Wait | None:
        mark = self.context.disk.restore
        if mark is None or mark.has_rights:
            return None
        if mark.has_former_writes:
            return "its shares of bounded counters are not usable yet", "check its disk"
        names = ", ".join(map(self.context.members.name_of, self._awaited()[:NAMES_SHOWN])) or "its mesh"
        return (
            f"its shares of quotas and bounded counters wait until it has compared its writes with {names}",
            "start or restore the other members. If one is lost for good: gossamer retire NAME",
        )

    def _current_waits(self) -> list[Wait]:
        return [wait for describe in self.waits if (wait := describe())]

    def _explain(self) -> list[dict[str, Any]]:
        """Return the row for ``node.explain()``, if this node was restored."""
        mark = self.context.disk.restore
        if mark is None:
            return []
        waits = [{"text": text, "remedy": remedy} for text, remedy in self._current_waits()]
        return [{"kind": "restored", "is_copy": mark.is_copy, "at_ms": mark.at_ms, "waits": waits}]

    async def _log_waits(self) -> None:
        # If the other members run, all waits are over by then, and nothing is logged.
        await asyncio.sleep(JOIN_S / 2)
        for text, remedy in self._current_waits():
            log.warning("this node was restored from a backup, and %s: %s", text, remedy)
