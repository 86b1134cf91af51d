"""Knows whether another member has this node's latest writes, so that ``client.sync_status()`` need not ask.

Members report only on request. So for the spaces that clients use, this requests a report shortly after writes, and
when a member connects. A member answers once it has the writes on disk, and an idle node sends nothing.
"""

from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.members.confirm import Confirmations
from gossamer.mesh.state.replica.model.log import Log
from gossamer.mesh.state.replica.replica import Replica
from gossamer.transport.base import SECOND, Timer

DELAY_NS = SECOND // 2  # the writes of this time share one request


class PendingWrites:
    def __init__(self, services: Services, confirmations: Confirmations) -> None:
        self._services = services
        self._confirmations = confirmations
        self._followed: dict[str, Replica] = {}  # by stream
        self._timer: Timer | None = None

    def follow(self, replica: Replica) -> None:
        """Keep the answer of ``exist`` current from now on."""
        if self._followed.get(replica.name) is not replica:
            self._followed[replica.name] = replica
            self.request_soon()

    def exist(self, replica: Replica) -> bool:
        """Whether this node has written what no other member has reported."""
        self.follow(replica)
        unreported = self._unreported(replica)
        if unreported:
            self.request_soon()  # a relay may have dropped the last request
        return bool(unreported)

    def _unreported(self, replica: Replica) -> list[Log]:
        own = self._services.identity.id
        logs = [log for log in replica.logs.values() if log.slot.origin.node == own and log.head.seq]
        return [log for log in logs if not self._confirmations.is_reported(log)]

    def on_durable(self, stream: str) -> None:
        if stream in self._followed:
            self.request_soon()

    def request_soon(self) -> None:
        if self._followed and self._timer is None:
            env = self._services.env
            self._timer = env.call_at(env.mono() + DELAY_NS, self._request)

    def _request(self) -> None:
        self._timer = None
        for replica in self._followed.values():
            for log in self._unreported(replica):
                self._confirmations.request_reports(log)

    def end(self, stream: str) -> None:
        self._followed.pop(stream, None)

    def close(self) -> None:
        self._followed.clear()
        if self._timer is not None:
            self._timer.cancel()
