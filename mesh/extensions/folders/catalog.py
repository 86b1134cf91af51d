"""Replicates each folder's head (the signed pointer to its latest version) to every member with a disk.

Heads decide which code runs, so they are not in a space, which pages and gateways can write. For the same reason no
request carries a head: a member only reports the digest of its catalog, and the receiver then fetches that catalog.

The head of a deleted folder stays for good, since a member may return with an earlier one after any time. Such heads
are only on disk. The digest has one part for each bucket of names, so a fetch skips most of them.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import aclosing, suppress
from itertools import chain
from typing import TypeAlias
from zlib import crc32

import msgspec

from gossamer.mesh.base.errors import MeshError, StorageFault
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.folders.head import Head
from gossamer.mesh.extensions.folders.names import CHANGED, HEADS, STORE
from gossamer.transport.backoff import Backoff
from gossamer.transport.identity import NodeId, fingerprint

FOLDERS_MAX = 1000  # a push of a further one is refused
BUCKETS = 64
BUCKET_BYTES = 16  # of a digest
HEADS_AT_ONCE = 200  # read, or verified and written, in one turn of the event loop
ANSWER_S = 5.0  # guess: a member that is silent for longer is synchronised in the background
INFORM_S = ANSWER_S + 2.0  # the receiver fetches the catalog before it answers
RETRY_S = 1.0  # doubles after each failure
RETRY_S_MAX = 30.0

Change: TypeAlias = tuple[Head | None, Head]  # the latest head of a folder so far, and a newer one


class Catalog:
    """One node's copy. Joining two copies keeps the head with the greater rank for each name."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self._store = context.store(STORE)
        self._writing = asyncio.Lock()
        self._informed: dict[NodeId, tuple[int, bytes]] = {}  # a member's incarnation, and the digest it has fetched
        self.changed = asyncio.Event()  # is set and replaced whenever a head or a member changes
        self._existing: dict[str, Head] = {}
        self._unsaved: dict[str, Head] = {}  # fetched while writing to disk failed
        self._buckets = [0] * BUCKETS  # for each, the XOR of the fingerprints of its latest heads
        for head in self._stored():
            self._replace(None, head)
        context.on_members(self._wake)
        context.spawn(self._keep_members_informed(), "catalog of folders")

    def get(self, name: str) -> Head | None:
        """The latest push, unless the folder was deleted."""
        return self._existing.get(name)

    def latest(self, name: str) -> Head | None:
        """The latest push or delete."""
        if head := self._unsaved.get(name) or self._existing.get(name):
            return head
        return next((_decode(raw) for _, raw in self._store.page(name, f"{name}\0", 1)), None)

    def existing(self) -> list[Head]:
        return [head for _, head in sorted(self._existing.items())]

    def _stored(self) -> Iterator[Head]:
        """Yield the heads on disk. A damaged record is skipped, and returns from the other members."""
        first = ""
        while page := self._store.page(first, "\U0010ffff", HEADS_AT_ONCE):
            yield from (_decode(raw) for _, raw in page)
            first = f"{page[-1][0]}\0"

    @property
    def _digest(self) -> bytes:
        return b"".join(bucket.to_bytes(BUCKET_BYTES, "big") for bucket in self._buckets)

    def _replace(self, old: Head | None, new: Head) -> None:
        for head in filter(None, (old, new)):
            self._buckets[_bucket_of(head)] ^= int.from_bytes(fingerprint(head.signature)[:BUCKET_BYTES], "big")
        if new.is_deleted:
            self._existing.pop(new.name, None)
        else:
            self._existing[new.name] = new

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

    async def refresh(self, *, offline: bool = False) -> bool:
        """Fetch the heads of all members that answer. Returns False if this node may still have missed a push.

        With ``offline``, a node with ``alone=False`` does not wait for a member.
        """
        context = self.context
        if not offline:
            await context.wait_for("required member")
        await context.catch_up()
        writers = [member for member in self.members() if member != context.id and context.rights.may_write(member)]
        answered: set[NodeId] = set()

        async def fetch(member: NodeId) -> None:
            with suppress(MeshError, TimeoutError):  # that member reports its digest again
                await self._fetch(member)  # heads that cannot be written count all the same
                answered.add(member)

        await asyncio.gather(*map(fetch, writers))
        return self._is_vouched_for(answered)

    def _is_vouched_for(self, answered: set[NodeId]) -> bool:
        """Whether a keeper has ``answered``, or none can have a push that this node lacks.

        Other members do not count: a paired one is switched off with its machine, and misses the same pushes.
        """
        context = self.context
        keepers = {id for id in context.members.keepers() if id != context.id and context.rights.may_write(id)}
        if not keepers.isdisjoint(answered):
            return True
        # These are only the ones that have left in this run. Any other may have returned while this node was off.
        left = {peer.id for peer in context.peers.values() if peer.state == "left"}
        return keepers <= left and not context.joining.misses_mesh()

    async def on_changed(self, member: NodeId, digest: bytes) -> bool:
        """Returns whether this node has now stored the heads of ``member``."""
        is_current = digest == self._digest and not self._unsaved
        return is_current or await self._try_fetch(member)

    async def _try_fetch(self, member: NodeId) -> bool:
        try:
            return await self._fetch(member)
        except MeshError, TimeoutError:
            return False  # that member reports its digest again

    async def _fetch(self, member: NodeId) -> bool:
        """Adopt the newer heads of ``member``. Returns whether they are on disk."""
        heads: list[Head] = []
        is_stored = True
        async with aclosing(self.context.stream(member, HEADS, self._digest)) as records:
            while True:
                async with asyncio.timeout(ANSWER_S):
                    raw = await anext(records, None)
                if raw is None:
                    break
                with suppress(TypeError, ValueError, msgspec.DecodeError):
                    heads.append(_decode(raw))
                if len(heads) == HEADS_AT_ONCE:
                    is_stored &= await self._merge(heads)
                    heads = []
        return await self._merge(heads) and is_stored

    async def _merge(self, heads: Iterable[Head]) -> bool:
        """Adopt the newer ones of ``heads``. Returns whether all heads are on disk now."""
        async with self._writing:
            newer = self._newer(heads)
            try:
                await self._write(newer)
            except StorageFault:
                # Even with a full disk, this node must not take an old version for the latest.
                self._adopt_unsaved([(old, new) for old, new in newer if not new.is_deleted or self.get(new.name)])
                return False
            return True

    async def save(self) -> None:
        """Store the heads that were fetched while writing to disk failed. Raises ``StorageFault``."""
        async with self._writing:
            await self._write([])

    def _newer(self, heads: Iterable[Head]) -> list[Change]:
        context = self.context
        changes: dict[str, Change] = {}
        for head in heads:
            old = self.latest(head.name)
            _, best = changes.get(head.name, (old, old))
            if (best is None or head.rank > best.rank) and head.is_valid(context.identity.suite, context.mesh):
                changes[head.name] = old, head
        return [*changes.values()]

    async def _write(self, changes: list[Change]) -> None:
        """Store ``changes`` and the unsaved heads, and then adopt the changes. Raises ``StorageFault``."""
        heads = self._unsaved | {new.name: new for _, new in changes}
        if not heads:
            return
        try:
            await self._store.update({name: msgspec.msgpack.encode(head) for name, head in heads.items()})
        except asyncio.CancelledError:
            self._adopt_unsaved(changes)  # the commit may still happen, and the digest must not miss it
            raise
        self._unsaved = {}
        self._adopt(changes)

    def _adopt_unsaved(self, changes: list[Change]) -> None:
        self._unsaved.update((new.name, new) for _, new in changes)
        self._adopt(changes)

    def _adopt(self, changes: list[Change]) -> None:
        for old, new in changes:
            self._replace(old, new)
        if changes:
            self._wake()

    # -- sending -----------------------------------------------------------------------------------------------------

    async def publish(self, head: Head) -> bool:
        """Store ``head`` here and on the members that answer. The others get it later.

        Returns False if others are online, but none has confirmed it.
        """
        async with self._writing:
            await self._write(self._newer([head]))
        return await self._inform_members() or any(digest == self._digest for _, digest in self._informed.values())

    async def records(self, their_digest: bytes) -> AsyncIterator[bytes]:
        """Yield the heads of the buckets in which ``their_digest`` differs."""
        digest = self._digest
        if their_digest == digest:
            return
        parts = [slice(start, start + BUCKET_BYTES) for start in range(0, len(digest), BUCKET_BYTES)]
        differs = [digest[part] != their_digest[part] for part in parts]
        in_memory = self._existing | self._unsaved
        on_disk = (head for head in self._stored() if head.name not in in_memory)
        for count, head in enumerate(chain(in_memory.values(), on_disk), 1):
            if differs[_bucket_of(head)]:
                yield msgspec.msgpack.encode(head)
            if count % HEADS_AT_ONCE == 0:
                await asyncio.sleep(0)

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
        if not any(self._buckets) or not context.rights.may_write(context.id):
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


def _bucket_of(head: Head) -> int:
    return crc32(head.name.encode()) % BUCKETS


def _decode(raw: bytes) -> Head:
    return msgspec.msgpack.decode(raw, type=Head)
