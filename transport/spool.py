"""Collects a large value from its parts."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterable
from typing import TypeAlias

Bytes: TypeAlias = bytes | memoryview
COPY_BYTES = 256 << 10  # in one call: 100 MB at once keep all other threads waiting for 0.1 s


class Spool:
    """In memory; ``FileSpool`` is on disk. For one value, and one thread at a time."""

    def __init__(self) -> None:
        self._parts: list[Bytes] = []

    def write(self, parts: Iterable[Bytes]) -> None:
        """Append these."""
        self._parts += parts

    def finish(self, parts: Iterable[Bytes] = ()) -> Bytes:
        """Append these, and return the whole value."""
        self.write(parts)
        views, self._parts = [memoryview(part) for part in self._parts], []
        whole = io.BytesIO(bytes(sum(map(len, views))))  # as long as it will be: to grow it would copy all at once
        for view in views:
            for at in range(0, len(view), COPY_BYTES):
                whole.write(view[at : at + COPY_BYTES])
        return whole.getvalue()  # not a copy


Spools: TypeAlias = Callable[[], Spool]
"""Makes an empty one."""
