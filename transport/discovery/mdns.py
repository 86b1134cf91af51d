"""Discovery by zeroconf (mDNS, DNS-SD): for networks that carry it where they drop other multicast, and for the tools
that show it. Slow by its nature (1.2 s, as measured), so it is never the only source.

It runs in one task of its own. Whatever python-zeroconf does there, hang included, ends in a line of ``explain``.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import importlib
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from ..address import join_address
from ..backoff import Backoff
from ..base import Announcement, Env, Hint, Timer
from ..identity import NodeId
from ..interfaces import Interface, Interfaces, system_interfaces
from ..offload import offloaded
from ..process_forks import hold
from ..system.network import ignore_unreachable
from ..tasks import start_later
from .lan_multicast_core import is_voice

if TYPE_CHECKING:
    from zeroconf import ServiceStateChange, Zeroconf
    from zeroconf.asyncio import AsyncServiceInfo

SERVICE = "_gossamer._tcp.local."
VERSION = b"1"
START_S = 0.5  # the scout goes first: importing and starting zeroconf would slow the very links it makes
STEP_S = 10.0  # registering takes 1.7 s; what takes this long hangs
CLOSE_S = 1.0  # for saying goodbye
RESOLVE_S = 3.0
REREAD_S = 5.0  # guess: how late a change of addresses is seen
RETRY_S = (1.0, 60.0)  # after a failure: first wait, and the longest
RESOLVING_MAX = 32  # names being asked for at once; the others wait their turn
WANTED_MAX = 1024  # names that wait for it; more are asked for when they are announced again
TRIES_MAX = 5  # for one name, each twice as long as the last: a minute and a half
_ERRORS_MAX = 8


class MulticastDns:
    """``transport.base.Discovery`` by zeroconf. ``start`` returns at once and never raises."""

    name = "mdns"

    def __init__(self, env: Env, *, interfaces: Interfaces = system_interfaces) -> None:
        self._env = env
        self._read_interfaces = interfaces
        self._announcement: Announcement | None = None
        self._on_hint: Callable[[Hint], None] = _ignore
        self._task: Timer | None = None
        self._ended = asyncio.Event()
        self._changed = asyncio.Event()
        self._resolving: dict[str, asyncio.Task[None]] = {}
        self._wanted: dict[str, int] = {}  # names that are to be asked for, and how often they were in vain
        self._state = "not started"
        self._instance = ""
        self._interfaces: list[Interface] = []
        self._heard = self._hints = self._other_mesh = 0
        self._errors: list[str] = []

    async def start(self, announcement: Announcement, on_hint: Callable[[Hint], None]) -> None:
        """Begin in the background."""
        self._announcement, self._on_hint = announcement, on_hint
        self._task = self._env.spawn(self._run(announcement), "mdns")

    def rescan(self) -> None:
        """Look at the interfaces now. A browser asks by itself; asking more often is against RFC 6762."""
        self._changed.set()

    def explain(self) -> Mapping[str, Any]:
        """Where it stands, on which interfaces, and its last errors."""
        return {
            "state": self._state,
            "service": f"{self._instance}.{SERVICE}" if self._instance else SERVICE,
            "interfaces": [f"{each.host} ({each.name})" for each in self._interfaces],
            "services_heard": self._heard,
            "hints": self._hints,
            "other_mesh": self._other_mesh,
            "errors": list(self._errors),
        }

    async def stop(self) -> None:
        """Say goodbye, for ``CLOSE_S`` at most; no hint comes after this."""
        self._on_hint = _ignore
        if self._task is not None:
            self._task.cancel()
        if self._state != "not started":  # else it was cancelled before its first step
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(2 * CLOSE_S):
                    await self._ended.wait()
        self._state = "stopped"

    async def _run(self, announcement: Announcement) -> None:
        """One zeroconf after the other: each lives until the interfaces change or it fails."""
        backoff = Backoff(*RETRY_S, self._env.rng("backoff"))
        try:
            self._state = "waiting"
            if START_S:
                await self._env.sleep(START_S)
            while True:
                self._interfaces = self._usable(announcement)
                if not is_voice(announcement.node, announcement.size()):
                    self._state = "left to others"  # each would ask for the records of each
                    await self._env.sleep(REREAD_S)
                    continue
                if self._interfaces:
                    try:
                        await self._serve(announcement)
                        backoff.reset()
                        continue
                    except Exception as failed:  # noqa: BLE001 - of a library we do not own; noted, and tried again
                        self._note(failed)
                wait_s = backoff.next_s()
                self._state = f"failed; next try in {wait_s:.0f} s" if self._interfaces else "no interface"
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(wait_s):
                        await self._changed.wait()
                self._changed.clear()
        finally:
            self._ended.set()

    async def _serve(self, announcement: Announcement) -> None:
        """Announce and browse until the interfaces are others."""
        self._state = "starting"
        # On a thread: 70 ms that the loop has better use for just after a start.
        await offloaded(self._env, lambda: importlib.import_module("zeroconf.asyncio"))
        from zeroconf import IPVersion
        from zeroconf.asyncio import AsyncServiceBrowser, AsyncServiceInfo, AsyncZeroconf

        # Named one by one: left to itself zeroconf takes loopback too, and logs a traceback for its IPv6 address.
        v4 = [each.bare for each in self._interfaces if each.version == 4]
        v6 = [] if announcement.loopback_only else [each.index for each in self._interfaces if each.version == 6]
        zeroconf = AsyncZeroconf(
            interfaces=[*v4, *dict.fromkeys(v6)], ip_version=IPVersion.All if v6 else IPVersion.V4Only
        )
        browser: AsyncServiceBrowser | None = None
        held: list[_Socket] = []
        try:
            # Random, never the host's name: nothing to clash with, and nothing told to the network.
            raw = self._env.entropy(16)
            self._instance = base64.b32encode(raw).decode().rstrip("=").lower()
            info = AsyncServiceInfo(
                SERVICE,
                f"{self._instance}.{SERVICE}",
                port=announcement.port,
                server=f"{self._instance}.local.",
                parsed_addresses=[each.bare for each in self._interfaces],
                properties={b"v": VERSION, b"m": announcement.mesh_tag.hex(), b"n": str(announcement.node)},
            )
            browser = AsyncServiceBrowser(zeroconf.zeroconf, SERVICE, handlers=[self._on_change])
            async with asyncio.timeout(STEP_S):
                await (await zeroconf.async_register_service(info, allow_name_change=True))
            engine: Any = zeroconf.zeroconf.engine
            for each in (*getattr(engine, "readers", ()), *getattr(engine, "senders", ())):
                held.append(hold(_Socket(each)))  # both are private: without them a forked process keeps these open
                ignore_unreachable(held[-1].fileno())
            self._state = "announced"
            while self._usable(announcement) == self._interfaces:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(REREAD_S):
                        await self._changed.wait()
                self._changed.clear()
        finally:
            held.clear()
            self._wanted.clear()
            for task in self._resolving.values():
                task.cancel()
            try:
                with contextlib.suppress(Exception):  # what a half-made zeroconf says when it is closed helps nobody
                    async with asyncio.timeout(CLOSE_S):
                        if browser is not None:
                            await browser.async_cancel()
                        await zeroconf.async_close()
            finally:
                zeroconf.zeroconf.engine.close()  # called off while it opens its sockets it does not close them itself

    def _on_change(self, zeroconf: Zeroconf, service_type: str, name: str, state_change: ServiceStateChange) -> None:
        from zeroconf import ServiceStateChange

        if state_change is ServiceStateChange.Removed:
            self._wanted.pop(name, None)
        elif not name.startswith(self._instance):
            self._heard += 1
            if len(self._wanted) < WANTED_MAX:
                self._wanted[name] = 0
            self._ask_next(zeroconf)

    def _ask_next(self, zeroconf: Zeroconf) -> None:
        """Ask for those that wait, as many at once as may be. zeroconf itself does so again only when what it holds of
        them runs out: after 2 to 75 minutes."""
        for name in [each for each in self._wanted if each not in self._resolving]:
            if len(self._resolving) >= RESOLVING_MAX:
                return
            task = self._resolving[name] = start_later(self._resolve(zeroconf, name), "mdns resolve")
            task.add_done_callback(partial(self._asked, zeroconf, name))

    def _asked(self, zeroconf: Zeroconf, name: str, task: asyncio.Task[None]) -> None:
        self._resolving.pop(name, None)
        self._ask_next(zeroconf)

    async def _resolve(self, zeroconf: Zeroconf, name: str) -> None:
        from zeroconf.asyncio import AsyncServiceInfo

        tries = self._wanted.get(name, 0)
        try:
            info = AsyncServiceInfo(SERVICE, name)
            if await info.async_request(zeroconf, RESOLVE_S * 1000 * 2**tries):
                self._on_service(info)
                tries = TRIES_MAX
        except Exception as failed:  # noqa: BLE001 - a stranger's records through a library we do not own; noted
            self._note(failed)
        if self._wanted.pop(name, None) is not None and tries + 1 < TRIES_MAX:
            self._wanted[name] = tries + 1  # behind those that were not asked for yet

    def _on_service(self, info: AsyncServiceInfo) -> None:
        """A hint, if it is of this mesh. Everything in it is a stranger's word."""
        own = self._announcement
        told = info.properties
        if own is None or told.get(b"v") != VERSION:
            return
        if told.get(b"m") != own.mesh_tag.hex().encode():
            self._other_mesh += 1
            return
        node = NodeId.parse((told.get(b"n") or b"").decode())
        if not info.port:
            return
        hosts = [host for host in info.parsed_scoped_addresses() if "%" in host or not host.startswith("fe80:")]
        if hosts:
            self._hints += 1
            self._on_hint(Hint(self.name, tuple(join_address(host, info.port) for host in hosts[:16]), node))

    def _usable(self, announcement: Announcement) -> list[Interface]:
        try:
            found = self._read_interfaces()
        except OSError as failed:
            self._note(failed)
            return self._interfaces
        return [each for each in found if each.is_loopback == announcement.loopback_only and not _is_v6_local(each)]

    def _note(self, failed: Exception) -> None:
        self._errors.append(f"{type(failed).__name__}: {failed}"[:200])
        del self._errors[:-_ERRORS_MAX]


class _Socket:
    """One of zeroconf's. ``hold`` refers to it weakly, which asyncio's own wrapper of a socket does not allow."""

    def __init__(self, wrapped: Any) -> None:
        self.fileno, self.close = wrapped.sock.fileno, wrapped.transport.close


def _is_v6_local(each: Interface) -> bool:
    return each.version == 6 and each.is_link_local


def _ignore(_: Hint) -> None:
    """Where hints go after the end."""
