"""The signals of a simulated process, and its ways to exit."""

from __future__ import annotations

import atexit
import os
import signal
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from sim.base.errors import NotSimulated
from sim.base.place import is_of_library
from sim.process.scheduler import Scheduler, SimThread
from sim.process.stand_ins import Function, stand_in

SIGKILL = 9  # Windows has no name for it
_IGNORED = {"SIGCHLD", "SIGCONT", "SIGPIPE", "SIGURG", "SIGWINCH"}  # by default; any other ends the process


def name_of(number: int) -> str:
    """Raises ``ValueError`` if there is no such signal."""
    return "SIGKILL" if number == SIGKILL else signal.Signals(number).name


class Signals:
    """The handlers of one process. They run in its ``main`` thread, and ``exit`` ends it with a status.

    A process that ``spawn`` has started has neither: it may set handlers, and receives no signal.
    """

    def __init__(self, main: SimThread | None = None, exit: Callable[[int], None] | None = None) -> None:
        self._main = main
        self._exit = exit
        self.handlers: dict[int, Any] = {signal.SIGINT: signal.default_int_handler}
        self.received: set[int] = set()
        self.at_exit: list[partial[object]] = []

    def send(self, number: int) -> None:
        """Deliver a signal."""
        self.received.add(number)
        handler = self.handlers.get(number, signal.SIG_DFL)
        if callable(handler) and self._main is not None:
            if self._main.scheduler.current is self._main:
                handler(number, None)
            else:
                self._main.interruptions.append(partial(handler, number, None))
                self._main.wake(0)
        elif handler != signal.SIG_IGN and name_of(number) not in _IGNORED:
            self.exit(-number)

    def exit(self, status: int) -> None:
        """End the process at once. If it calls this itself, the call does not return."""
        if self._main is None or self._exit is None:
            raise NotSimulated("only a program that world.host has started can signal or end its own process")
        self._exit(status)
        caller = self._main.scheduler.current
        if caller is not None and caller.process is self._main.process:
            caller.halt()


def _own(scheduler: Scheduler) -> Signals:
    signals: Signals = scheduler.locals.setdefault(Signals, Signals())
    return signals


@stand_in(signal, "getsignal")
def _get_handler(scheduler: Scheduler, _: Function, number: int) -> Any:
    return _own(scheduler).handlers.get(number, signal.SIG_DFL)


@stand_in(signal, "signal")
def _set_handler(scheduler: Scheduler, _: Function, number: int, handler: object) -> Any:
    before = signal.getsignal(number)
    _own(scheduler).handlers[number] = handler
    return before


@stand_in(signal, "raise_signal")
def _raise(scheduler: Scheduler, _: Function, number: int) -> None:
    _own(scheduler).send(number)


@stand_in(signal, "pause")
def _pause(scheduler: Scheduler, _: Function) -> None:
    scheduler.caller().block()


@stand_in(signal, "alarm", "sigwait")
def _refuse(_: Scheduler, original: Function, *args: object) -> None:
    raise NotSimulated(f"signal.{original.__name__} is not simulated: use a timer or a signal handler")


@stand_in(os, "kill")
def _kill(scheduler: Scheduler, original: Function, process: int, number: int) -> None:
    if not number:
        original(process, number)  # only asks whether it exists
    elif process == os.getpid():
        _own(scheduler).send(number)
    else:
        raise NotSimulated("os.kill would signal a real process: let the test call host.signal(…)")


@stand_in(os, "_exit")
def _exit(scheduler: Scheduler, _: Function, status: int) -> None:
    _own(scheduler).exit(status)


@stand_in(atexit, "register")
def _at_exit(scheduler: Scheduler, original: Function, function: Function, /, *args: Any, **options: Any) -> Any:
    # A library's globals are shared by all machines, so it cleans them up when the real process ends.
    if scheduler.current is None or is_of_library(sys._getframe(2).f_code.co_filename):
        return original(function, *args, **options)
    _own(scheduler).at_exit.append(partial(function, *args, **options))
    return function


@stand_in(atexit, "unregister")
def _not_at_exit(scheduler: Scheduler, original: Function, function: Function) -> None:
    signals = _own(scheduler)
    signals.at_exit = [call for call in signals.at_exit if call.func != function]
    original(function)
