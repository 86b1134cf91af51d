"""Errors of the simulator."""

from collections.abc import Callable
from typing import ClassVar


class SimError(Exception):
    """The base class of the simulator's errors."""


class NotSimulated(BaseException):
    """The program used something that is not simulated. Nothing was done. Use what ``Env`` offers instead.

    This is a ``BaseException``, so that an ``except Exception`` in the program cannot hide it. If a machine catches it
    all the same, the run fails at its end.
    """

    _observer: ClassVar[Callable[[NotSimulated], None] | None] = None  # set while a world is open

    def __init__(self, *args: object) -> None:
        super().__init__(*args)
        if NotSimulated._observer is not None:
            NotSimulated._observer(self)


class Deadlock(SimError):
    """The simulation has no pending events, but the awaited result has not arrived."""


class Livelock(SimError):
    """Callbacks keep scheduling each other, so virtual time cannot advance."""


class Gone(SimError):
    """The program on this machine has ended, so nothing was written. ``restart()`` gives the machine a new ``node``."""

    def __init__(self, name: str) -> None:
        super().__init__(f"the program of {name} has ended, nothing was written: {name}.restart() starts a new one")
        self.name = name
