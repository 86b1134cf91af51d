"""Limits the incoming connections whose handshake is not finished, in total and for each host.

At the limit, the new connection is accepted and an old one is closed. An honest handshake takes milliseconds, so the
slow connections lose their slots. Refusing the new one would let a flood of idle connections lock all nodes out.
"""

from collections.abc import Callable

from gossamer.transport.address import host_of
from gossamer.transport.opening import Opening


class HalfOpen:
    """Holds at most ``size_max`` handshakes, and ``per_host_max`` from one host."""

    def __init__(self, size_max: int, per_host_max: int) -> None:
        self._size_max = size_max
        self._per_host_max = per_host_max
        self._hosts: dict[str, dict[int, Opening]] = {}  # by host and serial number, the oldest first
        self._count = 0
        self._number = 0  # the last serial number
        self.evicted = 0

    def __len__(self) -> int:
        return self._count

    def enter(self, remote: str, begin: Callable[[Callable[[], None]], Opening]) -> None:
        """Admit a connection. ``begin`` starts its handshake, and gets a function to call when that has ended."""
        host = host_of(remote)
        if len(self._hosts.get(host, ())) >= self._per_host_max:
            self._evict(host)
        elif self._count >= self._size_max:
            busiest = max(self._hosts, key=lambda other: len(self._hosts[other]))
            self._evict(busiest)
        self._number += 1
        number = self._number
        opening = begin(lambda: self._leave(host, number))
        self._hosts.setdefault(host, {})[number] = opening
        self._count += 1

    def clear(self) -> None:
        while self._hosts:
            self._evict(next(iter(self._hosts)))

    def _evict(self, host: str) -> None:
        number, opening = next(iter(self._hosts[host].items()))
        self._leave(host, number)
        self.evicted += 1
        opening.abandon("busy")

    def _leave(self, host: str, number: int) -> None:
        waiting = self._hosts.get(host)
        if waiting is not None and waiting.pop(number, None) is not None:
            self._count -= 1
            if not waiting:
                del self._hosts[host]
