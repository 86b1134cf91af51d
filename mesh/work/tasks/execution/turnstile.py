"""Hands the outcomes of operations to a function in the order of the journal."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, field
from heapq import heappop, heappush

from mesh.work.tasks.execution.call_order import SCOPE
from mesh.work.tasks.execution.loop_timers import has_ready

TURNS = 8  # of the event loop, in which an outcome travels through ``gather``, ``wait`` and the like
MORE_TURNS_MAX = 128  # while the function still has a callback that is ready; each level of those takes up to three
AT_ONCE_MAX = 200  # outcomes in a row without a turn of the loop


@dataclass(slots=True, order=True)
class Ticket:
    """A place in the line. ``turn`` is None until its holder is ready, and done when it has passed or left."""

    position: int
    turn: asyncio.Future[None] | None = field(default=None, compare=False)
    branch: object = field(default=None, compare=False)
    scope: object = field(default=None, compare=False)
    stays: bool = field(default=False, compare=False)  # at the front, when its turn comes
    has_left: bool = field(default=False, compare=False)


class Turnstile:
    """On replay all outcomes are there at once. A function that waits for the first of several must still see the one
    that came first. So one outcome passes at a time, and the next when the function has had time to react.

    ``recorded``: the positions of the outcomes that the journal had when the attempt began.
    """

    def __init__(self, recorded: Iterable[int]) -> None:
        self._ahead = sorted(recorded, reverse=True)
        self._line: list[Ticket] = []
        self._last: object = None  # the branch that passed last, while it may still be reacting
        self._scope: object = None  # of its function
        self._turns = self._more_turns = self._in_a_row = 0  # no turns: nothing is reacting

    def join(self, position: int) -> Ticket:
        """Later outcomes wait for this one from now on, also while its value is loaded. End it with ``leave``."""
        ticket = Ticket(position)
        heappush(self._line, ticket)
        return ticket

    def leave(self, ticket: Ticket) -> None:
        """It has passed, or will not."""
        if not ticket.has_left:
            ticket.has_left = True
            self._settle()

    def react(self, branch: object, scope: object) -> None:
        """``branch`` gets an outcome or a cancel. Other outcomes wait until its function has had time to react."""
        self._last, self._scope = branch, scope
        self._settle()

    async def reach_front(self, ticket: Ticket) -> None:
        """Return when ``ticket`` would pass. It stays in line."""
        ticket.turn, ticket.stays = asyncio.get_running_loop().create_future(), True
        if not self._turns:
            self._settle()
        await ticket.turn

    async def enter(self, ticket: Ticket, branch: object, scope: object, *, is_alone: bool) -> None:
        """Return when it is the turn of ``ticket``, for which the task or thread ``branch`` waits. ``is_alone``: no
        other operation is open, whose outcome may have been written just before and not be in line yet."""
        is_next = len(self._line) == 1 and (ticket.position == self._ahead[-1] if self._ahead else is_alone)
        ticket.branch, ticket.scope = branch, scope
        if is_next and self._last in (None, branch) and self._in_a_row < AT_ONCE_MAX:
            self._pass(self._line.pop())
            return
        ticket.turn = asyncio.get_running_loop().create_future()
        if not self._turns:
            self._settle()
        await ticket.turn

    def _pass(self, ticket: Ticket) -> None:
        while self._ahead and self._ahead[-1] <= ticket.position:
            self._ahead.pop()
        ticket.has_left, self._in_a_row = True, self._in_a_row + 1
        self.react(ticket.branch, ticket.scope)

    def _settle(self) -> None:
        if not self._turns:
            asyncio.get_running_loop().call_soon(self._turn)
        self._turns, self._more_turns = TURNS, MORE_TURNS_MAX

    def _turn(self) -> None:
        loop, line = asyncio.get_running_loop(), self._line
        self._turns, self._in_a_row = self._turns - 1, 0
        if self._turns > 1:
            loop.call_soon(self._turn)
        elif self._turns:  # the simulator steps tasks in any order, but all of them before time moves
            loop.call_later(1e-6, self._turn)
        elif self._more_turns and self._scope is not None and has_ready(SCOPE, self._scope, if_hidden=bool(line)):
            self._turns, self._more_turns = 1, self._more_turns - 1
            loop.call_soon(self._turn)
        else:
            self._last = None
            while line and (line[0].has_left or (line[0].turn is not None and line[0].turn.done())):
                heappop(line)
            if line and (turn := line[0].turn) is not None:
                turn.set_result(None)
                if line[0].stays:
                    line[0].turn, line[0].stays = None, False
                else:
                    self._pass(heappop(line))
