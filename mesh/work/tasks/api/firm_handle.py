"""``FirmHandle``: a task for readers that cannot take an end back, such as the clients of a gateway."""

from __future__ import annotations

from collections.abc import AsyncGenerator

from mesh.work.tasks.api.handle import TaskHandle, _loaded, _Patience
from mesh.work.tasks.journal.history import History
from mesh.work.tasks.journal.status import TaskEvent


class FirmHandle(TaskHandle):
    """For this handle, a task with a provisional end has not ended."""

    @classmethod
    async def of(cls, task: TaskHandle) -> FirmHandle:
        """Take over what ``task`` has read. It must not be used afterwards."""
        firm = cls(task._tasks, task.id)
        if not task.known.is_provisional:
            firm._history = task._history
        firm._history.is_firm = True
        if firm._history.source is None:
            await firm.refresh()
        return firm

    async def events(self, after: int = 0) -> AsyncGenerator[TaskEvent, None]:
        """As in ``TaskHandle``, but the events begin again at number 1 if a majority has replaced some."""
        found, patience, has_more = list[TaskEvent](), _Patience(), True
        history = History(self._tasks.store, self.id, self._history.source and self._history.source.again(), found)
        history.is_firm = True
        while has_more or found or not history.status.is_over:
            events = list[TaskEvent]()
            with self._errors(), patience:
                if not has_more and not found:
                    await history.wait()
                before = history.status
                has_more = await history.advance()
                if history.status is not before:
                    after = 0
                    found.clear()
                assert history.source is not None
                await self._history.follow(history.source)
                events = [await _loaded(each, history.source) for each in found if each.seq > after]
                found.clear()
            for event in events:
                yield event
            await patience.pause()
