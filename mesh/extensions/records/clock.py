"""The wall clock for task deadlines: the median of a few members' clocks, so one wrong machine cannot move it."""

import asyncio
from contextlib import suppress

from gossamer.mesh.base.errors import Closed
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.records.client import Client
from gossamer.mesh.extensions.records.log import Answers
from gossamer.mesh.extensions.records.wire import Code, Time
from gossamer.mesh.extensions.storage.clock_steps import StoredSteps
from gossamer.transport.identity import NodeId

CLOCKS = 5  # clocks that are compared, this node's included
FRESH_MS = 2000  # the others' clocks are asked again after this long
AGREED_MS = 1000  # this node's clock counts as right within this distance from the median
DISPUTED_EVERY_MS = 10_000  # how often a node whose clock differs from the median looks whether that was set
UNSEEN_MS = 600_000  # guess: after a power cut, the other members may have started this long before this one


class SharedClock:
    """Gives the times that one node writes and another acts on: the ends of timers, ``ttl`` and schedules.

    A wall clock is kept as its offset in milliseconds from this node's uptime, which does not jump.
    """

    def __init__(self, context: Context, client: Client) -> None:
        self._context = context
        self._client = client
        self._offsets: list[int] = []  # clock offsets of the other members
        self._agreed_offset: int | None = None  # the last median that was beyond dispute
        self._own_offset_when_agreed = 0
        self._own_offset_when_checked = context.now_ms() - context.uptime_ms()
        self._has_checked_three = False
        self._checked_at = 0
        self._is_disputed = False  # the last time was not that of this node
        self._asked_at: int | None = None
        self._peers_when_asked: object = None
        self._asking: asyncio.Event | None = None  # while the others are asked; it is set when that ends
        self._steps = StoredSteps(context, "mesh.clock")

    def check(self) -> None:
        """Compare this node's clock with the others, at the start, after it has jumped, and while it differs.

        This cannot wait until the time is needed, since the node may be alone by then.
        """
        uptime_ms = self._context.uptime_ms()
        own_offset = self._context.now_ms() - uptime_ms
        is_due = self._is_disputed and uptime_ms - self._checked_at >= DISPUTED_EVERY_MS
        if not _agree(own_offset, self._own_offset_when_checked):
            self._has_checked_three = False
            is_due = True
        # It takes three clocks to find out which one is wrong.
        if not self._has_checked_three and len(self._client.members.present()) > 2:
            self._has_checked_three = True
            is_due = True
        if is_due:
            self._checked_at = uptime_ms
            self._own_offset_when_checked = own_offset
            self._context.spawn(self._compare(), "clock")

    async def _compare(self) -> None:
        with suppress(Closed):
            await self.now_ms()

    @property
    def is_confirmed(self) -> bool:
        """Whether another member's clock took part in the last ``now_ms``, or no other member is known."""
        return bool(self._offsets) or not any(map(self._context.members.votes, self._context.members.voters()))

    @property
    def may_be_wrong(self) -> bool:
        """Whether this machine's clock was wrong in an earlier run, and this run has yet to learn the right time."""
        return self._steps.was_wrong and self._agreed_offset is None

    @property
    def is_fresh(self) -> bool:
        """Whether ``now_ms`` returns at once, without asking other members."""
        return self._asking is None and not self._is_stale()

    def _is_stale(self) -> bool:
        is_old = self._asked_at is None or self._context.uptime_ms() - self._asked_at > FRESH_MS
        return is_old or self._peers_when_asked is not self._context.peers

    async def now_ms(self, began_ms: int | None = None, name: str = "") -> int:
        """Return the time. That takes a round trip every ``FRESH_MS``, and after members changed. Raises ``Closed``.

        To check a deadline, give the time at which its duration began, and the ``name`` of what waits. The result is
        then as if the clock had not been set since. It also helps to choose between clocks that disagree.
        """
        if not self.is_fresh:
            await self._refresh()
        own_ms = self._context.now_ms()
        uptime_ms = self._context.uptime_ms()
        earliest_offset = None if began_ms is None else began_ms - AGREED_MS - uptime_ms
        shared_ms = uptime_ms + self._choose_offset(own_ms - uptime_ms, earliest_offset)
        self._is_disputed = not _agree(own_ms, shared_ms)
        if self._offsets:
            self._steps.note_comparison(is_wrong=self._is_disputed)
        # The others' times are off by the delay of their answers, so a sound local clock is the more exact one.
        now_ms = shared_ms if self._is_disputed else own_ms
        self._steps.observe(now_ms, UNSEEN_MS if self._offsets else 0)
        return now_ms - self.shift_ms(began_ms, name)

    def shift_ms(self, began_ms: int | None, name: str = "") -> int:
        """Return by how much this clock was set forward between ``began_ms`` and the last ``now_ms``."""
        return 0 if began_ms is None else self._steps.shift_ms(began_ms, name)

    def _choose_offset(self, own: int, earliest: int | None) -> int:
        """Return the offset of the clock to trust, and remember it if the clocks agree on it."""
        agreed = self._agreed_offset
        if not self._offsets:
            # A node that is alone still has the error that it last had, unless its clock was set since.
            if agreed is not None and _agree(own, self._own_offset_when_agreed):
                return agreed
            return own
        offsets = sorted([own, *self._offsets])
        low_median = offsets[(len(offsets) - 1) // 2]
        high_median = offsets[len(offsets) // 2]
        nearest_to_own = min(max(own, low_median), high_median)
        if _agree(low_median, high_median):
            self._agreed_offset = nearest_to_own
            self._own_offset_when_agreed = own
            return nearest_to_own
        # Two halves cannot outvote each other, so earlier knowledge decides.
        if agreed is not None:
            return min(low_median, high_median, key=lambda offset: abs(offset - agreed))
        # Of two possible times the earlier one is safer: a timer that has fired too soon cannot be taken back.
        if earliest is not None and high_median >= earliest:
            return low_median if low_median >= earliest else high_median
        return nearest_to_own

    async def _refresh(self) -> None:
        # A lock would let one caller continue in each turn of the loop, and their writes would share no batch.
        while self._asking is not None:
            await self._asking.wait()
        if not self._is_stale():
            return
        ended = self._asking = asyncio.Event()
        try:
            await self._ask()
        finally:
            self._asking = None
            ended.set()

    async def _ask(self) -> None:
        members = self._client.members
        began = self._context.uptime_ms()
        self._peers_when_asked = self._context.peers
        others = [NodeId(member) for member in members.present() if member != members.me]
        # Neighbours come first, or all nodes would dial the same four.
        others.sort(key=lambda node: (not self._context.is_linked(node), node))
        asked = [bytes(node) for node in others[: CLOCKS - 1]]

        def is_majority_with_own(answers: Answers) -> bool:
            return 2 * len(answers) >= len(asked)

        answers = await self._client.poll(asked, Time(), is_majority_with_own, with_grace=True)
        now = self._context.uptime_ms()
        if now - began > FRESH_MS:
            # The answers may be old, as after a freeze. All other clocks would then seem to be behind.
            self._asked_at = None
            self._offsets = []
            return
        self._asked_at = now
        self._offsets = [answer.ms - now for answer in answers.values() if answer.code is Code.DONE]


def _agree(one_ms: int, other_ms: int) -> bool:
    return abs(one_ms - other_ms) <= AGREED_MS
