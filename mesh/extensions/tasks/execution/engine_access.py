"""The interface through which running tasks reach the engine of their node."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from mesh.extensions.tasks.api.handle import TaskAccess, TaskHandle
from mesh.extensions.tasks.journal.entries import Ended
from mesh.extensions.tasks.journal.status import Status
from mesh.extensions.tasks.journal.submission import Submission

if TYPE_CHECKING:
    from mesh.extensions.tasks.scheduling.metrics import TaskMetrics
    from mesh.extensions.tasks.store.store import TaskStore


class EngineAccess(TaskAccess, Protocol):
    """The members of ``Engine`` that this folder uses. They are documented there."""

    @property
    def store(self) -> TaskStore: ...
    @property
    def metrics(self) -> TaskMetrics: ...
    def serves(self, namespace: str) -> bool: ...
    def admit(self, submission: Submission, id: str) -> None: ...
    async def create(
        self, submission: Submission, *, is_first: bool, is_admitted: bool, keepers: tuple[bytes, ...]
    ) -> TaskHandle: ...
    def task(self, id: str) -> TaskHandle: ...
    async def cancel_children(self, parent: Status, end: Ended) -> None: ...
    def are_cut_off(self, keepers: tuple[bytes, ...]) -> bool: ...
