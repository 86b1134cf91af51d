"""Decides whose files a call uses: those of a machine, or the real ones of the test.

A machine's code also runs at two moments at which its world stands still: when the program of a spawned node is built,
and when a crash settles the work that was in progress. ``using_files_of`` gives it its own files then too.
"""

import _thread
import ctypes
import io
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, ClassVar

from gossamer.sim.machine.machine import Process
from gossamer.sim.machine.read_only import exempt
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.stand_ins import STAND_INS, Function

_IMMUTABLE = 1 << 8  # Py_TPFLAGS_IMMUTABLETYPE
_FLAGS_OFFSET = object.__basicsize__ + 19 * ctypes.sizeof(ctypes.c_void_p)  # of ``tp_flags`` in a type


class Unscheduled(Scheduler):
    """Stands in for the scheduler while a process uses its files outside of its turns. No fault strikes then."""

    active: ClassVar[Unscheduled | None] = None

    def __init__(self, scheduler: Scheduler, process: Process) -> None:
        vars(self).update(vars(scheduler), current=None)
        self._process = process

    @property
    def process(self) -> Process:
        return self._process

    def _on_call(self, *_: object, **__: object) -> None:
        pass


@contextmanager
def using_files_of(scheduler: Scheduler, process: Process) -> Iterator[None]:
    """Give the block the files of ``process``. No other code of the world may run before it ends."""
    before = Unscheduled.active
    Unscheduled.active = Unscheduled(scheduler, process)
    try:
        yield
    finally:
        Unscheduled.active = before


def scheduler_for_files() -> Scheduler | None:
    """Like ``Scheduler.here``, but also inside ``using_files_of``."""
    scheduler = Unscheduled.active or Scheduler.running
    return scheduler if scheduler is not None and scheduler.loop.thread == _thread.get_ident() else None


def file_stand_in[F: Function](
    owner: object, *names: str, for_test: Callable[..., object] | None = None
) -> Callable[[F], F]:
    """Like ``stand_in``, for a call on files. If the test itself calls, ``for_test`` first gets the arguments."""

    def register(function: F) -> F:
        def make(original: Function) -> Function:
            is_system_call = owner is os or owner is io.FileIO
            return dispatching_files(function, for_test, exempt(original) if is_system_call else original)

        STAND_INS.extend((owner, name, make) for name in names if hasattr(owner, name))
        return function

    return register


def dispatching_files(function: Function, for_test: Function | None, original: Function) -> Function:
    """The replacement of ``original`` that ``file_stand_in`` describes."""

    def dispatch(*args: Any, **options: Any) -> Any:
        __tracebackhide__ = True
        scheduler = scheduler_for_files()
        if for_test is not None and (scheduler is None or scheduler.process is None):
            for_test(*args, **options)
        if scheduler is None:
            return original(*args, **options)
        return function(scheduler, original, *args, **options)

    dispatch.__name__ = original.__name__
    return dispatch


def allow_new_constructor(kind: type) -> None:
    """Let ``setattr`` change a built-in class. Python calls ``__init__`` through a slot, which only that updates."""
    flags = ctypes.c_ulong.from_address(id(kind) + _FLAGS_OFFSET)
    if flags.value == kind.__flags__:
        flags.value &= ~_IMMUTABLE
