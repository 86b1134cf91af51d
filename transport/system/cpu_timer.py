"""Interrupts the main thread at intervals of the process's CPU time."""

import _thread
import signal
import sys
import threading
import time
from collections.abc import Callable
from functools import partial

if sys.platform == "win32":
    _SIGNAL = signal.SIGTERM  # Windows never sends it

    def _start(interval_s: float) -> Callable[[], object]:
        stopped = threading.Event()
        thread = threading.Thread(target=_tick, args=(interval_s, stopped), name="gossamer-cpu-timer", daemon=True)
        thread.start()

        def stop() -> None:
            stopped.set()
            thread.join()

        return stop

    def _tick(interval_s: float, stopped: threading.Event) -> None:
        due = time.process_time() + interval_s
        while not stopped.wait(interval_s / 4):
            if time.process_time() >= due:
                _thread.interrupt_main(_SIGNAL)
                due = time.process_time() + interval_s

else:
    _SIGNAL = signal.SIGVTALRM

    def _start(interval_s: float) -> Callable[[], object]:
        signal.setitimer(signal.ITIMER_VIRTUAL, interval_s, interval_s)
        return partial(signal.setitimer, signal.ITIMER_VIRTUAL, 0.0)


def start_cpu_timer(interval_s: float, handler: Callable[[], None]) -> Callable[[], None]:
    """Call ``handler`` as a signal handler, until the returned function is called.

    Does nothing outside the main thread, or if the program uses the timer's signal itself.
    """
    if threading.current_thread() is not threading.main_thread() or signal.getsignal(_SIGNAL) is not signal.SIG_DFL:
        return lambda: None
    signal.signal(_SIGNAL, lambda *_: handler())
    stop_timer = _start(interval_s)

    def stop() -> None:
        stop_timer()
        signal.signal(_SIGNAL, signal.SIG_DFL)

    return stop
