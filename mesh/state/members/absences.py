"""Tracks how long each writer has been offline, so that tombstone collection does not wait for it for ever."""

from __future__ import annotations

from collections.abc import Collection

from gossamer.mesh.state.base import records
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.disk.journal import nothing
from gossamer.transport.base import MILLISECOND
from gossamer.transport.identity import NodeId

CLOCK = b"clock"  # the key of the running time, beside the keys of nodes


class Absences:
    """Gives each absent writer a lease of ``lease_s``, after which garbage collection stops waiting for it.

    Leases are measured in running time: the time for which this node has run, added up over all its runs.

    ``Quorum`` cannot provide this. It forgets a member that has left, which may still write offline, and it never knew
    the writers that ended before this node joined.
    """

    def __init__(self, services: Services) -> None:
        self._services = services
        self._lease_ms = services.config.lease_s * 1000
        self._since_ms: dict[NodeId, int] = {}  # the running time at which each absence began
        self._saved_ms = 0  # the last running time that was stored
        self._offset_ms = 0  # from the monotonic clock to the running time

    def load(self) -> None:
        """Read the absences, and continue the running time where it was stored. Raises ``StorageFault``."""
        times = {key: int.from_bytes(value) for key, value in self._services.storage.scan(records.ABSENT, b"")}
        self._saved_ms = max(times.values(), default=0)
        self._offset_ms = self._saved_ms - self._services.env.mono() // MILLISECOND
        self._since_ms = {NodeId(key): since for key, since in times.items() if key != CLOCK}

    def _now_ms(self) -> int:
        return self._offset_ms + self._services.env.mono() // MILLISECOND

    def lease_left_s(self, node: NodeId) -> float:
        """Return the rest of the lease of ``node``, or 0 if it has expired."""
        now = self._now_ms()
        return max(0.0, self._since_ms.get(node, now) + self._lease_ms - now) / 1000

    def update(self, absent: Collection[NodeId]) -> None:
        """Set which writers are absent now. The disk is written only while a lease is running."""
        self.end([node for node in self._since_ms if node not in absent])
        now = self._now_ms()
        new = sorted(node for node in absent if node not in self._since_ms)
        self._since_ms.update(dict.fromkeys(new, now))
        if any(self._saved_ms < since + self._lease_ms for since in self._since_ms.values()):
            self._saved_ms = now
            puts = [(records.ABSENT, bytes(key), now.to_bytes(8)) for key in (CLOCK, *new)]
            self._services.journal.append(puts, saved=nothing)

    def end(self, nodes: Collection[NodeId]) -> None:
        """End the absences of ``nodes``, which have returned or have no open log any more."""
        ended = [bytes(node) for node in nodes if self._since_ms.pop(node, None) is not None]
        if ended:
            self._services.journal.append([], [(records.ABSENT, key, key + b"\0") for key in ended], saved=nothing)
