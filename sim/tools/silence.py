"""Hides what hosts print, for the commands that repeat a scenario many times."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import Any, TextIO

from sim.base.occurrence import OWNER
from sim.machine.machine import Process


class _WithoutHosts:
    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        owner = OWNER.get()
        is_host = isinstance(owner, Process) and owner.is_hosted
        return len(text) if is_host else self._stream.write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


@contextmanager
def silent_hosts() -> Iterator[None]:
    """Discard what hosts print, but not what the test itself prints."""
    with redirect_stdout(_WithoutHosts(sys.stdout)), redirect_stderr(_WithoutHosts(sys.stderr)):
        yield
