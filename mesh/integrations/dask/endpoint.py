"""Where the machines reach a cluster's scheduler, and when that moves to another address of the caller.

A move restarts all workers, and their data is lost. So it waits until there is nothing to lose: after a short outage
the address returns, and the connections continue.
"""

import asyncio
from typing import NamedTuple, Protocol

from gossamer.mesh.core.extension import Context
from gossamer.mesh.integrations.dask import network


class Place(NamedTuple):
    host: str
    probe_port: int
    scheduler_port: int


class RunningScheduler(Protocol):
    """The scheduler, which runs on another thread's event loop."""

    async def worker_hosts(self) -> set[str]: ...

    async def has_scattered_data(self) -> bool: ...

    async def move_to(self, host: str, port: int) -> None:
        """Listen at this address instead of the former one. After an ``OSError``, nothing has changed."""


class Endpoint:
    """The current ``place``, with its probe."""

    place: Place
    _probe: asyncio.Server

    def __init__(self, context: Context) -> None:
        self._context = context
        self._has_moved = False

    async def open(self) -> None:
        """Choose the first place. Raises ``RuntimeError``."""
        self._probe, self.place = await _reserve(await self._choose_host(current=""))

    def close(self) -> None:
        self._probe.close()

    async def follow(self, scheduler: RunningScheduler, is_any_left_out: bool) -> bool:
        """Move the scheduler if it needs another address, and return whether it has moved.

        Raises ``OSError`` and ``RuntimeError``.
        """
        if not await self._may_move(scheduler, is_any_left_out):
            return False
        host = await self._choose_host(self.place.host)
        # The choice can take seconds, in which workers may have connected.
        if host == self.place.host or not await self._may_move(scheduler, is_any_left_out):
            return False
        probe, place = await _reserve(host)
        try:
            await scheduler.move_to(place.host, place.scheduler_port)
        except BaseException:
            probe.close()
            raise
        self._probe.close()
        self._probe = probe
        self.place = place
        self._has_moved = True
        return True

    async def _may_move(self, scheduler: RunningScheduler, is_any_left_out: bool) -> bool:
        if not is_any_left_out:
            return False
        hosts = await scheduler.worker_hosts()
        if not hosts:
            return True
        # An offline caller has moved to loopback or to a bridge, where only its own machine can work.
        is_alone = self._has_moved and hosts == {self.place.host}
        return is_alone and not await scheduler.has_scattered_data()

    async def _choose_host(self, current: str) -> str:
        context = self._context
        own = context.node.addresses
        present = [member for member in context.node.members() if context.is_present(member.id)]
        answering = await asyncio.gather(*(network.answering(member.addresses, own) for member in present))
        return network.choose_host(own, answering, current)


async def _reserve(host: str) -> tuple[asyncio.Server, Place]:
    probe, scheduler_port = await network.reserve_scheduler_port(host)
    return probe, Place(host, probe.sockets[0].getsockname()[1], scheduler_port)
