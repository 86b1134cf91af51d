"""A lease as its holder sees it: it is renewed in the background, and given up before the voters end it.

``Lease`` is what a program gets, and ``Claim`` renews and releases it. ``Service`` holds all claims of one node or
client, so that a stop can end them.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from random import Random
from typing import Any

from gossamer.mesh.base.blocks import Block, open_blocks
from gossamer.mesh.base.durations import to_seconds
from gossamer.mesh.base.errors import Closed, MeshError
from gossamer.mesh.core.interruptions import give_back
from gossamer.mesh.extensions.consensus.base.backend import TIMEOUT_S, Backend, Compare, Outcome
from gossamer.mesh.extensions.consensus.base.errors import ConsensusRefused, LeaseLost
from gossamer.mesh.extensions.consensus.base.events import LeaseExpired, LeaseNotReleased
from gossamer.mesh.extensions.consensus.recipes.evictions import EvictionWatch
from gossamer.mesh.protocol.facts import Fact
from gossamer.transport.upkeep import Upkeep

TRUSTED = 0.9  # fraction of the time to live; the rest is for clocks that drift, and for the holder to stop its work
RENEW_AFTER = 1 / 3  # fraction of the time to live
AGAIN_S = 0.1  # between attempts that fail
RELEASE_AGAIN_S = 0.5  # the same for a release, which no caller waits for
CLOSE_S = 2.0  # how long a stop waits for releases; leases that are left expire
ENDED = "it has expired, or was ended by an eviction or a recovery"
GAP = "it ended while its task was interrupted, so what the block has read may be out of date"

type Write = Callable[[], Awaitable[Outcome]]


class LostEvent(asyncio.Event):
    """``lease.lost``. It looks at the clock whenever it is read, so it is right also straight after a freeze."""

    def __init__(self, refresh: Callable[[], None]) -> None:
        super().__init__()
        self._refresh = refresh

    def is_set(self) -> bool:
        """Whether the lease was lost."""
        self._refresh()
        return super().is_set()

    async def wait(self, timeout: float | timedelta | None = None) -> bool:  # type: ignore[override]
        """Wait until the lease is lost, or for ``timeout`` seconds. Returns whether it was lost."""
        if not self.is_set():
            with suppress(TimeoutError):
                async with asyncio.timeout(to_seconds(timeout)):
                    await super().wait()
        return self.is_set()


class Lease:
    """The right to a lock or a leadership, until it is released or lost. ``name`` is that of the lock."""

    def __init__(self, claim: Claim, service: Callable[[], Service]) -> None:
        self._claim = claim
        self._service = service
        self._loop = asyncio.get_running_loop()
        self._process = os.getpid()
        self.name: str = claim.name

    @property
    def token(self) -> int:
        """The fencing token. Each later holder has a greater one."""
        return self._claim.token

    @property
    def lost(self) -> LostEvent:
        """An ``asyncio.Event`` that is set when the lease ends without ``release``, before another caller has the
        lock."""
        return self._claim.lost

    @property
    def remaining(self) -> float:
        """For how many seconds it is held even if no renewal succeeds. 0 after its loss or release."""
        return self._claim.remaining()

    def check(self) -> None:
        """Raise ``LeaseLost`` unless it is still held."""
        self._claim.check()

    async def release(self) -> None:
        """Let the next caller have the lock. Repeating this is harmless.

        It never raises. If no majority confirms it within 5 s, it continues in the background until the lease has
        expired. After a loss it does not wait. In a forked process it does nothing: the lease is the parent's.
        """
        if self._process != os.getpid():
            return
        if not self._loop.is_closed():
            await self._claim.release()
        else:  # its tasks and its connection have ended with the loop
            self._claim.end()
            with suppress(MeshError):
                await self._service().backend.revoke(self._claim.id, timeout=TIMEOUT_S)

    def _blocking_release(self, do: Callable[..., Any], /) -> None:
        give_back(do, self.release)

    def __repr__(self) -> str:
        state = "held" if self.remaining else "lost" if self.lost.is_set() else "released"
        return f"<Lease {self.name!r}, token {self.token}, {state}>"


async def condition_of(lease: Lease) -> Compare:
    """What holds in a transaction as long as the voters consider ``lease`` the holder. Raises ``TypeError``, and
    ``LeaseLost`` if it has ended: the voters keep the key of a lost lease for the rest of its time to live."""
    if not isinstance(lease, Lease):
        raise TypeError(f"if_held must be the lease from `async with node.lock(…)`, got {lease!r:.80}")
    if lease._process == os.getpid() and not lease.remaining:  # a forked process does not see the renewals
        raise _not_written(lease)
    return Compare(lease._claim.key, "modified", lease._claim.version)


async def refusal_of(lease: Lease, writer: Service, timeout_s: float) -> MeshError:
    """The error for a write whose ``condition_of`` did not hold. Only its own voters can show that a lease is lost,
    and those of another ``writer`` may be different ones."""
    claim = lease._claim
    if writer is claim._service:
        claim.lose(ENDED)
        return _not_written(lease)
    if lease._process == os.getpid() and not lease._loop.is_closed():
        answer = asyncio.wrap_future(asyncio.run_coroutine_threadsafe(claim.is_confirmed(timeout_s), lease._loop))
        await asyncio.wait([answer], timeout=timeout_s)
        if not lease.remaining:
            return _not_written(lease)
        if answer.done() and not answer.cancelled() and answer.result():
            return ConsensusRefused(
                f"the lease on {lease.name!r} belongs to another mesh or etcd cluster than these keys. Nothing was "
                "written, and it is still held. Take the lock where the keys are"
            )
    return LeaseLost(lease.name, "it has ended, or belongs to another mesh or etcd cluster; nothing was written")


def _not_written(lease: Lease) -> LeaseLost:
    return LeaseLost(lease.name, f"{lease._claim.why_ended}, and nothing was written")


async def _nothing() -> None:
    pass


class Claim:
    """The lease of one caller of a lock, from before it waits until its release. ``token`` is 0 while it waits."""

    def __init__(self, service: Service, name: str, prefix: bytes, ttl_s: float) -> None:
        self.name = name
        self.token = 0
        self.lost = LostEvent(self._refresh)
        self.id = service.rng.randrange(1, 2**63)
        self.key = b"%s%016x" % (prefix, self.id)
        self.version = 0  # of its key, which changes when another process takes the hold over
        self.blocks = open_blocks()
        self.block = self.blocks[-1]  # the innermost block, which is that of this lease
        self.is_in_with = False  # its block is a ``with`` statement
        self.delays_stop = False
        self.is_replayed = False  # it shows a recorded token, and has no lease of its own yet
        self.shared_until = 0.0  # another process may believe for this long that it holds the lock
        self.error: BaseException | None = None  # the error that has ended its ``with`` statement
        self.is_kept = False  # its block has ended, and its task decides when the next caller gets the lock
        # A task sets these three for a lock that it holds (``tasks/execution/leases.py``).
        self.around_write: Callable[[Write], Awaitable[Outcome]] = lambda write: write()  # for ``if_held``
        self.before_release: Callable[[], Awaitable[None]] = _nothing
        self.was_lost_in_block: Callable[[], bool] = self.lost.is_set  # is asked after the release
        self.on_lost: Callable[[], None] = lambda: None  # the lock sets it while it waits in the queue
        self._service = service
        self._ttl_s = ttl_s
        self._renewed = service.lease_clock()  # when the last request was sent that the voters have confirmed
        self._cause = ""  # why it was lost
        self.ended = asyncio.Event()  # lost or released
        self._wake = asyncio.Event()  # ends the wait for the next renewal
        self._is_granted = False
        self.was_renewed = False  # in time, at least once
        self._release: asyncio.Event | None = None
        self._put_off: list[Callable[[], object]] | None = None  # during ``outlast``
        service.claims[self] = None

    def remaining(self) -> float:
        self._refresh()
        if self.ended.is_set():
            return 0.0
        return TRUSTED * self._ttl_s if self.is_replayed else max(0.0, self._time_left())

    def check(self) -> None:
        self._refresh()
        if self.ended.is_set():
            raise LeaseLost(self.name, self.why_ended)

    @property
    def why_ended(self) -> str:
        """The reason why the lease has ended, for error messages."""
        return self._cause or "it was released"

    async def release(self) -> None:
        try:
            await self.before_release()
        finally:
            if not self.is_in_with:
                self.block.is_open = False
            if not self.is_kept:
                self.after_work(self.abandon)
        if self._release is not None and not self._cause:
            await wait_for_all({self._release: None}, TIMEOUT_S)

    def outlast(self, work: Callable[[], Awaitable[None]]) -> None:
        """Keep renewing it until ``work`` returns, however it is given up meanwhile."""

        async def wait() -> None:
            await work()
            put_off = self._put_off or []
            self._put_off = None
            for give_up in put_off:
                give_up()

        if not self.ended.is_set():
            self._put_off = []
            self._service.spawn(wait(), "work under a lease")

    def after_work(self, give_up: Callable[[], object]) -> None:
        """Call ``give_up`` at the end of ``outlast``, or else now."""
        if self._put_off is None:
            give_up()
        else:
            self._put_off.append(give_up)

    def on_takeover(self, successor: Claim) -> None:
        """Give way to a later attempt of its task on this node, which follows the same work."""
        if self._put_off is not None and self.key == successor.key:
            self._let_expire()

    async def grant(self, timeout_s: float) -> None:
        """Create the lease, and renew it from now on."""
        await self._service.backend.grant(self.id, self._ttl_s, timeout=timeout_s)
        self._is_granted = True
        self._service.spawn(self._keep_alive(), "renewal of a lease")

    async def begin(self, token: int, version: int, timeout_s: float) -> None:
        """Begin to hold the lock, now that this caller is first in the queue. Raises ``LeaseLost``.

        That news may be old, and the lease may have expired since (Jepsen's report on etcd 3.4.3). So it counts only
        with a recent renewal.
        """
        if self._time_left() < self._ttl_s / 2:
            await self._renew(timeout_s)
        if self._time_left() <= 0:
            self.lose("its renewal took longer than its time to live")
        self.check()
        self.token = token
        self.version = version
        self.is_replayed = False
        self._service.evictions.add(self._wake, version)
        self._service.spawn(self._expire(), "expiry of a lease")

    async def is_confirmed(self, timeout_s: float) -> bool:
        """Renew it now, and return whether that has succeeded."""
        try:
            self.check()
            await self._renew(timeout_s)
        except MeshError as error:
            if isinstance(error, LeaseLost):
                self.lose(ENDED)
            return False
        return True

    def lose(self, cause: str) -> None:
        """Mark it as lost. The voters are not asked to end it, so the holder has the rest of its time to stop."""
        if not self.ended.is_set():
            self.end()
            self._report_loss(cause)

    def _report_loss(self, cause: str) -> None:
        self._cause = cause
        self.lost.set()
        self.on_lost()
        if self._service.admits(self.blocks):  # the end by an orderly stop is no fault
            self._service.emit(LeaseExpired(self.name, self.token, cause))

    def end(self) -> None:
        """Stop renewing it."""
        self.ended.set()
        self._wake.set()
        self._service.evictions.discard(self._wake)

    def abandon(self) -> asyncio.Event:
        """Release it in the background, which no cancellation of the caller interrupts. The event is set after that."""
        if self._service.clock() < self.shared_until:
            self.release_after(0.0)
        elif self.is_replayed and not self._is_granted:
            self._let_expire()
        if self._release is None:
            self._refresh()
            self.end()
            if self._is_granted:
                self._service.unreleased[self.id] = LeaseNotReleased(self.name, self.token, self._ttl_s)
            self._release = asyncio.Event()
            del self._service.claims[self]
            self._service.releases[self._release] = None
            self._service.spawn(self._revoke(self._release), "release of a lease")
        return self._release

    def release_after(self, seconds: float) -> None:
        """Stop renewing it, and release it later. That does not affect a process that has taken the hold over."""

        async def revoke() -> None:
            await asyncio.sleep(max(seconds, self.shared_until - self._service.clock()))
            with suppress(MeshError):  # it expires anyway
                await self._service.backend.revoke(self.id, timeout=TIMEOUT_S)

        def give_up() -> None:
            if self._release is None:
                self._let_expire()
                self._service.spawn(revoke(), "late release of a lease")

        self.after_work(give_up)

    def leave_to_successor(self) -> None:
        """Give it up without a release, so that another process can take the hold over."""

        def give_up() -> None:
            if not self.ended.is_set():
                self._cause = "its task has moved"
                self.lost.set()
            self._let_expire()

        self.delays_stop = False
        self.after_work(give_up)

    def _let_expire(self) -> None:
        if self._release is None:
            self._refresh()
            self.end()
            del self._service.claims[self]
            self._release = asyncio.Event()
            self._release.set()

    def on_stop(self) -> None:
        """React to the stop of the node or client."""
        self.lose("its node or client has stopped")
        if self._put_off is not None:
            self._let_expire()  # the work under it may go on, in a thread or on another node
        self.abandon()

    # -- in the background -------------------------------------------------------------------------------------------

    def _time_left(self) -> float:
        return self._renewed + TRUSTED * self._ttl_s - self._service.lease_clock()

    def _refresh(self) -> None:
        """A caller that still waits has nothing to give up, and keeps its place for as long as the voters do."""
        if self.version and self._time_left() <= 0:
            self.lose("no majority has renewed it in time")

    async def _has_ended_within(self, seconds: float, wake: asyncio.Event) -> bool:
        with Upkeep(lease=self.id):
            await wait_for_all({wake: None}, seconds)
        self._refresh()
        return self.ended.is_set()

    async def _renew(self, timeout_s: float) -> None:
        sent = self._service.lease_clock()
        await self._service.backend.keep_alive(self.id, key=self.key if self.version else b"", timeout=timeout_s)
        self._refresh()  # a late answer revives nothing
        self._renewed = max(self._renewed, sent)
        self.was_renewed |= self._time_left() > 0

    async def _keep_alive(self) -> None:
        pause = 0.0
        while not await self._has_ended_within(
            pause or max(0.0, self._renewed + RENEW_AFTER * self._ttl_s - self._service.lease_clock()), self._wake
        ):
            self._wake.clear()
            try:
                pause = 0.0
                await self._renew(TIMEOUT_S)
            except LeaseLost:
                self.lose(ENDED)
            except MeshError:
                pause = AGAIN_S

    async def _expire(self) -> None:
        """Set ``lost`` in time, also while a renewal hangs."""
        while not await self._has_ended_within(max(self._time_left(), 0.001), self.ended):
            pass

    async def _revoke(self, done: asyncio.Event) -> None:
        """A lease whose grant was not confirmed has no key, and blocks no caller. So it gets one attempt."""
        expired = self._service.lease_clock() + (self._ttl_s if self._is_granted else 0.0)
        certain_until = self._service.lease_clock() + self._time_left()
        try:
            while True:
                try:
                    had_ended = not await self._service.backend.revoke(self.id, timeout=TIMEOUT_S)
                    if had_ended and self.version and not self._cause and self._service.lease_clock() < certain_until:
                        self._report_loss(ENDED)  # neither its time nor an earlier attempt has ended it
                    break
                except MeshError as error:
                    if isinstance(error, Closed) or not self._service.is_open:
                        return
                    certain_until = 0.0
                if self._service.lease_clock() >= expired:
                    break
                await asyncio.sleep(RELEASE_AGAIN_S)
            self._service.unreleased.pop(self.id, None)
        finally:
            del self._service.releases[done]
            done.set()


@dataclass(eq=False, kw_only=True)
class Service:
    """The state that all locks and keys of a running node, or of a connected client, share.

    ``name`` is shown as the holder of its locks. ``clock`` is monotonic, in seconds.
    """

    backend: Backend
    name: str
    clock: Callable[[], float]
    rng: Random
    spawn: Callable[[Coroutine[Any, Any, None], str], Any]
    emit: Callable[[Fact], None]
    skipped_s: Callable[[], float] = lambda: 0.0  # idle time that a simulator has skipped
    is_cut_off: Callable[[MeshError], bool] = lambda error: False  # whether an error means that a client has no member
    is_open: bool = True
    claims: dict[Claim, None] = field(default_factory=dict)  # until their release
    finishing: set[Block] | None = None  # the blocks for which a stop waits
    on_close: dict[Callable[[], None], None] = field(default_factory=dict)  # of each watch that is in use
    releases: dict[asyncio.Event, None] = field(default_factory=dict)  # each is set at its end
    watches_starting: dict[asyncio.Event, None] = field(default_factory=dict)  # the same
    unreleased: dict[int, Fact] = field(default_factory=dict)  # by lease: what a stop has to report

    def __post_init__(self) -> None:
        self.evictions = EvictionWatch(self.backend, self.spawn)

    def lease_clock(self) -> float:
        """``clock`` without skipped time, in which leases are not renewed and do not age."""
        return self.clock() - self.skipped_s()

    def admits(self, blocks: tuple[Block, ...]) -> bool:
        """Whether a caller inside ``blocks`` may have a lock. A block that is finishing may need further ones."""
        return self.is_open and (self.finishing is None or not self.finishing.isdisjoint(blocks))

    async def finish_blocks(self, timeout_s: float) -> None:
        """Wait for the blocks of locks, except those around the caller. All other leases end at once."""
        own = open_blocks()
        holders = [claim for claim in self.claims if claim.delays_stop]
        self.finishing = {claim.block for claim in holders}
        for claim in [*self.claims]:
            if not self.admits(claim.blocks):
                claim.on_stop()
        await wait_for_all({claim.ended: None for claim in holders if claim.block not in own}, timeout_s)

    def end(self) -> None:
        """Mark all leases as lost, begin to release them, and end all watches."""
        self.is_open = False
        for claim in [*self.claims]:
            claim.on_stop()
        for close_watch in [*self.on_close]:
            close_watch()

    async def close(self) -> None:
        """Call ``end``, and wait for the releases. Each that fails is reported."""
        self.end()
        await wait_for_all(self.releases, CLOSE_S)
        while self.unreleased:
            self.emit(self.unreleased.popitem()[1])


async def wait_for_all(events: dict[asyncio.Event, None], timeout_s: float) -> None:
    """Wait until the events that are listed now are set, for at most ``timeout_s``."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            for event in [*events]:
                await event.wait()
