"""Ends a wait of a main thread for something that is not simulated, such as a socket of a C library.

Main threads run on the test's own thread, so only a signal can interrupt them. A POSIX timer sends it: pytest-timeout
uses the interval timer, and a watching thread would make ``fork`` unsafe. Only Linux has such timers.
"""

import ctypes
import signal
import sys
import threading
from collections.abc import Callable
from functools import cache
from types import FrameType
from typing import Any

from gossamer.sim.process import scheduler as scheduling
from gossamer.sim.process.scheduler import Scheduler, is_debugged, line_outside_simulator, real_wait_error

CHECKS = 4  # during the time that one turn may take
_CLOCK_MONOTONIC = 1
_SignalEvent = ctypes.c_int * 16  # struct sigevent, whose zeros ask for a signal
_SIGNAL_INDEX = ctypes.sizeof(ctypes.c_void_p) // ctypes.sizeof(ctypes.c_int)  # after its ``sigval``
_TimerSpec = ctypes.c_long * 4  # struct itimerspec: the interval and the first delay, in seconds and nanoseconds


@cache
def _timers() -> Any:
    library = ctypes.CDLL(None)
    return library if hasattr(library, "timer_create") else ctypes.CDLL("librt.so.1")  # before glibc 2.34


class _Watchdog:
    def __init__(self) -> None:
        self._step: tuple[int, int] | None = None  # the world and its step at the last check
        self._checks = 0  # since that has changed

    def check(self, _: int, frame: FrameType | None) -> None:
        scheduler = Scheduler.here()
        is_in_program = scheduler is not None and scheduler.process is not None and not is_debugged(frame)
        step = (id(scheduler), scheduler.loop.steps) if scheduler is not None and is_in_program else None
        self._checks = self._checks + 1 if step is not None and step == self._step else 0
        self._step = step
        if self._checks >= CHECKS and frame is not None:
            self._checks = 0
            raise real_wait_error(f"a main thread, at {line_outside_simulator(frame)},")


def watch_real_waits() -> Callable[[], None]:
    """Start the checks, and return the function that stops them. Does nothing if the test uses the signal itself."""
    if sys.platform != "linux" or threading.current_thread() is not threading.main_thread():
        return lambda: None
    number = signal.SIGURG  # ignored by default, so a late one does no harm
    event = _SignalEvent()
    event[_SIGNAL_INDEX] = number
    timer = ctypes.c_void_p()
    if signal.getsignal(number) is not signal.SIG_DFL:
        return lambda: None
    if _timers().timer_create(_CLOCK_MONOTONIC, event, ctypes.byref(timer)):
        return lambda: None  # the system's limit of timers
    signal.signal(number, _Watchdog().check)
    interval = divmod(round(scheduling.STUCK_S / CHECKS * 1e9), 1_000_000_000)
    _timers().timer_settime(timer, 0, _TimerSpec(*interval, *interval), None)

    def stop() -> None:
        _timers().timer_delete(timer)
        if threading.current_thread() is threading.main_thread():
            signal.signal(number, signal.SIG_DFL)

    return stop
