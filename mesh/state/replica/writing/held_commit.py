"""Collects the frames of a long series of writes, such as an import, so that they reach the disk in one commit.

A frame is sent only after its commit. So a crash leaves all of the series or nothing, on every member.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from gossamer.transport.base import Put


class HeldCommit:
    """The frames that wait for the end of the series. At ``bytes_max`` they are committed in parts after all."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self._frames: list[tuple[list[Put], Callable[[], None]]] = []
        self.is_writing = False
        self.is_over = False  # frames are committed as usual again

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Count the writes of this block as a part of the series. It must not await."""
        self.is_writing = True
        try:
            yield
        finally:
            self.is_writing = False

    @property
    def is_full(self) -> bool:
        return self._bytes >= self._bytes_max

    def add(self, puts: list[Put], saved: Callable[[], None]) -> None:
        self._frames.append((puts, saved))
        self._bytes += sum(len(value) for _, _, value in puts)

    def end(self) -> tuple[list[Put], Callable[[], None]]:
        """Return the records of all frames, and the function to call after their commit."""
        frames = self._frames
        self._frames = []
        self.is_over = True

        def saved() -> None:
            for _, on_saved in frames:
                on_saved()

        return [put for puts, _ in frames for put in puts], saved
