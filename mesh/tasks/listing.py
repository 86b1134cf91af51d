"""Lists of tasks, read from the heads of their records alone."""

from __future__ import annotations

import builtins
from collections.abc import Callable
from dataclasses import asdict, dataclass
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

from mesh.core.membership import Member
from mesh.tasks.entries import PRIORITIES
from mesh.tasks.status import Head, State

if TYPE_CHECKING:
    from mesh.tasks.store import TaskStore


@dataclass(frozen=True, slots=True)
class TaskSummary:
    """One task in the result of ``node.tasks()``.

    ``at_ms`` is the wall-clock time of its submission, in milliseconds since 1970, and ``by`` is who submitted it.
    ``attempts`` counts the failed attempts. ``node`` is the id of the node that owns it, or "" if there is none.
    """

    id: str
    name: str
    namespace: str
    state: State
    progress: float
    text: str
    question: str | None
    version: str | None
    priority: str
    by: str
    at_ms: int
    attempts: int
    node: str
    error: str

    def as_dict(self) -> dict[str, Any]:
        """Return the fields as a dict of plain values, suitable for JSON."""
        return asdict(self)


class TaskList(builtins.list[TaskSummary]):
    """A list of ``TaskSummary``, newest first.

    ``silent`` has the members that did not answer. Tasks that only they know are missing from the list.
    """

    silent: tuple[Member, ...] = ()
    has_more: bool = False


async def list_tasks(
    store: TaskStore, members: Callable[[], list[Member]], state_of: Callable[[State, str, bool], State],
    *, state: State | None = None, name: str | None = None, namespace: str | None = None,
    since: float | timedelta | datetime | None = None, limit: int | None = None,
) -> TaskList:  # fmt: skip
    """All tasks, the newest first. ``state_of`` adds what this node knows of an owner."""
    heads, silent = await store.list()
    found = [summary(id, head, state_of(head.state, head.owner, bool(head.left))) for id, head in heads]
    listed = TaskList(sorted(found, key=lambda each: (-each.at_ms, each.id)))
    listed.silent = tuple(each for each in members() if each.id in silent)
    return listed


def summary(id: str, head: Head, state: State) -> TaskSummary:
    """What the head of a record says."""
    return TaskSummary(
        id=id,
        name=head.name,
        namespace=head.namespace,
        state=state,
        progress=head.progress,
        text=head.text,
        question=head.question,
        version=head.version,
        priority=next((word for word, rank in PRIORITIES.items() if rank == head.priority), "normal"),
        by=head.by,
        at_ms=head.at_ms,
        attempts=head.attempts,
        node=head.owner,
        error=head.error,
    )
