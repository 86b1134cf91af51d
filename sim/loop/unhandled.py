"""Collects the unhandled errors that did not stop a run, so that they fail it at its end."""

import asyncio
import traceback
from collections.abc import Iterable, Iterator
from typing import Any

from gossamer.mesh.base.own_code import is_own_code
from gossamer.sim.base.occurrence import Owner
from gossamer.sim.base.place import is_of_library
from gossamer.transport.tasks import awaiting_frames

KEPT_MAX = 1000  # different errors; the first one decides the verdict


class Unhandled:
    """The first error of each kind and text, for each process."""

    def __init__(self) -> None:
        self._errors: dict[tuple[Owner | None, asyncio.Task[Any] | None, str], tuple[str, BaseException]] = {}

    def __iter__(self) -> Iterator[tuple[Owner | None, str, BaseException]]:
        for (owner, task, _), (text, error) in self._errors.items():
            if task is None or error in parts_of(task._exception):
                yield owner, text, error

    def add(
        self, owner: Owner | None, text: str, error: BaseException, *, if_it_ends: asyncio.Task[Any] | None = None
    ) -> None:
        """Keep an error. With ``if_it_ends``, it counts only if that task ends with it."""
        if len(self._errors) < KEPT_MAX:
            self._errors.setdefault((owner, if_it_ends, repr(error)), (text, error))

    def excuse(self, raised: BaseException) -> None:
        """Forget the errors that the test has received as ``raised``, or as a part of it."""
        received = parts_of(raised)
        self._errors = {key: (text, error) for key, (text, error) in self._errors.items() if error not in received}


def parts_of(error: BaseException | None) -> list[BaseException]:
    """Return the error, its causes, and the members of its groups."""
    found: dict[int, BaseException] = {}
    pending: list[BaseException | None] = [error]
    while pending:
        part = pending.pop()
        if part is not None and id(part) not in found:
            found[id(part)] = part
            pending += [part.__cause__, part.__context__]
            if isinstance(part, BaseExceptionGroup):
                pending += part.exceptions
    return list(found.values())


def is_unwanted_result(context: dict[str, Any]) -> bool:
    """Whether this report of asyncio is about an unretrieved ``OSError`` in a future that is not a task.

    When a connection is lost, libraries set the error on all its futures, including those that the app has stopped
    waiting for. That is no bug of the app, so it must not fail the run.
    """
    future = context.get("future")
    return future is not None and not isinstance(future, asyncio.Task) and isinstance(context["exception"], OSError)


def could_be_handled(
    task: asyncio.Task[Any], error: BaseException, due: Iterable[object], waiting: Iterable[asyncio.Task[Any]]
) -> bool:
    """Whether a process may have ended just before it would have handled the error of ``task``.

    ``due`` are the callbacks that have not run, and ``waiting`` are its unfinished tasks.
    """
    # A done callback receives the task as its argument. So some code was just about to see the result.
    if any(argument is task for handle in due for argument in getattr(handle, "_args", None) or ()):
        return True
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    if all(is_own_code(frame) or frame.f_globals.get("__name__", "").startswith("asyncio.") for frame in frames):
        return True  # no code of the app took part
    # A correct program starts several requests and awaits them in turn. Faults make those fail inside a library.
    return is_of_library(frames[-1].f_code.co_filename) and any(_holds(other, task) for other in waiting)


def _holds(holder: asyncio.Task[Any], task: asyncio.Task[Any]) -> bool:
    """Whether a local variable of ``holder`` is ``task``, or a collection with it."""
    for frame in awaiting_frames(holder):
        for value in frame.f_locals.values():
            members = [*value, *value.values()] if isinstance(value, dict) else value
            if value is task or (isinstance(members, list | tuple | set) and any(item is task for item in members)):
                return True
    return False
