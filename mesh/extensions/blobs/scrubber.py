"""Reads this node's blobs periodically, and repairs damaged ones part by part."""

import asyncio
import logging
import math
from contextlib import suppress
from itertools import count

from gossamer.mesh.base.errors import MeshError, StorageFault
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.extensions.blobs.chunks import Fingerprint, unpack
from gossamer.mesh.extensions.blobs.log import BLOB, FIRST, FOREVER_MS, is_complete, is_tombstone, puts_of, supersedes
from gossamer.mesh.extensions.blobs.lookup import Lookup
from gossamer.mesh.extensions.blobs.shard import Shard
from gossamer.mesh.extensions.blobs.wire import COPIES, DONE, Answer, Extend, Header, Line, Read
from gossamer.transport.backoff import Backoff
from gossamer.transport.upkeep import Upkeep

SCRUB_AFTER_S = 60.0  # delay from the node's start to the first scrub
SCRUB_EVERY_S = 6 * 3600.0  # delay from the end of one scrub to the next
SCRUB_BYTES_PER_S = 1 << 20  # 4 GiB take 70 minutes
SCRUB_BYTES_MIN = 4096  # the least that a part counts for: one disk page
RETRY_S = (2.0, 3600.0)  # while no reachable member can supply a damaged part; the pause doubles
SETTLED_S = 0.2  # delay before a repair: members often arrive together

log = logging.getLogger("gossamer.keepers")


class Scrubber:
    """Keeps the copies in ``shard`` readable."""

    def __init__(self, shard: Shard) -> None:
        self._shard = shard
        self._context = shard.context
        self._store = shard.store
        self._has_work = shard.restore_due
        self._unrepairable: set[str] = set()  # damaged blobs whose failed repair was logged
        self._restoring = asyncio.Lock()
        shard.placement.on_change.add(self._has_work.set)
        self._tasks = [
            shard.context.spawn(self._scrub(), "scrub of blobs"),
            shard.context.spawn(self._restore_all(), "repair of damaged blobs"),
        ]

    def close(self) -> None:
        for task in self._tasks:
            task.cancel()

    async def check(self) -> None:
        """Read all blobs at full speed, and try once to repair the damaged ones."""
        await self._verify_all(math.inf)
        await self._restore_damaged()

    async def _scrub(self) -> None:
        """Find damage before the other copies are damaged too. Reads do not suffice, since they use only one keeper."""
        with Upkeep():
            await asyncio.sleep(SCRUB_AFTER_S)
        while True:
            await self._verify_all(SCRUB_BYTES_PER_S)
            with Upkeep():
                await asyncio.sleep(SCRUB_EVERY_S)

    async def _verify_all(self, bytes_per_s: float) -> None:
        with suppress(MeshError):
            async for each in self._store.headers():
                if each.rest is not None:
                    await self._shard.keeper.recount(each.id)
                await self._verify(each.id, bytes_per_s)

    async def _verify(self, id: str, bytes_per_s: float) -> None:
        for seq in count(1):
            header = await self._store.header(id)
            if header is None or not is_complete(header) or seq > header.seq:
                return
            try:
                line = await self._store.line(id, seq)
            except StorageFault:  # the store has reported it
                return
            await asyncio.sleep(max(len(line.body), SCRUB_BYTES_MIN) / bytes_per_s)

    async def _restore_all(self) -> None:
        await self._shard.loaded.wait()
        backoff = Backoff(*RETRY_S, self._context.rng("backoff"))
        while True:
            if await wait_for_event(self._has_work, backoff.next_s() if self._store.damaged else None):
                backoff.reset()
            if self._store.damaged:
                await self._context.wait_for("first member")
                await asyncio.sleep(SETTLED_S)
            self._has_work.clear()
            await self._restore_damaged()
            for id in sorted(self._store.damaged - self._unrepairable):
                log.warning("%s cannot be repaired now: put the data again, or start the offline members", id)
            self._unrepairable = {*self._store.damaged}

    async def _restore_damaged(self) -> None:
        async with self._restoring:
            for id in sorted(self._store.damaged):
                with suppress(MeshError):
                    await self._restore(id)

    async def _restore(self, id: str) -> None:
        found = await Lookup.ask(self._shard, id, self._shard.placement.online)
        header = await self._store.header(id)
        if header is not None and is_complete(header):
            if found.best is not None and is_tombstone(found.best) and supersedes(found.best, header):
                await self._shard.keeper.drop(header)
                return
            is_restored = await self._copy(header, self._context.now_ms())
        elif not is_tombstone(header) and await self._store.has_damaged_header(id):
            is_restored = await self._restore_header(id, found)
        else:
            await self._shard.keeper.discard(id)
            return
        if is_restored:
            log.info("the copy of %s on this disk was repaired", id)
            self._store.damaged.discard(id)
            self._shard.repair.sweep_soon()

    async def _restore_header(self, id: str, found: Lookup) -> bool:
        """Take the header of another member, or else rebuild it from the parts."""
        for member, header in found.complete.items():
            if header is found.best:
                return await self._copy(header, found.answers[member].now_ms)
        if found.silent:
            return False
        rebuilt = await self._rebuild(id)
        best = found.best
        # Its puts were lost with the header, so only the epoch shows whether the last delete has seen this copy.
        if is_tombstone(best) and (rebuilt is None or rebuilt.epoch[0] < puts_of(best).last_delete):
            await self._shard.keeper.discard(id)
            return False
        if rebuilt is None:
            return False
        log.warning("no member has the header of %s: it is now kept in three copies, until it is deleted", id)
        return await self._copy(rebuilt, self._context.now_ms())

    async def _rebuild(self, id: str) -> Header | None:
        """Rebuild the header from the parts whose hash is ``id``. Returns None unless all of them are found."""
        name = Fingerprint()
        size = 0
        seq = 1
        while (line := await self._local(id, seq + 1) or await self._fetch(id, seq + 1)) is not None:
            try:
                name.add(unpack(line.body))
            except ValueError:
                return None
            size += len(line.body)
            seq += 1
            if str(name) == id:
                log_end = line.epoch, seq, line.chain
                return Header(BLOB, id, COPIES, line.epoch, *log_end, {"size": name.size}, 1, FOREVER_MS, size)
        return None

    async def _copy(self, header: Header, sender_ms: int) -> bool:
        """Complete and repair the local copy from its own parts and those of others. Returns whether that worked."""
        id = header.id
        chain = b""
        is_sound = True
        has_header = is_complete(await self._store.header(id))
        for seq in range(1, header.seq + 1):
            line = await self._local(id, seq)
            if line is not None and has_header:
                continue
            line = line or await self._fetch(id, seq)
            if has_header != is_complete(await self._store.header(id)):
                return False  # it was removed or replaced meanwhile
            if line is not None:
                page = Extend(header, seq - 1, chain, [line], sender_ms or self._context.now_ms())
                (answer,) = await self._shard.keeper.ask([page], self._context.id)
                chain = line.chain
                is_sound = is_sound and answer.code == DONE
            is_sound &= line is not None
            if not is_sound and not has_header:
                break
        return is_sound

    async def _local(self, id: str, seq: int) -> Line | None:
        await asyncio.sleep(0)
        await self._store.header(id)
        return await self._store.find_line(id, seq)

    async def _fetch(self, id: str, seq: int) -> Line | None:
        """Fetch an entry from any other member."""
        if seq == 1:
            return FIRST
        for member in dict.fromkeys(self._shard.placement.order(id) + self._shard.placement.online):
            if member != self._context.id:
                answer = await self._shard.batcher.ask_unqueued(member, Read(id, seq - 1, is_single=True))
                if isinstance(answer, Answer) and answer.lines:
                    return answer.lines[0]
        return None
