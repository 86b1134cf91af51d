"""Reclaims the quota units of retired nodes, ended leases and expired reservations, on one node at a time.

A claimant writes its claim to the disks of a majority, and then reads from a majority. Two majorities share a member,
so of two claimants at least one sees the other's claim or its result. A claimant proceeds only when it sees no other
claim: it yields to one with a smaller name, and waits for the others.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.quotas.events import QuotaReclaimed
from gossamer.mesh.extensions.quotas.lease import (
    LEASE_S,
    MARGIN_S,
    candidates,
    exchange,
    is_majority,
    offline,
    unretired,
)
from gossamer.mesh.extensions.quotas.ledger import Ledger, covers
from gossamer.mesh.extensions.quotas.names import CLOCK, absent_holders, node_of
from gossamer.mesh.extensions.quotas.reservations import overdue
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import Upkeep

RECLAIM_S = 4.0  # guess: for three commits and three round trips
ANSWER_S = 1.0  # for one member to report its clock
RETRY_S = 1.0  # after an attempt that failed; every attempt writes twice
AGAIN_S = 5.0  # while a lease cannot be ended, as on the smaller side of a partition
STAGGER_S = 1.0  # all members learn of a retirement at once, and one attempt is enough


class Reclaimer:
    """Reclaims rights of the quota ``key``. ``on_reclaimed`` is called with the units before they can be used."""

    def __init__(
        self, node: CoreNode, context: Context, key: str, ledger: Ledger, on_reclaimed: Callable[[int], None]
    ) -> None:
        self._node = node
        self._context = context
        self._key = key
        self._ledger = ledger
        self._space = ledger.space
        self._on_reclaimed = on_reclaimed
        self._lock = asyncio.Lock()
        self._retry_at = 0.0
        self._is_scheduled = False
        self._watched: set[str] = set()  # the actors for whose lease this node waits
        # Those of them whose lease has ended, with this node's mark and the grantors that have stored it.
        self._lapsed: dict[str, tuple[str, frozenset[NodeId]]] = {}

    @property
    def is_running(self) -> bool:
        return self._lock.locked()

    def watch_leases(self) -> None:
        """On a member with a disk, begin to wait for the leases of the absent holders without a disk."""
        for actor in absent_holders(self._context, self._ledger.holders):
            if actor not in self._watched and self._context.id in candidates(self._context):
                self._watched.add(actor)
                self._context.spawn(self._watch_lease(actor), "lease of a quota")

    def missed_grantors(self) -> list[NodeId]:
        """Return the offline grantors without which the share of an absent holder cannot be reclaimed."""
        missed: set[NodeId] = set()
        for actor in absent_holders(self._context, self._ledger.holders):
            group = unretired(self._context, self._ledger.grantors_of(actor))
            absent = offline(self._context, group)
            if not is_majority(group, group.difference(absent)):
                missed.update(absent)
        return sorted(missed)

    async def _watch_lease(self, actor: str) -> None:
        try:
            await self._context.catch_up()
            while self._is_absent_holder(actor):
                # A holder without grantors would not stop.
                if unretired(self._context, self._ledger.grantors_of(actor)):
                    with suppress(MeshError):
                        await self._end_lease(actor)
                await self._pause()
        finally:
            self._watched.discard(actor)

    def _is_absent_holder(self, actor: str) -> bool:
        return actor in absent_holders(self._context, self._ledger.holders)

    async def _pause(self) -> None:
        with Upkeep():
            await asyncio.sleep(AGAIN_S)

    async def _end_lease(self, actor: str) -> None:
        """Mark ``actor``, and reclaim its share after the lease.

        Returns early if it is online, removes the mark, or has named other grantors.
        """
        ledger = self._ledger
        named = ledger.grantors_of(actor)
        mark = ledger.mark(actor, self._context.rng("quotas").randbytes(8).hex())
        try:
            while self._stands(actor, mark, named) and self._is_absent_holder(actor):
                if actor in self._lapsed:
                    await self.run()
                    await self._pause()
                    continue
                try:
                    await exchange(self._context, ledger, self._key, [named], is_majority, [actor])
                except TimeoutError:
                    await self._pause()
                else:
                    if self._stands(actor, mark, named):
                        await asyncio.sleep(LEASE_S + MARGIN_S)
                        self._lapsed[actor] = mark, named
        finally:
            self._lapsed.pop(actor, None)
        if mark in ledger.marks_of(actor):
            ledger.unmark([mark])

    def _stands(self, actor: str, mark: str, named: frozenset[NodeId]) -> bool:
        return mark in self._ledger.marks_of(actor) and self._ledger.grantors_of(actor) == named

    def _ended_leases(self) -> list[str]:
        holders = self._ledger.holders if self._lapsed else {}
        return [actor for actor, lapse in self._lapsed.items() if actor in holders and self._stands(actor, *lapse)]

    async def run_soon(self) -> None:
        """``run`` after a random delay, unless that is scheduled already."""
        if not self._is_scheduled and self._is_due():
            self._is_scheduled = True
            try:
                await asyncio.sleep(self._context.rng("quotas").uniform(0, STAGGER_S))
            finally:
                self._is_scheduled = False
            if self._context.peers[self._context.id].status != "stopping":
                await self.run()

    async def run(self) -> bool:
        """Reclaim all that is possible, or wait while another node does. Returns whether rights may have moved."""
        if self.is_running:
            async with self._lock:
                return True
        if not self._is_due() or not self._is_possible():
            return False
        async with self._lock:
            try:
                async with asyncio.timeout(RECLAIM_S):
                    await self._reclaim()
            except MeshError, TimeoutError:
                self._retry_at = self._context.clock() + RETRY_S
                self._withdraw()
            except asyncio.CancelledError:  # not ``finally``: that also runs when a closed loop's tasks are collected
                self._withdraw()
                raise
        return True

    def _withdraw(self) -> None:
        with suppress(MeshError):  # then ``Quota.settle`` does it
            if self._space.actor in self._ledger.claimants:
                self._ledger.claim(False)

    def _retired(self) -> list[str]:
        return [actor for actor in self._ledger.holders if self._context.members.is_retired(node_of(actor))]

    def _is_due(self) -> bool:
        return self._ledger.balance > 0 or bool(
            self._retired() or self._ended_leases() or overdue(self._context, self._ledger)
        )

    def _is_possible(self) -> bool:
        is_present = self._context.is_present
        present = {self._context.id, *filter(is_present, self._context.members.voters())}
        return (
            self._context.clock() >= self._retry_at
            and self._context.members.is_majority(present)
            and all(is_present(node_of(actor)) for actor in self._competing_claims())
        )

    def _competing_claims(self) -> list[str]:
        """Return the claims of other nodes. A failed node's claim counts until the node returns or is retired."""
        closed = self._space.retired
        others = (actor for actor in self._ledger.claimants if node_of(actor) != self._context.id)
        return [
            actor for actor in others if actor not in closed and not self._context.members.is_retired(node_of(actor))
        ]

    async def _reclaim(self) -> None:
        actor = self._space.actor
        self._ledger.claim(True)
        await self._space.confirm("quorum", timeout=RECLAIM_S)
        await self._read_majority()
        if lapsed := self._ended_leases():
            groups = [self._ledger.grantors_of(holder) for holder in lapsed]
            await exchange(self._context, self._ledger, self._key, groups, is_majority, lapsed)
        await self._context.progress.wait_until(lambda: not (rivals := self._competing_claims()) or min(rivals) < actor)
        if self._competing_claims():
            self._ledger.claim(False)
            await self._context.progress.wait_until(lambda: not self._competing_claims())
        elif self._space.actor == actor:  # else a write to disk failed, and the claim may be undone
            lapsed = [holder for holder in self._ended_leases() if holder in lapsed]
            self._ledger.abandon([*self._retired(), *lapsed], revoke=True)
            self._ledger.expire(overdue(self._context, self._ledger))
            if units := self._ledger.reclaim():
                self._on_reclaimed(units)
                self._context.emit(QuotaReclaimed(self._key, units))

    async def _read_majority(self) -> None:
        """Wait until this node has what a majority has. Raises ``TimeoutError`` if too few members answer.

        It asks all members that are present, as any of them may have the last writes of a retired node.
        """
        members = self._context.members.voters()
        reserving = [reservation.actor for reservation in self._ledger.unexpired_reservations.values()]
        actors = sorted({*self._retired(), *reserving})
        asked = [*filter(self._context.is_present, members)]
        answers = await asyncio.gather(*(self._clock_of(member, actors) for member in asked))
        clocks = {member: clock for member, clock in zip(asked, answers, strict=True) if clock is not None}
        if not self._context.members.is_majority({self._context.id, *clocks}):
            raise TimeoutError
        await self._context.progress.wait_until(lambda: all(covers(self._space, clock) for clock in clocks.values()))

    async def _clock_of(self, member: NodeId, actors: list[str]) -> dict[str, int] | None:
        with suppress(MeshError):
            clock: dict[str, int] | None = await self._context.request(
                member, CLOCK, [self._key, actors], timeout=ANSWER_S
            )
            return clock
        return None
