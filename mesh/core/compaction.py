"""``gossamer compact``: erases deleted data on this node, or on all members (``mesh/state/erasure.py``)."""

import asyncio
from contextlib import suppress
from typing import Any

import msgspec

from gossamer.mesh.base.errors import MeshError, StorageFault
from gossamer.mesh.core.disk_reads import Heads
from gossamer.mesh.core.extension import UNREACHED, Context, Extension, Peer
from gossamer.mesh.core.member_health import HEADS_MAX, LAG
from gossamer.mesh.messaging.content.received import Request
from gossamer.mesh.trust.policy import COMPACT_REQUEST, request_need
from gossamer.transport.identity import NodeId

COMPACT_S = 3600.0  # for one member; as long as a backup may take to copy the same files
ASK_S = 10.0
STALLED_S = 30.0  # guess: a member whose lag has not shrunk for this long is compacted as it is
POLL_S = 0.25

OUTDATED = "it is refused, since it runs an earlier release. Upgrade it"
OFFLINE = "it is offline. Start it, or wipe its disk and run `gossamer retire {}`"
BEHIND = "it has not received all writes, and may lack a delete. Run `gossamer doctor` there"


class Problem(msgspec.Struct, frozen=True):
    """Why the member with the name ``member`` may still have deleted data, and what to do."""

    member: str
    text: str


class Result(msgspec.Struct):
    """The names of the members that have erased their deleted data, and the problems of the others."""

    compacted: list[str] = []
    problems: list[Problem] = []

    def add(self, member: str, problems: list[str]) -> None:
        self.problems += [Problem(member, text) for text in problems]
        if not problems:
            self.compacted.append(member)


class _Answer(msgspec.Struct, frozen=True):
    problems: list[str]
    absent: dict[str, str] = {}  # the names of offline members by id; the requester may have joined after they left


class CompactionExtension(Extension):
    """Compacts this node, and asks the other members to do so."""

    is_idle = True

    def open(self, context: Context) -> None:
        super().open(context)
        self._spaces = context.node._running("compacting").spaces
        context.serve(COMPACT_REQUEST, self._serve, timeout=COMPACT_S)

    async def _serve(self, request: Request[None]) -> Any:
        return msgspec.to_builtins(await self._erase())

    async def _erase(self) -> _Answer:
        context = self.context
        await context.catch_up()  # a node that has just started may be about to receive the deletes
        try:
            problems = await self._discard_from_caches()
            problems += await self._spaces.erasure.run()
        except StorageFault as fault:
            problems = [str(fault)]
        return _Answer(problems, {str(id): name for id, name in context.members.absent_disks().items()})

    async def _discard_from_caches(self) -> list[str]:
        problems = []
        for context in [self.context, *self.context.private.values()]:
            for extension in context._own_extensions():
                problems += await extension._discard_deleted()
        return problems

    async def compact(self) -> Result:
        """Compact this node."""
        context = self.context
        answer = await self._erase()
        result = Result()
        result.add(context.members.name_of(context.id), answer.problems)
        return result

    async def compact_all(self) -> Result:
        """Compact all online members, and report the others. Raises ``AccessDenied``."""
        context = self.context
        context.rights.require(request_need(COMPACT_REQUEST))
        await context.wait_for("required member")
        await context.catch_up()
        # A member without a disk is included, since it could pass its logs on to a new member.
        online = [peer for peer in context.peers.values() if peer.is_present]
        heads = await self._latest_heads(online)
        are_current = await asyncio.gather(*(self._wait_for_writes(peer.id, heads) for peer in online))

        result = Result()
        absent: dict[str, str] = {}
        # One at a time, since a member stores no writes while it rewrites its database.
        for peer, is_current in zip(online, are_current, strict=True):
            answer = await self._erase_on(peer.id)
            absent |= answer.absent
            if peer.has_disk or self._is_online(peer.id):
                result.add(peer.name, answer.problems or ([] if is_current else [BEHIND]))
        self._add_unasked(result, {peer.id for peer in online}, absent)
        return result

    def _is_online(self, member: NodeId) -> bool:
        peer = self.context.peers.get(member)
        return peer is not None and peer.is_present

    async def _erase_on(self, member: NodeId) -> _Answer:
        if member == self.context.id:
            return await self._erase()
        try:
            answer = await self.context.request(member, COMPACT_REQUEST, timeout=COMPACT_S)
            return msgspec.convert(answer, _Answer)
        except (MeshError, msgspec.ValidationError) as failed:
            return _Answer([str(failed) if self._is_online(member) else OFFLINE.format(member.short)])

    def _add_unasked(self, result: Result, asked: set[NodeId], absent: dict[str, str]) -> None:
        context = self.context
        names = {peer.id: peer.name for peer in context.peers.values() if peer.has_disk}
        for text, name in absent.items():
            with suppress(ValueError):
                names[NodeId.parse(text)] = name
        for member, name in names.items():
            if member not in asked and not context.members.is_retired(member):
                is_late = self._is_online(member)
                result.add(name, ["it came online meanwhile. Try again" if is_late else OFFLINE.format(member.short)])
        for name in context.outdated_nodes():
            result.add(name, [OUTDATED])
        if context.joining.misses_mesh() and not result.problems:
            result.add(context.members.name_of(context.id), [f"{UNREACHED}. Run `gossamer doctor`"])

    # -- a member can erase only what it knows to be deleted -----------------------------------------------------------

    async def _compare(self, member: NodeId, heads: Heads) -> tuple[int, Heads]:
        """Return how many operations up to ``heads`` the member lacks, and its own heads."""
        positions = self._spaces.positions
        if member == self.context.id:
            return positions.count_missing(member, heads), positions.all_heads_for(member)
        answer = await self.context.request(member, LAG, [*map(list, heads)], timeout=ASK_S)
        return msgspec.convert(answer, tuple[int, Heads])

    async def _latest_heads(self, members: list[Peer]) -> Heads:
        """Return how far any of ``members`` has each log, since a delete may have been made on any of them."""
        latest: dict[tuple[str, bytes], int] = {}

        async def ask(member: NodeId) -> None:
            with suppress(MeshError, msgspec.ValidationError):  # the later requests report that member
                _, heads = await self._compare(member, [])
                for stream, origin, seq in heads:
                    latest[stream, origin] = max(seq, latest.get((stream, origin), 0))

        with suppress(StorageFault):  # this node's own erasure reports it
            await self._spaces.flush()
        await asyncio.gather(*(ask(member.id) for member in members))
        return [(stream, origin, seq) for (stream, origin), seq in latest.items()]

    async def _wait_for_writes(self, member: NodeId, heads: Heads) -> bool:
        """Wait until ``member`` has its spaces up to ``heads``. Returns False if it makes no progress."""
        clock = self.context.clock
        allows = self._spaces.holders.audience.allows  # an outsider must not learn the name of a private space
        visible = [(stream, origin, seq) for stream, origin, seq in heads if allows(member, stream)]
        for at in range(0, len(visible), HEADS_MAX):
            least = None
            deadline = clock() + STALLED_S
            while True:
                with suppress(MeshError, msgspec.ValidationError):
                    missing, _ = await self._compare(member, visible[at : at + HEADS_MAX])
                    if not missing:
                        break
                    if least is None or missing < least:
                        least = missing
                        deadline = clock() + STALLED_S
                if clock() >= deadline or not self._is_online(member):
                    return False
                await asyncio.sleep(POLL_S)
        return True
