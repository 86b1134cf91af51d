"""Logs failed disk writes, and gossips the status "full", so that other members place their data elsewhere."""

import logging

from gossamer.mesh.protocol.effects import Announce
from gossamer.mesh.state.base.services import Services
from gossamer.transport.base import SECOND, Timer

PERIOD_NS = 5 * SECOND  # guess: a shorter fault is not worth moving spaces, and each change goes to all members

log = logging.getLogger("gossamer.node")


class DiskStatus:
    """Checks the journal every ``PERIOD_NS`` after a failed commit, until a whole period has passed without a fault.

    The node announces "full" if the fault still exists at a check, or has recurred since the last one. One successful
    commit does not end that status, because an almost full disk may store a small commit and fail the next.
    """

    def __init__(self, services: Services) -> None:
        self._services = services
        self._timer: Timer | None = None
        self._has_recurred = False  # another commit has failed in the present period
        self._is_announced = False

    def on_fault(self) -> None:
        if self._timer is not None:
            self._has_recurred = True
        else:
            log.warning("this node is read-only because writing to disk failed: %s", self._services.journal.fault)
            self._check_later()

    def _check_later(self) -> None:
        if not self._services.journal.is_closed:
            self._timer = self._services.env.call_at(self._services.env.mono() + PERIOD_NS, self._check)

    def _check(self) -> None:
        services = self._services
        is_full = self._has_recurred or services.journal.fault is not None
        self._timer = None
        self._has_recurred = False
        me = services.network.table.get(services.identity.id)
        if (is_full or self._is_announced) and me is not None and me.record.status != "stopping":
            self._is_announced = is_full
            services.feed(Announce("full" if is_full else ""))
        if is_full:
            self._check_later()
        else:
            log.warning("writing to disk works again, and this node accepts writes")

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
