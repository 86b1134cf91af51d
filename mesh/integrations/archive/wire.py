"""The archive's request names, file name and stream framing, which a node needs before it imports the rest."""

from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing

FIND = "mesh/archive/find"  # a stream: the rows that match a query
KNOWN = "mesh/archive/known"  # the version and the time that a member has of some items
STAYS = "mesh/archive/stays"  # whether a member has an archive, and is not stopping
OFFER = "mesh/archive/offer"  # from a node that stops: fetch those of these items that you lack
FETCH = "mesh/archive/fetch"  # a stream: these items
OPERATIONS = "mesh/archive/operations"  # how many operations a member has of a space

FILE = "archive.db"  # in the data directory
CHUNK_BYTES = 192 << 10  # one item of a stream has at most 256 KiB


def chunks(message: bytes) -> Iterator[bytes]:
    """The items of a stream for one message of any size. An empty one ends it."""
    yield from (message[at : at + CHUNK_BYTES] for at in range(0, len(message), CHUNK_BYTES))
    yield b""


async def messages(stream: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    """The messages in a stream of ``chunks``."""
    parts: list[bytes] = []
    async with aclosing(stream):
        async for part in stream:
            if part:
                parts.append(part)
            else:
                yield b"".join(parts)
                parts = []
