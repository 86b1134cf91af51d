"""Describes the data that a node cannot hand over, so that a backup can tell whether its members have all of it.

Private data moves only between authorized members, and a read-only hub takes no blobs or tasks at all. If the keepers
run at different hours, one that stops cannot know whether another has its data. So it leaves *positions* with the
members that stay: how far it has each log, blob and task. Those members may be outside the namespace, so the names are
hashed. A folder needs no position of its own, since each push renews all of its blobs.
"""

import heapq
from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import aclosing
from hashlib import blake2b
from itertools import count
from typing import NamedTuple

from gossamer.mesh.core.extension import Context, StoredItem

POSITIONS_MAX = 9000  # each has at most 28 bytes, so these fit into one note
PUBLIC_MAX = 2000  # each of blobs, tasks and archived rows. The stop waits for the note: at most 5.3 s at 256 kbit/s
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


async def _of_namespace(context: Context) -> AsyncGenerator[Position]:
    for extension in context._own_extensions():
        async with aclosing(extension._stored_items()) as items:
            async for item in items:
                yield Position.of(context.namespace, item)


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


async def newest_public(context: Context) -> list[Position]:
    """Return the positions of the public blobs and tasks and of the archive, newest first.

    A large store must not fail every backup, so this omits the oldest, which had the most time to reach other keepers.
    """
    found = []
    order = count()  # breaks ties, since positions are not always comparable
    now_ms = context.now_ms()
    for extension in context._own_extensions():
        newest: list[tuple[int, int, Position]] = []
        async with aclosing(extension._items_at_stop(PUBLIC_MAX)) as items:
            async for item in items:
                position = Position.of(None, item)
                if position.is_needed(now_ms):
                    written_ms = now_ms if item.closed_ms is None else item.closed_ms
                    heapq.heappush(newest, (written_ms, next(order), position))
                if len(newest) > PUBLIC_MAX:
                    heapq.heappop(newest)
        found += newest
    return [position for _, _, position in sorted(found, reverse=True)]


async def look_up(context: Context, keys: Iterable[int]) -> list[tuple[int, int]]:
    """Return the key and the sequence number of each of these items that this node has."""
    wanted = set(keys)
    found = {position.key: position.seq for position in of_spaces(context) if position.key in wanted}
    for inner in (*context.private.values(), context):
        if len(found) == len(wanted):
            break
        async with aclosing(_of_namespace(inner)) as positions:
            async for position in positions:
                if position.key in wanted:
                    found[position.key] = position.seq
                if len(found) == len(wanted):
                    break  # an archive can have a million further rows
    return [*found.items()]
