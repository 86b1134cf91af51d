"""The client side of pairing: finds the member that shows the code, and gets the secret or an invitation from it."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple

from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.control.errors import ControlError
from gossamer.transport.address import DEFAULT_PORT
from gossamer.transport.base import SECOND, Conduit, DialFailed, Env, Hint
from gossamer.transport.discovery.pairing_search import searching
from gossamer.transport.handshake import KNOCK
from gossamer.transport.identity import KEY_BYTES, Identity
from gossamer.transport.pairing import (
    MALFORMED,
    TRIES_MAX,
    WRONG_CODE,
    JoinerExchange,
    Offer,
    PairingFailed,
    read_offer,
)
from gossamer.transport.tasks import cancel_and_wait

SEARCH_S = 20.0  # guess: multicast discovery repeats its query within 10 s, and mDNS needs about 2 s
OTHERS_S = 5.0  # after a refusal: another member of this network may show the code
GATHER_S = 1.5  # after the first offer, for those of other members: a responder of mDNS may wait for a second
ANSWER_S = 10.0  # timeout for a dial, and for each message
ADDRESSES_MAX = 64  # addresses that are dialled; any host of the network can announce some
UNREAD_MAX = 2  # a member sends one message at a time, and perhaps a refusal after it
REPORTED_MAX = 4  # members that an error names

NEW_CODE = "get a new code on the member: gossamer pair"
# Keyed by the reason code. If several members have refused, they are reported in this order.
CAUSES = {
    "unrelated": (
        "{detail} has data, and has never met the member at {address}",
        "to start empty, give a new NAME (gossamer up NAME --pair CODE) or another --data. "
        "To share all that data with the member's mesh, add --merge. "
        "If this node is of that mesh already, leave out --pair, or add --merge if the secret has changed",
    ),
    WRONG_CODE: ("the code is wrong: {address} shows another", "check the digits; tries left: {tries_left}"),
    "used": ("the code of {address} was already used; each code pairs only one machine", NEW_CODE),
    "no-tries": ("the code of {address} was cancelled after three failed tries", NEW_CODE),
    "expired": ("the code of {address} has expired after ten minutes", NEW_CODE),
    "withdrawn": ("the code of {address} was withdrawn, since its `gossamer pair` has ended", NEW_CODE),
    "interrupted": ("pairing with {address} was interrupted ({detail})", f"try again, or {NEW_CODE}"),
    "other-mesh": ("{address} shows a code for the mesh {detail!r}", "leave out --mesh, or use another --data"),
    "no-code": ("{address} shows no code", "run `gossamer pair` on that member, and keep it running"),
    MALFORMED: ("{address} does not support pairing", "upgrade gossamer there, or pair with another member"),
    "unreachable": (
        "{address} cannot be reached ({detail})",
        "check that its node runs, and that the firewall there admits this TCP port",
    ),
}
NOT_FOUND = (
    f"no member that shows a code was found within {SEARCH_S:g} s; the code may be used or expired",
    "keep `gossamer pair` running on a member. If it is, add the --join that it prints",
)

# A member keeps answering after its code has ended, so these may be about another code than the one that was typed.
ENDED = ("used", "no-tries", "expired", "withdrawn")
REFUSALS = (*ENDED, WRONG_CODE, MALFORMED, "no-code")  # the causes that a member may give

# The key and the name with which this node would join. Raises ``Skipped``.
Introduce = Callable[[Offer], tuple[Identity, str]]


class Skipped(Exception):
    """This node declines an offer, without using up one of the code's tries. ``cause`` is a key of ``CAUSES``."""

    def __init__(self, cause: str, detail: str) -> None:
        super().__init__(cause)
        self.cause = cause
        self.detail = detail


class Granted(NamedTuple):
    """A successful pairing with the member at ``address``. ``grant`` is the secret or the invitation."""

    offer: Offer
    grant: str
    address: str


class _Failure(NamedTuple):
    cause: str  # a key of ``CAUSES``
    address: str
    detail: str = ""
    tries_left: int = 0


class Joiner:
    """Tries ``code`` once with each member that shows one, and at most ``TRIES_MAX`` times in all.

    A try with the wrong member costs that member's code one of its three. Nothing may reveal which member has this
    code, so the newest code is tried first: one that has waited for long is more likely a neighbour's.
    """

    def __init__(self, env: Env, code: str, introduce: Introduce) -> None:
        self._env = env
        self._code = code
        self._introduce = introduce
        self._visits: dict[str, asyncio.Task[None]] = {}  # by address; each fetches an offer
        self._members: dict[str, object] = {}  # by address: the announced key, since a member may have several
        self._offered: list[tuple[int, str]] = []  # when each untried code was made, and its address
        self._reached: set[object] = set()  # values of ``_members``
        self._tried: set[bytes] = set()  # the keys of members
        self._changed = asyncio.Event()  # a visit has ended
        self._failures: list[_Failure] = []

    async def pair(self, addresses: Sequence[str], *, loopback_only: bool = False) -> Granted:
        """Ask the members at ``addresses``, or without any those on the LAN. Raises ``ControlError``."""
        try:
            if addresses:
                self._on_hint(Hint("given", tuple(addresses)))
                granted = None
            else:
                granted = await self._search(loopback_only=loopback_only)
            # A member behind a firewall is only known to be unreachable when its dial has timed out.
            granted = granted or await self._try_offers(self._are_visits_over, None)
        finally:
            await self._end_visits()
        if granted is None:
            raise self._error()
        return granted

    async def _search(self, *, loopback_only: bool) -> Granted | None:
        # This node listens nowhere yet, so its key and port here mean nothing.
        anonymous = Identity(self._env.entropy(KEY_BYTES))
        async with searching(
            self._env, anonymous, DEFAULT_PORT, self._on_hint, is_member=False, loopback_only=loopback_only
        ):
            granted = await self._try_offers(lambda: bool(self._reached), SEARCH_S, gather_s=GATHER_S)
            if granted is None and self._reached:
                granted = await self._try_offers(lambda: False, OTHERS_S, gather_s=GATHER_S)
            return granted

    def _are_visits_over(self) -> bool:
        return all(visit.done() or self._members[address] in self._reached for address, visit in self._visits.items())

    async def _try_offers(
        self, is_over: Callable[[], bool], timeout_s: float | None, gather_s: float = 0.0
    ) -> Granted | None:
        """Try the offers as they arrive. The timeout never interrupts a try, which may use up the code."""
        deadline = None if timeout_s is None else asyncio.get_running_loop().time() + timeout_s
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(deadline):
                    await wait_until(lambda: self._offered or is_over(), self._changed)
            if not self._offered:
                return None
            await asyncio.sleep(gather_s)
            while self._offered:
                self._offered.sort()
                _, address = self._offered.pop()
                async with self._connect(address) as connection:
                    if granted := await self._try(connection):
                        return granted

    async def _end_visits(self) -> None:
        await cancel_and_wait(self._visits.values())

    def _on_hint(self, hint: Hint) -> None:
        for address in hint.addresses:
            if address not in self._visits and len(self._visits) < ADDRESSES_MAX:
                self._members[address] = hint.node or address
                visit = asyncio.create_task(self._visit(address))
                visit.add_done_callback(lambda _: self._changed.set())
                self._visits[address] = visit

    async def _visit(self, address: str) -> None:
        """Fetch the offer and hang up, since a member closes waiting connections when it has many."""
        async with self._connect(address) as connection:
            offer = read_offer(await connection.knock())
            self._reached.add(self._members[address])
            self._offered.append((self._env.mono() * 1000 // SECOND - offer.age_ms, address))

    @asynccontextmanager
    async def _connect(self, address: str) -> AsyncIterator[_Connection]:
        """Connect for the duration of the block. A failure ends the block, and is recorded."""
        connection = _Connection(self._env, address)
        try:
            yield connection
        except Skipped as skipped:
            self._failures.append(_Failure(skipped.cause, address, skipped.detail))
        except PairingFailed as failed:
            self._reached.add(self._members[address])
            cause = failed.reason if failed.reason in REFUSALS else "interrupted"
            self._failures.append(_Failure(cause, address, failed.reason))
        except ConnectionError as failed:
            self._failures.append(_Failure("unreachable", address, str(failed)))
        finally:
            connection.close()

    async def _try(self, connection: _Connection) -> Granted | None:
        address = connection.address
        raw_offer = await connection.knock()
        offer = read_offer(raw_offer)
        if offer.key in self._tried or len(self._tried) >= TRIES_MAX:
            return None
        identity, name = self._introduce(offer)
        # Each exchange that has begun gives an impostor one guess at the code, however it ends.
        self._tried.add(offer.key)
        exchange = JoinerExchange(self._code, raw_offer, identity, name, self._env.entropy)
        try:
            proof = exchange.prove(await connection.ask(exchange.start))
            return Granted(offer, exchange.open(await connection.ask(proof)), address)
        except PairingFailed as failed:
            is_known = failed.reason in REFUSALS and failed.reason != MALFORMED
            cause = failed.reason if is_known else "interrupted"
            self._failures.append(_Failure(cause, address, failed.reason, offer.tries_left - 1))
        except ConnectionError as failed:
            self._failures.append(_Failure("interrupted", address, str(failed)))
        return None

    def _error(self) -> ControlError:
        """Report the outcome with each member, since any of them may be the one that the user means."""
        by_member: dict[object, _Failure] = {}
        for failure in sorted(self._failures, key=lambda failure: [*CAUSES].index(failure.cause)):
            by_member.setdefault(self._members[failure.address], failure)
        failures = sorted(by_member.values(), key=lambda failure: failure.cause in (*ENDED, "no-code"))
        if not failures:
            return ControlError(*NOT_FOUND)
        first = failures[0]
        _, remedy = CAUSES[first.cause]
        if first.cause == WRONG_CODE and not first.tries_left:
            remedy = f"that was its last try, so {NEW_CODE}"
        elif first.cause in ENDED:
            remedy += ". If your code is from another member, add the --join that it prints"
        texts = (CAUSES[failure.cause][0].format_map(failure._asdict()) for failure in failures[:REPORTED_MAX])
        return ControlError("; ".join(texts), remedy.format_map(first._asdict()))


class _Connection:
    """A connection to ``address`` that carries one request and response at a time. Raises ``ConnectionError``."""

    def __init__(self, env: Env, address: str) -> None:
        self.address = address
        self._conduit: Conduit | None = None
        self._received: asyncio.Queue[bytes | str] = asyncio.Queue()  # a text is the cause of its end
        self._dial = env.transport.dial(address, self._on_dialed, int(ANSWER_S * SECOND))

    async def knock(self) -> bytes:
        """Wait for the connection, and return the member's first message."""
        await self._next()
        return await self.ask(KNOCK)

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
