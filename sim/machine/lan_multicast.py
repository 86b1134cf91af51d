"""Simulated multicast discovery.

The real protocol (``transport.discovery.lan_multicast_core``) decides when to query, who answers, and which answers
are valid. This module replaces only its sockets.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from gossamer.sim.base.occurrence import Occurrence
from gossamer.sim.machine.machine import Process
from gossamer.sim.machine.network import GroupMember, Network
from gossamer.transport.base import Announcement, Hint, ignore
from gossamer.transport.discovery.lan_multicast import GATHER_NS
from gossamer.transport.discovery.lan_multicast_core import NONCE_BYTES, LanMulticastCore, SendAnswer
from gossamer.transport.errors import Misuse
from gossamer.transport.upkeep import UpkeepCall


class SimLanMulticast:
    """``transport.base.Discovery`` by multicast, on the one network segment that all machines of a world share."""

    name = "scout"

    def __init__(self, network: Network, process: Process) -> None:
        self._network = network
        self.process = process
        self._core: LanMulticastCore | None = None
        self._on_hint: Callable[[Hint], None] = ignore
        self._timer: Occurrence | None = None
        self._is_mute = False  # a node that listens only on loopback sends nothing
        self._sent = 0

    async def start(self, announcement: Announcement, on_hint: Callable[[Hint], None]) -> None:
        if self._core is not None:
            raise Misuse("multicast discovery is already started")
        self._on_hint = on_hint
        self._is_mute = announcement.loopback_only
        rng = self.process.stream("scout")
        self._core = LanMulticastCore(announcement, rng.randbytes(NONCE_BYTES), rng, self.process.loop.now)
        self._network.segment[self] = None
        self._set_timer()

    def rescan(self) -> None:
        """Repeat the queries that follow a start."""
        if self._core is not None:
            self._core.restart(self.process.loop.now)
            self._set_timer()

    def explain(self) -> Mapping[str, Any]:
        return {"sent": self._sent, "segment": len(self._network.segment), **(self._core.counts if self._core else {})}

    async def stop(self) -> None:
        self._core = None
        self._on_hint = ignore
        self._network.segment.pop(self, None)
        if self._timer is not None:
            self._timer.cancel()

    def _set_timer(self) -> None:
        assert self._core is not None
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self.process.at(self._core.next_ask_ns, UpkeepCall(self._ask))

    def _ask(self) -> None:
        if self._core is None:
            return
        raw = self._core.ask(self.process.loop.now)
        if raw:
            self._send([other for other in self._network.segment if other is not self], raw)
        self._set_timer()

    def _send(self, others: Sequence[GroupMember], raw: bytes) -> None:
        if not self._is_mute:
            self._sent += len(others)
            recipients = [
                (other.process.machine, partial(other.process.call, other.on_datagram, self, raw)) for other in others
            ]
            self._network.multicast(self.name, self.process.machine, recipients, raw)

    def on_datagram(self, sender: SimLanMulticast, raw: bytes) -> None:
        if self._core is None:
            return
        now = self.process.loop.now
        for effect in self._core.on_datagram(now, raw, sender.process.machine.address):
            if isinstance(effect, SendAnswer):
                self._send([sender], effect.datagram)
            else:
                self.process.at(now + max(effect.after_ns, GATHER_NS), partial(self._report_hint, effect.hint))

    def _report_hint(self, hint: Hint) -> None:
        self._on_hint(hint)
