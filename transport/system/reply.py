"""Passes the outcome of a call to the thread that waits for it, in a way that Ctrl-C cannot break.

``Future`` and ``Event`` take their locks in Python code. Ctrl-C there leaves the lock held, and the event loop then
blocks for ever when it sets the result.
"""

import threading
from collections.abc import Callable

from gossamer.transport.system import acquire_interruptibly


class Reply[T]:
    """One thread calls ``record`` and then ``send``. One other thread waits in ``result``."""

    __slots__ = ("_errors", "_pending", "_value")

    def __init__(self) -> None:
        self._errors: list[BaseException] = []
        self._pending = threading.Lock()
        self._pending.acquire()

    def record(self, function: Callable[[], T]) -> None:
        """Call ``function``, and keep its result or its error."""
        try:
            self._value = function()
        except BaseException as error:  # noqa: BLE001 - raised in the waiting thread
            self._errors.append(error)

    def send(self) -> None:
        self._pending.release()

    def answer(self, function: Callable[[], T]) -> None:
        """Record the outcome of ``function``, and send it at once."""
        self.record(function)
        self.send()

    def fail(self, error: BaseException) -> None:
        self._errors.append(error)
        self.send()

    def wait(self, timeout_s: float) -> bool:
        """Return whether the reply was sent in time."""
        if is_sent := self._pending.acquire(timeout=timeout_s):
            self._pending.release()
        return is_sent

    def result(self) -> T:
        acquire_interruptibly(self._pending)
        if self._errors:
            raise self._errors.pop()  # else its traceback would refer to it, and keep the frames alive
        return self._value
