"""Ends a task that no node runs, such as one that has expired or was canceled in the queue."""

from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.directory import Directory
from gossamer.mesh.extensions.tasks.journal.entries import Ended
from gossamer.mesh.extensions.tasks.journal.head import ENDED, Head
from gossamer.mesh.extensions.tasks.journal.history import History
from gossamer.mesh.extensions.tasks.journal.logs import audit_end, log_end
from gossamer.mesh.extensions.tasks.journal.spans import task_span
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.mesh.extensions.tasks.scheduling.metrics import TaskMetrics
from gossamer.mesh.extensions.tasks.scheduling.open_task import OpenTask
from gossamer.mesh.extensions.tasks.store.store import TaskStore


@dataclass(frozen=True, slots=True)
class Finisher:
    """Does on the coordinator what an owner does at the end of its task."""

    context: Context
    store: TaskStore
    directory: Directory
    cancel_children: Callable[[Status, Ended], Coroutine[Any, Any, None]]
    metrics: TaskMetrics

    async def finish(self, task: OpenTask, end: Ended | None) -> None:
        """Write ``end``, or with None commit the end that the record has."""
        head = task.head
        journal = self.store.journal(task.header)

        def is_unchanged() -> bool:
            # The decision was made on this node's copy. A start or a retry that the copy lacks makes it void.
            return journal.status.count == head.count

        if end is not None:
            keep_ms = head.keep_ms or self._offered_keep_ms(head)
            end = replace(end, at_ms=await self.store.records.clock.now_ms(), keep_ms=keep_ms)
        if end is None or head.state in ENDED:
            # The task has ended before, so it must not be counted and logged a second time.
            await journal.finish(end, is_unchanged)
            return

        # The children come first: after the end of their parent, no node would cancel them if this one crashed.
        if head.has_attached:
            # The end of a minority may be replaced, and a cancel cannot be undone.
            if self.store.records.members.missing(task.header.config):
                return
            parent = History(self.store, task.id)
            await parent.refresh()
            if parent.status.count != head.count:
                # The task has changed, or its head lags behind. This writes no entry, and repairs such a head.
                await journal.finish(None, lambda: False)
                return
            await self.cancel_children(parent.status, end)

        if await journal.finish(end, is_unchanged) and head.cleanup_state is None:
            self.metrics.other_ends[end.state] += 1
            audit_end(self.store.audit, journal.status, end)
        if journal.status.end == end:
            with task_span(self.context.spans, journal):
                log_end(journal.status, end)

    def _offered_keep_ms(self, head: Head) -> int:
        """Return the longest ``keep=`` that an agent has for this task. A journal has it only from its first start."""
        agents = [agent for agent in self.directory.records() if agent.namespace == head.namespace]
        return max((offer.keep_ms for agent in agents for offer in agent.tasks if offer.name == head.name), default=0)
