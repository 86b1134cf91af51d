"""Warns when two machines of a cluster cannot connect to each other.

The probes of the start cover only the caller. Dask retries a transfer between workers without end, so the item
continues once the network is repaired, but it gives no reason for the wait. A worker reports each slow transfer
(``SlowTransfers`` in ``workers.py``), and this finds out whether the network is the cause.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from distributed import Scheduler, SchedulerPlugin
from distributed.comm import get_address_host_port

from gossamer.mesh.integrations.dask import network
from gossamer.mesh.integrations.dask.labels import machine_of
from gossamer.mesh.integrations.dask.workers import PROBE_HANDLER, SLOW_TRANSFER_TOPIC

ANSWER_S = 10.0  # for a worker's probe


class Reachability(SchedulerPlugin):
    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        # By the hosts of both workers. A check that has warned is kept, so that each pair causes one warning.
        self._checks: dict[tuple[str, str], asyncio.Task[None]] = {}

    async def start(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    async def close(self) -> None:
        for check in self._checks.values():
            check.cancel()

    def log_event(self, topic: str, msg: Any) -> None:
        if topic != SLOW_TRANSFER_TOPIC:
            return
        fetcher = self._scheduler.workers.get(msg["fetcher"])
        holder = self._scheduler.workers.get(msg["holder"])
        if fetcher is not None and holder is not None and (fetcher.host, holder.host) not in self._checks:
            self._checks[fetcher.host, holder.host] = asyncio.create_task(self._check(fetcher, holder))

    async def _check(self, fetcher: Any, holder: Any) -> None:
        if await self._is_blocked(fetcher.address, holder.address):
            self._warn(
                f"{_describe(fetcher)} cannot connect to {_describe(holder)}, so items that need its data wait: "
                f"{network.FIREWALL_REMEDY} there, or use a network that lets its machines reach each other"
            )
        else:
            del self._checks[fetcher.host, holder.host]

    async def _is_blocked(self, fetcher: str, holder: str) -> bool:
        """A machine that sleeps or has failed is silent too. So the caller must reach both during the failed probe."""
        host, port = get_address_host_port(holder)
        with suppress(OSError):
            for _ in range(2):
                if not await network.connect_to_probe(host, port):
                    return False
                probe = getattr(self._scheduler.rpc(fetcher), PROBE_HANDLER)
                if await asyncio.wait_for(probe(host=host, port=port, timeout_s=network.CONNECT_S), ANSWER_S):
                    return False
            return await network.connect_to_probe(host, port) is not None
        return False


def _describe(worker: Any) -> str:
    return f"{machine_of(worker.name)} ({worker.host})"
