"""Transfers a stopping node's archive to the remaining members, so that scaling down loses no history.

An item needs no copy if the database has it, or if two of its holders stay: a majority of its keepers had the task, so
one of those two has it. All other items are offered to two members, which fetch those that they lack.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from gossamer.mesh.base import placement
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context, Peer
from gossamer.mesh.integrations.archive.collector import Collector
from gossamer.mesh.integrations.archive.items import HOLDER_BYTES, Item, encode, holders_of, row_of
from gossamer.mesh.integrations.archive.local import STATEMENT_IDS, LocalArchive
from gossamer.mesh.integrations.archive.visibility import hidden_from, namespace_of
from gossamer.mesh.integrations.archive.wire import FETCH, OFFER, STAYS, chunks, messages
from gossamer.transport.identity import NodeId

COPIES = 2
ASK_S = 3.0
OFFER_S = 20.0


class Offer(Struct, array_like=True, frozen=True):
    """The version of each item, and the holders that the items get."""

    versions: dict[str, int]
    holders: bytes


class HandOver:
    """Sends this node's archive at shutdown, and receives the archives of other stopping nodes."""

    def __init__(self, context: Context, local: LocalArchive, collector: Collector) -> None:
        self._context, self._local, self._collector = context, local, collector
        self._failed: set[NodeId] = set()  # successors that did not take a page
        self.lacks_successor = False  # ``give`` has found no member with an archive on disk

    async def give(self) -> bool:
        """Offer the items to the best successors. Return whether others should be tried. Raises ``StorageFault``."""
        staying = await self._staying() if self._local.exists else []
        has_disk = any(peer.has_disk for peer in self._successors() if peer.id in staying)
        self.lacks_successor = self._local.exists and not has_disk
        if not staying:
            return False
        refusing = await self._offer_all(staying)
        if refusing:
            self._failed |= refusing
        else:
            self._failed.clear()
        return bool(refusing)

    @property
    def was_refused(self) -> bool:
        """Whether items are left although a member stays."""
        return any(peer.id in self._failed for peer in self._successors())

    def _successors(self) -> list[Peer]:
        peers = self._context.peers
        writers = [peer for peer in peers.values() if self._context.rights.may_write(peer.id)]  # readers may not fetch
        return placement.successors(peers[self._context.id], writers, keeps_original=True)

    async def _staying(self) -> list[NodeId]:
        """Return the remaining members, best first: those with a disk, and among them those with the widest access."""
        context = self._context

        async def stays(peer: Peer) -> bool:
            with suppress(MeshError):
                return await context.request(peer.id, STAYS, timeout=ASK_S) is True
            return False

        peers = [peer for peer in self._successors() if peer.id not in self._failed]
        peers.sort(key=lambda peer: (not peer.has_disk, len(hidden_from(context, peer.id))))
        return [each.id for each, does in zip(peers, await asyncio.gather(*map(stays, peers)), strict=True) if does]

    async def _offer_all(self, staying: list[NodeId]) -> set[NodeId]:
        """Returns the successors that did not take a page."""
        holder_ids, successors = {bytes(each)[:HOLDER_BYTES] for each in staying}, staying[:COPIES]
        unsafe = {
            each
            for each in await self._local.holders()
            if sum(each[at : at + HOLDER_BYTES] in holder_ids for at in range(0, len(each), HOLDER_BYTES)) < COPIES
        }
        before_seq = self._local.last_seq + 1
        while unsafe and (listed := await self._local.listed(before_seq, STATEMENT_IDS)):
            before_seq = listed[-1][0]
            if versions := {row_id: version for _, row_id, version, holders in listed if holders in unsafe}:
                offer = encode(Offer(versions, holders_of(map(bytes, successors))))
                taken = await asyncio.gather(*(self._offer(each, offer) for each in successors))
                if not all(taken):
                    return {each for each, has_taken in zip(successors, taken, strict=True) if not has_taken}
        return set()

    async def _offer(self, successor: NodeId, offer: bytes) -> bool:
        with suppress(MeshError):
            return await self._context.request(successor, OFFER, offer, timeout=OFFER_S) is True
        return False

    async def take(self, sender: NodeId, body: bytes) -> None:
        """Answer an ``OFFER``. Raises ``MeshError`` and ``ValueError``."""
        offer = msgspec.msgpack.decode(body, type=Offer)
        known = await self._local.known([*offer.versions])
        lacking = [id for id, version in offer.versions.items() if id not in known or known[id].version < version]
        if lacking:
            async with aclosing(messages(self._context.node.stream(sender, FETCH, lacking))) as batches:
                async for batch in batches:
                    items = msgspec.msgpack.decode(batch, type=list[Item])
                    await self._collector.put([replace(each, holders=offer.holders) for each in items])

    async def send(self, asker: NodeId, row_ids: list[str]) -> AsyncIterator[bytes]:
        """Answer a ``FETCH``, without the items that ``asker`` may not see."""
        left = dict.fromkeys(row_ids[:STATEMENT_IDS])
        while left and (items := await self._local.get([*left])):
            for each in items:
                del left[each.row_id]
            if hidden := hidden_from(self._context, asker):
                items = [item for item in items if namespace_of(row_of(item)) not in hidden]
            for chunk in chunks(encode(items)):
                yield chunk
