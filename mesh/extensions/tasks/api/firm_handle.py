"""A task handle that shows only a committed end, for callers that cannot retract one, such as gateways."""

from gossamer.mesh.extensions.tasks.api.handle import TaskHandle


class FirmHandle(TaskHandle):
    """For this handle, a task with a provisional end has not ended.

    Its events begin again at number 1 if a majority has replaced some.
    """

    @classmethod
    async def of(cls, task: TaskHandle) -> FirmHandle:
        """Create a handle from what ``task`` has read. ``task`` must not be used afterwards."""
        firm = cls(task._tasks, task.id)
        # A history cannot undo an end that it has applied, so after a provisional one the journal is read again.
        if not task.known.is_provisional:
            firm._history = task._history
        firm._history.is_firm = True
        if firm._history.source is None:
            await firm.refresh()
        return firm
