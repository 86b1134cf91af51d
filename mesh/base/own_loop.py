"""Checks that a node is used on its own event loop, in its own thread and process."""

import asyncio
from contextvars import ContextVar
from typing import Any

from gossamer.mesh.base.errors import AnotherLoop, AnotherThread
from gossamer.transport.base import Env
from gossamer.transport.errors import Forked


def check_home(env: Env, what: str) -> None:
    """Raise ``AnotherThread``, ``AnotherLoop`` or ``Forked`` unless the caller runs where ``env`` was created."""
    match env.elsewhere():
        case "":
            return
        case "thread":
            raise AnotherThread(what)
        case "process":
            raise Forked
        case where:
            raise AnotherLoop(what, is_closed=where == "closed loop")


# Set while the loop serves only the calls of one thread. These run in no task, but belong together like those of one.
RESERVATION: ContextVar[object] = ContextVar("reservation", default=None)


def running_caller() -> object:
    """Return what identifies the code that runs now: its task, or the reservation of a thread, or else None."""
    return running_task() or RESERVATION.get()


def running_task() -> asyncio.Task[Any] | None:
    """Return the current task, or None in a callback and outside of an event loop."""
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None
