"""Counts the ``with`` and ``async with`` blocks of a client, so that its SQL connections can end with the last one."""

from collections.abc import Callable
from typing import NamedTuple

from gossamer.mesh.core.blocking import Blocking


class OwnClient(NamedTuple):
    """A blocking client with a connection of its own. ``finish`` ends it, and blocks."""

    blocking: Blocking
    finish: Callable[[], None]


class WithBlocks:
    """Any thread may use it. Its lists need no lock, which a fork could inherit while it is held."""

    def __init__(self) -> None:
        self._open: list[None] = []
        self._shared: list[OwnClient] = []  # at most one, unless two threads have created it at once

    def enter(self) -> None:
        self._open.append(None)

    def leave(self) -> list[OwnClient]:
        """Return the clients that the caller has to finish."""
        del self._open[-1:]
        if self._open:
            return []
        ended, self._shared = self._shared, []
        return ended

    def shared(self, create: Callable[[], OwnClient]) -> Blocking | None:
        """Return a client that ends with the last block, or None outside of blocks."""
        if not self._open:
            return None
        shared = self._shared
        if not shared:
            shared.append(create())
        return shared[0].blocking
