"""What the command for one input prints. It is held back until the item has ended, since that may be repeated."""

import os
from pathlib import Path
from typing import Any, BinaryIO

from gossamer.mesh.extensions.exec.files import FileProblem, in_thread
from gossamer.mesh.extensions.exec.protocol import Output
from gossamer.transport.system.files import replace

FILE_NAME = "stdout"
SHOWN_BYTES_MAX = 64 << 10  # of each stream


class ItemOutput:
    """Standard output is a result, and goes to the file ``spool``. Of standard error only the end is kept."""

    def __init__(self, spool: Path, umask: int) -> None:
        self._spool = spool
        self._mode = 0o666 & ~umask
        self._file: BinaryIO | None = None
        self._stdout: bytes | None = b""  # None once it is too long to be shown
        self._stderr = b""

    async def take(self, output: Output) -> None:
        if output.stream == "stderr":
            self._stderr = (self._stderr + output.content)[-SHOWN_BYTES_MAX:]
            return
        if self._stdout is not None:
            self._stdout += output.content
            if len(self._stdout) > SHOWN_BYTES_MAX:
                self._stdout = None
        if self._file is None:
            self._spool.touch(self._mode, exist_ok=False)
            self._file = self._spool.open("wb")
        await in_thread(self._file.write, output.content)

    def keep_in(self, directory: Path) -> None:
        """Add the standard output to a result, unless it is empty. Raises ``FileProblem`` and ``OSError``."""
        if self._file is None:
            return
        if (directory / FILE_NAME).exists():
            raise FileProblem(f"the command prints, and also writes a file called {FILE_NAME}: give that another name")
        self._file.flush()
        os.fsync(self._file.fileno())
        self._file.close()
        replace(self._spool, directory / FILE_NAME)

    def shown(self) -> dict[str, Any]:
        return {"stdout": self._stdout, "stderr": self._stderr}

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
