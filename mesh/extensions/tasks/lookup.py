"""Finds the task that a person means: by its id, the beginning of its id, or its key."""

import re
from collections.abc import Sequence
from typing import Any, Protocol

from gossamer.mesh.extensions.storage.errors import KeepersUnreachable
from gossamer.mesh.extensions.tasks.api.handle import TaskHandle
from gossamer.mesh.extensions.tasks.journal.errors import UnknownTask

ID_CHARS = 20  # length of a whole id
CERTAIN_CHARS = 8  # a key does not match the beginning of an id by chance if it has this length
MATCHES_SHOWN = 5

_LIKE_AN_ID = re.compile("[0-9a-f]+")


class Tasks(Protocol):
    """The engine of a node, or its counterpart in a client."""

    async def submit(self, name: str, arguments: Any, **options: Any) -> TaskHandle: ...
    async def list(self, **filters: Any) -> Sequence[Any]: ...
    def task(self, id: str) -> TaskHandle: ...


async def find_task(tasks: Tasks, text: str) -> TaskHandle:
    """Return the task with its status. Raises ``UnknownTask``, or ``ValueError`` if several match."""
    if len(text) >= ID_CHARS and _LIKE_AN_ID.fullmatch(text):
        try:
            return await _read(tasks, text)
        except UnknownTask, KeepersUnreachable:
            if not (matches := [*await tasks.list(key=text)]):
                raise
    elif _LIKE_AN_ID.fullmatch(text):
        matches = [*await tasks.list(prefix=text)]
        # "17" may be the number of an order, and a cancel must not hit another task whose id begins with it.
        if not matches or len(text) < CERTAIN_CHARS:
            matches += [task for task in await tasks.list(key=text) if not task.id.startswith(text)]
    else:
        matches = [*await tasks.list(key=text)]
    if len(matches) > 1:
        raise ValueError(_ambiguity(text, matches))
    if not matches and len(text) < ID_CHARS:
        raise UnknownTask(text)
    return await _read(tasks, matches[0].id if matches else text)


async def _read(tasks: Tasks, id: str) -> TaskHandle:
    task = tasks.task(id)
    await task.refresh()
    return task


def _ambiguity(text: str, matches: Sequence[Any]) -> str:
    if all(task.id.startswith(text) for task in matches):
        return f"the ids of {len(matches)} tasks begin with {text!r}"
    keyed = [task for task in matches if not task.id.startswith(text)]
    shown = ", ".join(f"{task.id} ({task.namespace}/{task.name})" for task in keyed[:MATCHES_SHOWN])
    return f"{len(matches)} tasks match {text!r}, so give an id. These have it as their key: {shown}"
