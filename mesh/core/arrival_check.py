"""Finds out whether the frames that a stopping node has queued have arrived at its peers.

An empty send queue (lane) proves nothing, since frames may still be in the buffers of the kernel or of a proxy. But a
link keeps its order, so the answer to a probe confirms all that was sent before the probe.
"""

from collections.abc import Collection, Iterable
from itertools import count

from gossamer.mesh.base.messages import Probe
from gossamer.mesh.base.wire import encode
from gossamer.transport.base import Lane
from gossamer.transport.link import EstablishedLink

DATA_LANES = (Lane.DIRECT, Lane.BROADCAST, Lane.SYNC)
FIRST_NUMBER = 1 << 62  # the first probe number; no other probe has so high a number
# The peer has left, and ``LinkLosses`` reports what it has missed. Or both ends have agreed to close the link, when it
# had nothing under way.
SETTLED = ("left", "evicted")


def probe(link: EstablishedLink, number: int) -> None:
    link.note_probe(number)
    link.try_send(Lane.CONTROL, encode(Probe(number)))


class ArrivalCheck:
    """Probes each link until the peer has confirmed the bytes that each lane had sent when it was first empty.

    Later frames do not count. A node relays for others until its end, so they would keep the check from ending.
    """

    def __init__(self) -> None:
        self._targets: dict[EstablishedLink, dict[Lane, int]] = {}  # closed links stay, since they may have lost frames
        self._numbers = count(FIRST_NUMBER)

    def ask(self, links: Iterable[EstablishedLink]) -> None:
        """Set the targets of the lanes that are empty now, and probe behind them unless that was done already."""
        for link in links:
            targets = self._targets.setdefault(link, {})
            sent = link.sent
            for lane in DATA_LANES:
                if not link.queued(lane):
                    targets.setdefault(lane, sent[lane])
            if any(target > link.probed[lane] for lane, target in targets.items()):
                probe(link, next(self._numbers))

    def include_more(self, lane: Lane) -> None:
        """Let the next ``ask`` set new targets for ``lane``."""
        for link, targets in self._targets.items():
            if not link.end_cause:
                targets.pop(lane, None)

    def unconfirmed(self, lanes: Collection[Lane]) -> list[EstablishedLink]:
        """Return the links on which frames of ``lanes`` may not have arrived."""
        return [
            link
            for link, targets in self._targets.items()
            if link.end_cause not in SETTLED
            and any(lane not in targets or link.confirmed[lane] < targets[lane] for lane in lanes)
        ]
