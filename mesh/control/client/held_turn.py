"""A client's side of a turn. ``mesh/control/turns/`` has the design."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec

from gossamer.mesh.base.error_values import EXPECTED
from gossamer.mesh.base.errors import Closed
from gossamer.mesh.control.caller_thread import after_interrupt
from gossamer.mesh.control.client.connection import Connection
from gossamer.mesh.control.requests.table_requests import WAIT_MAX_S
from gossamer.mesh.control.requests.turn_requests import BeginTurn, HoldTurn, RenewTurn, Turn
from gossamer.mesh.control.session import Channel, Lost
from gossamer.mesh.control.turns.turn_lock import TurnClaim, TurnLock, busy_error
from gossamer.transport.tasks import start_later

RENEW_S = 1.0  # between two renewals of a lease

type LatestWrite = Callable[[], tuple[str, int] | None]


def held_turn(
    connection: Connection, space: str, after: LatestWrite, may_continue: bool = False
) -> LockedTurn | LeasedTurn:
    """Return a turn of ``space``, which the caller has to release. It also ends with its connection.

    ``after`` returns the client's latest write.
    With ``may_continue`` it may begin without a request, so the caller must itself check that its reads are current.
    """
    lock = connection.turn_lock(space)
    if lock is None:
        return LeasedTurn(connection, space, after)
    return LockedTurn(connection, space, after, lock, may_continue)


class LockedTurn:
    """A turn whose file the client locks itself. It may be used in a caller's thread (``caller_thread``)."""

    def __init__(
        self, connection: Connection, space: str, after: LatestWrite, lock: TurnLock, may_continue: bool = False
    ) -> None:
        self.turn: Turn | None = None  # once it has begun
        self._connection = connection
        self._space = space
        self._after = after
        self._lock = lock
        self._may_continue = may_continue
        self._claim: TurnClaim | None = None
        self.is_lost = False  # whether it has ended

    async def begun(self) -> None:
        """Wait until it has begun. Raises ``TimeoutError``, and the errors of a request. It may then be repeated."""
        if self.turn is not None:
            return
        connection = self._connection
        session = await connection.session()  # a start of the node may take long, and must not keep others waiting
        self._release_claim()  # of a try that Ctrl-C has ended
        claim = self._claim = TurnClaim(self._lock)
        after_interrupt(self._release_unless_begun)
        try:
            connection.on_end[self] = self.release
            self._check_wanted()
            if not await claim.acquire(connection.timeout_s):
                self._check_wanted()
                raise busy_error(self._space, connection.timeout_s)
            # The first turn of a session is announced, which also checks the client's rights, and opens the space.
            announced_in, member = connection.announced_turns.get(self._space, (None, ""))
            if self._may_continue and announced_in is session and (number := claim.continued_number()) is not None:
                self.turn = Turn(number, member, "", 0, 0, is_continued=True)
                return
            answer: Any = 0
            while isinstance(answer, int):  # the file has lost a number, or an answer was lost
                request = BeginTurn(space=self._space, after=self._after(), number=claim.next_number(answer))
                answer = await connection.ask(request)
                self._check_wanted()
            self.turn = msgspec.convert(answer, Turn)
            if self.turn.actor:  # else the space does not exist yet
                connection.announced_turns[self._space] = (session, self.turn.member)
        finally:
            self._release_unless_begun()

    async def keep(self) -> None:
        """A file lock needs no renewal."""

    def note_settled(self) -> None:
        """Call this before ``release``, if the turn has sent no commit, or has got its answer."""
        if self._claim is not None and self.turn is not None and isinstance(self.turn.token, int):
            self._claim.allow_continuing(self.turn.token)

    def release(self) -> None:
        """Any thread may call this."""
        self.is_lost = True
        self._release_claim()

    async def released(self) -> None:
        self.release()

    def _check_wanted(self) -> None:
        if self.is_lost or not self._connection.is_open:
            raise _ended()

    def _release_unless_begun(self) -> None:
        if self.turn is None:
            self._release_claim()

    def _release_claim(self) -> None:
        if self._claim is not None:
            self._claim.release()
        self._connection.on_end.pop(self, None)


class LeasedTurn:
    """A turn that the member holds for as long as a task of the client reads its stream."""

    def __init__(self, connection: Connection, space: str, after: LatestWrite) -> None:
        self.turn: Turn | None = None  # once it has begun
        self._connection = connection
        self._space = space
        self._after = after
        self._channel: Channel | None = None
        self._renewed_at = asyncio.get_running_loop().time()
        self._renewal: asyncio.Task[None] | None = None  # the latest of ``keep_soon``
        self._error: Exception = _ended()
        self._is_decided = asyncio.Event()
        self._task = start_later(self._hold(), "turn of a transaction")
        self._task.add_done_callback(lambda _: self._is_decided.set())

    async def begun(self) -> None:
        """Wait until it has begun. Raises ``TimeoutError``, and the errors of a request."""
        await self._is_decided.wait()
        if self.turn is None:
            raise self._error

    @property
    def is_lost(self) -> bool:
        """Whether it has ended, or later requests have gone to another member."""
        session = None if self._channel is None else self._channel.session
        return self._task.done() or (session is not None and (session.is_leaving or not session.is_open))

    @property
    def is_due(self) -> bool:
        return self._task.get_loop().time() >= self._renewed_at + RENEW_S

    async def keep(self) -> None:
        """Renew the lease, if that ``is_due``. Raises the errors of a request."""
        if (request := self._due_renewal()) is not None:
            await self._connection.ask(request)

    def keep_soon(self) -> None:
        """Like ``keep``, for a caller that cannot wait. Any thread may call this."""
        if (request := self._due_renewal()) is not None:
            with suppress(RuntimeError):  # the loop is closed
                self._task.get_loop().call_soon_threadsafe(self._start_renewal, request)

    def _due_renewal(self) -> RenewTurn | None:
        if self.turn is None or not isinstance(self.turn.token, bytes) or not self.is_due:
            return None
        self._renewed_at = self._task.get_loop().time()
        return RenewTurn(space=self._space, lease=self.turn.token)

    def _start_renewal(self, request: RenewTurn) -> None:
        async def renew() -> None:
            with suppress(*EXPECTED):  # the block's next call reports a lost turn
                await self._connection.ask(request)

        if not self.is_lost and (self._renewal is None or self._renewal.done()):
            self._renewal = start_later(renew(), "renewal of a turn")

    def note_settled(self) -> None:
        """A lease cannot be continued."""

    def release(self) -> None:
        """Any thread may call this."""
        with suppress(RuntimeError):  # the loop is closed
            self._task.get_loop().call_soon_threadsafe(self._task.cancel)

    async def released(self) -> None:
        """Release it, and wait for that, since the program may block its event loop next."""
        self._task.cancel()
        await asyncio.wait([self._task])

    async def _hold(self) -> None:
        try:
            await self._hold_at_member()
        except Exception as error:  # noqa: BLE001 - ``begun`` raises it
            self._error = error
        finally:
            if self._renewal is not None:
                self._renewal.cancel()

    async def _hold_at_member(self) -> None:
        connection = self._connection
        attempt = connection.attempt()
        wait_s = min(connection.timeout_s, WAIT_MAX_S)
        while True:
            with attempt:
                try:
                    request = HoldTurn(space=self._space, after=self._after(), wait_s=wait_s)
                    async with connection.open(request) as channel:
                        self.turn = msgspec.convert(await anext(channel), Turn)
                        self._is_decided.set()
                        self._channel = channel
                        with suppress(Lost):
                            await anext(channel, None)
                except Lost:
                    raise Lost(was_sent=False) from None  # a turn that has ended has had no effect
                return


def _ended() -> Closed:
    return Closed("this transaction", "its block or its client has ended")
