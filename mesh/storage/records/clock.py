"""A wall clock that one wrong machine cannot move: the median of the clocks of a few members."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from mesh.base.errors import Closed
from mesh.core.extension import Context
from mesh.storage.records.client import Client
from mesh.storage.records.wire import Code, Time
from mesh.transport.identity import NodeId

VOTERS = 5
FRESH_S = 2.0  # the others' clocks are asked again after this long
AGREED_MS = 1000  # this node's clock counts as right within this distance from the median


class SharedClock:
    """For times that one node writes and another acts on: the ends of timers, ``ttl``, schedules."""

    def __init__(self, context: Context, client: Client) -> None:
        self._context, self._client = context, client
        self._offsets: list[int] = []  # of the others' wall clocks from this node's monotonic one, in ms
        self._agreed: int | None = None  # the offset that a majority of the clocks last showed
        self._own_then = 0  # and that of this node's wall clock then
        self._checked: int | None = None  # the same at the last ``check``
        self._asked_at: float | None = None
        self._asked: object = None  # the members then
        self._asking = asyncio.Lock()

    def check(self) -> None:
        """Compare this node's clock with the others' at the start and after it has jumped, so that its error is known
        when the node is alone."""
        own = self._context.now_ms() - round(self._context.clock() * 1000)
        is_known = self._checked is not None and abs(own - self._checked) <= AGREED_MS
        if not is_known and len(self._client.members.present()) > 2:
            self._checked = own
            self._context.spawn(self._compare(), "clock")

    async def _compare(self) -> None:
        with suppress(Closed):
            await self.now_ms()

    @property
    def is_confirmed(self) -> bool:
        """Whether another member's clock took part in the last ``now_ms``, or no other member is known."""
        return bool(self._offsets) or not self._context.voters()

    @property
    def is_fresh(self) -> bool:
        """Whether ``now_ms`` returns at once, without asking other members."""
        return not self._asking.locked() and not self._is_stale()

    def _is_stale(self) -> bool:
        context = self._context
        return self._asked_at is None or context.clock() - self._asked_at > FRESH_S or self._asked is not context.peers

    async def now_ms(self, not_before: int | None = None) -> int:
        """The time. It takes a round trip, at most every ``FRESH_S``. Raises ``Closed``.

        Two clocks cannot outvote each other. Then the one counts that is nearer to what a majority last showed. Without
        that it is the earlier one that is not before ``not_before``, a time that is known to have passed, or else the
        one nearer to this node's. A node that is alone corrects its clock by the error that it last had.
        """
        context = self._context
        if not self.is_fresh:
            async with self._asking:
                if self._is_stale():
                    await self._ask()
        own, mono, agreed = context.now_ms(), round(context.clock() * 1000), self._agreed
        times = sorted([own, *(mono + each for each in self._offsets)])
        low, high = times[(len(times) - 1) // 2], times[len(times) // 2]
        found = min(max(own, low), high)
        if not self._offsets:
            if agreed is not None and abs(own - mono - self._own_then) <= AGREED_MS:
                found = mono + agreed
        elif high - low <= AGREED_MS:
            self._agreed, self._own_then = found - mono, own - mono
        elif agreed is not None:
            found = min(low, high, key=lambda each: abs(each - mono - agreed))
        elif not_before is not None and high >= not_before - AGREED_MS:
            found = low if low >= not_before - AGREED_MS else high
        return own if abs(own - found) <= AGREED_MS else found

    async def _ask(self) -> None:
        members, began, self._asked = self._client.members, self._context.clock(), self._context.peers
        others = [NodeId(each) for each in members.present() if each != members.me]
        others.sort(key=lambda each: (not self._context.is_linked(each), each))  # else all would dial the same four
        voters = [*map(bytes, others[: VOTERS - 1])]
        answers = await self._client.poll(voters, Time(), lambda got: 2 * len(got) >= len(voters), patient=True)
        self._asked_at = self._context.clock()
        if self._asked_at - began > FRESH_S:  # the answers may be old, as after a freeze
            self._asked_at, self._offsets = None, []
            return
        mono = round(self._asked_at * 1000)
        self._offsets = [each.ms - mono for each in answers.values() if each.code is Code.DONE]
