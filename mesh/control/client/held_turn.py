"""A client's side of a turn. ``mesh/control/turns.py`` has the design."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec

from gossamer.mesh.base.errors import Closed
from gossamer.mesh.control.client.connection import Connection
from gossamer.mesh.control.session import Channel, Lost
from gossamer.mesh.control.table_requests import WAIT_MAX_S
from gossamer.mesh.control.turn_lock import TurnLock, busy_error
from gossamer.mesh.control.turn_requests import BeginTurn, HoldTurn, Turn
from gossamer.mesh.core.control_request import NoSuchRequest
from gossamer.transport.tasks import start_later


class HeldTurn:
    """Takes the turn of ``space``, and holds it in a task. So it also ends with its connection, and with its loop.

    ``after`` returns the client's latest write. Unless the turn ``is_required``, a member of 0.8 may refuse it.
    """

    def __init__(
        self, connection: Connection, space: str, after: Callable[[], tuple[str, int] | None], is_required: bool
    ) -> None:
        self.turn: Turn | None = None  # once it has begun
        self.is_refused = False
        self._connection = connection
        self._space = space
        self._after = after
        self._is_required = is_required
        self._channel: Channel | None = None  # if the member holds it
        self._error: Exception = Closed("this transaction", "its block or its client has ended")
        self._is_decided = asyncio.Event()
        self._task = start_later(self._hold(), "turn of a transaction")
        self._task.add_done_callback(lambda _: self._is_decided.set())

    async def begun(self) -> None:
        """Wait until it has begun, or was refused. Raises ``TimeoutError``, and the errors of a request."""
        await self._is_decided.wait()
        if self.turn is None and not self.is_refused:
            raise self._error

    @property
    def is_lost(self) -> bool:
        """Whether it has ended, or later requests have gone to another member."""
        session = None if self._channel is None else self._channel.session
        return self._task.done() or (session is not None and (session.is_leaving or not session.is_open))

    def release(self) -> None:
        """Any thread may call this."""
        with suppress(RuntimeError):  # the loop is closed
            self._task.get_loop().call_soon_threadsafe(self._task.cancel)

    async def released(self) -> None:
        """Release it, and wait for that, since the program may block its event loop next."""
        self._task.cancel()
        await asyncio.wait([self._task])

    async def _hold(self) -> None:
        lock = self._connection.turn_lock(self._space)
        try:
            await (self._hold_at_member() if lock is None else self._hold_lock(lock))
        except Exception as error:  # noqa: BLE001 - ``begun`` raises it
            self._error = error

    def _begin(self, answer: Any) -> None:
        self.turn = msgspec.convert(answer, Turn)
        self._is_decided.set()

    async def _hold_lock(self, lock: TurnLock) -> None:
        connection = self._connection
        await connection.session()  # a start of the node may take long, and must not keep others waiting
        try:
            async with asyncio.timeout(connection.timeout_s):
                await lock.acquire()
        except TimeoutError:
            raise busy_error(self._space, connection.timeout_s) from None
        try:
            answer: Any = 0
            while isinstance(answer, int):  # the file has lost a number, or an answer was lost
                request = BeginTurn(space=self._space, after=self._after(), number=lock.next_number(answer))
                answer = await connection.ask(request)
            self._begin(answer)
            await connection.closed()
        finally:
            lock.release()

    async def _hold_at_member(self) -> None:
        connection = self._connection
        attempt = connection.attempt()
        wait_s = min(connection.timeout_s, WAIT_MAX_S)
        while True:
            with attempt:
                try:
                    request = (_RequiredTurn if self._is_required else HoldTurn)(
                        space=self._space, after=self._after(), wait_s=wait_s
                    )
                    async with connection.open(request) as channel:
                        self._begin(await anext(channel))
                        self._channel = channel
                        with suppress(Lost):
                            await anext(channel, None)
                except NoSuchRequest:
                    if self._is_required:
                        raise
                    self.is_refused = True
                except Lost:
                    raise Lost(was_sent=False) from None  # a turn that has ended has had no effect
                return


class _RequiredTurn(HoldTurn, frozen=True, tag="turn-hold"):
    """The same request, for which the client leaves a member that lacks it."""

    is_new = True
