"""What a task has in place of its record, its children and its node in a dry run. None of them reaches the mesh."""

from __future__ import annotations

import asyncio
import inspect
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Any, NoReturn, Self, TypeAlias, cast

from msgspec import Raw

from mesh.extensions.consensus.base.errors import LockTimeout
from mesh.extensions.tasks.execution.attempt import Attempt
from mesh.extensions.tasks.execution.children import Children
from mesh.extensions.tasks.execution.operations import outcome_of, require_kind
from mesh.extensions.tasks.execution.ownership import Ownership
from mesh.extensions.tasks.execution.replay import Operation
from mesh.extensions.tasks.journal.entries import CallDiffered, Cleared
from mesh.extensions.tasks.journal.errors import Fatal, UnknownTask
from mesh.extensions.tasks.journal.interface import Journal, Write
from mesh.extensions.tasks.journal.lease_records import LockCall
from mesh.extensions.tasks.journal.status import Status
from mesh.extensions.tasks.journal.submission import Submission

Load: TypeAlias = Callable[[Raw], Awaitable[bytes]]


class DryJournal(Journal):
    """Drops what is written. The status gets only the entries that a replay reads back."""

    def __init__(self, status: Status, load: Load) -> None:
        super().__init__(status.id)
        self.status = status
        self._load = load

    def _queue(self, write: Write) -> None:
        if isinstance(write.entry, CallDiffered | Cleared):
            self.status.apply(write.entry)
        write.finish(copies=0)

    async def load(self, stored: Raw) -> bytes:
        return await self._load(stored)

    def lacks_majority(self) -> bool:
        return False

    def _is_head_stale(self) -> bool:
        return False

    def flush(self) -> None: ...
    async def open(self) -> None: ...
    async def replace_dead_keepers(self) -> None: ...
    async def _send_all(self) -> None: ...
    async def _watch(self) -> None: ...


class DryOwnership(Ownership):
    """Always has a slot. It lacks what only new work needs."""

    def __init__(self, journal: Journal) -> None:
        absent: Any = None
        super().__init__(journal, key=absent, slots=absent, clock=absent, wall_ms=lambda: 0, entropy=absent)
        self.epoch, _ = journal.status.epoch

    def give_slot(self) -> None: ...
    def hold_slot(self, name: str, ended: asyncio.Future[Any]) -> None: ...


class DryChildren(Children):
    """Replays submissions and ends. A command for a child finds no task, which its handle ignores."""

    def __init__(self, own: Ownership) -> None:
        self.engine = cast(Any, _NoTasks())
        self._own = own

    async def submit(self, attempt: Attempt, operation: Operation, submission: Submission, *, detached: bool) -> None:
        await require_kind(attempt, operation.name, "child")
        outcome = await attempt.outcome(operation, lambda: outcome_of(attempt, operation))
        await attempt.deliver(operation, outcome)

    async def give_up(self, name: str) -> None: ...


class _NoTasks:
    @property
    def store(self) -> Self:
        return self

    async def find(self, id: str) -> NoReturn:
        raise UnknownTask(id)


class DryNode:
    """Stands for ``agent.node``. The methods of ``node_class`` can be passed to steps, and locks are replayed.

    ``used`` is the name of anything else that the function has needed.
    """

    def __init__(self, status: Status, node_class: type) -> None:
        self.used = ""
        self._node_class = node_class
        self._leases = [record for record in status.leases.by_call.values() if not record.step]
        self._misses = status.leases.misses
        self._missed = Counter[LockCall]()
        self._blocks = Counter[str]()

    def lock(self, name: str, *_: Any, **__: Any) -> _DryLock:
        return _DryLock(lambda: self._next_token(name))

    def _next_token(self, name: str) -> int:
        lock = f"the lock {name!r}"
        call = (lock, "", self._blocks[lock] + 1)
        miss = self._misses.get(call)
        if miss is not None and self._missed[call] < miss.count:
            self._missed[call] += 1
            raise LockTimeout(name, miss.holder, 0)
        self._blocks[lock] += 1
        for record in self._leases:
            if record.lock == lock:
                self._leases.remove(record)
                return record.token
        return 0

    def __getattr__(self, name: str) -> Any:
        def refuse(*_: Any, **__: Any) -> NoReturn:
            self.used = name
            raise Fatal(f"a check has no `agent.node.{name}`")

        if name.startswith("_"):
            raise AttributeError(name)
        method = getattr(self._node_class, name, None)
        # A step reads the type of its result from the method.
        return wraps(method)(refuse) if inspect.isfunction(method) else refuse()


class _DryLock:
    """A lock that is always free, and its lease."""

    def __init__(self, next_token: Callable[[], int]) -> None:
        self._next_token = next_token
        self.token = 0
        self.lost = asyncio.Event()

    def __enter__(self) -> Self:
        self.token = self._next_token()
        return self

    async def __aenter__(self) -> Self:
        return self.__enter__()

    def __exit__(self, *_: object) -> None: ...
    async def __aexit__(self, *_: object) -> None: ...
