"""Stores consumer positions in the mesh for brokers that do not track them, such as offsets in a RabbitMQ stream."""

import logging
from collections.abc import Iterator, MutableMapping
from typing import Any, Self

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context

SPACE = "mesh.bookmarks"

log = logging.getLogger("gossamer.adapters")


class Bookmarks(MutableMapping[str, Any]):
    """Plain values in a shared space, since a bridge has no disk. Of concurrent writes to a key, one wins."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._unshared: dict[str, Any] = {}  # what this node could not write; it serves until the route ends

    async def open(self) -> Self:
        """Wait until this node has received the other members' bookmarks."""
        await self._context.wait_for("first member")
        await self._context.catch_up(SPACE)
        return self

    def __getitem__(self, key: str) -> Any:
        if key not in self._unshared and self._context.has_space(SPACE):
            value = self._context.space(SPACE).register(key).value
            if value is not None:
                return value
        return self._unshared[key]

    def __setitem__(self, key: str, value: Any) -> None:
        try:
            self._context.space(SPACE).register(key).set(value)
        except MeshError as failed:
            if not self._unshared:
                log.warning("a route cannot store %r in the mesh, and will start again without it: %s", key, failed)
            self._unshared[key] = value
        else:
            self._unshared.pop(key, None)

    def __delitem__(self, key: str) -> None:
        self._unshared.pop(key, None)
        self._context.space(SPACE).delete(key)

    def __iter__(self) -> Iterator[str]:
        shared = self._context.space(SPACE).live_keys() if self._context.has_space(SPACE) else ()
        return iter(sorted({*shared, *self._unshared}))

    def __len__(self) -> int:
        return sum(1 for _ in self)
