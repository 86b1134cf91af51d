"""Detects when a program is ending, so that its nodes can save their last writes and stop.

Other threads may still use a node after the main thread has ended. So the nodes run until each non-daemon thread has
ended too, or is watching: it waits in an iterator that ends only with its node, and so would wait for ever. A thread
in any other wait counts as working, since its result may still come.

After Ctrl-C, the threads get only the longest ``grace_s`` of the running nodes, and at least ``GRACE_S``. That lets
them make their last writes, but a thread that runs until its node stops cannot keep the program alive.
"""

import atexit
import logging
import math
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

POLL_S = 0.1  # Python reports neither the start nor the end of a thread
GRACE_S = 5.0  # the least time for other threads, after Ctrl-C
OWN_PREFIX = "gossamer-loop"  # name prefix of the threads that work for a node, and must not keep it running
INTERRUPTED = "the program was interrupted with Ctrl-C"

log = logging.getLogger("gossamer")

_watching: set[threading.Thread] = set()
_grace_is_over = threading.Event()
_outlives_main = threading.Event()


@contextmanager
def watching() -> Iterator[None]:
    """Mark the current thread as waiting in an iterator that ends only with its node."""
    thread = threading.current_thread()
    _watching.add(thread)
    try:
        yield
    finally:
        _watching.discard(thread)


def is_abandoned() -> bool:
    """Whether the program has stopped its nodes after Ctrl-C, and its exit waits for the calling thread."""
    return _grace_is_over.is_set() and _delays_exit(threading.current_thread())


def is_exit_delayed() -> bool:
    """Whether a thread of the program runs for which its exit has to wait."""
    return any(_delays_exit(thread) for thread in threading.enumerate())


def _was_interrupted() -> bool:
    """Whether Ctrl-C has ended the main thread.

    Python keeps an uncaught exception in ``sys.last_value``. An interactive prompt and Tk set that too, although they
    continue. A prompt is recognised by ``sys.ps1``, and Tk by a traceback that does not begin at the outermost frame.
    """
    if not isinstance(getattr(sys, "last_value", None), KeyboardInterrupt) or hasattr(sys, "ps1"):
        return False
    return sys.last_traceback is not None and sys.last_traceback.tb_frame.f_back is None


def _delays_exit(thread: threading.Thread) -> bool:
    is_own = thread.name.startswith(OWN_PREFIX)
    return not thread.daemon and thread is not threading.main_thread() and not is_own


def _working_thread() -> threading.Thread | None:
    for thread in threading.enumerate():
        if _delays_exit(thread) and thread.is_alive() and thread not in _watching:
            return thread
    return None


def at_program_end(callback: Callable[[], None], is_needed: Callable[[], bool], grace_s: Callable[[], float]) -> None:
    """Call ``callback`` once at the end of the program, if it ``is_needed`` when the main thread ends.

    After Ctrl-C it is called in any case, because another thread may still be starting a node, and that node would keep
    the program alive. ``grace_s`` returns how long the other threads may then continue.
    """
    once = threading.Lock()

    def call() -> None:
        if once.acquire(blocking=False):
            callback()

    def call_after_threads(deadline: float) -> None:
        while (thread := _working_thread()) is not None:
            if time.monotonic() >= deadline:
                _grace_is_over.set()
                if is_needed():
                    log.warning(
                        "%s, so its nodes stop although %r still runs. `NodeConfig(grace_s=...)` gives it more time",
                        INTERRUPTED,
                        thread.name,
                    )
                break
            thread.join(POLL_S)
        call()

    def on_main_ended() -> None:
        was_interrupted = _was_interrupted()
        if not is_needed() and not was_interrupted:
            return
        if _working_thread() is None:
            call()
            return
        deadline = time.monotonic() + max(GRACE_S, grace_s()) if was_interrupted else math.inf
        atexit.register(call)  # Ctrl-C ends Python's wait for threads
        # The main thread cannot wait here: others may wait for it, and it has yet to end the idle threads of pools.
        threading.Thread(target=call_after_threads, args=[deadline], name=f"{OWN_PREFIX}-end", daemon=False).start()
        _outlives_main.set()

    threading._register_atexit(on_main_ended)  # type: ignore[attr-defined]  # runs before that of concurrent.futures


class LastingExecutor(ThreadPoolExecutor):
    """The default executor of a node's loop. Python's own refuses all work once the main thread has returned."""

    def __init__(self) -> None:
        super().__init__(thread_name_prefix=OWN_PREFIX)

    def submit[T](self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        if not _outlives_main.is_set():
            return super().submit(fn, *args, **kwargs)
        result: Future[T] = Future()
        result.set_running_or_notify_cancel()

        def work() -> None:
            try:
                result.set_result(fn(*args, **kwargs))
            except BaseException as error:  # noqa: BLE001 - raised in the caller
                result.set_exception(error)

        threading.Thread(target=work, name=OWN_PREFIX, daemon=False).start()
        return result
