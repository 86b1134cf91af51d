"""Hands the outcomes of operations to a function in the order of the journal."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from heapq import heappop, heappush
from itertools import count

TURNS = 8  # of the event loop, in which an outcome travels through ``gather``, ``wait`` and the like
AT_ONCE_MAX = 200  # outcomes in a row without a turn of the loop


class Turnstile:
    """On replay all outcomes are there at once. A function that waits for the first of several must still see the one
    that came first. So one outcome passes at a time, and the next when the function has had time to react.

    ``recorded``: the positions of the outcomes that the journal had when the attempt began.
    """

    def __init__(self, recorded: Iterable[int]) -> None:
        self._ahead = sorted(recorded, reverse=True)
        self._waiting: list[tuple[int, int, asyncio.Future[None], object]] = []
        self._numbers = count()
        self._last: object = None  # the branch that passed last, while it may still be reacting
        self._turns = self._in_a_row = 0  # no turns: nothing is reacting

    async def enter(self, position: int, branch: object) -> None:
        """Return when it is the turn of the outcome at ``position``, which the task or thread ``branch`` waits for."""
        is_next = not self._ahead or position == self._ahead[-1]
        if is_next and not self._waiting and self._last in (None, branch) and self._in_a_row < AT_ONCE_MAX:
            self._pass(position, branch)
            return
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        heappush(self._waiting, (position, next(self._numbers), turn, branch))
        if not self._turns:
            self._settle()
        await turn

    def _pass(self, position: int, branch: object) -> None:
        while self._ahead and self._ahead[-1] <= position:
            self._ahead.pop()
        self._last, self._in_a_row = branch, self._in_a_row + 1
        self._settle()

    def _settle(self) -> None:
        if not self._turns:
            asyncio.get_running_loop().call_soon(self._turn)
        self._turns = TURNS

    def _turn(self) -> None:
        loop = asyncio.get_running_loop()
        self._turns, self._in_a_row = self._turns - 1, 0
        if self._turns > 1:
            loop.call_soon(self._turn)
        elif self._turns:  # the simulator steps tasks in any order, but all of them before time moves
            loop.call_later(1e-6, self._turn)
        else:
            self._last = None
            while self._waiting:
                position, _, turn, branch = heappop(self._waiting)
                if not turn.done():
                    turn.set_result(None)
                    self._pass(position, branch)
                    return
