"""Looks up host names without blocking the node.

``getaddrinfo`` blocks, cannot be called off, and takes half a minute for each name when no server answers. asyncio has
it done by the program's default executor: with a few such names the program's own ``to_thread`` stood still, and its
end waited for all of them. Here a name is looked up once at a time, on at most ``THREADS_MAX`` threads that nobody
joins.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import socket
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from .system import at_fork

THREADS_MAX = 2  # so that one silent server does not hold up the names that another one knows
ASKED_MAX = 256  # names that wait: more than a node dials at once


class Place(NamedTuple):
    """Where a name leads. ``scope``: the number of the interface that a link-local IPv6 address belongs to."""

    family: int
    host: str
    scope: int = 0

    def address(self, port: int) -> tuple[object, ...]:
        """As sockets take it."""
        return (self.host, port, 0, self.scope) if self.family == socket.AF_INET6 else (self.host, port)


class _Question(NamedTuple):
    host: str
    family: int
    flags: int


_Answer = asyncio.Future[list[Place]]


class Names:
    """The names that one process looks up. ``look_up`` stands in for ``socket.getaddrinfo``."""

    def __init__(self, look_up: Callable[..., Any] | None = None) -> None:
        self._look_up = look_up
        self.forget()

    def forget(self) -> None:
        """Begin anew: in a forked process there are no threads, and nobody waits."""
        self._lock = threading.Lock()
        self._waiting: dict[_Question, dict[_Answer, None]] = {}  # asked now, or next
        self._next: deque[_Question] = deque()
        self._threads = 0

    async def find(self, host: str, family: int = 0, flags: int = 0) -> list[Place]:
        """The places that ``host`` means. Raises ``OSError``. Called off, it leaves nothing behind but a question that
        is being asked."""
        with contextlib.suppress(ValueError):
            ipaddress.ip_address(host)  # then nobody has to be asked, and nothing blocks
            return _places(socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST))
        question = _Question(host, family, flags)
        answer: _Answer = asyncio.get_running_loop().create_future()
        with self._lock:
            self._ask(question)[answer] = None
        try:
            return await answer
        finally:
            with self._lock:
                waiting = self._waiting.get(question, {})
                waiting.pop(answer, None)
                if not waiting and question in self._next:
                    self._next.remove(question)
                    del self._waiting[question]

    def _ask(self, question: _Question) -> dict[_Answer, None]:
        """Who waits for ``question``, which is asked soon. Holds the lock."""
        if question not in self._waiting:
            if len(self._next) >= ASKED_MAX:
                raise OSError(f"{len(self._next)} names wait to be looked up already")
            if self._threads < THREADS_MAX:
                threading.Thread(target=self._work, name="gossamer names", daemon=True).start()
                self._threads += 1
            self._waiting[question] = {}
            self._next.append(question)
        return self._waiting[question]

    def _work(self) -> None:
        """On a thread, as long as there is a question."""
        while True:
            with self._lock:
                if not self._next:
                    self._threads -= 1
                    return
                question = self._next.popleft()
            outcome: list[Place] | Exception
            try:
                look_up = self._look_up or socket.getaddrinfo
                found = look_up(question.host, 0, question.family, socket.SOCK_STREAM, 0, question.flags)
                outcome = _places(found)
            except Exception as failed:  # noqa: BLE001 - no such host, no text for a name; handed on
                outcome = failed
            with self._lock:
                waiting = self._waiting.pop(question)
            for answer in waiting:
                with contextlib.suppress(RuntimeError):  # its loop was closed
                    answer.get_loop().call_soon_threadsafe(_settle, answer, outcome)


def _settle(answer: _Answer, outcome: list[Place] | Exception) -> None:
    if answer.done():
        return
    if isinstance(outcome, Exception):
        answer.set_exception(outcome)
    else:
        answer.set_result(outcome)


def _places(found: list[tuple[Any, ...]]) -> list[Place]:
    """What ``getaddrinfo`` gave, each once."""
    return list(
        dict.fromkeys(
            Place(family, address[0].partition("%")[0], address[3] if family == socket.AF_INET6 else 0)
            for family, _, _, _, address in found
            if family in (socket.AF_INET, socket.AF_INET6)
        )
    )


NAMES = Names()
at_fork(NAMES.forget)
