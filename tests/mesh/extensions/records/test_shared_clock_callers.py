"""Callers that need the shared time at once share one round trip."""

from __future__ import annotations

import asyncio
from unittest.mock import MagicMock

import pytest

from gossamer.mesh.extensions.records.clock import SharedClock


@pytest.mark.parametrize("cancels_first", [False, True])
def test_callers_that_wait_for_the_other_clocks_continue_in_one_turn(cancels_first: bool) -> None:
    answered = asyncio.Event()

    async def poll(*_: object, **__: object) -> dict:
        await answered.wait()
        return {}

    context = MagicMock(now_ms=lambda: 7, uptime_ms=lambda: 0, disk=MagicMock(table=lambda name: {}))
    client = MagicMock(poll=MagicMock(side_effect=poll))
    clock = SharedClock(context, client)

    async def ask_at_once() -> None:
        first, *others = [asyncio.create_task(clock.now_ms()) for _ in range(20)]
        await asyncio.sleep(0)
        if cancels_first:
            first.cancel()
        answered.set()
        done, _ = await asyncio.wait(others, return_when=asyncio.FIRST_COMPLETED)
        assert [caller.result() for caller in done] == [7] * len(others)

    asyncio.run(ask_at_once())
    assert client.poll.call_count == 1 + cancels_first
