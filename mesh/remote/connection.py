"""A client's connection to the mesh: it uses one member, and takes another when that one fails or stops."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, suppress
from itertools import islice
from typing import Any, TypeAlias

import msgspec

from mesh.agents.client_requests import Changes, WatchMesh, from_plain
from mesh.agents.records import AgentRecord
from mesh.base.errors import Closed, MeshError
from mesh.control.session import Channel, Lost, Session
from mesh.core.control_request import ControlRequest
from mesh.core.membership import Member
from mesh.core.node import system_env
from mesh.remote.dialing import Failure, dial_any
from mesh.remote.errors import MeshUnreachable
from mesh.transport.address import read_addresses
from mesh.transport.base import Env, Link
from mesh.transport.identity import Mesh, NodeId
from mesh.transport.mesh_keys import admission, spelled
from mesh.transport.offload import offloaded
from mesh.transport.process_forks import keep
from mesh.transport.tasks import start_later

TIMEOUT_S = 10.0  # how long a request waits for a member, by default
SILENT_S = 5.0  # a member that sends nothing for this long has failed
AGAIN_S, AGAIN_MAX_S = 0.05, 1.0  # between rounds over all addresses, doubled
MEMBERS_TRIED_MAX = 8  # in one round, beside the addresses that were given
FAILURES_SHOWN = 4
TRIES_MAX = 8  # of one request, whose members keep failing

Locate: TypeAlias = Callable[[], tuple[Mesh, tuple[str, ...]]]
"""Returns the keys of the mesh and addresses of members. It may block, and raises ``MeshUnreachable``."""

Request: TypeAlias = ControlRequest | dict[str, Any]


def locate_by_address(join: str | Iterable[str], mesh: str, secret: str | bytes | None) -> Locate:
    """Raises ``ValueError`` and ``TypeError`` for an argument that cannot be used."""
    if not (addresses := read_addresses(join)):
        raise ValueError('join names no member: give "HOST:PORT", or leave it out for the node on this machine')
    admission(mesh, secret=None, open=True)  # checks the name
    if secret is not None and not spelled(secret):
        raise ValueError("the secret is empty: make one with 'gossamer secret > FILE'")
    return lambda: (admission(mesh, secret=secret, open=secret is None), addresses)


class Connection:
    """Belongs to the event loop on which it is created, and ends with it. Without ``env`` it uses the real world.

    ``members`` and ``agents`` are what its member knows. ``timeout_s`` limits the wait for a member.
    """

    def __init__(self, env: Env | None, locate: Locate, timeout_s: float) -> None:
        self.env, self._locate, self._timeout_s = env or system_env(), locate, timeout_s
        self.members: dict[str, Member] = {}
        self.agents: dict[str, AgentRecord] = {}
        self.is_open, self.users = True, 0
        self._mesh: Mesh | None = None
        self._given: tuple[str, ...] = ()
        self._session: Session | None = None  # the one for new requests, once it has listed the members
        self._sessions: dict[Session, None] = {}  # also those whose member is stopping, and finishes requests
        self._last: NodeId | None = None
        self._used: dict[str, int] = {}  # in which round an address took this client, and sent it away at once
        self._trouble, self._is_hopeless, self._rounds = "no member has answered", False, 0
        self._changed, self._is_wanted = asyncio.Event(), asyncio.Event()
        keep(self)  # in a fork its sockets are closed already, and finalizers would only complain
        self._life = start_later(self._live(owns_env=env is None), "client")

    async def close(self) -> None:
        """End all sessions. Requests that wait raise ``Closed``."""
        await asyncio.sleep(0)  # so that it has begun
        self._life.cancel()
        await asyncio.wait([self._life])

    def known(self, what: str) -> Connection:
        """Itself, once it has ``members`` and ``agents``. Raises ``Closed``."""
        if self._session is None:
            raise Closed(what, "the client is not connected yet; use it inside `async with`, or `await client.start()`")
        return self

    # -- requests ----------------------------------------------------------------------------------------------------

    async def session(self, patience_s: float = 0.0) -> Session:
        """The session for a new request. Raises ``MeshUnreachable`` after the timeout, or ``patience_s`` if that is
        longer."""
        asked_in = self._rounds
        with suppress(TimeoutError):
            async with asyncio.timeout(max(self._timeout_s, patience_s)):
                while self._session is None or not self._session.is_open or self._session.is_leaving:
                    if not self.is_open:
                        raise Closed("this call", "the client was closed")
                    if self._is_hopeless and self._rounds > asked_in:
                        raise MeshUnreachable(self._trouble)
                    self._is_wanted.set()
                    await self._changed.wait()
                return self._session
        raise MeshUnreachable(self._trouble)

    @asynccontextmanager
    async def open(self, request: Request, patience_s: float = 0.0) -> AsyncIterator[Channel]:
        """Send ``request`` once. Leaving the block cancels it."""
        channel = (await self.session(patience_s)).open(msgspec.msgpack.encode(request))
        try:
            yield channel
        finally:
            channel.close()

    async def ask(self, request: Request, patience_s: float = 0.0) -> Any:
        """The answer to a request that is safe to repeat. Raises the member's error, and ``MeshUnreachable``."""
        for attempt in self.attempts():
            with attempt:
                async with self.open(request, patience_s) as channel:
                    return await channel.answer()
        raise AssertionError("the last attempt raises")

    def attempts(self) -> Iterator[Attempt]:
        """``for attempt in attempts(): with attempt: …`` repeats its block at another member if this one fails."""
        attempt = Attempt()
        while True:
            yield attempt

    # -- members -----------------------------------------------------------------------------------------------------

    async def _live(self, owns_env: bool) -> None:
        pause = AGAIN_S
        try:
            while True:
                if (session := await self._connect()) is not None and await self._watch(session):
                    pause = AGAIN_S
                    continue
                self._rounds += 1
                self._is_wanted.clear()
                self._notify()
                await asyncio.sleep(0 if self._is_hopeless else pause * (0.5 + self.env.rng("client").random()))
                pause = min(2 * pause, AGAIN_MAX_S)
                if self._is_hopeless:
                    await self._is_wanted.wait()
        finally:
            self.is_open = False
            for each in [*self._sessions]:
                each.close()
            self._notify()
            if owns_env:
                await asyncio.sleep(0)  # links close in the next turn
                await self.env.close()

    async def _connect(self) -> Session | None:
        """Try each known address once."""
        try:
            self._mesh, self._given = await offloaded(self.env, self._locate)
        except MeshUnreachable as failed:
            if self._mesh is None:
                self._trouble, self._is_hopeless = failed.why, False
                return None
        found, failures = list[Session](), dict[str, Failure]()

        def on_link(link: Link) -> None:
            found.append(session := Session(link, SILENT_S))
            self._sessions[session] = None
            session.on_close = lambda: self._sessions.pop(session, None)

        def describe() -> None:
            shown = [f"{address}: {each.text}" for address, each in islice(failures.items(), FAILURES_SHOWN)]
            self._trouble = f"no member of the mesh {name!r} was reached ({'; '.join(shown)})"

        name, addresses = self._mesh.name, self._addresses()
        self._trouble = self._trouble if self._rounds else f"no answer from {', '.join(addresses[:FAILURES_SHOWN])}"
        await dial_any(self.env, self._mesh, addresses, failures, on_link)
        self._is_hopeless = all(each.is_final for each in failures.values())
        describe()
        return found[0] if found else None

    def _addresses(self) -> list[str]:
        """Those that were given, then those of some other members. The one that has just failed comes last."""
        rng, last = self.env.rng("client"), self.members.get(str(self._last))
        others = [each for each in self.members.values() if each is not last and each.state != "left"]
        rng.shuffle(others)
        others.sort(key=lambda each: each.state != "alive")
        known = [address for each in others[:MEMBERS_TRIED_MAX] for address in each.addresses]
        found = [*self._given, *known] if last is None else [*known, *self._given, *last.addresses]
        return sorted(dict.fromkeys(found), key=lambda each: self._used.get(each, 0))

    async def _watch(self, session: Session) -> bool:
        """Use ``session`` until it ends, or its member is stopping. Returns whether it was ever usable."""
        channel, self._last = session.open(msgspec.msgpack.encode(WatchMesh())), session.link.peer
        session.on_leaving = lambda: channel.fail(Lost())
        try:
            async for plain in channel:
                changes: Changes = from_plain(plain, Changes)
                if self._session is not session:
                    self._session, self.members, self.agents = session, {}, {}
                _apply(self.members, changes.members)
                _apply(self.agents, changes.agents)
                self._notify()
        except (MeshError, ValueError) as wrong:
            self._trouble = f"the member at {session.link.remote} cannot serve this client: {wrong}"
            session.close()
            return False
        except Lost:
            pass
        channel.close()
        if self._session is session:
            self._used.clear()
        else:
            self._used[session.link.remote] = self._rounds + 1
            session.close()
        return self._session is session

    def _notify(self) -> None:
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()


class Attempt:
    """See ``Connection.attempts``. ``was_sent``: an earlier attempt may have had its effect."""

    def __init__(self) -> None:
        self.was_sent, self.failures = False, 0

    def __enter__(self) -> None: ...

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        if isinstance(error, MeshUnreachable) and self.was_sent:
            raise MeshUnreachable(error.why, may_take_effect=True) from None
        if not isinstance(error, Lost):
            return False
        self.was_sent, self.failures = self.was_sent or error.was_sent, self.failures + 1
        if self.failures >= TRIES_MAX:
            why = f"{TRIES_MAX} members in a row failed or stopped during this request"
            raise MeshUnreachable(why, may_take_effect=self.was_sent) from None
        return True


def _apply(known: dict[str, Any], changes: dict[str, Any]) -> None:
    for key, value in changes.items():
        if value is None:
            known.pop(key, None)
        else:
            known[key] = value
