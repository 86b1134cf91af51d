"""Looks up host names without blocking the node.

``getaddrinfo`` blocks, cannot be cancelled, and takes half a minute for each name when no DNS server answers. asyncio
runs it in the loop's default executor, where a few such names would stall the program's own ``to_thread`` calls and
delay its exit. So lookups run on at most ``THREADS_MAX`` daemon threads, and callers with the same name share one.
"""

import asyncio
import contextlib
import ipaddress
import socket
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from gossamer.transport.system import at_fork
from gossamer.transport.tasks import settle_if_pending

THREADS_MAX = 2  # so that one silent server does not hold up the names that another one knows
ASKED_MAX = 256  # queued lookups, which is more than a node dials at once


class HostAddress(NamedTuple):
    """One IP address of a host. ``scope`` is the index of the interface, for a link-local IPv6 address."""

    family: int
    host: str
    scope: int = 0

    def address(self, port: int) -> tuple[object, ...]:
        """Return the socket address for ``port``."""
        return (self.host, port, 0, self.scope) if self.family == socket.AF_INET6 else (self.host, port)


class _Query(NamedTuple):
    host: str
    family: int
    flags: int


_Answer = asyncio.Future[list[HostAddress]]


class HostResolver:
    """Looks up names for all event loops of a process. Tests pass ``look_up`` in place of ``socket.getaddrinfo``."""

    def __init__(self, look_up: Callable[..., Any] | None = None) -> None:
        self._look_up = look_up
        self.forget()

    def forget(self) -> None:
        """Reset all state. After a fork the threads no longer exist, and one of them may have held the lock."""
        self._lock = threading.Lock()
        self._waiting: dict[_Query, dict[_Answer, None]] = {}  # the callers of each running or queued lookup
        self._next: deque[_Query] = deque()  # the queued lookups
        self._threads = 0

    async def find(self, host: str, family: int = 0, flags: int = 0) -> list[HostAddress]:
        """Return the addresses of ``host``. Raises ``OSError``.

        A queued lookup is dropped when its last caller is cancelled. One that is running continues.
        """
        with contextlib.suppress(ValueError):
            ipaddress.ip_address(host)  # a numeric address needs no DNS, so the next call does not block
            return _addresses(socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST))
        query = _Query(host, family, flags)
        answer: _Answer = asyncio.get_running_loop().create_future()
        with self._lock:
            self._ask(query)[answer] = None
        try:
            return await answer
        finally:
            with self._lock:
                waiting = self._waiting.get(query, {})
                waiting.pop(answer, None)
                if not waiting and query in self._next:
                    self._next.remove(query)
                    del self._waiting[query]

    def _ask(self, query: _Query) -> dict[_Answer, None]:
        """Queue ``query`` if it is new, and return the futures that wait for it. The caller holds the lock."""
        if query not in self._waiting:
            if len(self._next) >= ASKED_MAX:
                raise OSError(f"too many pending DNS lookups ({len(self._next)})")
            if self._threads < THREADS_MAX:
                threading.Thread(target=self._work, name="gossamer names", daemon=True).start()
                self._threads += 1
            self._waiting[query] = {}
            self._next.append(query)
        return self._waiting[query]

    def _work(self) -> None:
        """Run lookups on a thread until the queue is empty."""
        while True:
            with self._lock:
                if not self._next:
                    self._threads -= 1
                    return
                query = self._next.popleft()
            outcome: list[HostAddress] | Exception
            try:
                look_up = self._look_up or socket.getaddrinfo
                found = look_up(query.host, 0, query.family, socket.SOCK_STREAM, 0, query.flags)
                outcome = _addresses(found)
            except Exception as failed:  # noqa: BLE001 - the callers get it
                outcome = failed
            with self._lock:
                waiting = self._waiting.pop(query)
            for answer in waiting:
                with contextlib.suppress(RuntimeError):  # its loop was closed
                    answer.get_loop().call_soon_threadsafe(settle_if_pending, answer, outcome)


def _addresses(found: list[tuple[Any, ...]]) -> list[HostAddress]:
    """Return the distinct IP addresses in a result of ``getaddrinfo``."""
    addresses = []
    for family, _, _, _, socket_address in found:
        if family == socket.AF_INET:
            host, _ = socket_address
            addresses.append(HostAddress(family, host))
        elif family == socket.AF_INET6:
            host, _, _, scope = socket_address
            addresses.append(HostAddress(family, host.partition("%")[0], scope))
    return list(dict.fromkeys(addresses))


NAMES = HostResolver()
at_fork(NAMES.forget)
