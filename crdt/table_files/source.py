"""A file that is read in several passes, each from its beginning, so that it need not fit into memory."""

import io
from collections.abc import Callable, Iterator
from typing import IO

type Progress = Callable[[str, int, int], None]  # takes a stage, the bytes that are done, and all bytes

BLOCK_BYTES = 256 << 10
# Enough for a record that edits have grown. At four bytes a character, refusing a longer row takes 32 MiB.
ROW_CHARS_MAX = 8_000_000


class Source:
    """A seekable input file. A new pass ends the previous one, since they share the file's position."""

    def __init__(self, file: IO[bytes], progress: Progress) -> None:
        self.file = file
        self.size = file.seek(0, io.SEEK_END)
        self.progress = progress

    def head(self, size: int) -> bytes:
        self.file.seek(0)
        return self.file.read(size)

    def blocks(self, stage: str = "") -> Iterator[bytes]:
        """Read the file in blocks, from its start. Progress is reported if ``stage`` is given."""
        self.file.seek(0)
        while block := self.file.read(BLOCK_BYTES):
            yield block
            self.report(stage)

    def report(self, stage: str) -> None:
        if stage:
            self.progress(stage, min(self.file.tell(), self.size), self.size)
