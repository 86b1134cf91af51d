"""Simulated multicast discovery.

What is asked when, who answers and what is believed is the real one's (``transport.discovery.lan_multicast_core``);
here are its sockets.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from mesh.transport.base import Announcement, Hint
from mesh.transport.discovery.lan_multicast import GATHER_NS
from mesh.transport.discovery.lan_multicast_core import NONCE_BYTES, Answer, ScoutCore
from mesh.transport.errors import Misuse
from mesh.transport.upkeep import UpkeepCall
from sim.base.occurrence import Occurrence
from sim.machine.machine import Process

if TYPE_CHECKING:
    from sim.machine.network import Network


def _ignore(_: Hint) -> None:
    """Where hints go after the end."""


class SimScout:
    """``transport.base.Discovery`` on the one segment all machines of a world share."""

    name = "scout"

    def __init__(self, network: Network, process: Process) -> None:
        self._network = network
        self.process = process
        self._core: ScoutCore | None = None
        self._on_hint: Callable[[Hint], None] = _ignore
        self._timer: Occurrence | None = None
        self._is_mute = False  # it speaks to this machine only, and no other node is there
        self._sent = 0

    async def start(self, announcement: Announcement, on_hint: Callable[[Hint], None]) -> None:
        if self._core is not None:
            raise Misuse("this scout is started already")
        rng, self._on_hint, self._is_mute = self.process.stream("scout"), on_hint, announcement.loopback_only
        self._core = ScoutCore(announcement, rng.randbytes(NONCE_BYTES), rng, self.process.loop.now)
        self._network.segment[self] = None
        self._arm()

    def rescan(self) -> None:
        """Ask as after a start."""
        if self._core is not None:
            self._core.restart(self.process.loop.now)
            self._arm()

    def explain(self) -> Mapping[str, Any]:
        return {"sent": self._sent, "segment": len(self._network.segment), **(self._core.counts if self._core else {})}

    async def stop(self) -> None:
        self._core, self._on_hint = None, _ignore
        self._network.segment.pop(self, None)
        if self._timer is not None:
            self._timer.cancel()

    def _arm(self) -> None:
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
        self._arm()

    def _send(self, others: Sequence[SimScout], raw: bytes) -> None:
        if not self._is_mute:
            self._sent += len(others)
            listeners = [
                (other.process.machine, partial(other.process.call, other._heard, self, raw)) for other in others
            ]
            self._network.multicast(self.name, self.process.machine, listeners, raw)

    def _heard(self, sender: SimScout, raw: bytes) -> None:
        if self._core is None:
            return
        now = self.process.loop.now
        for effect in self._core.on_datagram(now, raw, sender.process.machine.address):
            if isinstance(effect, Answer):
                self._send([sender], effect.datagram)
            else:
                self.process.at(now + max(effect.after_ns, GATHER_NS), partial(self._tell, effect.hint))

    def _tell(self, hint: Hint) -> None:
        self._on_hint(hint)
