"""Asyncio tasks and futures whose hash is the same in each run, so that sets of them are in the same order.

The default hash is the object's address. With it, one program gave 12 different traces in 12 processes.
"""

import asyncio
from typing import Any

from gossamer.sim.base.occurrence import Owner


class SimTask[T](asyncio.Task[T]):
    """A task that hashes by its number in this world, and knows the process that owns it."""

    __slots__ = ("number", "owner")  # so that most tasks need no dict

    ended_at: int | None = None  # ns; recorded only in a world that tolerates errors

    def __init__(self, coro: Any, *, number: int, owner: Owner | None, **options: Any) -> None:
        self.number = number
        self.owner = owner
        super().__init__(coro, **options)

    def __hash__(self) -> int:
        return self.number


class SimFuture[T](asyncio.Future[T]):
    """A future that hashes by its number in this world."""

    __slots__ = ("number",)

    number: int  # its loop sets this, since a constructor in Python would triple the cost of a future

    def __hash__(self) -> int:
        return self.number
