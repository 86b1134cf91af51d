"""Suppresses repeated reports of refused connections, so that a node that keeps retrying cannot flood the log."""

from gossamer.transport.address import host_of
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.identity import NodeId
from gossamer.transport.opening import Refusal

SILENT = ("declined", "closed")  # these occur in normal operation, so they are counted but never reported
LINES_PER_HOST_MAX = 16  # a host can claim any number of keys, so a limit for each key alone would bound nothing


class RefusalFilter:
    """Remembers each report for ``again_ns``. Beyond ``size_max`` reports, the oldest is forgotten."""

    def __init__(self, size_max: int, again_ns: int) -> None:
        self._again_ns = again_ns
        # The time, by host, reason and peer.
        self._reported: BoundedDict[tuple[str, str, NodeId | None], int] = BoundedDict(size_max)
        self.counts: dict[str, int] = {}  # all refusals by reason, including the suppressed ones

    def should_report(self, refusal: Refusal, now_ns: int) -> bool:
        """Count ``refusal``, and return whether it differs from the recent reports in host, reason or peer."""
        self.counts[refusal.reason] = self.counts.get(refusal.reason, 0) + 1
        if refusal.reason in SILENT:
            return False
        self._forget(now_ns)
        host = host_of(refusal.address)
        of_host = [(reason, peer) for other_host, reason, peer in self._reported if other_host == host]
        if len(of_host) >= LINES_PER_HOST_MAX:
            return False
        for reason, peer in of_host:
            may_be_same_peer = peer is None or refusal.peer is None or peer == refusal.peer
            if reason == refusal.reason and may_be_same_peer:
                return False
        self._reported[host, refusal.reason, refusal.peer] = now_ns
        return True

    def _forget(self, now_ns: int) -> None:
        """Remove the expired reports. They are at the front, since reports are inserted in order of time."""
        while self._reported:
            first = next(iter(self._reported))
            if now_ns - self._reported[first] < self._again_ns:
                return
            del self._reported[first]
