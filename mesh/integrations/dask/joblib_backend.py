"""Corrects two faults of the Dask backend of joblib 1.6.

It stores an error from outside of an item's function, such as a crash or a missing package, without calling back, so
``Parallel`` would wait forever. And it scatters each argument above 1 kB to one worker. Scattered data is lost with its
worker, and the whole loop with it. Here such an argument is the result of an item, which the scheduler can repeat.
"""

from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from functools import partial
from pickle import PickleBuffer
from typing import Any
from uuid import uuid4

from distributed import Client
from distributed.protocol import deserialize, serialize
from joblib import register_parallel_backend
from joblib._dask import DaskDistributedBackend
from toolz import compose

from gossamer.mesh.integrations.dask.scheduler import PicklingScheduler

_loaders: dict[str, Callable[[], object]] = {}  # by the key of an argument's item, until that has first ended


def _find_loader(key: str) -> Callable[[], object]:
    return _loaders[key]


class _LoaderReference:
    """Unpickles as a loader of this process, which is also the scheduler's.

    That spares a large argument the client's connection, and Dask's warning about a large graph.
    """

    def __init__(self, key: str) -> None:
        self._key = key

    def __call__(self) -> object:
        return _find_loader(self._key)()

    def __reduce__(self) -> tuple[object, ...]:
        return _find_loader, (self._key,)


class _RepeatingClient:
    """A client whose ``scatter`` submits items. It accepts only the two calls that joblib makes."""

    def __init__(self, client: Client) -> None:
        self._client = client

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    def scatter(self, data: Any, asynchronous: bool = False, **_: object) -> list[Any] | Coroutine[Any, Any, Any]:
        if asynchronous:
            return self._submit_soon(data)
        return [*map(self._submit, data)]  # the backend's option ``scatter``

    async def _submit_soon(self, argument: object) -> Any:
        return self._submit(argument)

    def _submit(self, argument: object) -> Any:
        header, frames = serialize(argument, on_error="raise")
        # A repeat must load the same value, even if the caller has changed its array since.
        copies = [PickleBuffer(bytearray(frame)) for frame in frames]
        key = f"{type(argument).__name__}-{uuid4().hex}"
        # A worker keeps an item as long as its result, and can spill only the result. So the item reads its frames
        # from an iterator, which then releases them. A repeat gets a new iterator from the scheduler.
        _loaders[key] = partial(compose(partial(deserialize, header), list), iter(copies))
        try:
            future = self._client.submit(_LoaderReference(key), key=key)
        except BaseException:
            del _loaders[key]
            raise
        future.add_done_callback(lambda _: _loaders.pop(key))
        return future


class ReportingBackend(DaskDistributedBackend):
    @property
    def client(self) -> Any:
        return self._client

    @client.setter
    def client(self, client: Any) -> None:
        """joblib's constructor sets this before it scatters anything. Clients of other clusters stay as they are."""
        scheduler = getattr(client.cluster, "scheduler", None)
        self._client = _RepeatingClient(client) if isinstance(scheduler, PicklingScheduler) else client

    def submit(self, func: object, callback: Callable[[object], None] | None = None) -> Future[Any]:
        def report_error(done: Future[Any]) -> None:
            if callback is not None and not done.cancelled() and done.exception() is not None:
                callback(done.exception())

        future: Future[Any] = super().submit(func, callback)
        future.add_done_callback(report_error)
        return future


def register() -> None:
    register_parallel_backend("dask", ReportingBackend)
