"""A scheduled event of the simulation, and the process that owns it.

All machines share one event loop. To pause or crash one process, the loop must know which callbacks belong to it.
``OWNER`` records that in a context variable, which asyncio passes on to the tasks and callbacks that a process creates.
"""

import contextvars
from collections.abc import Callable
from typing import Any, Protocol

import msgspec

from gossamer.sim.base.process_globals import ProcessGlobals


class Owner(Protocol):
    """A process, as the loop sees it. Its callbacks are held while it is paused, and never run once it is dead."""

    alive: bool
    running: bool  # whether its callbacks may run now
    held: list[Any] | None  # the callbacks that became due while it was not running
    callback_globals: ProcessGlobals | None  # in place during each of its callbacks


OWNER: contextvars.ContextVar[Owner | None] = contextvars.ContextVar("gossamer_sim_owner", default=None)


class Occurrence(msgspec.Struct, eq=False):  # a Struct is quick to create, and each simulated second has hundreds
    """A scheduled callback, such as the arrival of a packet or a node's timer. It runs in ``context`` if it has one."""

    callback: Callable[[], object] | None  # None once it has run or was cancelled
    owner: Owner | None
    context: contextvars.Context | None

    def cancel(self) -> None:
        self.callback = None
