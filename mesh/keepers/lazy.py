"""Creates the storage of records and of blobs when a node first needs it."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from mesh import Node, Request
from mesh.extension import Spawn
from mesh.keepers.archive import Archive, World
from mesh.keepers.base import Records
from mesh.keepers.blobs import Blobs
from mesh.keepers.sources import Work


class Keeping:
    """Of one node. ``work`` runs a function off the loop. ``blob_bytes_max``: how much this node keeps of blobs."""

    def __init__(
        self, node: Node, spawn: Spawn, clock: Callable[[], int], rng: Random, work: Work, blob_bytes_max: int
    ) -> None:
        self._node, self._world, self._work = node, World(spawn, clock, rng), work
        self._bytes_max = {"blobs": blob_bytes_max}
        self.archives: dict[str, Archive] = {}
        self._blobs: Blobs | None = None

    def archive(self, name: str) -> Archive:
        """That for "records", or for "blobs"."""
        found = self.archives.get(name)
        if found is None:
            found = self.archives[name] = Archive(self._node, name, self._world, self._bytes_max.get(name))
        return found

    async def answer(self, name: str, request: Request[bytes]) -> bytes:
        """Another node asks."""
        return await self.archive(name).answer(request)

    @property
    def records(self) -> Records:
        """Records with one writer at a time."""
        return self.archive("records").records

    @property
    def blobs(self) -> Blobs:
        """Large values."""
        if self._blobs is None:
            self._blobs = Blobs(self._node, self.archive("blobs"), self._work)
        return self._blobs

    def close(self) -> None:
        """The node ends."""
        for each in self.archives.values():
            each.close()
