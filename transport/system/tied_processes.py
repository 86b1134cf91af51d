"""A child process that reports to its parent, and neither outlives that parent nor leaves processes behind.

Its standard input is the channel between them, because that is the one handle which all systems pass on: one end of a
socket pair on Unix, and the writing end of a pipe on Windows. There the job object ends the processes.
"""

import asyncio
import os
import signal
import socket
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Self

from gossamer.transport.system import aside
from gossamer.transport.system.processes import ChildProcess

LINE_BYTES_MAX = 64 << 10


class TiedProcess(ChildProcess):
    """The parent's side. The child creates a ``ParentProcess``."""

    _lines: asyncio.Queue[bytes]
    _watching: asyncio.Task[None]

    @classmethod
    async def start(cls, *command: str, env: Mapping[str, str] | None = None, **options: Any) -> Self:
        if sys.platform == "win32":
            ours, theirs = os.pipe()
        else:
            ours, theirs = (end.detach() for end in socket.socketpair())
        try:
            child = await super().start(*command, env=env, stdin=theirs, **options)
        except BaseException:
            os.close(ours)
            raise
        finally:
            os.close(theirs)
        loop = asyncio.get_running_loop()
        child._lines = asyncio.Queue()
        child._watching = loop.create_task(child._end_descendants())
        aside(lambda: child._read(ours, loop))
        return child

    async def receive(self) -> bytes:
        """The next line that the child has sent, or an empty one when it has ended."""
        return await self._lines.get()

    def _read(self, descriptor: int, loop: asyncio.AbstractEventLoop) -> None:
        with suppress(RuntimeError), open(descriptor, "rb") as channel:  # RuntimeError: the loop is closed
            while (line := channel.readline(LINE_BYTES_MAX)).endswith(b"\n"):
                loop.call_soon_threadsafe(self._lines.put_nowait, line)
            loop.call_soon_threadsafe(self._lines.put_nowait, b"")

    async def _end_descendants(self) -> None:
        """The workers of a process pool would otherwise wait for work for ever."""
        try:
            await self.process.wait()
        finally:
            if sys.platform == "win32":
                self.kill()
            else:
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(self.process.pid, signal.SIGKILL)


class ParentProcess:
    """The child's side. Create it once, before anything reads standard input, which is empty afterwards."""

    def __init__(self) -> None:
        self._channel = os.dup(0)
        with open(os.devnull, "rb") as nothing:  # noqa: PTH123
            os.dup2(nothing.fileno(), 0)
        if sys.platform != "win32":
            aside(self._end_with_parent)
            # A fork that kept the channel open would hide the end of this process.
            os.register_at_fork(after_in_child=self._close)

    def _close(self) -> None:
        with suppress(OSError):
            os.close(self._channel)
        self._channel = -1

    def send(self, line: bytes) -> None:
        with suppress(OSError):  # the parent has ended, and this process is about to
            os.write(self._channel, line + b"\n")

    def _end_with_parent(self) -> None:
        if sys.platform != "win32":
            with suppress(OSError):
                os.read(self._channel, 1)
            os.killpg(os.getpid(), signal.SIGKILL)
