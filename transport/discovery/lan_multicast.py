"""Finds nodes on the LAN by multicast. In settings and reports, this source is named "scout".

``lan_multicast_core`` decides when to ask and whom to answer. This module adds the sockets and timers, and follows the
network interfaces as they change. The failure of one interface is recorded, and does not affect the others.
"""

import socket
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from gossamer.transport.base import MILLISECOND, SECOND, Announcement, Env, Hint, Timer, ignore
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.discovery.lan_multicast_core import NONCE_BYTES, LanMulticastCore, NodeFound, SendAnswer
from gossamer.transport.discovery.multicast_sockets import GROUP_V4, GROUP_V6, MulticastSockets, SocketsV4, SocketsV6
from gossamer.transport.identity import NodeId
from gossamer.transport.network.interfaces import Interface, Interfaces, system_interfaces

PORT = 17471
GATHER_NS = 2 * MILLISECOND  # addresses of a node that arrive within this time form one hint
REREAD_NS = 3 * SECOND  # between readings of the interfaces, which take 0.5 ms each (guess)
UNRETURNED_MAX = 2  # consecutive queries that may fail to loop back; the last one may still be in flight
_ERRORS_MAX = 64
type _InterfaceKey = tuple[int, int | str]  # the IP version, and the interface's index or else its address


class LanMulticast:
    """A ``Discovery`` by signed multicast. ``start`` never raises, and ``explain`` shows any failures."""

    name = "scout"

    def __init__(self, env: Env, *, interfaces: Interfaces = system_interfaces, port: int = PORT) -> None:
        self._env = env
        self._read_interfaces = interfaces
        self._port = port
        self._core: LanMulticastCore | None = None  # only between ``start`` and ``stop``
        self._on_hint: Callable[[Hint], None] = ignore
        self._loopback_only = False
        self._listens_at: Callable[[str], bool] = lambda host: True
        self._sockets: dict[int, MulticastSockets] = {}  # by IP version
        self._interfaces: list[Interface] = []
        self._joined: dict[_InterfaceKey, Interface] = {}  # the address with which each interface joined the group
        # The last error of each operation, until it succeeds.
        self._errors: BoundedDict[str, str] = BoundedDict(_ERRORS_MAX)
        self._gathered: dict[NodeId, Hint] = {}  # kept for at most 0.1 s, so the core's rate limit bounds their number
        self._sent = 0
        self._query = b""  # the last one that was sent
        self._unreturned: Counter[str] = Counter()  # by the name of an interface
        self._timers: dict[str, Timer] = {}

    async def start(self, announcement: Announcement, on_hint: Callable[[Hint], None]) -> None:
        self._on_hint = on_hint
        self._loopback_only = announcement.loopback_only
        self._listens_at = announcement.listens_at
        self._core = LanMulticastCore(
            announcement, self._env.entropy(NONCE_BYTES), self._env.rng("discovery/scout"), self._env.mono()
        )
        for version, make in ((4, SocketsV4), (6, SocketsV6)):
            sockets = make(self._port, self._on_datagram)
            try:
                await sockets.open()
            except OSError as failed:
                sockets.close()
                self._note(f"IPv{version}", failed)
            else:
                self._sockets[version] = sockets
        self._reread()
        self._ask()

    def rescan(self) -> None:
        """Read the interfaces again, and ask as after a start."""
        if self._core is not None:
            self._refresh()
            self._core.restart(self._env.mono())
            self._arm("ask", self._core.next_ask_ns, self._ask)

    def explain(self) -> Mapping[str, Any]:
        """Return the interfaces in use, the counts of datagrams, and the last errors.

        The system loops each query back to its sender, through the firewall. ``filtered`` names the interfaces on
        which the queries do not return.
        """
        return {
            "groups": [f"{GROUP_V4}:{self._port}", f"[{GROUP_V6}]:{self._port}"],
            "interfaces": [_label(interface) for interface in self._interfaces],
            "sent": self._sent,
            "errors": dict(self._errors),
            "filtered": [name for name, count in self._unreturned.items() if count > UNRETURNED_MAX],
            **(self._core.counts if self._core is not None else {}),
        }

    async def stop(self) -> None:
        """Close the sockets and cancel the timers. No hint follows."""
        self._on_hint = ignore
        self._core = None
        for timer in self._timers.values():
            timer.cancel()
        for sockets in self._sockets.values():
            sockets.close()
        self._sockets.clear()
        self._joined.clear()

    def _on_datagram(self, sockets: MulticastSockets, raw: bytes, source: tuple[Any, ...]) -> None:
        if self._core is None:
            return
        if raw == self._query:
            self._on_returned(source)
        for effect in self._core.on_datagram(self._env.mono(), raw, _host_of(source)):
            match effect:
                case SendAnswer(datagram):
                    self._send(f"answer to {source[0]}", lambda: sockets.unicast.sendto(datagram, source))
                case NodeFound(hint, after_ns):
                    self._gather(hint, max(after_ns, GATHER_NS))

    def _on_returned(self, source: tuple[Any, ...]) -> None:
        """Record that this node's own query has looped back, so no firewall filters its interface."""
        if len(source) == 4:  # a link-local IPv6 address
            _, _, _, index = source
            returned = [interface for interface in self._interfaces if interface.index == index]
        else:
            host, _ = source
            returned = [interface for interface in self._interfaces if interface.host == host]
        for interface in returned:
            del self._unreturned[interface.name]

    def _gather(self, hint: Hint, after_ns: int) -> None:
        """Merge the addresses of a node into one hint, so that they are dialed in turn, and not all at once."""
        assert hint.node is not None
        known = self._gathered.get(hint.node)
        if known is None:
            self._gathered[hint.node] = hint
            self._env.call_at(self._env.mono() + after_ns, partial(self._give_hint, hint.node))
        else:
            self._gathered[hint.node] = replace(known, addresses=(*known.addresses, *hint.addresses))

    def _give_hint(self, node: NodeId) -> None:
        self._on_hint(self._gathered.pop(node))

    def _ask(self) -> None:
        if self._core is None:
            return
        datagram = self._core.ask(self._env.mono())
        if datagram:
            self._query = datagram
            expected_back: dict[str, int] = {}  # an interface counts once, even if it has several addresses
            for interface in self._interfaces:
                was_sent = self._ask_on(interface)
                if was_sent and _key_of(interface) in self._joined and not interface.is_loopback:
                    expected_back[interface.name] = 1
            self._unreturned.update(expected_back)
        self._arm("ask", self._core.next_ask_ns, self._ask)

    def _ask_on(self, interface: Interface) -> bool:
        sockets = self._sockets.get(interface.version)
        return sockets is not None and self._send(_label(interface), partial(sockets.ask, interface, self._query))

    def _reread(self) -> None:
        if self._core is None:
            return
        if self._refresh():
            self._core.restart(self._env.mono())
            self._arm("ask", self._core.next_ask_ns, self._ask)
        self._arm("reread", self._env.mono() + REREAD_NS, self._reread)

    def _refresh(self) -> bool:
        """Read the interfaces, and update the group memberships. Return whether any address is new."""
        try:
            found = [interface for interface in self._read_interfaces() if self._is_used(interface)]
        except OSError as failed:
            self._note("interfaces", failed)
            return False
        known = self._interfaces
        self._interfaces = found
        for interface in known:
            if interface not in found:
                self._errors.pop(_label(interface), None)
                del self._unreturned[interface.name]
        self._update_memberships({_key_of(interface): interface for interface in found})
        return not set(found) <= set(known)

    def _update_memberships(self, wanted: dict[_InterfaceKey, Interface]) -> None:
        """Join the group on the ``wanted`` interfaces, and leave it on all others.

        A membership belongs to the interface, so it stays when an address changes, as IPv6 privacy addresses do daily.
        """
        for key in [key for key in self._joined if key not in wanted]:
            interface = self._joined.pop(key)
            self._sockets[interface.version].leave(interface)
        for key, interface in wanted.items():
            if key in self._joined or interface.version not in self._sockets:
                continue
            operation = f"join {interface.name}, IPv{interface.version}"
            try:
                self._sockets[interface.version].join(interface)
            except OSError as failed:
                self._note(operation, failed)
            else:
                self._joined[key] = interface
                self._errors.pop(operation, None)

    def _is_used(self, interface: Interface) -> bool:
        if interface.is_loopback:
            return interface.version == 4  # Linux routes no ff02:: over lo; IPv4 reaches every node of this host
        # Other nodes dial the source address of a datagram, so this node must listen there.
        return not self._loopback_only and self._listens_at(interface.bare)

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
        self._errors.set_newest(what, failed.strerror or str(failed))

    def _arm(self, name: str, when_ns: int, callback: Callable[[], None]) -> None:
        if name in self._timers:
            self._timers[name].cancel()
        self._timers[name] = self._env.call_at(when_ns, callback)


def _key_of(interface: Interface) -> _InterfaceKey:
    return interface.version, interface.index or interface.host


def _label(interface: Interface) -> str:
    return f"{interface.host} ({interface.name})"


def _host_of(source: tuple[Any, ...]) -> str:
    """Return the host to dial for the socket address ``source``, with its scope if it is link-local."""
    host = str(source[0]).partition("%")[0]
    index = source[3] if len(source) == 4 else 0  # only an IPv6 address names its interface
    if index:
        try:
            return f"{host}%{socket.if_indextoname(index)}"
        except OSError:
            pass  # the interface was removed, so the address is unreachable anyway
    return host
