"""Replicates each folder's head (the signed pointer to its latest version) to every member with a disk.

Heads decide which code runs, so they are not in a space, which pages and gateways can write. For the same reason no
request carries a head: a member only reports the digest of its catalog, and the receiver then fetches that catalog.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import aclosing, suppress

import msgspec

from gossamer.mesh.base.errors import MeshError, StorageFault
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.folders.head import Head
from gossamer.mesh.extensions.folders.names import CHANGED, HEADS, STORE
from gossamer.transport.backoff import Backoff
from gossamer.transport.identity import NodeId, fingerprint

FOLDERS_MAX = 1000  # a push of a further one is refused
DELETED_MAX = 1000  # the oldest tombstones beyond it are forgotten
ANSWER_S = 5.0  # guess: a member that takes longer is synchronised in the background
INFORM_S = ANSWER_S + 2.0  # the receiver fetches the catalog before it answers
RETRY_S = 1.0  # doubles after each failure
RETRY_S_MAX = 30.0


class Catalog:
    """One node's copy. Joining two copies keeps the head with the greater rank for each name."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self._store = context.store(STORE)
        self._writing = asyncio.Lock()
        self._informed: dict[NodeId, tuple[int, bytes]] = {}  # a member's incarnation, and the digest it has fetched
        self.changed = asyncio.Event()  # is set and replaced whenever a head or a member changes
        # A damaged record is skipped, and returns from the other members.
        stored = self._store.page("", "\U0010ffff", 10 * (FOLDERS_MAX + DELETED_MAX))
        self.heads = {name: msgspec.msgpack.decode(raw, type=Head) for name, raw in stored}
        self._stored = self.heads  # is behind while writing to disk fails
        self._digest = _digest_of(self.heads)
        context.on_members(self._wake)
        context.spawn(self._keep_members_informed(), "catalog of folders")

    def get(self, name: str) -> Head | None:
        """The latest push, unless the folder was deleted."""
        head = self.heads.get(name)
        return None if head is None or head.is_deleted else head

    def existing(self) -> list[Head]:
        return [head for _, head in sorted(self.heads.items()) if not head.is_deleted]

    def members(self) -> list[NodeId]:
        """The online members that keep a catalog. Scripts without a disk keep none."""
        peers = self.context.peers.values()
        return [peer.id for peer in peers if peer.is_present and peer.has_disk]

    async def wait_for_push(self, name: str, other_than: Head | None) -> Head:
        while (head := self.get(name)) is None or head == other_than:
            await self.changed.wait()
        return head

    def new_backoff(self) -> Backoff:
        return Backoff(RETRY_S, RETRY_S_MAX, self.context.rng("folders"))

    async def pause(self, seconds: float) -> None:
        """Wait before a retry, but only until a head or a member changes."""
        await wait_for_event(self.changed, seconds)

    def _wake(self) -> None:
        self.changed.set()
        self.changed = asyncio.Event()

    # -- receiving ---------------------------------------------------------------------------------------------------

    async def refresh(self) -> None:
        """Fetch the heads of all members that answer."""
        context = self.context
        await context.wait_for("required member")
        await context.catch_up()
        writers = [member for member in self.members() if member != context.id and context.rights.may_write(member)]
        await asyncio.gather(*map(self._try_fetch, writers))

    async def on_changed(self, member: NodeId, digest: bytes) -> bool:
        """Returns whether this node has now stored the heads of ``member``."""
        is_current = digest == self._digest and self._stored == self.heads
        return is_current or await self._try_fetch(member)

    async def _try_fetch(self, member: NodeId) -> bool:
        try:
            await self._fetch(member)
        except (MeshError, StorageFault, TimeoutError):
            return False  # that member reports its digest again
        return True

    async def _fetch(self, member: NodeId) -> None:
        heads = []
        async with asyncio.timeout(ANSWER_S), aclosing(self.context.stream(member, HEADS, self._digest)) as records:
            async for raw in records:
                with suppress(TypeError, ValueError, msgspec.DecodeError):
                    heads.append(msgspec.msgpack.decode(raw, type=Head))
        async with self._writing:
            joined = self._join(heads)
            try:
                await self._write(joined)
            finally:
                # Also with a full disk, or this node would take an old version for the latest.
                self._adopt(joined)

    async def save(self) -> None:
        """Store the heads that were fetched while writing to disk failed. Raises ``StorageFault``."""
        async with self._writing:
            await self._write(self.heads)

    def _join(self, heads: Iterable[Head]) -> dict[str, Head]:
        context = self.context
        joined = {**self.heads}
        for head in heads:
            is_newer = head.name not in joined or head.rank > joined[head.name].rank
            if is_newer and head.is_valid(context.identity.suite, context.mesh):
                joined[head.name] = head
        tombstones = sorted((head.stamp, name) for name, head in joined.items() if head.is_deleted)
        for _, name in tombstones[:-DELETED_MAX]:
            del joined[name]
        return joined

    async def _write(self, heads: dict[str, Head]) -> None:
        if heads == self._stored:
            return
        new = {name: msgspec.msgpack.encode(head) for name, head in heads.items() if head != self._stored.get(name)}
        await self._store.update(new, sorted(self._stored.keys() - heads.keys()))
        self._stored = heads

    def _adopt(self, heads: dict[str, Head]) -> None:
        if heads != self.heads:
            self.heads = heads
            self._digest = _digest_of(heads)
            self._wake()

    # -- sending -----------------------------------------------------------------------------------------------------

    async def publish(self, head: Head) -> bool:
        """Store ``head`` here and on the members that answer. The others get it later.

        Returns False if others are online, but none has confirmed it.
        """
        async with self._writing:
            joined = self._join([head])
            await self._write(joined)
            self._adopt(joined)
        return await self._inform_members() or any(digest == self._digest for _, digest in self._informed.values())

    async def records(self, their_digest: bytes) -> AsyncIterator[bytes]:
        if their_digest != self._digest:
            for head in [*self.heads.values()]:
                yield msgspec.msgpack.encode(head)

    async def _keep_members_informed(self) -> None:
        backoff = self.new_backoff()
        while True:
            changed = self.changed
            if await self._inform_members():
                backoff.reset()
                await changed.wait()
            elif not changed.is_set():
                await self.pause(backoff.next_s())

    async def _inform_members(self) -> bool:
        """Returns whether all online members now have this node's heads."""
        context = self.context
        if not self.heads or not context.rights.may_write(context.id):
            return True
        others = [member for member in self.members() if member != context.id]
        self._informed = {member: self._informed[member] for member in others if member in self._informed}
        wanted = {member: (context.peers[member].incarnation, self._digest) for member in others}
        behind = [member for member in others if self._informed.get(member) != wanted[member]]
        return all(await asyncio.gather(*(self._inform(member, *wanted[member]) for member in behind)))

    async def _inform(self, member: NodeId, incarnation: int, digest: bytes) -> bool:
        try:
            if not await self.context.request(member, CHANGED, digest, timeout=INFORM_S):
                return False
        except MeshError:  # also ``NoHandler``: a starting node has links before it has its handlers
            return False
        self._informed[member] = incarnation, digest
        return True


def _digest_of(heads: dict[str, Head]) -> bytes:
    return fingerprint(*(heads[name].signature for name in sorted(heads)))
