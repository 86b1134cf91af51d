"""Describes a node's data in private namespaces, so that a backup can tell whether its members have all of it.

Private data moves only between authorized members. If they run at different hours, one that stops cannot know whether
another has its data. So it leaves *positions* with the members that stay: how far it has each log, blob and task.
Those members may be outside the namespace, so the names are hashed.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import aclosing
from hashlib import blake2b
from typing import NamedTuple

from mesh.core.extension import Context, StoredItem

POSITIONS_MAX = 9000  # each has at most 28 bytes, so these fit into one note
KEY_BYTES = 8


class Position(NamedTuple):
    """A ``StoredItem`` with a hashed name."""

    key: int
    seq: int
    until_ms: int | None

    @classmethod
    def of(cls, scope: str | None, item: StoredItem) -> Position:
        digest = blake2b(f"{scope}\0{item.name}".encode(), digest_size=KEY_BYTES).digest()
        return cls(int.from_bytes(digest, signed=True), item.seq, item.until_ms)

    def is_needed(self, now_ms: int) -> bool:
        return self.until_ms is None or self.until_ms > now_ms


def of_spaces(context: Context) -> Iterator[Position]:
    """Yield the position of each log in the program's private spaces."""
    for stream, actor, seq, is_implied in context.disk.private_logs():
        yield Position.of(stream, StoredItem(actor, seq, until_ms=0 if is_implied else None))


async def _of_namespace(private: Context) -> AsyncGenerator[Position, None]:
    for extension in private._own_extensions():
        async with aclosing(extension._stored_items()) as items:
            async for item in items:
                yield Position.of(private.namespace, item)


async def needed_in(private: Context) -> list[Position]:
    """Return the positions of a namespace's blobs and tasks. It stops as soon as they exceed ``POSITIONS_MAX``."""
    needed = []
    async with aclosing(_of_namespace(private)) as positions:
        async for position in positions:
            if position.is_needed(private.now_ms()):
                needed.append(position)
            if len(needed) > POSITIONS_MAX:
                break
    return needed


async def look_up(context: Context, keys: Iterable[int]) -> list[tuple[int, int]]:
    """Return the key and the sequence number of each of these items that this node has."""
    wanted = set(keys)
    found = [position for position in of_spaces(context) if position.key in wanted]
    for private in [*context.private.values()]:
        found += [position async for position in _of_namespace(private) if position.key in wanted]
    return [(position.key, position.seq) for position in found]
