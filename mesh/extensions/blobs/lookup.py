"""Finds out which members have a blob, and whether it was deleted."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from itertools import compress

from msgspec.structs import replace

from gossamer.mesh.core.extension import UNREACHED, Context
from gossamer.mesh.extensions.blobs.log import is_complete, is_deleted, is_tombstone, local_until, supersedes
from gossamer.mesh.extensions.blobs.shard import Shard
from gossamer.mesh.extensions.blobs.wire import COPIES, Answer, Header, Read
from gossamer.mesh.extensions.storage.errors import BlobDamaged, KeepersUnreachable, UnknownBlob
from gossamer.transport.identity import NodeId

PAUSES_S = (0.5, 1.0, 2.0, 4.0, 8.0)  # while no live keeper answers: its disk may be busy
CHECKED_AT_ONCE = 200  # guess: few enough for the queue of one keeper
NAMES_MAX = 16  # in the text of an error


@dataclass(frozen=True, slots=True)
class Lookup:
    """The answers of some members about one blob. ``silent`` lists the members that did not answer."""

    answers: dict[NodeId, Answer]
    silent: list[NodeId]

    @classmethod
    async def ask(cls, shard: Shard, id: str, members: Sequence[NodeId], *, is_needed: bool = False) -> Lookup:
        """Ask ``members`` for their headers. ``is_needed`` is that of ``ask_all``."""
        answers = await shard.batcher.ask_all(members, Read(id, -1), is_needed=is_needed)
        return cls(answers, [each for each in members if each not in answers])

    @property
    def headers(self) -> dict[NodeId, Header]:
        """The headers of complete copies, uploads and tombstones."""
        return {member: each.header for member, each in self.answers.items() if each.header is not None}

    @property
    def complete(self) -> dict[NodeId, Header]:
        """The headers of complete copies, whether or not another member has their tombstone."""
        return {member: each for member, each in self.headers.items() if is_complete(each)}

    @property
    def damaged(self) -> list[NodeId]:
        """The members that know their copy to be damaged."""
        return [member for member, each in self.answers.items() if each.is_damaged]

    @property
    def best(self) -> Header | None:
        """The header that supersedes all others."""
        best = None
        for each in sorted(self.headers.values(), key=is_complete):
            if best is None or supersedes(each, best):
                best = each
        return best

    @property
    def is_deleted(self) -> bool:
        """Whether a tombstone supersedes all copies. A damaged copy may be of a later put."""
        return is_tombstone(self.best) and not self.damaged

    def until_ms(self, now_ms: int) -> int:
        """When the last copy that no delete has ended expires, by this node's clock. 0 if there is none."""
        times = [
            local_until(header, self.answers[member].now_ms, now_ms)
            for member, header in self.complete.items()
            if not any(is_deleted(header, other) for other in self.headers.values())
        ]
        return max(times, default=0)


async def locate(shard: Shard, id: str) -> Header:
    """The header of a complete copy, with the blob's expiry by this node's clock.

    Raises ``UnknownBlob``, ``BlobDamaged`` and ``KeepersUnreachable``.
    """
    placement = shard.placement
    for pause in (*PAUSES_S, 0.0):
        found = await Lookup.ask(shard, id, placement.holders(id, COPIES))
        if not is_complete(found.best):
            await shard.context.catch_up()  # a new node may not know the keepers yet
            found = await Lookup.ask(shard, id, placement.online)
        if found.best is None and any(map(shard.context.is_congested, found.silent)):
            found = await Lookup.ask(shard, id, placement.online, is_needed=True)
        if (best := found.best) is not None and is_complete(best):
            return replace(best, until_ms=found.until_ms(shard.context.now_ms()))
        if found.is_deleted:
            await shard.on_deleted(id)
            raise UnknownBlob(id, "it was deleted")
        unasked = [member for member in placement.online if member not in found.answers]  # silent, or just returned
        if not (found.damaged or found.silent or unasked):
            break
        await asyncio.sleep(pause)  # a keeper is rebuilding its header, or is slow
    if found.damaged:
        raise BlobDamaged(id, found.damaged)
    context = shard.context
    # No read waits for a member that has left or has keeper=False, but it may have put the blob while it was offline.
    absent = absent_writers(context)
    if unreached := found.silent or unasked or placement.away:
        raise KeepersUnreachable(id, unreached, f"it may be on {list_names(context, [*unreached, *absent])}")
    placement.require_members(id)
    if context.joining.misses_mesh():
        raise KeepersUnreachable(id, [], UNREACHED)
    why = "it was never put, was deleted, or has expired" if best is None else "its upload was not completed"
    error = UnknownBlob(id, why)
    if absent:
        error.args = (
            f"no online member stores {id}: it may be on a member that is offline or restarting "
            f"({list_names(context, absent)}), so try again when that is back. Otherwise {why}",
        )
    raise error


async def find_deletes(shard: Shard, ids: Sequence[str]) -> list[NodeId]:
    """Call ``shard.on_deleted`` for each of these blobs that is deleted. Returns the members that did not answer."""
    silent: set[NodeId] = set()

    async def ask(id: str, members: list[NodeId]) -> Lookup:
        found = await Lookup.ask(shard, id, [member for member in members if member not in silent], is_needed=True)
        silent.update(found.silent)
        return found

    async def check(id: str) -> None:
        found = await ask(id, shard.placement.holders(id, COPIES))
        if not is_complete(found.best):
            found = await ask(id, shard.placement.online)
        if found.is_deleted:
            await shard.on_deleted(id)

    for start in range(0, len(ids), CHECKED_AT_ONCE):
        await asyncio.gather(*map(check, ids[start : start + CHECKED_AT_ONCE]))
    return sorted(silent)


async def without_deleted(shard: Shard, blobs: Sequence[Header]) -> AsyncIterator[Header]:
    """Yield those of ``blobs`` that no keeper knows to be deleted.

    Members do not list their tombstones, which may far outnumber their blobs.
    """
    silent: set[NodeId] = set()

    async def exists(blob: Header) -> bool:
        holders = shard.placement.holders(blob.id, COPIES)
        found = await Lookup.ask(shard, blob.id, [member for member in holders if member not in silent])
        silent.update(found.silent)
        return not any(is_deleted(blob, other) for other in found.headers.values()) or is_complete(found.best)

    for start in range(0, len(blobs), CHECKED_AT_ONCE):
        batch = blobs[start : start + CHECKED_AT_ONCE]
        for blob in compress(batch, await asyncio.gather(*map(exists, batch))):
            yield blob


def absent_writers(context: Context) -> list[NodeId]:
    """Return the offline members that may have blobs on their disks."""
    return [*filter(context.rights.may_write, context.members.absent_disks())]


def list_names(context: Context, members: Sequence[NodeId]) -> str:
    """Join the names of ``members`` for the text of an error."""
    names = [context.members.name_of(member) for member in dict.fromkeys(members)]
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return ", ".join(names[:NAMES_MAX]) + more
