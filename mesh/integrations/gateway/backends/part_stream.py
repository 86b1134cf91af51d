"""Passes the parts of a reply from a backend to the reader of ``reply_stream``.

Void parts are named by their positions in the stream. A2A has no tries, and a label on each part would change the
parts of streams that never repeat.
"""

import asyncio
from collections.abc import Iterable

from msgspec.structs import replace

from gossamer.mesh.messaging.content.part import Part

UNREAD_MAX = 1000  # unread parts of a stream; the parts that are read are always a prefix of the reply
VOIDED = "gossamer.voided"  # the key in the metadata of a part


class PartStream:
    """The parts of one turn."""

    def __init__(self) -> None:
        self._unread: asyncio.Queue[Part | None] = asyncio.Queue()
        self._is_behind = False
        self._sent: list[Part] = []  # as the backend has given them
        self._unreported: list[int] = []  # positions of void parts, for the next part

    def add(self, part: Part) -> None:
        self._is_behind = self._is_behind or self._unread.qsize() >= UNREAD_MAX
        if self._is_behind:
            return
        self._sent.append(part)
        if VOIDED in part.metadata:  # the agent has passed on a part of another stream, with that stream's positions
            part = replace(part, metadata={key: value for key, value in part.metadata.items() if key != VOIDED})
        if self._unreported:
            part = replace(part, metadata={**part.metadata, VOIDED: self._unreported})
            self._unreported = []
        self._unread.put_nowait(part)

    def void(self, parts: Iterable[Part]) -> None:
        """Withdraw these very objects. Equal parts stay."""
        ids = set(map(id, parts))
        self._unreported += [position for position, part in enumerate(self._sent) if id(part) in ids]

    def close(self) -> None:
        # The reader of a stream of data or files may not expect a text.
        if self._unreported and any(part.text is not None for part in self._sent):
            self.add(Part(text=""))
        self._unread.put_nowait(None)

    async def read(self) -> Part | None:
        """Return the next part, or None at the end."""
        return await self._unread.get()
