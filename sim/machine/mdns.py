"""Simulated mDNS discovery.

The real protocol (``transport.discovery.mdns_core``) decides when a node queries and announces. This module replaces
only its sockets and the encoding of its DNS messages.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import msgspec

from gossamer.sim.base.occurrence import Occurrence
from gossamer.sim.machine.machine import Process
from gossamer.sim.machine.network import Network
from gossamer.transport.base import SECOND, Announcement, Hint
from gossamer.transport.discovery.mdns_core import MdnsCore, MdnsMessage
from gossamer.transport.errors import Misuse
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import UpkeepCall


class Question(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """Asks for all instances that are not ``known``."""

    known: tuple[str, ...]
    is_probe: bool


class Service(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The content of one node's DNS records."""

    mesh_tag: bytes
    node: bytes
    port: int
    instance: str


_encode = msgspec.msgpack.Encoder().encode


class SimMdns:
    """``transport.base.Discovery`` by mDNS, on the one network segment that all machines of a world share."""

    name = "mdns"

    def __init__(self, network: Network, process: Process) -> None:
        self._network = network
        self.process = process
        self._own: Service | None = None  # None unless it is started
        self._core: MdnsCore | None = None  # None unless it takes part in the multicast group
        self._on_hint: Callable[[Hint], None] = lambda hint: None
        self._timer: Occurrence | None = None
        self._counts = dict.fromkeys(("asked", "answered", "services_heard", "hints"), 0)

    async def start(self, announcement: Announcement, on_hint: Callable[[Hint], None]) -> None:
        if self._own is not None:
            raise Misuse("mDNS discovery is already started")
        rng = self.process.stream("mdns")
        instance = rng.randbytes(16).hex()  # new at each start, so that no cache hides it
        self._own = Service(announcement.mesh_tag, bytes(announcement.node), announcement.port, instance)
        self._on_hint = on_hint
        if not announcement.loopback_only:  # otherwise no other machine could connect to the announced port
            self._core = MdnsCore(announcement, rng, self.process.loop.now)
            self._network.responders[self] = None
            self._set_timer()

    def round_left_s(self) -> float:
        return 0.0 if self._core is None else self._core.round_left_ns(self.process.loop.now) / SECOND

    def rescan(self) -> None:
        """Repeat the queries that follow a start."""
        if self._core is not None:
            self._core.restart(self.process.loop.now)
            self._set_timer()

    def explain(self) -> Mapping[str, Any]:
        return {"state": "stopped" if self._core is None else "announced", **self._counts}

    async def stop(self) -> None:
        self._own = None
        self._core = None
        self._network.responders.pop(self, None)
        if self._timer is not None:
            self._timer.cancel()

    def _set_timer(self) -> None:
        assert self._core is not None
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self.process.at(max(self.process.loop.now, self._core.next_ns), UpkeepCall(self._on_timer))

    def _on_timer(self) -> None:
        if self._core is None or self._own is None:
            return
        for send in self._core.due(self.process.loop.now):
            if send is MdnsMessage.RECORDS:
                self._multicast(self._own)
            else:
                self._counts["asked"] += 1
                self._multicast(Question(tuple(self._core.known), send is MdnsMessage.PROBE))
        self._set_timer()

    def _multicast(self, message: Question | Service) -> None:
        here = self.process.machine
        recipients = [
            (other.process.machine, partial(other.process.call, other.on_datagram, here.address, message))
            for other in self._network.responders
            if other is not self
        ]
        self._network.multicast(self.name, here, recipients, _encode(message))

    def on_datagram(self, host: str, message: Question | Service) -> None:
        core = self._core
        own = self._own
        if core is None or own is None:
            return
        if isinstance(message, Question):
            if core.is_announced and own.instance not in message.known:
                self._counts["answered"] += 1
                core.on_question(self.process.loop.now, is_probe=message.is_probe)
                self._set_timer()
            return
        self._counts["services_heard"] += 1
        core.on_service(message.instance)
        if message.mesh_tag == own.mesh_tag:
            self._counts["hints"] += 1
            self._on_hint(Hint(self.name, (f"{host}:{message.port}",), NodeId(message.node)))
