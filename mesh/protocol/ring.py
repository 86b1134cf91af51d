"""Finds the members that failed together with all their neighbours, and the survivors that lost all of theirs.

Only neighbours watch a member, so after a mass failure some would count as alive for ever. Then each node dials the
members that follow it in the order of keys, up to the first that it has a link to (Chord's successor list, Stoica et
al. 2001). Those that it does not reach are suspected. So every member is checked, and the survivors form one ring.
"""

from collections import deque
from collections.abc import Container, Iterable
from heapq import nsmallest
from itertools import takewhile

from gossamer.transport.base import MILLISECOND, SECOND
from gossamer.transport.identity import NodeId

WINDOW_NS = 10 * SECOND  # failures within this time count together, and the check lasts as long after the last
# In a mass failure at least this many members go down. In addition, either they are a twentieth of the remaining mesh,
# or this many of this node's own links and dials have failed.
FAILURES_LEAST = 3
FAILURES_MAX = 256  # the number of failures whose times are remembered
DIAL_NS = 700 * MILLISECOND  # the timeout of a dial; a member that is merely slower can refute the suspicion
DIALS_MAX = 10  # the most successors that are dialled in one turn


class RingCheck:
    """Detects a mass failure, and then chooses the successors that this node dials."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._downs = deque[int](maxlen=FAILURES_MAX)  # the times at which members went down
        self._losses = deque[int](maxlen=FAILURES_MAX)  # the times at which this node's own links and dials failed
        self._until: int | None = None  # when the running check ends
        self._failed: set[NodeId] = set()  # the members that this check did not reach
        self._unreachable: list[NodeId] = []  # those of them that membership has yet to suspect
        self.health = 0  # as in ``Prober``: a node that is slow itself waits longer
        self.dialled: dict[NodeId, int] = {}  # the members that are being checked, and since when

    def on_link_lost(self, now: int) -> None:
        self._losses.append(now)

    def on_down(self, size: int, now: int) -> None:
        """Count a member that went down, after which ``size`` are left. A mass failure starts or extends the check."""
        self._downs.append(now)
        downs = _recent(self._downs, now)
        if downs >= FAILURES_LEAST and (20 * downs >= size or _recent(self._losses, now) >= FAILURES_LEAST):
            self._until = now + WINDOW_NS

    def turn(self, alive: Iterable[NodeId], links: Container[NodeId], now: int) -> tuple[list[NodeId], list[NodeId]]:
        """Advance the check. Return the members whose dial has timed out, and those to dial next."""
        if self._until is None:
            return [], []
        waiting = {node: since for node, since in self.dialled.items() if node not in links}
        failed = [node for node, since in waiting.items() if now - since >= DIAL_NS * (1 + self.health)]
        self.dialled = {node: since for node, since in waiting.items() if node not in failed}
        self._failed.update(failed)
        self._unreachable += failed
        self._losses.extend([now] * len(failed))
        if now >= self._until:
            self._until = None
            self._failed = set()
            self.dialled = {}
            return failed, []
        count = min(DIALS_MAX, 1 + _recent(self._losses, now) ** 2 // 2)  # the more have failed, the further it looks
        untried = (node for node in alive if node not in self._failed)
        successors = nsmallest(count, untried, key=lambda node: (node < self._me, node))
        fresh = [node for node in takewhile(lambda node: node not in links, successors) if node not in self.dialled]
        self.dialled |= dict.fromkeys(fresh, now)
        return failed, fresh

    def take_unreachable(self) -> list[NodeId]:
        """Return the members to suspect, each only once."""
        found = self._unreachable
        self._unreachable = []
        return found


def _recent(times: deque[int], now: int) -> int:
    """Drop the times before the window, and count the others."""
    while times and now - times[0] > WINDOW_NS:
        times.popleft()
    return len(times)
