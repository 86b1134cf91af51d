"""A thread for a client library that blocks."""

import asyncio
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any


class Worker:
    """Runs calls one after the other. It is a daemon thread, so a call that hangs does not keep the process alive.

    It starts at the first call. Each waiting call has a waiting caller, which bounds the queue.
    """

    def __init__(self, name: str) -> None:
        self._calls: queue.SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._serve, name=f"gossamer-{name}", daemon=True)
        self._is_closed = False

    async def run[T](self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> T:
        """The result of the call. If the caller is cancelled, a call that has begun still runs to its end."""
        return await asyncio.wrap_future(self._submit(partial(function, *args, **kwargs)))

    async def close(self, last: Callable[[], object] = lambda: None) -> None:
        """Run ``last`` after all other calls, and end the thread. Both happen even if the caller is cancelled."""
        if not self._is_closed:
            done = asyncio.wrap_future(self.abandon(last))
            done.add_done_callback(lambda each: each.cancelled() or each.exception())  # the caller may have left
            await asyncio.shield(done)

    def abandon(self, last: Callable[[], object]) -> Future[object]:
        """As ``close``, without waiting. It is for a connection that could not be opened."""
        done = self._submit(last)
        self._is_closed = True
        self._calls.put(None)
        return done

    def _submit[T](self, call: Callable[[], T]) -> Future[T]:
        if self._is_closed:
            raise ConnectionError("the connection is closed")
        if self._thread.ident is None:
            self._thread.start()
        self._calls.put((call, future := Future[T]()))
        return future

    def _serve(self) -> None:
        for call, future in iter(self._calls.get, None):
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(call())
                except BaseException as error:  # noqa: BLE001 - the caller receives it
                    future.set_exception(error)
