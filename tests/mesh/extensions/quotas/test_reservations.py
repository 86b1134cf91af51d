"""``quota.hold(ttl=…)``: the units of a failed holder return, and exactly once."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, suppress
from typing import Any

import pytest

from gossamer import QuotaExceeded
from gossamer.sim import World

TTL_S = 20


def jobs(host: Any) -> Any:
    return host.node.namespace("team").quota("jobs")


async def available(host: Any) -> int:
    """How many units the node can hold at once."""
    count = 0
    async with AsyncExitStack() as held:
        with suppress(QuotaExceeded):
            while count < 10:
                await held.enter_async_context(jobs(host).hold())
                count += 1
    return count


@pytest.mark.parametrize("fault", ["none", "crash", "quick restart", "cut"])
def test_reserved_units_return_once(fault: str) -> None:
    with World(seed=1) as world:
        holder, other, third = hosts = world.spawn(3)
        world.run_for(2)
        jobs(other).grant(3)
        world.run_for(1)

        async def work() -> None:
            async with jobs(holder).hold(2, ttl=TTL_S):
                await asyncio.sleep(2 * TTL_S)

        def free_after(seconds: float, host: Any = other) -> int:
            world.run_for(seconds)
            return world.run_in(host, available(host))

        world.start_in(holder, work())
        assert free_after(1) == 1
        if fault == "none":
            assert free_after(1.5 * TTL_S) == 1
        elif fault == "cut":
            with world.partition([holder], [other, third]):
                assert free_after(2 * TTL_S) == 3
                assert free_after(5, holder) == 0
        else:
            holder.crash()
            if fault == "crash":
                assert free_after(TTL_S / 2) == 1
                assert free_after(TTL_S) == 3
            holder.restart()
        assert free_after(30) == 3
        assert free_after(1, holder) == 3
        assert [jobs(host).limit for host in hosts] == [3, 3, 3]
