"""Leases on quota units: the units of a ``hold(ttl=…)`` are freed when their node has been down for that long.

The units stay among the rights of their node, and the ledger lists them. Each member measures the absence itself, so
neither clocks nor renewals are needed. An expired reservation is reclaimed like the rights of a retired node. If its
node returns, it repays those units.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.quotas.ledger import Ledger, Reservation
from gossamer.mesh.extensions.quotas.names import SPACE, node_of
from gossamer.mesh.extensions.quotas.usage import Usage

CONFIRM_S = 1.0  # a block waits this long for a majority, at its start and at its end


def overdue(context: Context, ledger: Ledger) -> list[str]:
    """Return the ids of the reservations that this node may mark as expired."""
    found = []
    for id, reservation in ledger.unexpired_reservations.items():
        peer = context.peers.get(node_of(reservation.actor))
        if peer is None or not peer.is_present:
            absent_since = context.began if peer is None else peer.since
            if context.clock() - absent_since >= reservation.ttl_s:
                found.append(id)
    return found


class Reservations:
    """The reservations of this node in one quota. Those from before a restart are released."""

    def __init__(self, context: Context, ledger: Ledger, usage: Usage, is_closed: Callable[[], bool]) -> None:
        self._is_closed = is_closed
        self._context = context
        self._ledger = ledger
        self._usage = usage
        for id, reservation in ledger.reservations.items():
            if node_of(reservation.actor) == context.id:
                self._end_later(id, reservation.units)

    @asynccontextmanager
    async def reserve(self, units: int, ttl_s: float) -> AsyncIterator[None]:
        """List ``units``, which the caller holds, for the duration of a block."""
        id = self._context.rng("reservations").randbytes(8).hex()
        self._ledger.reserve(id, Reservation(self._ledger.space.actor, units, ttl_s))
        try:
            # A partitioned node may still use its rights. The others then learn of the reservation later.
            with suppress(MeshError):
                await self._ledger.space.confirm("quorum", timeout=CONFIRM_S)
            yield
        except GeneratorExit:
            raise  # the loop has ended, and the next run ends the reservation
        except BaseException:
            await self._end(id, units)
            raise
        await self._end(id, units)

    async def _end(self, id: str, units: int) -> None:
        has_ended = False
        try:
            has_ended = await self._try_to_end(id)
        finally:
            if not has_ended:
                self._end_later(id, units)

    async def _try_to_end(self, id: str) -> bool:
        try:
            self._ledger.end_reservation(id)
            await self._ledger.space.confirm("quorum", timeout=CONFIRM_S)
        except MeshError:
            return False
        return True

    def _end_later(self, id: str, units: int) -> None:
        """Withhold the units until a majority knows of the end, since it may have given them out."""

        async def repeat() -> None:
            await self._context.catch_up(SPACE)
            while not await self._try_to_end(id):  # noqa: ASYNC110
                await asyncio.sleep(CONFIRM_S)
            self._usage.held -= units

        if not self._is_closed():
            self._usage.held += units
            self._context.spawn(repeat(), "end of a reservation")
