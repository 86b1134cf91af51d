"""The scheduler of a cluster. It keeps an item that a worker cannot unpickle from closing that worker.

Dask unpickles items while it reads the scheduler's stream. An error there, such as a missing package, closes the
worker, and no plugin learns which item caused it. So this scheduler sends each item as bytes, and the plugin
``ItemLoader`` in ``workers.py`` unpickles it.
"""

import asyncio
from collections.abc import Coroutine
from pickle import PickleBuffer
from typing import Any

from distributed import Scheduler
from distributed.protocol.pickle import dumps
from distributed.protocol.serialize import ToPickle

Message = dict[str, Any]


class PicklingScheduler(Scheduler):
    def send_all(self, client_msgs: dict[str, list[Message]], worker_msgs: dict[str, list[Message]]) -> None:
        pickled = {worker: [*map(_with_pickled_item, messages)] for worker, messages in worker_msgs.items()}
        super().send_all(client_msgs, pickled)

    def worker_send(self, worker: str, msg: Message) -> None:
        super().worker_send(worker, _with_pickled_item(msg))


class SchedulerFromNode:
    """Implements ``RunningScheduler``, for calls from the node's event loop."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    async def worker_hosts(self) -> set[str]:
        async def collect() -> set[str]:
            return {worker.host for worker in self._scheduler.workers.values()}

        return await self._run(collect())

    async def has_scattered_data(self) -> bool:
        async def search() -> bool:
            return any(task.run_spec is None for task in self._scheduler.tasks.values())

        return await self._run(search())

    async def move_to(self, host: str, port: int) -> None:
        scheduler = self._scheduler

        async def move() -> None:
            former = scheduler.listeners[1:]  # the first is on loopback, for the caller's own client
            options = scheduler.security.get_listen_args("scheduler")
            # The handshake is the one that ``Scheduler.start`` sets.
            handshake = {"pickle-protocol": 4, "compression": None}
            await scheduler.listen(
                f"tls://{host}:{port}", allow_offload=False, handshake_overrides=handshake, **options
            )
            for listener in former:
                listener.stop()
                scheduler.listeners.remove(listener)

        await self._run(move())

    async def _run[T](self, work: Coroutine[Any, Any, T]) -> T:
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._scheduler.loop.asyncio_loop))


def _with_pickled_item(message: Message) -> Message:
    match message:
        case {"op": "compute-task", "run_spec": ToPickle(data=item)}:
            buffers: list[PickleBuffer] = []  # arrays are not copied
            pickled = dumps(item, buffer_callback=buffers.append)
            return {**message, "run_spec": None, "pickled_item": ToPickle((pickled, buffers))}
    return message
