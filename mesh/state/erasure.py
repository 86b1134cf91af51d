"""Erases deleted data from the files of a running node, for ``gossamer compact``. It changes no value.

It first collects garbage, which takes removed elements and the ids of expired records out of the documents. A delete is
one more frame in a log, so the deleted value still stays in six places. They are cleared in this order:

1. the receipts of clients' writes, for ten minutes;
2. earlier frames and the base, until the logs are compacted up to their heads;
3. the pieces and blocks of earlier bases, until their last reader has finished;
4. the mirror and the file of SQL connections, which follow only the tables that are open, and are deleted;
5. the unused parts of the database's pages, and its write-ahead log;
6. the temporary copies of backups that were killed, or are still running.
"""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Protocol, runtime_checkable

from gossamer.mesh.base.errors import Closed
from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.detached import Detachment
from gossamer.mesh.state.disk.index_files import has_mirrors, remove_mirrors
from gossamer.mesh.state.disk.temporary_copies import remove_stale_copies
from gossamer.mesh.state.disk.volume import directory_of
from gossamer.mesh.state.holders.directory import SPACE as DIRECTORY
from gossamer.mesh.state.members.decisions import SPACE as DECISIONS
from gossamer.mesh.state.receipts import Receipts
from gossamer.mesh.state.replica.compaction import base
from gossamer.mesh.state.replica.repair import forced_compaction
from gossamer.mesh.state.replica.replica import Replica
from gossamer.transport.base import SECOND, StorageFault, Thread
from gossamer.transport.offload import offloaded

POLL_S = 0.02
RETRY_S = 0.5
FAILURES_MAX = 10  # compactions of one space that gain nothing, as when a join replaces the document meanwhile
READERS_S = 30.0  # guess: the wait for a transfer, a backup or a statement that reads old data
RECOVERY_S = 3.0  # guess: the wait for a few probes of a disk that has failed
WORK_S = 600.0  # guess: the wait for one compaction, or for the deletion of what it has replaced


@runtime_checkable
class RewritableFile(Protocol):
    """Storage that keeps deleted bytes until it is rewritten. ``SqliteStorage`` describes the methods."""

    def rewrite(self) -> None: ...

    def empty_log(self) -> bool: ...

    def broken_copies(self) -> list[Path]: ...


class Erasure:
    """Erases for all spaces of a node, one run at a time."""

    def __init__(
        self,
        services: Services,
        replicas: Mapping[str, Replica],
        detachment: Detachment,
        receipts: Receipts,
        collect_garbage: Callable[[], None],
    ) -> None:
        self._services = services
        self._replicas = replicas
        self._detachment = detachment
        self._receipts = receipts
        self._begin_collecting = collect_garbage
        self._lock = asyncio.Lock()

    async def run(self) -> list[str]:
        """Erase what is deleted so far. Returns why some of it may remain. Raises ``StorageFault`` and ``Closed``."""
        async with self._lock:
            await self._remove_copies()  # the rewrite may need their space
            await self._retry_disk()
            await self._collect_garbage()
            self._receipts.remove_all()
            for replica in self._replicas.values():
                replica.writer.seal()
            await self._services.journal.write([])
            # These two hold no values of the program, and their logs let a revoked member's decisions be undone.
            replicas = [replica for name, replica in self._replicas.items() if name not in (DECISIONS, DIRECTORY)]
            problems = []
            for replica in replicas:
                problems += await self._compact(replica) or await self._remove_old_bases(replica)
            if not await wait_until(self._remove_indexes, RETRY_S, READERS_S):
                problems.append(
                    "its index files cannot be deleted. Check their permissions, and end long SQL transactions"
                )
            await self._services.journal.write([])
            if not await self._wait(lambda: self._services.sweeper.is_idle, WORK_S):
                problems.append("its disk is still deleting the compacted logs. Try again later")
            problems += await self._rewrite_file()
            return problems + await self._wait_for_backups()

    async def _retry_disk(self) -> None:
        """Probe a failed disk soon. The journal's pauses grow long, and the user may just have freed some space."""
        journal = self._services.journal
        if journal.fault is not None:
            journal.retry_soon()
            await wait_until(lambda: journal.fault is None or journal.is_closed, POLL_S, RECOVERY_S)

    def _require_writable(self) -> None:
        journal = self._services.journal
        if journal.is_closed or self._services.sweeper.is_stopping:
            raise Closed("compacting")
        if journal.fault is not None:
            raise StorageFault(str(journal.fault))

    async def _wait(self, condition: Callable[[], bool], timeout_s: float) -> bool:
        def is_met() -> bool:
            self._require_writable()
            return condition()

        return await wait_until(is_met, POLL_S, timeout_s)

    # -- spaces --------------------------------------------------------------------------------------------------------

    async def _collect_garbage(self) -> None:
        def is_idle() -> bool:
            return not any(replica.state.admission.is_collecting for replica in self._replicas.values())

        await self._wait(is_idle, WORK_S)  # a collection that is running may have passed the latest deletes
        self._begin_collecting()
        await self._wait(is_idle, WORK_S)

    async def _compact(self, replica: Replica) -> list[str]:
        """Compact the logs up to their present heads. A long one takes several rounds."""
        state = replica.state
        heads = {origin: log.head.seq for origin, log in state.logs.items()}

        def count_left() -> int:
            # A log may be truncated or pruned meanwhile, and a space that has ended has none.
            ends = ((log, min(log.head.seq, heads.get(origin, 0))) for origin, log in state.logs.items())
            return sum(max(0, end - log.floor.seq) for log, end in ends)

        def is_idle() -> bool:
            return replica.writer.is_closed or (state.base.is_free and not state.compaction.is_forced)

        failures = 0
        left_before = None
        # The floors rise before their base is on disk, so they count only while no compaction is running.
        while failures < FAILURES_MAX and await self._wait(is_idle, WORK_S):
            left = count_left()
            if not left:
                return []
            if left == left_before:
                failures += 1
                await asyncio.sleep(RETRY_S)
            left_before = left
            if not replica.writer.is_closed:
                replica.perform(forced_compaction.on_erasure(state))
        return [f"the space {state.title!r} could not be compacted. Run `gossamer check` and `gossamer doctor` there"]

    async def _remove_old_bases(self, replica: Replica) -> list[str]:
        """Wait until no reader needs the pieces and blocks of earlier bases, and queue their deletion."""
        state = replica.state
        blocks = state.base.blocks
        old_blocks = blocks.outside_base()

        def try_removal() -> bool:
            self._require_writable()
            self._detachment.end_pins()
            if replica.writer.is_closed:
                return True  # its records are deleted as a whole
            if not state.base.is_free or state.base.pins.keys() - state.base.pieces:
                return False
            replica.perform(base.tidy(state, unswept=()))
            return old_blocks.isdisjoint(blocks.outside_base())

        if await wait_until(try_removal, RETRY_S, READERS_S):
            return []
        readers = "a transfer between members, an export, or a process that was forked in the last ten minutes"
        return [f"an earlier state of the space {state.title!r} is kept for {readers}. Try again later"]

    def _remove_indexes(self) -> bool:
        """Delete all mirrors, and return whether none is left. Windows keeps one while a statement reads it."""
        self._require_writable()
        if not all(replica.indexes.discard_sql() for replica in self._replicas.values()):
            return False
        for replica in self._replicas.values():
            replica.indexes.rebuild()  # also one in memory, since its pages would later be copied to a file
        directory = directory_of(self._services.storage)
        if directory is None:
            return True
        remove_mirrors(directory)  # a crash may have left those of spaces that this node no longer holds
        return not has_mirrors(directory)

    # -- backups -------------------------------------------------------------------------------------------------------

    async def _remove_copies(self) -> list[Path]:
        """Remove the copies that killed backups have left, and return the remaining ones."""
        directory = directory_of(self._services.storage)
        if directory is None:
            return []
        return await offloaded(self._services.env, partial(remove_stale_copies, directory), Thread.DISK, to_end=True)

    async def _wait_for_backups(self) -> list[str]:
        env = self._services.env
        deadline_ns = env.mono() + READERS_S * SECOND
        while (copies := await self._remove_copies()) and env.mono() < deadline_ns:
            await asyncio.sleep(RETRY_S)
            self._require_writable()
        remedy = "Wait for the end of that backup, or delete the folder if none is running"
        return [f"{path} is a backup's temporary copy of its database. {remedy}" for path in copies]

    # -- the database --------------------------------------------------------------------------------------------------

    async def _rewrite_file(self) -> list[str]:
        file = self._services.storage
        if not isinstance(file, RewritableFile):
            return []
        # A reader would keep the whole new file in the log, so the rewrite does not begin beside one.
        if await self._empty_log(file):
            await self._on_disk_thread(file.rewrite)
            if await self._empty_log(file):
                remedy = "Delete it once you no longer need it for a recovery"
                return [f"{path} is a copy of its database from a repair. {remedy}" for path in file.broken_copies()]
        return ["a backup or another program is reading its database. Try again when that has ended"]

    async def _empty_log(self, file: RewritableFile) -> bool:
        env = self._services.env
        deadline_ns = env.mono() + READERS_S * SECOND
        while not await self._on_disk_thread(file.empty_log):
            if env.mono() >= deadline_ns:
                return False
            await asyncio.sleep(RETRY_S)
        return True

    async def _on_disk_thread[T](self, work: Callable[[], T]) -> T:
        self._require_writable()
        return await offloaded(self._services.env, work, Thread.DISK, to_end=True)
