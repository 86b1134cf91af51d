"""An executor for a Dask cluster that may lose its scheduler or all of its workers."""

from collections.abc import Callable
from concurrent.futures import BrokenExecutor, Executor, Future
from threading import Thread
from typing import Any


class DaskExecutor(Executor):
    """Cancels its work when the last worker has left, and refuses new work until one joins.

    Dask's own executor would wait for a worker forever. While others remain, Dask moves the lost work to them.
    """

    def __init__(self, client: Any) -> None:
        self._client = client
        self._executor: Executor = client.get_executor(pure=False)
        self._pending: set[Future[Any]] = set()
        client.subscribe_topic("all", self._on_event)

    def submit[T](self, work: Callable[..., T], /, *args: Any, **options: Any) -> Future[T]:
        if not self._has_workers():
            raise BrokenExecutor("the Dask cluster has no workers")
        future = self._executor.submit(work, *args, **options)
        self._pending.add(future)
        future.add_done_callback(self._pending.discard)
        self._cancel_without_workers()  # the last one may have left since the check above
        return future

    def _on_event(self, event: tuple[float, object]) -> None:
        match event:
            case (_, {"action": "remove-worker"}):
                # This runs on the client's event loop, which must not wait for the scheduler.
                Thread(target=self._cancel_without_workers, daemon=True).start()

    def _cancel_without_workers(self) -> None:
        if not self._has_workers():
            for future in self._pending.copy():
                future.cancel()

    def _has_workers(self) -> bool:
        try:
            return self._client.status == "running" and bool(self._client.nthreads())
        except OSError, RuntimeError:  # the scheduler has failed, or the client was closed meanwhile
            return False
