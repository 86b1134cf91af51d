"""Quotas: limits that all nodes enforce together, also during a network partition.

Each node holds a part of the limit, as the rights (spendable units) of a bounded counter CRDT, and uses no more than
that. If its part is too small, it requests rights from the others, largest holder first. The limit holds without any
communication. A partitioned node refuses what it has no rights for, even if other nodes have some left.

A node that stops hands its rights over (``HandOver``), and those of a retired node are reclaimed (``reclaim.py``).
A node without a disk holds its rights under a lease (``lease.py``). ``ledger.py`` has the accounts.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    aclosing,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from datetime import timedelta
from functools import partial
from math import inf

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.types.counter import AMOUNT_MAX, whole
from gossamer.mesh.base import placement
from gossamer.mesh.base.durations import positive_seconds
from gossamer.mesh.base.errors import Closed, MeshError
from gossamer.mesh.base.waits import RECHECK_S
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.hand_over import Round, fate, hand_over
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.agents.errors import QuotaExceeded
from gossamer.mesh.extensions.agents.waiting import current_holder, without_slot
from gossamer.mesh.extensions.quotas.events import QuotaOverdrawn, QuotaRevoked
from gossamer.mesh.extensions.quotas.hold import Hold
from gossamer.mesh.extensions.quotas.lease import EXCHANGE_S, EscrowRelease, ShareLease
from gossamer.mesh.extensions.quotas.ledger import UNITS_MAX, Ledger, covers
from gossamer.mesh.extensions.quotas.names import INHERIT, LEDGERS, RELEASE, SHARE, SPACE, keys_in, node_of, period_of
from gossamer.mesh.extensions.quotas.reclaim import Reclaimer
from gossamer.mesh.extensions.quotas.reservations import Reservations
from gossamer.mesh.extensions.quotas.usage import Usage
from gossamer.mesh.extensions.quotas.waiters import Waiters
from gossamer.mesh.state.base.visitors import is_visitor
from gossamer.mesh.state.space import Space
from gossamer.transport.backoff import Backoff
from gossamer.transport.base import SECOND
from gossamer.transport.identity import NodeId

ASK_S = 1.0  # how long one holder may take to answer, and the rights to arrive
MISSES_MAX = 3  # one call asks at most this many holders that do not answer, or that had nothing to give lately
RECENT_S = 5.0  # guess: a node that refuses call after call asks all holders about this often
AGAIN_S = 0.05  # a caller that waits for units looks again after this long, doubled each time
AGAIN_MAX_S = 2.0
WARN_AFTER_S = 30.0  # a longer wait logs the holders that are offline; guess: a restart takes less
WARN_AGAIN_S = 600.0  # for each quota, since many callers may wait for the same holders
RESTORED_S = 3.0  # a restored node that reaches all members has compared its writes by then
HAND_OVER_S = 5.0  # in all. Docker allows a stop 10 s
SUCCESSOR_S = 2.0  # for one member to take the rights: three commits and two round trips
HOLDS_S = 2.0  # guess: for running ``hold()`` blocks to end
FOREVER_NS = 1 << 62

log = logging.getLogger("gossamer.agents")


class Quota:
    """A limit that all nodes share. Get one with ``node.namespace(…).quota(…)``.

    The same name refers to the same limit on every node.

    With ``per``, it is a rate limit: used units become free again after ``per`` seconds. With None, they stay used.

    A task's replay does not repeat a ``take``, ``give_back`` or ``grant`` that a step or a wait has followed.

    Internal: ``lease``, ``ledger``, ``reclaimer``.
    """

    def __init__(self, quotas: Quotas, key: str, per: float | None) -> None:
        self.key = key
        self.per = per
        self._quotas = quotas
        self._context = quotas.context
        self.ledger = Ledger(quotas.space, key)
        self.lease = ShareLease(quotas.context, self.ledger, key)
        self._escrow_release = EscrowRelease(quotas.context, self.ledger, key)
        self.reclaimer = Reclaimer(quotas.node, quotas.context, key, self.ledger, self._count_as_used)
        self._usage = Usage(FOREVER_NS if per is None else int(per * SECOND))
        self._reservations = Reservations(quotas.context, self.ledger, self._usage, lambda: quotas.is_closed)
        self._returning = 0  # units that were given back before this node knew what is taken
        self._empty: dict[NodeId, float] = {}  # holders that had nothing to give lately, and when
        self._waiters = Waiters()
        self._overdraft = 0  # as last seen
        self._is_overdraft_checked = False  # a new one is about to be checked again
        self._warned_of: set[NodeId] = set()  # the holders in the last warning
        self._warned_at = -inf
        if per is not None and (rights := self.ledger.counter.rights):
            self._usage.use(rights, int(self._context.began * SECOND))  # its usage before the start is not known

    @property
    def limit(self) -> int:
        """The units that all nodes together may still use, as far as this node knows.

        For a rate limit, this is the number of units in any ``per`` seconds.
        """
        self._require_current()
        return self.ledger.limit

    @property
    def free(self) -> int:
        """The units that this node can use now, without asking another node."""
        return 0 if self.lease.has_ended else self._usage.free(self.ledger.usable, self._now())

    def grant(self, units: int) -> None:
        """Raise the limit by ``units``. This node holds them at first, and other nodes request what they need.

        To lower a limit, ``take`` units. A rate limit cannot be lowered: use a quota with a new name. A node that
        restarts waits one period before it uses its share of a rate limit.
        """
        self._require_current()
        with self._unless_replayed("grant", units) as is_new:
            if is_new:
                self.ledger.grant(self._amount(units))
                self.lease.name_grantors()

    async def take(self, units: int = 1, *, wait: float | timedelta = 0.0) -> None:
        """Use ``units``, and request them from other nodes if this node has too few.

        If there are too few, wait for them for at most ``wait`` seconds; a task holds no slot meanwhile. Then raises
        ``QuotaExceeded``, which lists the nodes that hold the rest. No unit is used in that case.
        After 30 s of waiting, a warning names the holders that are offline.

        Callers wait in no fixed order. Once one has waited for 10 s, new calls with ``wait`` leave free units to it.

        Without ``per``, a node that has no disk returns when members with a disk have stored the use. If it reaches
        too few of them, it waits until its lease ends, for at most 60 s, and then raises ``QuotaExceeded``.
        """
        with self._unless_replayed("take", units) as is_new:
            if is_new:
                await self._take(units, wait)

    def _unless_replayed(self, method: str, units: int) -> AbstractContextManager[bool]:
        """Enclose a change of this quota. Yields False in a task that has made it in an earlier run."""
        holder = current_holder()
        return nullcontext(True) if holder is None else holder.record_quota_call(f"{self.key}/{method} {units}")

    async def _take(self, units: int, wait: float | timedelta) -> None:
        deadline = self._context.clock() + _seconds(wait)
        await self._wait_for(units, wait)
        if self.per is not None:
            self._usage.use(units, self._now())
            return
        while not await self._use_up(units):
            if (left_s := deadline - self._context.clock()) <= 0:
                raise self._refusal(units, 0, is_leased=False)
            await self._wait_for(units, left_s)

    async def _use_up(self, units: int) -> bool:
        """Take free units for good. Returns False, with the take undone, if the grantors could still reclaim them."""
        self.lease.name_grantors()
        self.ledger.take(units)
        await self._quotas.space.flush()  # else a power cut would give them back
        if not self.lease.applies:
            return True
        is_stored = False
        try:
            is_stored = await self.lease.renew(max(self.lease.left_s, EXCHANGE_S)) and not self.ledger.is_withheld
        finally:
            if not is_stored:
                with suppress(MeshError):
                    self.ledger.give_back(units)
        return is_stored

    def give_back(self, units: int) -> None:
        """Return unused units that were taken on any node. The units of a rate limit become free automatically.

        Units beyond what this node knows to be taken are ignored, with a warning in the log. If several nodes give
        back the same units at once, the excess is deducted when they have each other's changes.
        """
        with self._unless_replayed("give_back", units) as is_new:
            if is_new and self.per is None:
                self._give_back(units)

    def _give_back(self, units: int) -> None:
        returned = self.ledger.give_back(self._amount(units))
        if returned:
            self.lease.name_grantors()
        if returned < units and self._context.joining.awaits("writes", self._context.title(SPACE)):
            if not self._returning:
                self._context.spawn(self._catch_up(), "quotas")
            self._returning += units - returned
        elif returned < units:
            text = "quota %r: %d units were given back, but only %d were taken. Use grant() to raise the limit"
            log.warning(text, self.key, units, returned)

    def hold(
        self, units: int = 1, *, wait: float | timedelta = 0.0, ttl: float | timedelta | None = None
    ) -> AbstractAsyncContextManager[None]:
        """Use ``units`` for the duration of a block: ``async with quota.hold():``.

        This can limit the number of concurrent calls, for example. If this node fails, the units become free when it
        restarts or is retired, or after about a minute if it has no disk. ``wait`` is as in ``take``. Raises
        ``QuotaExceeded``.

        With ``ttl`` the units also become free when a majority has seen this node down for that long. The block itself
        may run longer. It is not interrupted if the node is only partitioned.

        Units of a rate limit also count as taken when the block begins: they are free ``per`` seconds later, or at its
        end if it runs longer.

        A stopping node waits 2 s for running blocks, and then keeps their units, so drain it first.

        In a task, the units stay in use until the steps that began in the block have ended. A replay passes through
        a finished block that has steps, and takes no units.
        """
        return Hold(self.key, partial(self._hold, units, wait, ttl), self._context.spawn)

    @asynccontextmanager
    async def _hold(self, units: int, wait: float | timedelta, ttl: float | timedelta | None) -> AsyncIterator[None]:
        ttl_s = None if ttl is None else positive_seconds("ttl", ttl)
        await self._wait_for(units, wait)
        began = self._now()
        self._usage.held += units
        try:
            async with nullcontext() if ttl_s is None else self._reservations.reserve(units, ttl_s):
                yield
        finally:
            self._usage.held -= units
            if self.per is not None:
                self._usage.use(units, began)

    def _amount(self, units: int) -> int:
        if type(units) is int and not 0 <= units <= AMOUNT_MAX:
            remedy = "a rate limit cannot be lowered: use a new name" if self.per else "take() lowers the limit"
            raise InvalidValue(f"quota {self.key!r}: an amount must be 0 to 2^63-1 units, got {units}; {remedy}")
        return whole(units)

    def _require_current(self) -> None:
        self._context.require_current(self.key.partition("/")[0])

    def _now(self) -> int:
        return int(self._context.clock() * SECOND)

    # -- getting rights ----------------------------------------------------------------------------------------------

    async def _wait_for(self, units: int, wait: float | timedelta) -> None:
        """``_need``, repeated for ``wait`` seconds. Until its last try, the caller yields to starving ones."""
        seconds = _seconds(wait)
        if not isinstance(units, int) or units < 0:
            raise ValueError(f"units must be a non-negative integer, got {units!r}")
        backoff = Backoff(AGAIN_S, AGAIN_MAX_S, self._context.rng("backoff"))
        clock = self._context.clock
        began = clock()
        deadline = began + seconds
        with self._waiters.waiting(units, began) if seconds else nullcontext():
            while True:
                try:
                    self._require_current()
                    if clock() >= deadline or not self._must_yield(units, began):
                        await self._need(units)
                        return self._require_current()
                except QuotaExceeded:
                    if clock() - began >= WARN_AFTER_S:
                        self._warn_of_absent_holders()
                    if clock() >= deadline:
                        raise
                await without_slot(asyncio.sleep(min(backoff.next_s(), max(deadline - clock(), AGAIN_S))))
                if self._quotas.is_closed:
                    raise Closed("the wait for a quota", "the node stopped")

    def _warn_of_absent_holders(self) -> None:
        now = self._context.clock()
        absent = {node: units for node, units in self._holders().items() if not self._context.is_present(node)}
        is_repeated = absent.keys() <= self._warned_of and now < self._warned_at + WARN_AGAIN_S
        if not absent or is_repeated:
            return
        self._warned_of = set(absent)
        self._warned_at = now
        log.warning(
            "a caller has waited over %g s for the quota %r, and offline members hold %d of its units: %s. Start "
            "them, or use `gossamer retire` for those that will not return",
            WARN_AFTER_S,
            self.key,
            sum(absent.values()),
            ", ".join(map(self._name_of, absent)),
        )

    def _must_yield(self, units: int, since: float) -> bool:
        free = self.free
        now = self._context.clock()
        if not 0 < units <= free:
            return False
        spare = free - units
        rights = self.ledger.usable
        kept = self._waiters.kept_for_larger(units, rights - self._usage.held, since, now)
        return spare < kept or self._waiters.must_yield(spare, rights, since, now)

    async def _need(self, units: int) -> None:
        """Return when this node has ``units`` free. There is no await between that and their use."""
        if self.free >= units and not self._returning:  # those must not undo a later take
            return
        if self._context.joining.awaits("required member"):
            await self._context.wait_for("required member")
        await self._catch_up()
        if self._quotas.is_closed:
            raise Closed("the wait for a quota", "the node stopped")
        if not self._quotas.hand_over.has_begun:
            with self._quotas.hand_over.expecting_rights():
                if not self.lease.has_ended or await self.lease.renew(EXCHANGE_S):
                    if self._holders():
                        await self.lease.announce(ASK_S)
                    self.settle()
                    await self._ask_holders(units)
                    if self.free < units and await self.reclaimer.run():
                        await self._ask_holders(units)
        if (free := self.free) < units:
            self.reclaimer.watch_leases()
            raise self._refusal(units, free, is_leased=not self.lease.has_ended)

    def _refusal(self, units: int, free: int, *, is_leased: bool) -> Exception:
        error = QuotaExceeded(self.key, units, free, self._holders(), self._name_of)
        if not is_leased:
            why = "This node has no disk, so its share needs a lease from half of the members with a disk"
            missed = self.lease.missed_grantors
        else:
            why = "The share of an offline node without a disk returns only with a majority of the members with a disk"
            missed = self.reclaimer.missed_grantors()
        if missed or not is_leased:
            names = ", ".join(repr(self._context.members.name_of(member)) for member in missed) or "them"
            error.args = (f"{error}. {why}: start {names}, or use `gossamer retire` for those that will not return",)
            if missed:
                return error  # the cause is known, so the general advice on joining would mislead
        elif self._lacks_former_writes():
            error.args = (f"{error}. This node was restored, and its share waits: see `gossamer doctor`",)
        return self._context.joining.explained(error)

    async def _catch_up(self) -> None:
        await self._context.catch_up(SPACE)
        limit_s = min(RESTORED_S, self._context.joining.known_members_left_s())
        await self._context.progress.wait_until(lambda: not self._lacks_former_writes(), limit_s)
        self.settle()

    def _name_of(self, node: NodeId) -> str:
        return f"{peer.name!r} ({node.short})" if (peer := self._context.peers.get(node)) else node.short

    def _holders(self) -> dict[NodeId, int]:
        """Return the other nodes that hold rights, the largest holder first."""
        by_node = Counter[NodeId]()
        for actor, units in self.ledger.holders.items():
            by_node[node_of(actor)] += units
        del by_node[self._context.id]
        return dict(sorted(by_node.items(), key=lambda each: (-each[1], each[0])))

    async def _ask_holders(self, units: int) -> None:
        """Request the missing units from each holder, the largest first. Those that had nothing to give lately follow
        in turn, and then those that are down."""
        context = self._context
        asked: set[NodeId] = set()
        vain = 0
        self._empty = {node: at for node, at in self._empty.items() if context.clock() < at + RECENT_S}
        while vain < MISSES_MAX and self.free < units:
            holders = [node for node in self._holders() if node not in asked and not context.members.is_retired(node)]
            if not holders:
                return
            node = min(holders, key=lambda each: (not context.is_present(each), self._empty.get(each, -inf)))
            asked.add(node)
            if given := await self._ask(node, units):
                self._empty.pop(node, None)
            else:
                vain += given is None or node in self._empty
                self._empty[node] = context.clock()

    async def _ask(self, node: NodeId, units: int) -> int | None:
        """Request what is missing of ``units``. Returns how many have arrived, or None after an error or a timeout."""
        space = self._quotas.space
        had = self.free
        with suppress(MeshError, TimeoutError):
            async with aclosing(space.watch(self.key)) as changes, asyncio.timeout(ASK_S):
                body = [self.key, units - had, space.actor]
                given: int = await self._context.request(node, SHARE, body, timeout=ASK_S)
                while given and self.free < had + given:
                    await anext(changes)
                return given
        return None

    # -- giving rights away ------------------------------------------------------------------------------------------

    async def share(self, wanted: int, actor: str) -> int:
        """Transfer at most ``wanted`` free units to ``actor``. Returns how many."""
        balance = self.ledger.balance
        self.settle()
        if self.ledger.balance > max(0, balance):  # the caller can reclaim those of a former log, once it has seen this
            with suppress(MeshError):
                await self._quotas.space.confirm("all", timeout=ASK_S / 2)
        if self.free and not await self.may_transfer():
            return 0
        units = self._waiters.share(actor, wanted, self.free, self._context.clock())
        if units:
            self.ledger.transfer(units, 0, actor, self.lease.grantors)
        return units

    async def may_transfer(self) -> bool:
        """False if this node is cut off from its grantors, which would reclaim what the receiver goes on using."""
        return await self.lease.renew(ASK_S)

    @property
    def movable(self) -> int:
        """The rights that a hand-over can move: all but those in escrow or of running ``hold()`` blocks."""
        return max(0, self.ledger.counter.rights - self.ledger.in_escrow - self._usage.held)

    def release(self, heir: str) -> None:
        """Transfer the movable rights to the actor ``heir``, which counts those that are not free as used."""
        if units := min(self.movable, UNITS_MAX):
            self.ledger.transfer(units, 0 if self.per is None else max(0, units - self.free), heir, self.lease.grantors)

    # -- keeping the accounts ----------------------------------------------------------------------------------------

    def settle(self) -> None:
        """Write this node's pending updates to the ledger. If the space is read-only now, the next call does it."""
        with suppress(MeshError):
            if self._returning and not self._context.joining.awaits("writes", self._context.title(SPACE)):
                self.give_back(self._returning)
                self._returning = 0
            self.ledger.record_excess()
            self._count_as_used(self.ledger.take_used())
            self._settle_own_actors()
            self._escrow_release.start()
            if self.ledger.outdated_charges:
                self.ledger.charge(self._quotas.space.rejected_writes())
            self._settle_overdraft()

    def _count_as_used(self, units: int) -> None:
        """Count received rights of a rate limit as used, since another node may have used them until now."""
        if self.per is not None and units:
            self._usage.use(units, self._now())

    def _settle_own_actors(self) -> None:
        ledger = self.ledger
        me = self._context.id
        for actor in ledger.revoked:
            if node_of(actor) == me:
                units = ledger.counter.holders.get(actor, 0)
                ledger.acknowledge(actor)
                self._context.emit(QuotaRevoked(self.key, units))
        for actor in ledger.claimants:
            if node_of(actor) == me and not self.reclaimer.is_running:
                ledger.claim(False, actor)  # left over from a crash
        # A node gets a new log after a disk fault or a retirement. It may still be using the rights of its former one.
        former = [actor for actor in ledger.holders if node_of(actor) == me and actor != self._quotas.space.actor]
        if former and self._usage.held <= ledger.counter.rights and not self._lacks_former_writes():
            ledger.abandon(former, revoke=False)

    def _lacks_former_writes(self) -> bool:
        """Whether this node was restored, and does not know yet what it has used since the backup."""
        return self._context.disk.restore is not None and not self._context.disk.restore.has_former_writes

    def _settle_overdraft(self) -> None:
        if self.ledger.balance < -self._overdraft and any(map(is_visitor, self.ledger.revoked)):
            # A holder whose lease has ended may have undone a take, and its two writes arrive one after the other.
            if not self._is_overdraft_checked:
                self._is_overdraft_checked = True
                self._context.spawn(self._settle_overdraft_soon(), "quotas")
        else:
            self._repay_overdraft()

    async def _settle_overdraft_soon(self) -> None:
        await asyncio.sleep(EXCHANGE_S)
        self._is_overdraft_checked = False
        with suppress(MeshError):
            self._repay_overdraft()

    def _repay_overdraft(self) -> None:
        before = self._overdraft
        # Rights in escrow are not in use, and their receiver repays them.
        holders = self.ledger.holders
        unused = sum(escrow.units for escrow in self.ledger.escrows.values() if escrow.actor in holders)
        self._overdraft = max(0, -self.ledger.balance - unused)
        if self._overdraft > before:
            self._context.emit(QuotaOverdrawn(self.key, self._overdraft))
        if units := min(self._overdraft, self._usage.free(self.ledger.counter.rights, self._now())):
            self.ledger.repay(units)
            self._overdraft -= units


def _seconds(wait: float | timedelta) -> float:
    seconds = wait.total_seconds() if isinstance(wait, timedelta) else wait
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not seconds >= 0:
        raise ValueError(f"wait must be a non-negative number of seconds or a timedelta, got {wait!r:.80}")
    return seconds


class HandOver:
    """Moves the rights of a node that stops to a member that stays. ``quotas`` lists all quotas of the mesh.

    The stopping node sends ``INHERIT``. The successor fetches the rights with ``RELEASE``, and answers when they are on
    its disk. So it knows that rights are in flight. If it begins to stop meanwhile, it waits and passes them on.
    """

    def __init__(self, context: Context, quotas: Callable[[], list[Quota]]) -> None:
        self._context = context
        self._quotas = quotas
        self._space = context.space(SPACE)
        self._incoming = 0
        self._failed: set[NodeId] = set()  # successors that did not take the rights
        self._holds_end = 0.0
        self.has_begun = False

    @contextmanager
    def expecting_rights(self) -> Iterator[None]:
        """Rights may arrive during this block, so a hand-over waits for its end."""
        self._incoming += 1
        try:
            yield
        finally:
            self._incoming -= 1

    async def run(self, deadline: float) -> None:
        """Hand over all rights but those of ``hold()`` blocks that do not end in time."""
        self.has_begun = True
        self._context.members.announce("stopping")
        self._settled()
        now = self._context.clock()
        self._holds_end = now + HOLDS_S
        await hand_over(self._context, self, min(deadline, now + HAND_OVER_S))

    async def move(self) -> Round:
        """Offer the rights to one successor, or wait for those that are about to become movable."""
        successors = [successor for successor in self._successors() if successor not in self._failed]
        if not successors:
            return Round(0)
        quotas = self._settled()
        if movable := [quota for quota in quotas if quota.movable]:
            if not await self._offer(successors[0]):
                self._failed.add(successors[0])
            return Round(len(movable))
        awaited = self._incoming + sum(quota.reclaimer.is_running for quota in quotas)
        if self._context.clock() < self._holds_end:
            awaited += sum(quota.ledger.counter.rights > 0 for quota in quotas)
        return Round(awaited, RECHECK_S)

    def left_behind(self) -> list[str]:
        context = self._context
        if context.peers[context.id].has_disk:
            is_missed = bool(self._successors())
            outcome = fate(context)
        else:
            # The rights that remain end with this node. That is no loss if the whole mesh ends with it.
            others = [peer for peer in context.peers.values() if peer.id != context.id]
            lasting = [peer for peer in others if peer.has_disk or (peer.state != "left" and peer.status != "stopping")]
            is_missed = bool(lasting) if others else context.joins
            outcome = "they are lost, since this node has no disk. Give it a data directory"
        if not is_missed:
            return []
        return [
            f"no member has taken this node's {units} units of the quota {quota.key!r}: {outcome}"
            for quota in self._quotas()
            if (units := quota.ledger.counter.rights) and not quota.lease.applies
        ]

    def _settled(self) -> list[Quota]:
        quotas = self._quotas()
        for each in quotas:
            each.settle()
        return quotas

    def _successors(self) -> list[NodeId]:
        peers = self._context.peers
        return [peer.id for peer in placement.successors(peers[self._context.id], peers.values())]

    async def _offer(self, successor: NodeId) -> bool:
        """Whether ``successor`` took the rights."""
        with suppress(MeshError):
            return bool(await self._context.request(successor, INHERIT, None, timeout=SUCCESSOR_S))
        return False

    async def release(self, successor: str) -> dict[str, int]:
        """Transfer what is movable to the actor ``successor``. Returns the clock that includes the transfers."""
        for each in self._settled():
            if await each.may_transfer():
                each.release(successor)
        actor = self._space.actor
        clock = {actor: self._space.clock.get(actor, 0)}
        await self._space.flush()
        return clock

    async def inherit(self, sender: NodeId) -> None:
        """Fetch the rights of ``sender``. Raises ``MeshError`` and ``TimeoutError``."""
        self._settled()  # a quota that is first opened after they arrived would count them as used before the start
        with self.expecting_rights():
            async with asyncio.timeout(SUCCESSOR_S):
                # A node that cannot write could not pass the rights on. Only a real write shows a full disk.
                await self._context.store(SPACE).put("inherited_ms", self._context.now_ms())
                clock = await self._context.request(sender, RELEASE, self._space.actor, timeout=SUCCESSOR_S)
                if not clock:
                    raise TimeoutError
                await self._context.progress.wait_until(lambda: covers(self._space, clock))
                for each in self._settled():
                    if each.ledger.counter.rights:
                        each.lease.name_grantors()
                await self._context.store(SPACE).update({})  # an empty commit: what arrived is on disk after it


class Quotas:
    """All quotas of one node."""

    def __init__(self, node: CoreNode, context: Context) -> None:
        self.node = node
        self.context = context
        self.space: Space = context.space(SPACE)
        self._quotas: dict[str, Quota] = {}
        self.hand_over = HandOver(context, lambda: [self.by_key(key) for key in keys_in(self.space)])
        self.is_closed = False
        self._renewing: list[asyncio.Task[None]] = []
        self._following = context.spawn(self._follow(), "quotas")

    def quota(self, name: str, per: float | None) -> Quota:
        """Return the quota ``name``. Each value of ``per`` is a separate quota."""
        if per is not None and not per > 0:
            raise ValueError(f"per must be a positive number of seconds or None, got {per!r}")
        key = name if per is None else f"{name}/per {per:g} s"  # no part of a name has a "/"
        found = self._quotas.get(key)
        if found is None:
            found = self._quotas[key] = Quota(self, key, per)
            if not self.context.peers[self.context.id].has_disk:
                self._renewing.append(self.context.spawn(found.lease.keep(), "lease of a quota"))
        return found

    @property
    def is_returning(self) -> bool:
        """Whether a ``give_back`` waits until this node has caught up."""
        return any(each._returning for each in self._quotas.values())

    def by_key(self, key: str) -> Quota:
        return self.quota("/".join(key.split("/")[:2]), period_of(key))

    async def _follow(self) -> None:
        """Settle the quotas that have a ledger, or need one, whenever they change."""
        with suppress(MeshError):  # the node has stopped, or the space was dropped
            changes = self.space.watch()
            ledgers = self.space.map(LEDGERS)
            self._settle([*keys_in(self.space), *ledgers.keys()])
            async for first in changes:
                changed = {first.key, *(event.key for event in changes.take_all())}
                self._settle([*changed, *ledgers.keys()] if LEDGERS in changed else changed)

    def _settle(self, keys: Iterable[str]) -> None:
        ledgers = self.space.map(LEDGERS)
        for key in sorted({*keys}):
            if key in ledgers or ("/" in key and Ledger(self.space, key).has_new_excess):
                self.by_key(key).settle()

    def close(self) -> None:
        self.is_closed = True
        for task in (self._following, *self._renewing):
            task.cancel()
