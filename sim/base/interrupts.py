"""Lets the real Ctrl-C reach the test, even if it arrives while a simulated program runs.

Python raises ``KeyboardInterrupt`` in whichever code runs. Servers catch it and shut down, and the run would continue.
"""

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

_INTERRUPTED = (None, "at Ctrl-C", None)  # an entry of ``SimLoop.failures``, which stops that loop after its step
_running: list[list[Any]] = []  # the failures of the loop that runs in the main thread


def interrupt(*_: object) -> NoReturn:
    """A signal handler: raise ``KeyboardInterrupt`` here, and again at the end of ``interruptible``."""
    for failures in _running:
        failures.append(_INTERRUPTED)
    raise KeyboardInterrupt


@contextmanager
def interruptible(failures: list[Any]) -> Iterator[None]:
    """Let Ctrl-C stop the loop with these ``failures``. A test that handles or ignores SIGINT keeps its choice."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    _running.append(failures)
    try:
        if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
            signal.signal(signal.SIGINT, interrupt)
        yield
        if _INTERRUPTED in failures:
            raise KeyboardInterrupt
    finally:
        _running.pop()
        if signal.getsignal(signal.SIGINT) is interrupt:
            signal.signal(signal.SIGINT, signal.default_int_handler)
        while _INTERRUPTED in failures:
            failures.remove(_INTERRUPTED)  # the world may continue, as in a notebook
