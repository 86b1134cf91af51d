"""``FirmHandle``: a task for readers that cannot take an end back, such as the clients of a gateway."""

from __future__ import annotations

from collections.abc import AsyncGenerator

from mesh.extensions.tasks.api.handle import TaskHandle, _OutageRetry, _take_events
from mesh.extensions.tasks.journal.status import TaskEvent


class FirmHandle(TaskHandle):
    """For this handle, a task with a provisional end has not ended."""

    @classmethod
    async def of(cls, task: TaskHandle) -> FirmHandle:
        """Take over what ``task`` has read. It must not be used afterwards."""
        firm = cls(task._tasks, task.id)
        # A history cannot undo an end that it has applied, so after a provisional one the journal is read again.
        if not task.known.is_provisional:
            firm._history = task._history
        firm._history.is_firm = True
        if firm._history.source is None:
            await firm.refresh()
        return firm

    async def events(self, after: int = 0) -> AsyncGenerator[TaskEvent, None]:
        """As in ``TaskHandle``, but the events begin again at number 1 if a majority has replaced some."""
        pending: list[TaskEvent] = []
        history = self._new_history(pending)
        history.is_firm = True
        retry = _OutageRetry()
        has_more = True
        while has_more or pending or not history.status.is_over:
            events: list[TaskEvent] = []
            with self._errors(), retry:
                if not has_more and not pending:
                    await history.wait()
                status_before = history.status
                has_more = await history.advance()
                was_replaced = history.status is not status_before
                if was_replaced:
                    # A gateway computes what it shows from the events, so it needs all those of the new history.
                    after = 0
                    pending.clear()
                assert history.source is not None
                # A caller that reacts to an event must not find an older status on the handle.
                await self._history.follow(history.source)
                events = await _take_events(pending, after, history.source)
            for event in events:
                yield event
            await retry.pause()
