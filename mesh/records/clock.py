"""A wall clock that one wrong machine cannot move: the median of the clocks of a few members."""

from __future__ import annotations

import asyncio

from mesh.extension import Context
from mesh.records.client import Client
from mesh.records.wire import Code, Time

VOTERS = 5
FRESH_S = 2.0  # the others' clocks are asked again after this long
AGREED_MS = 1000  # this node's clock counts as right within this distance from the median


class SharedClock:
    """For times that one node writes and another acts on: the ends of timers, ``ttl``, schedules."""

    def __init__(self, context: Context, client: Client) -> None:
        self._context, self._client = context, client
        self._offsets: list[int] = []  # of the others' wall clocks from this node's monotonic one, in ms
        self._agreed: int | None = None  # the offset that a majority of the clocks last showed
        self._asked_at: float | None = None
        self._asking = asyncio.Lock()

    async def now_ms(self, not_before: int | None = None) -> int:
        """The time. It takes a round trip, at most every ``FRESH_S``. Raises ``Closed``.

        Two clocks cannot outvote each other. Then the one counts that is nearer to what a majority last showed. Without
        that it is the earlier one that is not before ``not_before``, a time that is known to have passed, or else the
        one nearer to this node's.
        """
        async with self._asking:
            if self._asked_at is None or self._context.clock() - self._asked_at > FRESH_S:
                await self._ask()
        own, mono = self._context.now_ms(), round(self._context.clock() * 1000)
        times = sorted([own, *(mono + each for each in self._offsets)])
        low, high = times[(len(times) - 1) // 2], times[len(times) // 2]
        found = min(max(own, low), high)
        if high - low <= AGREED_MS:
            self._agreed = found - mono if self._offsets else self._agreed
        elif (agreed := self._agreed) is not None:
            found = min(low, high, key=lambda each: abs(each - mono - agreed))
        elif not_before is not None and high >= not_before - AGREED_MS:
            found = low if low >= not_before - AGREED_MS else high
        return own if abs(own - found) <= AGREED_MS else found

    async def _ask(self) -> None:
        members, began = self._client.members, self._context.clock()
        voters = sorted(each for each in members.present() if each != members.me)[: VOTERS - 1]
        answers = await self._client.poll(voters, Time(), lambda got: 2 * len(got) >= len(voters), patient=True)
        self._asked_at = self._context.clock()
        if self._asked_at - began > FRESH_S:  # the answers may be old, as after a freeze
            self._asked_at, self._offsets = None, []
            return
        mono = round(self._asked_at * 1000)
        self._offsets = [each.ms - mono for each in answers.values() if each.code is Code.DONE]
