"""A registry in memory."""

import asyncio
from collections.abc import Sequence

from gossamer.mesh.integrations.registries.registry import Registry, RegistryEntry

__all__ = ["MemoryRegistry"]


class MemoryRegistry(Registry):
    """A registry for tests and simulated worlds: give the same object to several nodes of one process.

    While ``is_down`` is true, each call raises ``ConnectionError``.
    """

    def __init__(self) -> None:
        self.is_down = False
        self._entries: dict[str, tuple[RegistryEntry, float]] = {}  # with the time at which it expires

    async def entries(self) -> Sequence[RegistryEntry]:
        now = self._now()
        found = []
        for node, (entry, expires_at) in self._entries.copy().items():  # nodes may run in several threads
            if expires_at > now:
                found.append(entry)
            else:
                self._entries.pop(node, None)
        return found

    async def announce(self, entry: RegistryEntry, ttl: float) -> None:
        self._entries[entry.node] = entry, self._now() + ttl

    async def withdraw(self, entry: RegistryEntry) -> None:
        self._now()
        self._entries.pop(entry.node, None)

    def _now(self) -> float:
        if self.is_down:
            raise ConnectionError("the registry is down")
        return asyncio.get_running_loop().time()
