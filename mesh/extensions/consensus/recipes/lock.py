"""Locks and leaders. Each caller puts a key with a lease, and the oldest key holds the lock, as in etcd's and
ZooKeeper's recipes. A caller watches only the key before its own, so a release wakes one of them."""

import asyncio
import math
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any, Protocol, overload

from gossamer.mesh.base.blocks import Block, enter_block, open_blocks
from gossamer.mesh.base.durations import seconds
from gossamer.mesh.base.errors import Closed, MeshError
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.waits import retry
from gossamer.mesh.core.interruptions import take
from gossamer.mesh.extensions.consensus.base.backend import (
    TIMEOUT_S,
    Compare,
    Put,
    Range,
    StoredKey,
    Transaction,
    refused,
)
from gossamer.mesh.extensions.consensus.base.errors import (
    Compacted,
    LeaseLost,
    LockTimeout,
    NoQuorum,
    OutcomeUnknown,
    needed_for,
    no_quorum,
)
from gossamer.mesh.extensions.consensus.recipes.evictions import evict
from gossamer.mesh.extensions.consensus.recipes.lease import AGAIN_S, ENDED, Claim, Lease, Service
from gossamer.mesh.extensions.consensus.recipes.listing import read_all
from gossamer.mesh.extensions.consensus.recipes.takeover import Takeover
from gossamer.mesh.extensions.consensus.recipes.values import decode_value, pack_value, prefix_of

TTL_MIN_S = 0.1
TTL_MAX_S = 30 * 86_400.0
VALUE_BYTES_MAX = 4096  # each caller reads the values of the whole queue
TRIES_MAX = 5  # leases in a row that expire before their first renewal; then the time to live is too short
STEP_MIN_S = 1.0  # a request to the voters gets this long, however little of the caller's timeout is left
OUTAGE_AGAIN_S = 0.5  # between the requests of a caller that waits through an outage


log = escaping_logger("gossamer")


class Work(Protocol):
    """A durable task, to which the leases of its function belong."""

    async def acquire_lock(self, lock: Lock) -> Claim: ...


@dataclass(frozen=True, slots=True)
class Holder[Result = Any]:
    """A caller that holds a lock, or waits for it. ``name`` is that of its node or client, ``token`` is its fencing
    token, and ``value`` is what it has passed."""

    name: str
    token: int
    value: Result


class Lock:
    """A lock or a leadership, as ``node.lock`` and ``node.leader`` return it. ``async with`` acquires it, and gives the
    ``Lease``.

    Each acquisition is a caller of its own, so tasks and threads of one process exclude each other too. It is not
    reentrant. A loss sets ``lease.lost``, and does not interrupt the block. The block of a lock then raises
    ``LeaseLost`` at its exit, unless it has an error of its own. That of a leader does not.
    """

    def __init__(
        self,
        service: Callable[[], Service],
        kind: str,
        name: str,
        ttl: float | timedelta,
        timeout: float | timedelta | None,
        value: Any,
        work: Callable[[], Work | None] = lambda: None,
    ) -> None:
        self.name: str = name
        self._service = service
        self._prefix = prefix_of(kind, name)
        self._id = f"the {kind} {name!r}"  # is stored in the journals of tasks
        self._work = work
        self._is_leadership = kind == "leader"
        self._is_standby = self._is_leadership and timeout is None
        self._ttl_s = float(seconds("ttl", ttl))
        self._timeout_s = math.inf if timeout is None else seconds("timeout", timeout)
        if not TTL_MIN_S <= self._ttl_s <= TTL_MAX_S:
            raise ValueError(f"ttl must be between {TTL_MIN_S} seconds and 30 days, got {ttl!r}")
        self._value = pack_value(value)
        if len(self._value) > VALUE_BYTES_MAX:
            raise refused(f"the value of a lock must be at most {VALUE_BYTES_MAX} bytes, got {len(self._value)}")
        self._entered: dict[Block, Lease] = {}

    async def __aenter__(self) -> Lease:
        return await self._enter_block(enter_block())

    async def __aexit__(self, *error: object) -> None:
        lease = self._leave_block(error)
        await lease.release()
        self._report_loss(lease._claim)

    def _exit_after_stop(self, *error: object) -> None:
        """Leave a blocking block that has outlived its node or client."""
        self._report_loss(self._leave_block(error)._claim)

    def _leave_block(self, error: tuple[object, ...]) -> Lease:
        # Several are in a block only if the leases of all but the last have ended. If a block is left by another caller
        # than entered it, the oldest lease is released, which never takes the lock from its holder.
        own = [block for block in open_blocks() if block in self._entered]
        block = own[-1] if own else next(iter(self._entered))
        block.is_open = False
        lease = self._entered.pop(block)
        lease._claim.error = next((part for part in error if isinstance(part, BaseException)), None)
        return lease

    def _report_loss(self, claim: Claim) -> None:
        # A loss is the usual end of a leader's term.
        if claim.error is None and not self._is_leadership and claim.was_lost_in_block():
            raise LeaseLost(self.name, claim.why_ended)

    async def _enter_block(self, block: Block) -> Lease:
        lease = await self._acquire(block)
        lease._claim.is_in_with = True
        lease._claim.delays_stop = not self._is_leadership
        self._entered[block] = lease
        return lease

    def _blocking_acquire(self, do: Callable[..., Any], /) -> Any:
        return take(do, self.acquire, Lease.release)

    async def acquire(self) -> Lease:
        """Wait for the lock. The caller has to ``release`` the lease.

        Raises ``LockTimeout``, ``NoQuorum``, and ``Closed`` if the node or client stops. After an error or a
        cancellation the caller has left the queue. ``LeaseLost``: ``ttl`` is too short for a round trip to the voters.

        The lease is renewed every third of ``ttl``, and is lost after nine tenths without a renewal. A restart of the
        voters can keep a dead holder's lock for up to a minute longer.

        A durable task gives up its slot after waiting for a second. It keeps the lock between attempts, within ``ttl``,
        and frees it when it fails.
        """
        return await self._acquire(enter_block())

    async def _acquire(self, block: Block) -> Lease:
        work = self._work()
        try:
            claim = await (self._claim() if work is None else work.acquire_lock(self))
        except BaseException:
            block.is_open = False
            raise
        return Lease(claim, self._service)

    async def _claim(self) -> Claim:
        """Join the queue, and return at its front."""
        service = self._service()
        tries = 0
        what = f"acquiring {self.name!r}"
        deadline = service.clock() + self._timeout_s
        blocks = open_blocks()
        while service.admits(blocks):
            claim = Claim(service, self.name, self._prefix, self._ttl_s)
            try:
                with needed_for(what):
                    await self._queue_up(service, claim, deadline)
            except LeaseLost:
                claim.lose(ENDED)
                claim.abandon()
                tries = 0 if claim.was_renewed else tries + 1
                if service.admits(blocks) and (tries == TRIES_MAX or service.clock() >= deadline):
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
                return claim
        raise Closed(f"the wait for {self.name!r}", "its node or client has stopped")

    async def _queue_up(self, service: Service, claim: Claim, deadline: float) -> None:
        grant = partial(claim.grant, self._step_s(service, deadline))
        join = partial(self._join, service, claim, deadline)
        wait = partial(self._wait, service, claim, deadline)
        for step in (grant, join, wait):
            await (_through_outages(service, claim, step) if self._is_standby else step())

    def _replayed_claim(self, key: bytes, token: int) -> Claim:
        """A claim that stands for a recorded hold. The voters learn of it only by ``_take_over``."""
        claim = Claim(self._service(), self.name, self._prefix, self._ttl_s)
        claim.key = key
        claim.token = token
        claim.is_replayed = True
        return claim

    async def _take_over(self, claim: Claim, *, is_shared: bool) -> bool:
        """Continue a recorded hold, and return whether it has no gap. ``is_shared``: its process may still run."""
        service = self._service()
        takeover = Takeover(service.backend, Range.of_prefix(self._prefix), self._put(service, claim), claim.token)
        try:
            await _through_outages(service, claim, partial(claim.grant, TIMEOUT_S))
            for former in [*service.claims]:
                former.on_takeover(claim)
            entry = await _through_outages(service, claim, takeover.run)
            if entry is None:
                return False
            if is_shared and takeover.former_lease:
                # That process may be partitioned, and has to notice the loss before the next caller has the lock.
                claim.shared_until = service.clock() + self._ttl_s
            await _through_outages(service, claim, partial(claim.begin, claim.token, entry.modified, TIMEOUT_S))
        except LeaseLost:
            return False
        return True

    def _put(self, service: Service, claim: Claim) -> Put:
        return Put(claim.key, pack_value([service.name, self._value]), claim.id)

    def _step_s(self, service: Service, deadline: float) -> float:
        """How long one request may wait for a majority."""
        return max(STEP_MIN_S, deadline - service.clock()) if 0 < self._timeout_s < math.inf else TIMEOUT_S

    async def _join(self, service: Service, claim: Claim, deadline: float) -> None:
        transaction = Transaction((Compare(claim.key, "created", 0),), (self._put(service, claim),))
        until = service.clock() + self._step_s(service, deadline)
        await retry(
            lambda: service.backend.transact(transaction, timeout=max(STEP_MIN_S, until - service.clock())),
            OutcomeUnknown,  # repeating it is harmless
            AGAIN_S,
            gives_up=lambda: service.clock() + STEP_MIN_S >= until,
        )

    async def _wait(self, service: Service, claim: Claim, deadline: float) -> None:
        while True:
            queue, revision = await self._read(service, self._step_s(service, deadline))
            claim.check()
            place = next((at for at, each in enumerate(queue) if each.key == claim.key), None)
            if place is None:
                raise LeaseLost(self.name)
            if place == 0:
                return await claim.begin(queue[0].created, queue[0].modified, self._step_s(service, deadline))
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

    async def _read(self, service: Service, timeout_s: float = TIMEOUT_S) -> tuple[list[StoredKey], int]:
        page = await read_all(service.backend, Range.of_prefix(self._prefix), timeout=timeout_s)
        return sorted(page.entries, key=lambda each: each.created), page.revision

    def _holder(self, entry: StoredKey, returns: Any = None) -> Holder:
        name, value = decode_value(self.name, entry.value)
        return Holder(name, entry.created, decode_value(self.name, value, Any if returns is None else returns))

    @overload
    async def queue[T](self, *, returns: type[T]) -> list[Holder[T]]: ...
    @overload
    async def queue(self, *, returns: Any = None) -> list[Holder]: ...
    async def queue(self, *, returns: Any = None) -> list[Holder]:
        """The holder, and then the callers that wait, in order. See ``holder`` for ``returns`` and the errors."""
        queue, _ = await self._read(self._service())
        return [self._holder(entry, returns) for entry in queue]

    @overload
    async def holder[T](self, *, returns: type[T]) -> Holder[T] | None: ...
    @overload
    async def holder(self, *, returns: Any = None) -> Holder | None: ...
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
            raise TypeError(f"token must be an int from `holder()` or `queue()`, got {token!r:.80}")
        with needed_for(f"breaking {self.name!r}"):
            for each in (await self._read(service := self._service()))[0]:
                if each.created == token:
                    await evict(service.backend, each.lease, each.key)
                    return True
        return False

    @overload
    def watch[T](self, *, returns: type[T]) -> AsyncGenerator[Holder[T] | None]: ...
    @overload
    def watch(self, *, returns: Any = None) -> AsyncGenerator[Holder | None]: ...
    async def watch(self, *, returns: Any = None) -> AsyncGenerator[Holder | None]:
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


async def _through_outages[T](service: Service, claim: Claim, step: Callable[[], Awaitable[T]]) -> T:
    """Repeat ``step`` until a majority answers. Raises ``LeaseLost`` if ``claim`` ends meanwhile."""
    is_logged = False
    while True:
        try:
            return await step()
        except MeshError as error:
            is_outage = isinstance(error, NoQuorum) and not error._has_no_voters
            if not is_outage and not service.is_cut_off(error):
                raise
            if not is_logged:
                log.warning("still waiting for the lock %r: %s", claim.name, error)
                is_logged = True
        await asyncio.sleep(OUTAGE_AGAIN_S)
        claim.check()


async def _next_change(service: Service, keys: Range, after: int, timeout_s: float) -> None:
    """Return when ``keys`` have changed, or may have."""
    with suppress(Compacted):
        async with aclosing(service.backend.watch(keys, after, timeout=timeout_s)) as watch:
            async for changes in watch:
                if changes.events:
                    return
