"""``ClientTableWatch``: the changes of a table, as a client reads them."""

import asyncio
import weakref
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Any, Self

from gossamer.crdt.tables.change import PlainChange, RecordChange
from gossamer.crdt.tables.reading import ABSENT
from gossamer.mesh.base.errors import AnswerLost
from gossamer.mesh.control.client.connection import Connection, member_of
from gossamer.mesh.control.requests.table_read_requests import WatchTable
from gossamer.mesh.control.session import Channel, Lost
from gossamer.transport.tasks import resolve_if_pending, start_later


class ClientTableWatch[Record](AsyncIterator[RecordChange[Record]]):
    """An async iterator of the changes in a table, like a ``TableWatch``. ``local`` refers to the client's member.

    It ends when it is closed, or with its client. It raises ``AnswerLost`` when its member stops or fails, since it
    would miss changes: watch again then, and read the table anew.
    """

    _ends_with_node = True  # also in the blocking form

    def __init__(
        self, connection: Connection, request: WatchTable, convert: Callable[[PlainChange], RecordChange[Record] | None]
    ) -> None:
        self._connection = connection
        self._key = request.table.key
        self._convert = convert
        self._is_closed = False
        loop = asyncio.get_running_loop()
        self._begun: asyncio.Future[Channel | Exception] = loop.create_future()
        connection.beginning.add(self._begun)
        self._begun.add_done_callback(connection.beginning.discard)
        # The task does not refer to this object, so a watch that the program has dropped is closed.
        self._holder = start_later(_hold(connection, request, self._begun), "table watch")
        weakref.finalize(self, _cancel, loop, self._holder).atexit = False

    async def __aenter__(self) -> Self:
        """Wait until the member has started the watch."""
        await self._channel()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.aclose()

    async def __anext__(self) -> RecordChange[Record]:
        channel = await self._channel()
        with suppress(Lost):
            async for value in channel:
                if (change := self._convert(plain_change(value))) is not None:
                    return change
        if self._is_closed or not self._connection.is_open:
            raise StopAsyncIteration
        self._holder.cancel()
        advice = "The watch has ended, and may have missed changes. Watch again, and then read the table anew"
        raise AnswerLost(member_of(channel), f"{self._key}.watch", advice)

    async def aclose(self) -> None:
        """Close the iterator. A pending ``__anext__`` also ends, after the changes that have arrived."""
        self._is_closed = True
        await asyncio.sleep(0)  # so that the task has begun
        self._holder.cancel()
        await asyncio.wait([self._holder])

    async def _channel(self) -> Channel:
        outcome = await asyncio.shield(self._begun)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


def plain_change(value: list[Any]) -> PlainChange:
    """Decode a change from the list in which a member sends it."""
    id, old, new, member, local = value
    return PlainChange(id, old[0] if old else ABSENT, new[0] if new else ABSENT, member, local)


async def _hold(connection: Connection, request: WatchTable, begun: asyncio.Future[Channel | Exception]) -> None:
    """Open the stream, and keep it open until it fails, or this task is cancelled."""
    outcome: Exception = StopAsyncIteration()
    attempt = connection.attempt()
    try:
        while not begun.done():
            with attempt:
                async with connection.open(request) as channel:
                    has_failed = asyncio.Event()
                    channel.on_cancel = has_failed.set
                    await anext(channel)
                    begun.set_result(channel)
                    try:
                        await has_failed.wait()
                    finally:
                        channel.close()
                        channel.fail(Lost())  # wakes its reader
    except Exception as error:  # noqa: BLE001 - the reader of the watch raises it
        outcome = error
    finally:
        resolve_if_pending(begun, outcome)


def _cancel(loop: asyncio.AbstractEventLoop, task: asyncio.Task[None]) -> None:
    with suppress(RuntimeError):  # the loop is closed
        loop.call_soon_threadsafe(task.cancel)
