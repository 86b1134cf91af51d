"""Hides what hosts print, for the commands that repeat a scenario many times."""

import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout
from functools import cache
from typing import Any, TextIO

from gossamer.sim.base.occurrence import OWNER
from gossamer.sim.machine.machine import Process


def _is_host() -> bool:
    owner = OWNER.get()
    return isinstance(owner, Process) and owner.is_hosted


@cache
def _null_descriptor() -> int:
    """Open the null device once. It stays open, since a shared library may keep it after the run."""
    return os.open(os.devnull, os.O_WRONLY)


class _WithoutHosts:
    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        return len(text) if _is_host() else self._stream.write(text)

    def writelines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.write(line)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


class _OriginalWithoutHosts(_WithoutHosts):
    """Filters ``sys.__stdout__`` and ``sys.__stderr__``. Celery writes to these, and to their descriptors."""

    def __init__(self, stream: TextIO) -> None:
        super().__init__(stream)
        self._null = _null_descriptor()  # opened now, or it would belong to a simulated process

    def fileno(self) -> int:
        return self._null if _is_host() else self._stream.fileno()


@contextmanager
def silent_hosts() -> Iterator[None]:
    """Discard what hosts print, but not what the test itself prints."""
    with redirect_stdout(_WithoutHosts(sys.stdout)), redirect_stderr(_WithoutHosts(sys.stderr)), ExitStack() as undo:
        for name in ("__stdout__", "__stderr__"):
            if (stream := getattr(sys, name)) is not None:
                undo.callback(setattr, sys, name, stream)
                setattr(sys, name, _OriginalWithoutHosts(stream))
        yield
