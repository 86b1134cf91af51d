"""The lease on the share of a node without a disk, which would otherwise end with its process.

The members with a disk are the grantors, since they count until they are retired, whereas each side of a partition
soon stops counting the others. A mesh without grantors has no leases.

Both sides use one step, ``exchange``: enough grantors store this node's writes, and this node then fetches theirs. A
grantor needs a majority, and a holder half. Those sets overlap, so of two exchanges one sees the writes of the other.

1. The holder uses its share only for ``LEASE_S`` after the start of an exchange in which it found no mark.
2. A grantor marks an absent holder, exchanges, and waits for longer than ``LEASE_S``. By then the holder has stopped.
3. It writes its claim (``reclaim.py``), exchanges again, and reclaims the share if the mark is still there.
4. A holder that finds a mark removes it and exchanges again. It continues once no claim is open, so either the
   claimant has seen the removal, or the holder has seen the result.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.quotas.ledger import Ledger, covers
from gossamer.mesh.extensions.quotas.names import EXCHANGE, node_of
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import Upkeep

LEASE_S = 60.0  # no setting, since all members must agree on it
MARGIN_S = 1.0  # for clocks that run at different rates
RENEW_S = 20.0
EXCHANGE_S = 2.0  # guess: for a commit and two round trips
RETRY_S = 0.5


def grantors(context: Context) -> list[NodeId]:
    """Return the counted members with a disk that vote and may write, this node included."""
    members = context.members
    counted = {context.id, *members.voters()}
    return sorted(filter(context.rights.may_write, counted.intersection(members.keepers())))


async def exchange(context: Context, ledger: Ledger, key: str, actors: Iterable[str] = ()) -> None:
    """Wait until enough grantors have stored this node's writes, and it has theirs and what they have of ``actors``.

    Raises ``TimeoutError``.
    """
    space = ledger.space
    members = grantors(context)
    if context.id in members:
        missing = len(members) // 2
        await space.flush()
    else:
        missing = max(1, (len(members) + 1) // 2)
    body = [key, space.actor, space.clock.get(space.actor, 0), sorted(actors)]

    async def ask(member: NodeId) -> bool:
        with suppress(MeshError):
            clock: dict[str, int] | None = await context.request(member, EXCHANGE, body, timeout=EXCHANGE_S)
            if clock is not None:
                await context.progress.wait_until(lambda: covers(space, clock), EXCHANGE_S)
                return covers(space, clock)
        return False

    if not missing:
        return
    present = [member for member in members if member != context.id and context.is_present(member)]
    asked = [asyncio.ensure_future(ask(member)) for member in present]
    try:
        pending = set(asked)
        while pending:
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            missing -= sum(request.result() for request in done)
            if missing <= 0:
                return
    finally:
        for request in asked:
            request.cancel()
    raise TimeoutError


class ShareLease:
    """The holder's side, for the quota ``key``. On a node with a disk it never ends."""

    def __init__(self, context: Context, ledger: Ledger, key: str) -> None:
        self._context = context
        self._ledger = ledger
        self._key = key
        self._has_disk = context.peers[context.id].has_disk
        self._end_s = self._now_s() + LEASE_S  # this node has had no share so far, and so no mark
        self._removals = 0  # how often it has removed its marks …
        self._settled_removals = 0  # … and after how many of those it has seen no open claim

    def _now_s(self) -> float:
        return self._context.uptime_ms() / 1000  # the grantors' time passes while this machine is suspended

    @property
    def applies(self) -> bool:
        """Whether other members may reclaim this node's share. Those of an earlier release grant no lease."""
        return not self._has_disk and bool(grantors(self._context)) and not self._context.members.older()

    @property
    def left_s(self) -> float:
        return self._end_s - self._now_s()

    @property
    def has_ended(self) -> bool:
        return self.left_s <= 0 and self.applies

    async def keep(self) -> None:
        """Renew the lease whenever this node has a share, until it is cancelled."""
        while True:
            with Upkeep():
                await asyncio.sleep(RENEW_S)
                if self._ledger.counter.rights:
                    await self.renew(EXCHANGE_S)

    async def renew(self, timeout_s: float) -> bool:
        """Returns whether the lease was renewed, or none is needed. Each claimant then sees this node's writes."""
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
        try:
            await exchange(self._context, ledger, self._key)
        except TimeoutError:
            return False
        if ledger.marks_of(ledger.space.actor) or removals != self._removals:
            return False
        if removals != self._settled_removals:
            if not all(self._context.members.is_retired(node_of(actor)) for actor in ledger.claimants):
                return False
            self._settled_removals = removals
        self._end_s = max(self._end_s, began_s + LEASE_S)
        return True
