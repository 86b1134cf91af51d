"""Discovery by mDNS and DNS-SD: for firewalls and networks that admit no other multicast, and for tools that show it.

zeroconf's own engine is not used. It announces every address on every interface, takes unicast queries away from the
system's responder, and cannot run in the simulator.

This module keeps one ``MdnsLink`` for each interface, so the failure of one does not affect the others. That class is
in a separate module because it needs zeroconf, which is slow to import.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import importlib
from collections import Counter
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from gossamer.transport.base import SECOND, Announcement, Env, Hint, Timer, ignore
from gossamer.transport.discovery.mdns_core import ROUND_NS
from gossamer.transport.network.interfaces import Interface, Interfaces, system_interfaces
from gossamer.transport.offload import offloaded

if TYPE_CHECKING:
    from gossamer.transport.discovery.mdns_link import MdnsLink

CLOSE_S = 2.0  # the longest wait for the task to end
REREAD_S = 5.0  # between readings of the interfaces (guess)


class MulticastDns:
    """``transport.base.Discovery`` by mDNS. ``start`` returns at once and never raises."""

    name = "mdns"

    def __init__(self, env: Env, *, interfaces: Interfaces = system_interfaces) -> None:
        self._env = env
        self._read_interfaces = interfaces
        self._on_hint: Callable[[Hint], None] = ignore
        self._task: Timer | None = None
        self._ended = asyncio.Event()
        self._changed = asyncio.Event()
        self._state = "not started"
        # Whether a new node's search waits for mDNS. On loopback it need not: no firewall blocks our multicast there.
        self._is_awaited = False
        self._links: dict[tuple[Interface, ...], MdnsLink] = {}  # by the addresses of one interface
        self._counts: Counter[str] = Counter(services_heard=0, hints=0, other_mesh=0)
        self._errors: list[str] = []  # from the last reading of the interfaces

    async def start(self, announcement: Announcement, on_hint: Callable[[Hint], None]) -> None:
        self._on_hint = on_hint
        self._is_awaited = not announcement.loopback_only
        self._task = self._env.spawn(self._run(announcement), "mdns")

    def round_left_s(self) -> float:
        """Return for how long answers to the first questions may still arrive."""
        if not self._is_awaited:
            return 0.0
        if self._state in ("not started", "starting"):
            return ROUND_NS / SECOND
        return max((link.round_left_ns() for link in self._links.values()), default=0) / SECOND

    def rescan(self) -> None:
        """Read the interfaces again, and ask as after a start."""
        self._changed.set()
        for link in self._links.values():
            link.restart()

    def explain(self) -> Mapping[str, Any]:
        """Return the state, the interfaces in use, the counts and the errors."""
        announced = [link.instance for link in self._links.values() if link.is_announced]
        return {
            "state": "announced" if announced else self._state,
            "service": announced[0] if announced else "_gossamer._tcp.local.",
            "interfaces": [f"{address.host} ({address.name})" for addresses in self._links for address in addresses],
            **self._counts,
            "errors": [*self._errors, *(error for link in self._links.values() for error in link.errors.values())],
        }

    async def stop(self) -> None:
        """Withdraw the records, and close the sockets. No hint follows."""
        self._on_hint = ignore
        if self._task is not None:
            self._task.cancel()
        if self._state != "not started":  # a task that is cancelled before its first step never sets the event
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CLOSE_S):
                    await self._ended.wait()
        self._state = "stopped"

    async def _run(self, announcement: Announcement) -> None:
        self._state = "starting"
        try:
            # On a thread, since the loop makes the first links meanwhile.
            await offloaded(self._env, lambda: importlib.import_module("zeroconf"))
            while True:
                self._changed.clear()
                await self._refresh(announcement)
                if self._links:
                    self._state = "asking"
                elif self._errors:
                    self._state = "failed"
                else:
                    self._state = "no interface"
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(REREAD_S):
                        await self._changed.wait()
        except ImportError as failed:
            self._errors = [str(failed)]
        finally:
            self._state = "failed"
            while self._links:
                _, link = self._links.popitem()
                link.close()
            self._ended.set()

    async def _refresh(self, announcement: Announcement) -> None:
        """Keep one link for each interface. If its addresses change, a link with a new name replaces it."""
        from gossamer.transport.discovery.mdns_link import MdnsLink

        try:
            wanted = _by_interface([address for address in self._read_interfaces() if _is_used(address, announcement)])
        except OSError as failed:
            self._errors = [f"interfaces: {failed}"]
            return
        self._errors = []
        for addresses in [addresses for addresses in self._links if addresses not in wanted]:
            self._links.pop(addresses).close()
        for addresses in [addresses for addresses in wanted if addresses not in self._links]:
            # Unlike the host's name, a random one cannot conflict with another, and reveals nothing.
            label = base64.b32encode(self._env.entropy(16)).decode().rstrip("=").lower()
            link = MdnsLink(self._env, announcement, addresses, label, self._counts, self._on_found)
            self._links[addresses] = link
            if not await link.open():
                self._errors += self._links.pop(addresses).errors.values()

    def _on_found(self, instance: str, hint: Hint) -> None:
        # Two interfaces may be on one network. Another instance with this node's id has a copy of its key.
        if all(link.instance != instance for link in self._links.values()):
            self._counts["hints"] += 1
            self._on_hint(hint)


def _is_used(address: Interface, announcement: Announcement) -> bool:
    if announcement.loopback_only:
        return address.is_loopback and address.version == 4  # Linux routes no ff02:: over lo
    return not address.is_loopback


def _by_interface(addresses: list[Interface]) -> list[tuple[Interface, ...]]:
    names = dict.fromkeys(address.name for address in addresses)
    return [tuple(address for address in addresses if address.name == name) for name in names]
