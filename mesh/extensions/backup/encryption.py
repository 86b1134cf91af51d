"""Writes and reads files in the age format, in bounded memory and without a plain copy on disk. All methods block.

pyrage converts a whole stream in one call, while ``zipfile`` writes and reads in pieces. So pyrage runs on a thread.
"""

import io
import os
import threading
from collections.abc import Callable, Sequence
from typing import IO, Any

from gossamer.mesh.base.errors import BackupError
from gossamer.mesh.extensions.backup.age_keys import load_pyrage

HEADERS = (b"age-encryption.org/", b"-----BEGIN AGE ENCRYPTED FILE-----")
PIPE_BYTES = 1 << 20  # passed between the threads at once, so that they rarely switch
LOOK_BACK_BYTES = 256 << 10  # holds the ZIP directory of some hundred members; a larger one costs another pass


def is_encrypted(file: IO[bytes]) -> bool:
    """Whether a file that was just opened is in the age format."""
    start = file.read(max(map(len, HEADERS)))
    file.seek(0)
    return start.startswith(HEADERS)


class _Pipe:
    """A bounded stream to or from a new thread, which runs ``work``. Either side may end it.

    A pipe of the system would stay open in each process that the program forks meanwhile.
    """

    def __init__(self, work: Callable[[_Pipe], object]) -> None:
        self.failure: BaseException | None = None  # what ``work`` has raised
        self._changed = threading.Condition()
        self._blocks: list[bytes] = []
        self._size = 0  # of ``_blocks``
        self._has_ended = False
        self._taken = io.BytesIO()  # only the reader uses this, so it needs no lock
        self._thread = threading.Thread(target=self._run, args=[work], name="gossamer-age", daemon=True)
        self._thread.start()

    def _run(self, work: Callable[[_Pipe], object]) -> None:
        try:
            work(self)
        except BaseException as failed:  # noqa: BLE001 - the other side reports it
            self.failure = failed
        self._end()

    def write(self, block: bytes) -> int:
        with self._changed:
            self._changed.wait_for(lambda: self._size < PIPE_BYTES or self._has_ended)
            if self._has_ended:
                raise BrokenPipeError
            self._blocks.append(block)
            self._size += len(block)
            if self._size >= PIPE_BYTES:
                self._changed.notify()
        return len(block)

    def read(self, size: int = -1) -> bytes:
        """Return some bytes, or none at the end."""
        if block := self._taken.read(size):
            return block
        with self._changed:
            self._changed.wait_for(lambda: self._size >= PIPE_BYTES or self._has_ended)
            self._taken = io.BytesIO(b"".join(self._blocks))
            self._blocks = []
            self._size = 0
            self._changed.notify()
        return self._taken.read(size)

    def _end(self) -> None:
        with self._changed:
            self._has_ended = True
            self._changed.notify()

    def close(self) -> None:
        """End the stream, and wait for the thread."""
        self._end()
        self._thread.join()


class _CheckedOutput:
    """Remembers a failed write. pyrage ignores the failure of its last one, which would leave a truncated file."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self.failure: OSError | None = None

    def write(self, block: bytes) -> int:
        try:
            return self._file.write(block)
        except OSError as failed:
            self.failure = failed
            raise


class EncryptingWriter:
    """Encrypts what is written into ``file``, which is complete after ``close``, and stays open. Raises ``OSError``."""

    def __init__(self, file: IO[bytes], recipients: Sequence[Any]) -> None:
        pyrage = load_pyrage()
        self._output = _CheckedOutput(file)
        self._pipe = _Pipe(lambda pipe: pyrage.encrypt_io(pipe, self._output, recipients))

    def write(self, block: bytes) -> int:
        try:
            return self._pipe.write(block)
        except BrokenPipeError:
            self.close()  # raises the cause
            raise

    def flush(self) -> None:
        """Do nothing, since age writes only whole chunks."""

    def close(self) -> None:
        self._pipe.close()
        if self._output.failure is not None:
            raise self._output.failure
        if self._pipe.failure is not None:
            raise OSError(f"encryption failed ({self._pipe.failure})") from self._pipe.failure


class DecryptingReader:
    """The plain content of ``file``, as a file. Raises ``BackupError`` and ``OSError``.

    Read it in order: going back by more than ``LOOK_BACK_BYTES`` decrypts from the start again.
    """

    def __init__(self, file: IO[bytes], identities: Sequence[Any]) -> None:
        self.name = file.name
        self._file = file
        self._identities = identities
        self._pyrage = load_pyrage()
        self._position = 0
        self._start()

    def _start(self) -> None:
        self._file.seek(0)
        self._window = b""  # the latest plain bytes
        self._window_at = 0  # the position of the first of them
        self._pipe = _Pipe(lambda pipe: self._pyrage.decrypt_io(self._file, pipe, self._identities))

    def _advance(self) -> bool:
        """Move the window forward. Returns ``False`` at the end of an intact file."""
        block = self._pipe.read()
        if not block:
            self._raise_failure()
            return False
        dropped = max(0, len(self._window) - LOOK_BACK_BYTES)
        self._window = self._window[dropped:] + block
        self._window_at += dropped
        return True

    def _raise_failure(self) -> None:
        failure = self._pipe.failure
        if isinstance(failure, OSError) and failure.errno is not None:
            raise failure  # of the disk
        if isinstance(failure, self._pyrage.DecryptError):
            raise BackupError(
                f"cannot decrypt {self.name}: it was encrypted to another key, or its header is damaged ({failure}). "
                "Give the identity of one of its recipients, or use another backup"
            )
        if failure is not None:
            raise BackupError(f"{self.name} is damaged or incomplete: {failure}. Copy it again, or use another backup")

    def read(self, size: int = -1) -> bytes:
        if self._position < self._window_at:
            self._pipe.close()
            self._start()
        end = self._position + size
        parts = []
        while size < 0 or self._position < end:
            stop = None if size < 0 else end - self._window_at
            if part := self._window[self._position - self._window_at : stop]:
                parts.append(part)
                self._position += len(part)
            elif not self._advance():
                break
        return b"".join(parts)

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        if whence == os.SEEK_END:
            while self._advance():
                pass
            offset += self._window_at + len(self._window)
        elif whence == os.SEEK_CUR:
            offset += self._position
        if offset < 0:
            raise OSError("cannot seek before the start of the file")
        self._position = offset
        return offset

    def tell(self) -> int:
        return self._position

    def seekable(self) -> bool:
        return True

    def close(self) -> None:
        self._pipe.close()
