"""Finds nodes on the LAN by multicast.

An interface that fails is noted and hurts no other.
"""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, TypeAlias

from ..base import MILLISECOND, SECOND, Announcement, Env, Hint, Timer
from ..discovery.lan_multicast_core import NONCE_BYTES, Answer, Found, ScoutCore
from ..discovery.multicast_sockets import GROUP_V4, GROUP_V6, Side, SideV4, SideV6
from ..identity import NodeId
from ..interfaces import Interface, Interfaces, system_interfaces

PORT = 17471
GATHER_NS = 2 * MILLISECOND  # several addresses of one node, heard within this, are dialled in turn and not at once
REREAD_NS = 3 * SECOND  # guess: a new address is used this late at most; a reading costs 0.5 ms
UNRETURNED_MAX = 2  # questions in a row that did not come back; the last one may be under way
_ERRORS_MAX = 64
_Place: TypeAlias = tuple[int, int | str]  # IP version, and the interface's number, or the address of one without


class Scout:
    """``transport.base.Discovery`` by signed multicast. ``start`` never raises: what fails is in ``explain``."""

    name = "scout"

    def __init__(self, env: Env, *, interfaces: Interfaces = system_interfaces, port: int = PORT) -> None:
        self._env = env
        self._read_interfaces = interfaces
        self._port = port
        self._core: ScoutCore | None = None
        self._on_hint: Callable[[Hint], None] = _ignore
        self._loopback_only = False
        self._listens_at: Callable[[str], bool] = lambda host: True
        self._sides: dict[int, Side] = {}  # by IP version
        self._interfaces: list[Interface] = []
        self._joined: dict[_Place, Interface] = {}  # where the group is heard, and by which address it was joined
        self._errors: dict[str, str] = {}
        self._gathered: dict[NodeId, Hint] = {}  # for 0.1 s at most, so at most as many as the core verifies by then
        self._sent = 0
        self._question = b""
        self._unreturned: Counter[str] = Counter()  # by the name of an interface
        self._timers: dict[str, Timer] = {}

    async def start(self, announcement: Announcement, on_hint: Callable[[Hint], None]) -> None:
        """Open the sockets and ask for the first time."""
        self._on_hint = on_hint
        self._loopback_only = announcement.loopback_only
        self._listens_at = announcement.listens_at
        self._core = ScoutCore(
            announcement, self._env.entropy(NONCE_BYTES), self._env.rng("discovery/scout"), self._env.mono()
        )
        for version, make in ((4, SideV4), (6, SideV6)):
            side = make(self._port, self._on_datagram)
            try:
                await side.open()
            except OSError as failed:
                side.close()
                self._note(f"IPv{version}", failed)
            else:
                self._sides[version] = side
        self._reread()
        self._ask()

    def rescan(self) -> None:
        """Read the interfaces anew and ask as after a start."""
        if self._core is not None:
            self._refresh()
            self._core.restart(self._env.mono())
            self._arm("ask", self._core.next_ask_ns, self._ask)

    def explain(self) -> Mapping[str, Any]:
        """Interfaces used, datagrams sent, heard and refused by reason, and what the system last said no to.

        The system hands each question back to its sender, through the firewall. ``filtered`` names the interfaces on
        which that has failed.
        """
        return {
            "groups": [f"{GROUP_V4}:{self._port}", f"[{GROUP_V6}]:{self._port}"],
            "interfaces": [f"{each.host} ({each.name})" for each in self._interfaces],
            "sent": self._sent,
            "errors": dict(self._errors),
            "filtered": [name for name, count in self._unreturned.items() if count > UNRETURNED_MAX],
            **(self._core.counts if self._core is not None else {}),
        }

    async def stop(self) -> None:
        """Close everything; no hint comes after this."""
        self._on_hint = _ignore
        self._core = None
        for timer in self._timers.values():
            timer.cancel()
        for side in self._sides.values():
            side.close()
        self._sides.clear()
        self._joined.clear()

    def _on_datagram(self, side: Side, raw: bytes, source: tuple[Any, ...]) -> None:
        if self._core is None:
            return
        if raw == self._question:
            self._on_returned(source)
        for effect in self._core.on_datagram(self._env.mono(), raw, _host_of(source)):
            match effect:
                case Answer(datagram):
                    self._send(f"answer to {source[0]}", lambda: side.voice.sendto(datagram, source))
                case Found(hint, after_ns):
                    self._gather(hint, max(after_ns, GATHER_NS))

    def _on_returned(self, source: tuple[Any, ...]) -> None:
        if len(source) == 4:  # a link-local IPv6 address, with the number of its interface
            returned = [each for each in self._interfaces if each.index == source[3]]
        else:
            returned = [each for each in self._interfaces if each.host == source[0]]
        for each in returned:
            del self._unreturned[each.name]

    def _gather(self, hint: Hint, after_ns: int) -> None:
        """Tell all addresses of one node as one hint: they come within a millisecond, by every interface."""
        assert hint.node is not None
        known = self._gathered.get(hint.node)
        if known is None:
            self._gathered[hint.node] = hint
            self._env.call_at(self._env.mono() + after_ns, partial(self._tell, hint.node))
        else:
            self._gathered[hint.node] = replace(known, addresses=(*known.addresses, *hint.addresses))

    def _tell(self, node: NodeId) -> None:
        self._on_hint(self._gathered.pop(node))

    def _ask(self) -> None:
        if self._core is None:
            return
        datagram = self._core.ask(self._env.mono())
        if datagram:
            self._question = datagram
            asked = [each for each in self._interfaces if self._ask_on(each)]
            due_back = [each.name for each in asked if _place(each) in self._joined and not each.is_loopback]
            self._unreturned.update(dict.fromkeys(due_back, 1))
        self._arm("ask", self._core.next_ask_ns, self._ask)

    def _ask_on(self, each: Interface) -> bool:
        side = self._sides.get(each.version)
        return side is not None and self._send(f"{each.host} ({each.name})", partial(side.ask, each, self._question))

    def _reread(self) -> None:
        if self._core is None:
            return
        if self._refresh():
            self._core.restart(self._env.mono())
            self._arm("ask", self._core.next_ask_ns, self._ask)
        self._arm("reread", self._env.mono() + REREAD_NS, self._reread)

    def _refresh(self) -> bool:
        """Join what is new, forget what is gone. Whether anything is new."""
        try:
            found = [each for each in self._read_interfaces() if self._is_used(each)]
        except OSError as failed:
            self._note("interfaces", failed)
            return False
        known, self._interfaces = self._interfaces, found
        for each in known:
            if each not in found:
                self._errors.pop(f"{each.host} ({each.name})", None)
                del self._unreturned[each.name]
        self._hear_on({_place(each): each for each in found})
        return not set(found) <= set(known)

    def _hear_on(self, wanted: dict[_Place, Interface]) -> None:
        """Belong to the group on these interfaces. A membership is an interface's, not that of one of its addresses:
        those come and go, for privacy daily."""
        for place in [each for each in self._joined if each not in wanted]:
            self._sides[place[0]].leave(self._joined.pop(place))
        for place, each in wanted.items():
            if place in self._joined or place[0] not in self._sides:
                continue
            try:
                self._sides[place[0]].join(each)
            except OSError as failed:
                self._note(f"join {each.name}, IPv{each.version}", failed)
            else:
                self._joined[place] = each
                self._errors.pop(f"join {each.name}, IPv{each.version}", None)

    def _is_used(self, each: Interface) -> bool:
        if each.is_loopback:
            return each.version == 4  # Linux routes no ff02:: over lo; IPv4 reaches every node of this host
        return not self._loopback_only and self._listens_at(each.bare)  # others dial the source of its datagrams

    def _send(self, what: str, send: Callable[[], object]) -> bool:
        try:
            send()
        except OSError as failed:
            self._note(what, failed)
            return False
        self._sent += 1
        self._errors.pop(what, None)
        return True

    def _note(self, what: str, failed: OSError) -> None:
        self._errors.pop(what, None)
        self._errors[what] = failed.strerror or str(failed)
        if len(self._errors) > _ERRORS_MAX:
            del self._errors[next(iter(self._errors))]

    def _arm(self, name: str, when_ns: int, ring: Callable[[], None]) -> None:
        if (old := self._timers.get(name)) is not None:
            old.cancel()
        self._timers[name] = self._env.call_at(when_ns, ring)


def _place(each: Interface) -> _Place:
    return each.version, each.index or each.host


def _host_of(source: tuple[Any, ...]) -> str:
    """The host one would dial to reach whoever sent from ``source``."""
    host = str(source[0]).partition("%")[0]
    if len(source) == 4 and source[3]:
        try:
            return f"{host}%{socket.if_indextoname(source[3])}"
        except OSError:
            pass  # the interface is gone; so is the way to that address
    return host


def _ignore(_: Hint) -> None:
    """Where hints go after the end."""
