"""Collects a large value, such as a snapshot, from its parts. The caller need not know whether it fits into memory."""

import io
from collections.abc import Callable, Iterable
from typing import TypeAlias

Bytes: TypeAlias = bytes | memoryview
COPY_BYTES = 256 << 10  # copied in one call; copying 100 MB at once would hold the GIL for 0.1 s


class Spool:
    """Collects one value in memory, whereas ``FileSpool`` uses the disk. It is not thread-safe."""

    def __init__(self) -> None:
        self._parts: list[Bytes] = []

    def write(self, parts: Iterable[Bytes]) -> None:
        self._parts += parts

    def finish(self, parts: Iterable[Bytes] = ()) -> Bytes:
        """Append ``parts``, and return the whole value."""
        self.write(parts)
        views = [memoryview(part) for part in self._parts]
        self._parts = []
        # Allocate the final size now, because growing the buffer would copy all of it in one call.
        whole = io.BytesIO(bytes(sum(map(len, views))))
        for view in views:
            for at in range(0, len(view), COPY_BYTES):
                whole.write(view[at : at + COPY_BYTES])
        return whole.getvalue()  # not a copy


type Spools = Callable[[], Spool]
"""A function that returns an empty spool."""
