"""The extension that keeps the records of tasks."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol

from gossamer.mesh.base.errors import Closed, StorageFault
from gossamer.mesh.core.extension import Context, Extension, StoredItem
from gossamer.mesh.core.metrics import EMPTY
from gossamer.mesh.core.restore_extension import RestoreExtension, Wait
from gossamer.mesh.extensions.records import bystander
from gossamer.mesh.extensions.records.task_names import ASK, NOTICES, STORE
from gossamer.mesh.messaging.content.received import Request
from gossamer.transport.identity import NodeId

if TYPE_CHECKING:
    from gossamer.mesh.extensions.records.keeper import Keeper
    from gossamer.mesh.extensions.records.records import Records


class RecordUser(Protocol):
    """What the records need of the extension for tasks, which they cannot import."""

    def on_first_record(self) -> None:
        """React to the first copy that this node stores or loads."""

    def has_pending_import(self) -> bool:
        """Return whether this node has tasks that wait for their import."""

    def runs_tasks(self, member: NodeId) -> bool:
        """Return whether ``member`` has an agent with a task function."""


class RecordsExtension(Extension):
    """Creates the records at first use, at the first request, or at the start if this node has stored some.

    The extension for tasks sets ``user`` when it opens.
    """

    user: RecordUser | None = None

    def __init__(self) -> None:
        self._records: Records | None = None
        self.on_keeper: Callable[[Keeper], object] | None = None  # the archive gets it here, before it runs

    def open(self, context: Context) -> None:
        super().open(context)
        self._is_stopping = False
        context.serve(ASK, self._answer)
        if context.namespace is None:
            context.listen(NOTICES, self._on_notices)
            context.reports.explain.extend([self._explain, self._explain_quorum])
        if context.disk.restore is not None:
            RestoreExtension.of(context.node).waits.append(self._describe_held)
        context.metrics.computed(
            "counter",
            "tasks_evicted_total",
            "Finished tasks that this node has removed early.",
            (),
            lambda: {(): self._records.repair.retention.evicted if self._records else 0},
        )
        context.metrics.gauge(
            "tasks_finished_bytes",
            "Disk space used by finished tasks on this node.",
            lambda: self.finished_bytes,
        )
        context.metrics.queue(
            "record_requests",
            "bytes",
            "Reads and writes of tasks for one keeper. At the limit they fail for that keeper.",
            lambda: self._records.batcher.fill() if self._records else EMPTY,
        )
        context.metrics.queue(
            "record_repair",
            "items",
            "Records of tasks that wait for a comparison with other keepers. At the limit those have to ask again.",
            lambda: self._records.repair.fill() if self._records else EMPTY,
        )

    def start(self) -> None:
        store = self.context.store(STORE)
        if store.is_empty:
            return
        if bystander.has_only_successors(store):
            work = bystander.forget_successors(self.context, store, lambda: self._is_stopping or bool(self._records))
            self.context.spawn(work, "successors of records")
        else:
            _ = self.records

    @property
    def records(self) -> Records:
        """Raises ``Closed``."""
        if self._records is None:
            from gossamer.mesh.extensions.records.records import Records

            self._records = Records(self.context, self._has_old, self._runs_tasks)
            self._stop_following = self._records.on_change.add(self._on_first_record)
            if self.on_keeper is not None:
                self.on_keeper(self._records.keeper)
        return self._records

    def _on_first_record(self, key: str) -> None:
        self._stop_following()
        if self.user is not None:
            self.user.on_first_record()

    def _has_old(self) -> bool:
        return self.user is not None and self.user.has_pending_import()

    def _runs_tasks(self, member: NodeId) -> bool:
        return self.user is not None and self.user.runs_tasks(member)

    @property
    def finished_bytes(self) -> int:
        return self._records.keeper.store.index.size if self._records else 0

    def _explain(self) -> list[dict[str, Any]]:
        """Return the row for ``node.explain()`` with the size of finished tasks, if the disk is almost full."""
        context = self.context
        if not context.disk.is_low():
            return []
        sizes = [inner.extension(RecordsExtension).finished_bytes for inner in (context, *context.private.values())]
        # The limit applies to each private namespace by itself.
        return [{"kind": "finished-tasks", "bytes": sum(sizes), "largest": max(sizes)}] if any(sizes) else []

    def _explain_quorum(self) -> list[dict[str, Any]]:
        """Return a row for ``node.explain()`` if keys wait for absent members, and one for each private namespace."""
        rows = []
        for context in (self.context, *self.context.private.values()):
            records = context.extension(RecordsExtension)._records
            if records is not None and (awaited := records.awaited_members()):
                names = sorted(map(records.members.name, awaited))
                rows.append({"kind": "task-quorum", "namespace": context.namespace, "awaited": names})
        return rows

    def _describe_held(self) -> Wait | None:
        if self._records is None:
            return None
        from gossamer.mesh.extensions.records.restored import has_ended

        headers = [row.header for row in self._records.keeper.store.open.values() if row.header.is_restored]
        count = sum(self.context.id in header.config.voters and not has_ended(header) for header in headers)
        if not count:
            return None
        return (
            f"it holds open tasks ({count}), which may have continued after the backup",
            "start the other members, check `gossamer task list --held`, then: gossamer task resolve --accept --all"
            " (in Python, `node.task(id).resolve(accept=True)` for each of `node.tasks()` that is `held`)",
        )

    async def _answer(self, request: Request[bytes]) -> bytes:
        with suppress(Closed):
            return await self.records.answer(request)
        return b""  # this node stops, as the asker sees soon

    def _on_notices(self, sender: NodeId, body: bytes) -> None:
        if self._records is not None:
            self._records.on_notices(sender, body)

    @property
    def has_data(self) -> bool:
        return self._records is not None and not self.context.store(STORE).is_empty

    async def hand_over(self, deadline: float) -> None:
        self._is_stopping = True
        if self._records is None:
            await bystander.remember_successors(self.context, self.context.store(STORE))
        # A first record may have arrived during that write.
        if self._records is not None:
            self.context.members.announce("stopping")
            await self._records.repair.hand_over(deadline)

    async def _release(self) -> bool:
        return self._records is None or await self._records.repair.release()

    async def _stored_items(self) -> AsyncGenerator[StoredItem]:
        if self._records is None:
            return
        keeper = self._records.keeper
        await keeper.loaded.wait()
        for row in [*keeper.store.open.values()]:
            yield StoredItem(f"task {row.header.key}", row.header.seq, until_ms=None)
        with suppress(StorageFault):
            await keeper.store.buffer.written()  # a record that was just sealed is neither open nor on disk
        async for row in keeper.store.sealed_rows():
            yield StoredItem(f"task {row.header.key}", row.header.seq, row.header.until_ms, row.header.kept_since_ms)

    def close(self) -> None:
        records, self._records = self._records, None
        if records is not None:
            records.close()
        super().close()
