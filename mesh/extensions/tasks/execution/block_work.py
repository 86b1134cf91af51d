"""Follows the steps that begin in the block of a lock or a quota, and may outlive it.

A cancel, a timeout or a failing sibling ends the block, but neither a thread nor a ``once``. What the block holds must
not be free before they have ended. The function does not wait for that, as it does not before its undos.
"""

from gossamer.mesh.extensions.tasks.execution.ownership import ONCE_S, Ownership
from gossamer.mesh.extensions.tasks.execution.replay import Operation, with_callers


class BlockWork:
    """The steps of one block that have not ended."""

    def __init__(self, own: Ownership) -> None:
        self._own = own
        self._open: set[Operation] = set()
        self._outliving: set[str] = set()  # whose calls have ended

    @property
    def is_running(self) -> bool:
        return bool(self._open) or any(map(self._own.has_work_of, self._outliving))

    def on_begin(self, operation: Operation) -> None:
        if operation.is_step:
            self._open.add(operation)

    def on_end(self, operation: Operation) -> None:
        """Note the end of a call in the block, also of a replayed one: an earlier attempt may have left its thread."""
        if self._own.has_work_of(operation.name):
            self._outliving.add(operation.name)
        if operation in self._open:
            self._open.remove(operation)
            self._own.notify()

    def has(self, operation: Operation) -> bool:
        return operation in self._open

    def exempt(self, step: Operation | None) -> None:
        """Cease to wait for ``step`` and its callers, since it asks for what the block holds."""
        for caller in with_callers(step):
            self._open.discard(caller)
            self._outliving.discard(caller.name)
        self._own.notify()

    async def wait(self) -> None:
        await self._own.wait(lambda: not self.is_running, ONCE_S)
