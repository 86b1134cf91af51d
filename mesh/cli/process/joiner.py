"""The new node's side of pairing: finds the member that shows the code, and gets its grant."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from typing import NamedTuple

from mesh.control.errors import ControlError
from mesh.transport.address import DEFAULT_PORT
from mesh.transport.base import SECOND, Conduit, DialFailed, Env, Hint
from mesh.transport.discovery.pairing_search import searching
from mesh.transport.handshake import KNOCK
from mesh.transport.identity import KEY_BYTES, Identity
from mesh.transport.pairing import MALFORMED, TRIES_MAX, WRONG_CODE, JoinerExchange, Offer, PairingFailed, read_offer

SEARCH_S = 20.0  # guess: the scout repeats its question within 10 s, and mDNS needs about 2 s
OTHERS_S = 5.0  # after a refusal: another member of this network may show the code
ANSWER_S = 10.0  # for a dial, and for each message
ADDRESSES_MAX = 64  # that are dialled; any host of the network can announce some
UNREAD_MAX = 2  # a member sends one message at a time, and perhaps a refusal after it

NEW_CODE = "get a new one on the member: gossamer pair"
# By the member's reason word. If several members have refused, the first of these is reported.
CAUSES = {
    WRONG_CODE: ("the code is wrong: {address} shows another", "check the digits; tries left: {tries_left}"),
    "used": ("the code of {address} was already used, and is good for one machine", NEW_CODE),
    "no-tries": ("the code of {address} has ended after three failed tries", NEW_CODE),
    "expired": ("the code of {address} has expired after ten minutes", NEW_CODE),
    "withdrawn": ("the code of {address} was withdrawn, since its `gossamer pair` has ended", NEW_CODE),
    "interrupted": ("pairing with {address} was interrupted ({detail})", f"try again, or {NEW_CODE}"),
    "other-mesh": ("{address} shows a code for the mesh {detail!r}", "leave out --mesh, or use another --data"),
    "no-code": ("{address} shows no code", "run `gossamer pair` on that member, and let it wait"),
    MALFORMED: ("{address} does not know pairing", "upgrade gossamer there, or pair with another member"),
    "unreachable": (
        "{address} cannot be reached ({detail})",
        "check that its node runs, and that the firewall there admits this TCP port",
    ),
}
NOT_FOUND = (
    f"no member that shows a code was found within {SEARCH_S:g} s; the code may be used or expired",
    "let `gossamer pair` wait on a member. If it does, add the --join that it prints",
)

# The key and the name with which this node would join, or None if it cannot join that mesh.
Introduce = Callable[[Offer], tuple[Identity, str] | None]


class Granted(NamedTuple):
    """The member at ``address`` has proven its ``offer``. ``grant`` is the secret or the invitation."""

    offer: Offer
    grant: str
    address: str


class _Failure(NamedTuple):
    cause: str  # a key of ``CAUSES``
    address: str
    detail: str = ""
    tries_left: int = 0


class Joiner:
    """Tries ``code`` once with each member that shows one, and at most ``TRIES_MAX`` times in all."""

    def __init__(self, env: Env, code: str, introduce: Introduce) -> None:
        self._env = env
        self._code = code
        self._introduce = introduce
        self._visits: dict[str, asyncio.Task[None]] = {}  # by address
        self._tried: set[bytes] = set()  # the keys of members; one may have several addresses
        self._turn = asyncio.Lock()  # held during a try
        self._changed = asyncio.Event()  # a visit has ended
        self._failures: list[_Failure] = []
        self._granted: Granted | None = None
        self._raised: BaseException | None = None  # by ``introduce``

    async def pair(self, addresses: Sequence[str], *, loopback_only: bool = False) -> Granted:
        """Ask the members at ``addresses``, or without any those on the LAN. Raises ``ControlError``."""
        async with AsyncExitStack() as search:
            search.push_async_callback(self._end_visits)  # after the search has stopped, which adds to them
            if addresses:
                self._on_hint(Hint("given", tuple(addresses)))
                await self._until(lambda: all(visit.done() for visit in self._visits.values()), None)
            else:
                # This node listens nowhere yet, so its key and port here mean nothing.
                anonymous = Identity(self._env.entropy(KEY_BYTES))
                await search.enter_async_context(
                    searching(
                        self._env, anonymous, DEFAULT_PORT, self._on_hint, is_member=False, loopback_only=loopback_only
                    )
                )
                if await self._until(self._is_refused, SEARCH_S):
                    await self._until(lambda: False, OTHERS_S)
            # A try that is under way may use up the code, so it has to finish. No further one may begin.
            await self._turn.acquire()
        if self._granted is None:
            raise self._raised or self._error()
        return self._granted

    def _is_refused(self) -> bool:
        return any(failure.cause != "unreachable" for failure in self._failures)

    async def _until(self, holds: Callable[[], bool], timeout_s: float | None) -> bool:
        """Wait for the grant, or until ``holds``. False after ``timeout_s``."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._granted is None and self._raised is None and not holds():
                    self._changed.clear()
                    await self._changed.wait()
                return True
        return False

    async def _end_visits(self) -> None:
        for visit in self._visits.values():
            visit.cancel()
        await asyncio.gather(*self._visits.values(), return_exceptions=True)

    def _on_hint(self, hint: Hint) -> None:
        for address in hint.addresses:
            if address not in self._visits and len(self._visits) < ADDRESSES_MAX:
                visit = asyncio.create_task(self._visit(address))
                visit.add_done_callback(self._on_visited)
                self._visits[address] = visit

    def _on_visited(self, visit: asyncio.Task[None]) -> None:
        if not visit.cancelled():
            self._raised = self._raised or visit.exception()
        self._changed.set()

    async def _visit(self, address: str) -> None:
        connection = _Connection(self._env, address)
        try:
            await connection.opened()
            raw_offer = await connection.ask(KNOCK)
            offer = read_offer(raw_offer)
            async with self._turn:
                await self._try(connection, raw_offer, offer)
        except PairingFailed as failed:
            cause = failed.reason if failed.reason in CAUSES else "interrupted"
            self._failures.append(_Failure(cause, address, failed.reason))
        except ConnectionError as failed:
            self._failures.append(_Failure("unreachable", address, str(failed)))
        finally:
            connection.close()

    async def _try(self, connection: _Connection, raw_offer: bytes, offer: Offer) -> None:
        address = connection.address
        if self._granted is not None or offer.key in self._tried or len(self._tried) >= TRIES_MAX:
            return
        introduction = self._introduce(offer)
        if introduction is None:
            self._failures.append(_Failure("other-mesh", address, offer.mesh))
            return
        # Each begun exchange gives a false member one guess at the code, however it ends.
        self._tried.add(offer.key)
        exchange = JoinerExchange(self._code, raw_offer, *introduction, self._env.entropy)
        try:
            proof = exchange.prove(await connection.ask(exchange.start))
            self._granted = Granted(offer, exchange.open(await connection.ask(proof)), address)
        except PairingFailed as failed:
            is_known = failed.reason in CAUSES and failed.reason != MALFORMED
            cause = failed.reason if is_known else "interrupted"
            self._failures.append(_Failure(cause, address, failed.reason, offer.tries_left - 1))
        except ConnectionError as failed:
            self._failures.append(_Failure("interrupted", address, str(failed)))

    def _error(self) -> ControlError:
        if not self._failures:
            return ControlError(*NOT_FOUND)
        failure = min(self._failures, key=lambda failure: [*CAUSES].index(failure.cause))
        text, remedy = CAUSES[failure.cause]
        if failure.cause == WRONG_CODE and not failure.tries_left:
            remedy = f"that was its last try, so {NEW_CODE}"
        fields = failure._asdict()
        return ControlError(text.format_map(fields), remedy.format_map(fields))


class _Connection:
    """A conduit to ``address``, for one message and one answer at a time. Raises ``ConnectionError``."""

    def __init__(self, env: Env, address: str) -> None:
        self.address = address
        self._conduit: Conduit | None = None
        self._received: asyncio.Queue[bytes | str] = asyncio.Queue()  # a text is the cause of its end
        self._dial = env.transport.dial(address, self._on_dialed, int(ANSWER_S * SECOND))

    async def opened(self) -> None:
        await self._next()

    async def ask(self, message: bytes) -> bytes:
        assert self._conduit is not None
        self._conduit.send(message)
        try:
            async with asyncio.timeout(ANSWER_S):
                return await self._next()
        except TimeoutError:
            raise ConnectionError("no answer in time") from None

    def close(self) -> None:
        self._dial.cancel()
        if self._conduit is not None:
            self._conduit.close()

    async def _next(self) -> bytes:
        received = await self._received.get()
        if isinstance(received, str):
            raise ConnectionError(received)
        return received

    def _on_dialed(self, outcome: Conduit | DialFailed) -> None:
        if isinstance(outcome, DialFailed):
            self._received.put_nowait(outcome.detail or outcome.fault.value)
            return
        self._conduit = outcome
        outcome.on_message = self._on_message
        outcome.on_close = self._received.put_nowait
        self._received.put_nowait(b"")

    def _on_message(self, raw: bytes) -> None:
        if self._received.qsize() > UNREAD_MAX:
            self.close()
        else:
            self._received.put_nowait(raw)
