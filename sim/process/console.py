"""The standard output and error of a child that has not been redirected.

It writes to the test's stream objects instead of their descriptors, since pytest's ``capsys`` replaces only those.
"""

from collections.abc import Callable, Iterable
from typing import Any


class ConsoleStream:
    """A child's view of a stream of the test, or of its buffer. Closing it leaves the test's stream open.

    ``shared`` returns that stream, which the test may replace at any time. ``number`` is the child's descriptor.
    """

    def __init__(self, shared: Callable[[], Any], number: int) -> None:
        self._shared = shared
        self._number = number
        self._is_closed = False
        self._below: ConsoleStream | None = None  # the view of the buffer, or of the raw file

    @property  # type: ignore[misc]
    def __class__(self) -> Any:  # for ``isinstance``, by which libraries tell text from bytes
        return self._shared().__class__

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._shared(), name)
        if name not in ("buffer", "raw"):
            return value
        if self._below is None:
            self._below = ConsoleStream(lambda: getattr(self._shared(), name), self._number)
        return self._below

    @property
    def closed(self) -> bool:
        return self._is_closed or (self._below is not None and self._below.closed)

    def _check_open(self) -> None:
        if self.closed:
            raise ValueError("I/O operation on closed file.")

    def fileno(self) -> int:
        self._check_open()
        return self._number

    def write(self, data: Any) -> Any:
        self._check_open()
        return self._shared().write(data)

    def writelines(self, lines: Iterable[Any]) -> None:
        for line in lines:
            self.write(line)

    def flush(self) -> None:
        self._check_open()
        self._shared().flush()

    def detach(self) -> Any:
        return self.buffer if hasattr(self, "buffer") else self.raw

    def close(self) -> None:
        self._is_closed = True
        if self._below is not None:
            self._below.close()

    def __enter__(self) -> ConsoleStream:
        self._check_open()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __eq__(self, other: object) -> bool:
        """Equal to the test's stream, so that a log handler of the test still counts as one for the console."""
        return other is self or other is self._shared()

    __hash__ = object.__hash__
