"""The lease on the share of a node without a disk, which would otherwise end with its process.

The holder names its grantors in its own log, and only a share with named grantors is ever reclaimed. The two sides
cannot each use their own view of the members: it changes when one stops or joins, which the other side may not see.
A node with the names also has all that the holder used without a lease. A named member is a grantor, online or not,
until it is retired or the holder has replaced it.

Both sides use one step, ``exchange``: enough grantors store this node's writes, and this node then fetches theirs. A
claimant needs a majority, and a holder half. Those sets overlap, so of two exchanges one sees the writes of the other.

1. The holder uses its share only for ``LEASE_S`` after the start of an exchange in which it found no mark.
2. A claimant marks an absent holder, exchanges, and waits for longer than ``LEASE_S``. By then the holder has stopped.
3. It writes its claim (``reclaim.py``), exchanges again, and reclaims the share if the mark is still there.
4. A holder that finds a mark removes it and exchanges again. It continues once no claim is open, so either the
   claimant has seen the removal, or the holder has seen the result.
5. A holder that names other grantors also needs the former ones, until one exchange has succeeded. So a claimant that
   asks those either finds the new names and starts again, or has its mark seen.
6. Rights that a holder transfers stay in escrow until the receiver has made an exchange with the holder's grantors, and
   no claim is open. So either the claimant has seen the transfer, or the receiver has seen the result.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.quotas.ledger import Escrow, Ledger, covers
from gossamer.mesh.extensions.quotas.names import EXCHANGE, node_of
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import Upkeep

LEASE_S = 60.0  # no setting, since all members must agree on it
MARGIN_S = 1.0  # for clocks that run at different rates
RENEW_S = 20.0
EXCHANGE_S = 2.0  # guess: for a commit and two round trips
RETRY_S = 0.5


def candidates(context: Context) -> frozenset[NodeId]:
    """Return the counted members with a disk that vote and may write, this node included."""
    members = context.members
    counted = {context.id, *members.voters()}
    return frozenset(filter(context.rights.may_write, counted.intersection(members.keepers())))


def unretired(context: Context, members: Iterable[NodeId]) -> frozenset[NodeId]:
    return frozenset(member for member in members if not context.members.is_retired(member))


def offline(context: Context, members: Iterable[NodeId]) -> list[NodeId]:
    return sorted(member for member in members if member != context.id and not context.is_present(member))


def is_majority(grantors: frozenset[NodeId], members: Collection[NodeId]) -> bool:
    return 2 * len(grantors.intersection(members)) > len(grantors)


def is_half(grantors: frozenset[NodeId], members: Collection[NodeId]) -> bool:
    return 2 * len(grantors.intersection(members)) >= len(grantors)


async def exchange(
    context: Context,
    ledger: Ledger,
    key: str,
    groups: Iterable[frozenset[NodeId]],
    is_enough: Callable[[frozenset[NodeId], Collection[NodeId]], bool],
    actors: Iterable[str] = (),
) -> None:
    """Wait until enough grantors of each of the ``groups`` have stored this node's writes, and it has theirs and what
    they have of ``actors``. Raises ``TimeoutError``.
    """
    space = ledger.space
    groups = [unretired(context, group) for group in groups]
    members = frozenset[NodeId]().union(*groups)
    answered = {context.id}
    if context.id in members:
        await space.flush()
    body = [key, space.actor, space.clock.get(space.actor, 0), sorted(actors)]

    async def ask(member: NodeId) -> None:
        with suppress(MeshError):
            clock: dict[str, int] | None = await context.request(member, EXCHANGE, body, timeout=EXCHANGE_S)
            if clock is not None:
                await context.progress.wait_until(lambda: covers(space, clock), EXCHANGE_S)
                if covers(space, clock):
                    answered.add(member)

    def is_done() -> bool:
        return all(is_enough(group, answered) for group in groups)

    if is_done():
        return
    present = [member for member in sorted(members) if member != context.id and context.is_present(member)]
    asked = [asyncio.ensure_future(ask(member)) for member in present]
    try:
        pending = set(asked)
        while pending:
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            for request in done:
                request.result()
            if is_done():
                return
    finally:
        for request in asked:
            request.cancel()
    raise TimeoutError


def has_open_claims(context: Context, ledger: Ledger) -> bool:
    return not all(context.members.is_retired(node_of(actor)) for actor in ledger.claimants)


class EscrowRelease:
    """The receiver's side of transfers from leased shares, for the quota ``key``."""

    def __init__(self, context: Context, ledger: Ledger, key: str) -> None:
        self._context = context
        self._ledger = ledger
        self._key = key
        self._running: set[str] = set()  # the ids of the transfers for which a task exists

    def start(self) -> None:
        """Begin to free the rights that this node has in escrow."""
        for id, escrow in self._ledger.escrows.items():
            if escrow.actor == self._ledger.space.actor and id not in self._running:
                self._running.add(id)
                self._context.spawn(self._release(id, escrow), "transfer of a quota")

    async def _release(self, id: str, escrow: Escrow) -> None:
        ledger = self._ledger
        grantors = frozenset(map(NodeId, escrow.grantors))

        def is_waiting() -> bool:
            return id in ledger.escrows and escrow.actor == ledger.space.actor

        is_accepted = False
        try:
            while is_waiting():
                with suppress(TimeoutError, MeshError):
                    if not is_accepted:
                        ledger.accept(id)
                        is_accepted = True
                    await exchange(self._context, ledger, self._key, [grantors], is_half)
                    if is_waiting() and not has_open_claims(self._context, ledger):
                        ledger.end_escrow(id)
                        return
                with Upkeep():
                    await asyncio.sleep(RETRY_S)
        finally:
            self._running.discard(id)


class ShareLease:
    """The holder's side, for the quota ``key``. On a node with a disk it never ends."""

    def __init__(self, context: Context, ledger: Ledger, key: str) -> None:
        self._context = context
        self._ledger = ledger
        self._key = key
        self._has_disk = context.peers[context.id].has_disk
        self._end_s = 0.0
        self._was_renewed = False  # and so grantors know of it
        self._named: list[frozenset[NodeId]] = []  # each group of grantors on which a claimant may rely, newest last
        self._removals = 0  # how often it has removed its marks …
        self._settled_removals = 0  # … and after how many of those it has seen no open claim

    def _now_s(self) -> float:
        return self._context.uptime_ms() / 1000  # the grantors' time passes while this machine is suspended

    @property
    def applies(self) -> bool:
        """Whether other members may reclaim this node's share."""
        return any(unretired(self._context, group) for group in self._named)

    @property
    def grantors(self) -> frozenset[NodeId]:
        """The members that have to know of a transfer. After a renewal, a claimant can rely on no others."""
        return unretired(self._context, self._named[-1]) if self._named else frozenset()

    @property
    def missed_grantors(self) -> list[NodeId]:
        """The offline grantors without which the lease cannot be renewed."""
        missed: set[NodeId] = set()
        for named in self._named:
            group = unretired(self._context, named)
            absent = offline(self._context, group)
            if not is_half(group, group.difference(absent)):
                missed.update(absent)
        return sorted(missed)

    def name_grantors(self) -> None:
        """Begin the lease, or let it follow the members."""
        if self._has_disk:
            return
        ledger = self._ledger
        named = ledger.grantors_of(ledger.space.actor)
        members = candidates(self._context)
        if members and members != named:  # the last one to stop stays named, as it may return and reclaim
            now_s = self._now_s()
            with suppress(MeshError):
                ledger.name_grantors(members)
                if not named:  # this log has had no lease so far, and so no mark
                    self._named = []
                    self._was_renewed = False
                    self._end_s = now_s + LEASE_S
                self._named = [*(group for group in self._named if group != members), members]

    @property
    def left_s(self) -> float:
        return self._end_s - self._now_s()

    @property
    def has_ended(self) -> bool:
        return self.left_s <= 0 and self.applies

    async def announce(self, timeout_s: float) -> None:
        """Try to tell the grantors of the lease before rights arrive, or a crash right afterwards would strand them."""
        self.name_grantors()
        if self.applies and not self._was_renewed:
            with suppress(TimeoutError, MeshError):
                async with asyncio.timeout(timeout_s):
                    await self._try_to_renew()

    async def keep(self) -> None:
        """Renew the lease whenever this node has a share, until it is cancelled."""
        while True:
            with Upkeep():
                await asyncio.sleep(RENEW_S)
                if self._ledger.counter.rights:
                    await self.renew(EXCHANGE_S)

    async def renew(self, timeout_s: float) -> bool:
        """Returns whether the lease was renewed, or none is needed. Each claimant then sees this node's writes."""
        self.name_grantors()
        if not self.applies:
            return True
        with suppress(TimeoutError, MeshError):
            async with asyncio.timeout(timeout_s):
                while not await self._try_to_renew():  # noqa: ASYNC110
                    await asyncio.sleep(RETRY_S)
                return True
        return False

    async def _try_to_renew(self) -> bool:
        ledger = self._ledger
        if marks := ledger.marks_of(ledger.space.actor):
            ledger.unmark(marks)
            self._removals += 1
        removals = self._removals
        began_s = self._now_s()
        named = self._named
        try:
            await exchange(self._context, ledger, self._key, named, is_half)
        except TimeoutError:
            return False
        if ledger.marks_of(ledger.space.actor) or removals != self._removals:
            return False
        if removals != self._settled_removals:
            if has_open_claims(self._context, ledger):
                return False
            self._settled_removals = removals
        if self._named is named:
            self._named = named[-1:]
        self._was_renewed = True
        self._end_s = max(self._end_s, began_s + LEASE_S)
        return True
