"""Locks and leaders. Each caller puts a key with a lease, and the oldest key holds the lock, as in etcd's and
ZooKeeper's recipes. A caller watches only the key before its own, so a release wakes one of them."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from mesh.base.durations import seconds
from mesh.base.errors import Closed
from mesh.consensus.base.backend import TIMEOUT_S, Compare, Entry, Put, Range, Transaction, refused
from mesh.consensus.base.errors import Compacted, LeaseLost, LockTimeout, OutcomeUnknown, needed_for, no_quorum
from mesh.consensus.recipes.evictions import evict
from mesh.consensus.recipes.lease import AGAIN_S, ENDED, Claim, Lease
from mesh.consensus.recipes.listing import read_all
from mesh.consensus.recipes.service import Service
from mesh.consensus.recipes.values import decode_value, pack_value, prefix_of

TTL_MIN_S, TTL_MAX_S = 0.1, 30 * 86_400.0
VALUE_BYTES_MAX = 4096  # each caller reads the values of the whole queue
TRIES_MAX = 5  # leases in a row that expire before their first renewal; then the time to live is too short
STEP_MIN_S = 1.0  # a request to the voters gets this long, however little of the caller's timeout is left


@dataclass(frozen=True, slots=True)
class Holder:
    """A caller that holds a lock, or waits for it. ``name`` is that of its node or client, ``token`` is its fencing
    token, and ``value`` is what it has passed."""

    name: str
    token: int
    value: Any


class Lock:
    """A lock or a leadership, as ``node.lock`` and ``node.leader`` return it. ``async with`` acquires it, and gives the
    ``Lease``.

    Each acquisition is a caller of its own, so tasks and threads of one process exclude each other too. It is not
    reentrant. A loss does not interrupt the block, and leaving the block does not raise: look at ``lease.lost``.
    """

    def __init__(
        self,
        service: Callable[[], Service],
        kind: str,
        name: str,
        ttl: float | timedelta,
        timeout: float | timedelta | None,
        value: Any,
    ) -> None:
        self.name: str = name
        self._service, self._prefix = service, prefix_of(kind, name)
        self._ttl_s = float(seconds("ttl", ttl))
        self._timeout_s = math.inf if timeout is None else seconds("timeout", timeout)
        if not TTL_MIN_S <= self._ttl_s <= TTL_MAX_S:
            raise ValueError(f"ttl is between {TTL_MIN_S} seconds and 30 days, not {ttl!r}")
        self._value = pack_value(value)
        if len(self._value) > VALUE_BYTES_MAX:
            raise refused(f"the value of a lock has at most {VALUE_BYTES_MAX} bytes, not {len(self._value)}")
        self._entered: list[tuple[object, Lease]] = []

    async def __aenter__(self) -> Lease:
        return await self._enter_as(asyncio.current_task())

    async def __aexit__(self, *error: object) -> None:
        await self._exit_as(asyncio.current_task())

    async def _enter_as(self, caller: object) -> Lease:
        """``caller`` is a task, or the thread that uses the blocking form."""
        lease = await self.acquire()
        self._entered.append((caller, lease))
        return lease

    async def _exit_as(self, caller: object) -> None:
        # Several are in a block only if the leases of all but the last have ended. If a block is left by another caller
        # than entered it, the oldest lease is released, which never takes the lock from its holder.
        own = (at for at, (each, _) in enumerate(self._entered) if each is caller)
        await self._entered.pop(max(own, default=0))[1].release()

    async def acquire(self) -> Lease:
        """Wait for the lock. The caller has to ``release`` the lease.

        Raises ``LockTimeout``, ``NoQuorum``, and ``Closed`` if the node or client stops. After an error or a
        cancellation the caller has left the queue. ``LeaseLost``: ``ttl`` is too short for the way to the voters.
        """
        service, tries, what = self._service(), 0, f"acquiring {self.name!r}"
        deadline = service.clock() + self._timeout_s
        while service.is_open:
            claim = Claim(service, self.name, self._prefix, self._ttl_s)
            try:
                with needed_for(what):
                    await self._join(service, claim, deadline)
                    await self._wait(service, claim, deadline)
            except LeaseLost:
                claim.lose(ENDED)
                claim.abandon()
                tries = 0 if claim.was_renewed else tries + 1
                if service.is_open and (tries == TRIES_MAX or service.clock() >= deadline):
                    raise LeaseLost(self.name, "it expired while it was acquired; use a longer ttl") from None
            except LockTimeout:
                await claim.release()
                raise
            except OutcomeUnknown as error:
                claim.abandon()
                raise no_quorum(what, error.missing, nodes=error.nodes) from error
            except BaseException:
                claim.abandon()
                raise
            else:
                return Lease(claim, self._service)
        raise Closed(f"the wait for {self.name!r}", "its node or client has stopped")

    def _step_s(self, service: Service, deadline: float) -> float:
        """How long one request may wait for a majority."""
        return max(STEP_MIN_S, deadline - service.clock()) if 0 < self._timeout_s < math.inf else TIMEOUT_S

    async def _join(self, service: Service, claim: Claim, deadline: float) -> None:
        await claim.grant(self._step_s(service, deadline))
        put = Put(claim.key, pack_value([service.name, self._value]), claim.id)
        until = service.clock() + self._step_s(service, deadline)
        while True:
            try:
                timeout = max(STEP_MIN_S, until - service.clock())
                await service.backend.transact(
                    Transaction((Compare(claim.key, "created", 0),), (put,)), timeout=timeout
                )
                return
            except OutcomeUnknown:  # repeating it is harmless
                if service.clock() + STEP_MIN_S >= until:
                    raise
            await asyncio.sleep(AGAIN_S)

    async def _wait(self, service: Service, claim: Claim, deadline: float) -> None:
        while True:
            queue, revision = await self._read(service, self._step_s(service, deadline))
            claim.check()
            place = next((at for at, each in enumerate(queue) if each.key == claim.key), None)
            if place is None:
                raise LeaseLost(self.name)
            if place == 0:
                return await claim.begin(queue[0].created, self._step_s(service, deadline))
            if (left := deadline - service.clock()) <= 0:
                raise LockTimeout(self.name, self._holder(queue[0]).name, self._timeout_s)
            with suppress(TimeoutError):
                async with asyncio.timeout(None if left == math.inf else left) as wait:
                    claim.on_lost = lambda: None if wait.expired() else wait.reschedule(0)
                    try:
                        before = Range.of_key(queue[place - 1].key)
                        await _next_change(service, before, revision, self._step_s(service, deadline))
                    finally:
                        claim.on_lost = lambda: None
            claim.check()

    async def _read(self, service: Service, timeout_s: float = TIMEOUT_S) -> tuple[list[Entry], int]:
        page = await read_all(service.backend, Range.of_prefix(self._prefix), timeout=timeout_s)
        return sorted(page.entries, key=lambda each: each.created), page.revision

    def _holder(self, entry: Entry, returns: Any = None) -> Holder:
        name, value = decode_value(self.name, entry.value)
        return Holder(name, entry.created, decode_value(self.name, value, Any if returns is None else returns))

    async def queue(self, *, returns: Any = None) -> list[Holder]:
        """The holder, and then the callers that wait, in order. See ``holder`` for ``returns`` and the errors."""
        queue, _ = await self._read(self._service())
        return [self._holder(entry, returns) for entry in queue]

    async def holder(self, *, returns: Any = None) -> Holder | None:
        """Who holds the lock or leads now, or None. One that has died is named until its lease has expired.

        ``returns``: the type of its ``value``. Raises ``ValueRefused`` if that does not fit, and ``NoQuorum``.
        """
        queue, _ = await self._read(self._service())
        return self._holder(queue[0], returns) if queue else None

    async def evict(self, token: int) -> bool:
        """Break the lock: end the lease of the holder or waiter with this token. Returns whether there was one.

        The next caller has the lock at once, so make sure first that the holder has stopped. Raises ``NoQuorum``.
        """
        if type(token) is not int:
            raise TypeError(f"token is the int that `holder()` or `queue()` shows, not {token!r:.80}")
        with needed_for(f"breaking {self.name!r}"):
            for each in (await self._read(service := self._service()))[0]:
                if each.created == token:
                    await evict(service.backend, each.lease)
                    return True
        return False

    async def watch(self, *, returns: Any = None) -> AsyncGenerator[Holder | None, None]:
        """The current holder, and then each new one. A slow reader skips to the latest. See ``holder``."""
        shown = -1
        while True:
            queue, revision = await self._read(service := self._service())
            if (token := queue[0].created if queue else 0) != shown:
                shown = token
                yield self._holder(queue[0], returns) if queue else None
            keys = Range.of_key(queue[0].key) if queue else Range.of_prefix(self._prefix)
            await _next_change(service, keys, revision, TIMEOUT_S)

    def __repr__(self) -> str:
        return f"<Lock {self.name!r}>"


async def _next_change(service: Service, keys: Range, after: int, timeout_s: float) -> None:
    """Return when ``keys`` have changed, or may have."""
    with suppress(Compacted):
        async with aclosing(service.backend.watch(keys, after, timeout=timeout_s)) as watch:
            async for changes in watch:
                if changes.events:
                    return
