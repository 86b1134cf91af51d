"""Hands the outcomes of operations to a function in the order of the journal."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, field
from heapq import heappop, heappush

from mesh.extensions.tasks.execution.scheduler import Scheduler

AT_ONCE_MAX = 200  # outcomes in a row without a turn of the loop, so that a long replay does not block it


@dataclass(slots=True, order=True)
class Ticket:
    """A place in the line. ``turn`` is None until its holder is ready, and done when it has passed or left."""

    position: int
    turn: asyncio.Future[None] | None = field(default=None, compare=False)
    branch: object = field(default=None, compare=False)
    stays: bool = field(default=False, compare=False)  # at the front, when its turn comes
    has_left: bool = field(default=False, compare=False)

    @property
    def is_void(self) -> bool:
        """Whether its holder has left, or was cancelled while it waited."""
        return self.has_left or (self.turn is not None and self.turn.done())


class Turnstile:
    """Lets one outcome pass at a time, and the next when the function has reacted.

    On replay all outcomes are there at once. A function that waits for the first of several must still see the one
    that came first. ``recorded`` has the positions of the outcomes that are in the journal already.
    """

    def __init__(self, scheduler: Scheduler, recorded: Iterable[int]) -> None:
        self._scheduler = scheduler
        self._ahead = sorted(recorded, reverse=True)  # recorded positions that are still to come, the next one last
        self._line: list[Ticket] = []  # a heap
        self._reacting: object = None  # the branch that passed last, while it may still be reacting
        self._is_waiting = False  # for the function to become idle
        self._passed_in_a_row = 0

    def join(self, position: int) -> Ticket:
        """Make later outcomes wait for this one, also while its value is loaded. The caller has to ``leave``."""
        ticket = Ticket(position)
        heappush(self._line, ticket)
        return ticket

    def leave(self, ticket: Ticket) -> None:
        """Give up the place of ``ticket``, unless it has passed."""
        if not ticket.has_left:
            ticket.has_left = True
            self._wake_when_idle()

    def react(self, branch: object) -> None:
        """Make other outcomes wait until ``branch`` has reacted to an outcome or a cancel."""
        self._reacting = branch
        self._wake_when_idle()

    async def reach_front(self, ticket: Ticket) -> None:
        """Return when ``ticket`` would pass. It stays in line."""
        ticket.stays = True
        await self._request_turn(ticket)

    async def enter(self, ticket: Ticket, branch: object, *, is_alone: bool) -> None:
        """Return when it is the turn of ``ticket``.

        ``branch`` is the asyncio task that waits, or None for a thread. ``is_alone`` means that no other call is open.
        """
        ticket.branch = branch
        # An earlier outcome may not be in line yet: on replay because its call is still to come, and otherwise because
        # both were written together and this branch woke up first.
        is_next = ticket.position == self._ahead[-1] if self._ahead else is_alone
        # A branch that is back for its next outcome has reacted. So a sequential function need not wait.
        has_reacted = self._reacting in (None, branch)
        if is_next and len(self._line) == 1 and has_reacted and self._passed_in_a_row < AT_ONCE_MAX:
            self._pass(self._line.pop())
        else:
            await self._request_turn(ticket)

    def _request_turn(self, ticket: Ticket) -> asyncio.Future[None]:
        ticket.turn = asyncio.get_running_loop().create_future()
        self._wake_when_idle()
        return ticket.turn

    def _pass(self, ticket: Ticket) -> None:
        # Some recorded outcomes never pass, such as those inside a step that is replayed as a whole.
        while self._ahead and self._ahead[-1] <= ticket.position:
            self._ahead.pop()
        ticket.has_left = True
        self._passed_in_a_row += 1
        self.react(ticket.branch)

    def _wake_when_idle(self) -> None:
        if not self._is_waiting:
            self._is_waiting = True
            self._scheduler.when_idle(self._on_idle)

    def _on_idle(self) -> None:
        self._is_waiting = False
        self._passed_in_a_row = 0
        self._reacting = None
        self._wake_first()

    def _wake_first(self) -> None:
        line = self._line
        while line and line[0].is_void:
            heappop(line)
        if not line:
            return
        first = line[0]
        if first.turn is None:
            # Its holder is not ready, and none may overtake it. This is called again when it enters or leaves.
            return
        first.turn.set_result(None)
        if first.stays:
            first.turn = None
            first.stays = False
        else:
            self._pass(heappop(line))
