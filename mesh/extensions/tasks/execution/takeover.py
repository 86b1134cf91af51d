"""Delays the takeover of a task if its owner may only be blocked, or if the task may be crashing its owners.

The new node waits before it records its start. So the former owner is not fenced yet, and a crash of the new node does
not count against the task.
"""

from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.tasks.execution.ownership import Ownership
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.mesh.extensions.tasks.scheduling.decisions import DEATHS_MAX
from gossamer.transport.base import Timer
from gossamer.transport.identity import NodeId

BLOCKED_OWNER_S = 45.0  # outlasts a blocking request with the usual timeout of 30 s
TURN_S = 300.0  # the longest that one suspect without progress keeps the others waiting; a guess
TURN_POLL_S = 0.05


def may_be_blocked(status: Status, cause: str) -> bool:
    """Return whether the owner is silent, and a takeover would do harm if a step only blocks its event loop.

    A running ``once`` would lose its result. A step that has stalled one owner would stall each node in turn.
    """
    if cause != "timeout" or status.left or status.retry.is_pending or status.request.do == "cancel":
        return False
    return status.has_running_once or (bool(status.owner.silent) and status.was_computing)


def grace_left_s(context: Context, owner: NodeId) -> float:
    """Return how much longer to wait for such an owner: 0 if it has returned, or is known to have ended."""
    peer = context.peers.get(owner)
    if peer is None or peer.state != "down" or peer.cause != "timeout" or context.members.is_retired(owner):
        return 0.0
    return max(0.0, round(peer.since + BLOCKED_OWNER_S - context.clock(), 3))


def is_suspect(status: Status, cause: str) -> bool:
    """Return whether the task fails if its next owner dies too."""
    if status.request.do == "cancel":
        return False
    is_new_loss = cause in ("closed", "lost", "timeout") and status.was_computing
    return status.owner.deaths + len(status.owner.silent) + is_new_loss >= DEATHS_MAX - 1


class Quarantine:
    """Runs the tasks that are suspected of crashing nodes one at a time, each until it makes progress or waits.

    A task that kills its node moves on together with those that ran beside it. Otherwise all would fail with it.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._line: dict[Ownership, None] = {}  # the first one has its turn
        self._timer: Timer | None = None

    def join(self, own: Ownership) -> None:
        """Get in line, or stay there. ``own`` is notified when its turn comes."""
        is_first = not self._line
        self._line[own] = None
        if is_first:
            self._begin_turn()

    def has_turn(self, own: Ownership) -> bool:
        return next(iter(self._line), None) is own

    def leave(self, own: Ownership) -> None:
        had_turn = self.has_turn(own)
        self._line.pop(own, None)
        if had_turn:
            self._begin_turn()

    def _begin_turn(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._line:
            own = next(iter(self._line))
            own.notify()
            self._poll(own, TURN_S)

    def _poll(self, own: Ownership, left_s: float) -> None:
        journal = own.journal
        status = journal.status
        epoch, _ = status.epoch
        is_harmless = not (status.owner.deaths or status.owner.silent) or not status.was_computing
        # The next suspect may end the process at once, so the keepers must have the proof.
        is_cleared = own.epoch == epoch > 0 and is_harmless and not journal.backlog
        if is_cleared or left_s <= 0:
            self.leave(own)
        else:
            self._timer = self._context.call_later(TURN_POLL_S, lambda: self._poll(own, left_s - TURN_POLL_S))
