"""Decides where the function of a canceled task is interrupted, so that all of its clean-up runs.

A new owner of such a task first replays the function up to its last position, so that it is inside the same ``try``
blocks, and interrupts it there. The same holds for a task whose last attempt has timed out.

The call in which a cancel arrives may be in a ``finally`` block already, which the cancel would then end. That is
likely if the call handles an error, or follows a shielded ``once``: one that was running at the cancel and was allowed
to finish. So a second attempt is interrupted earlier: before that error, or in that ``once``. If its clean-up comes to
the same call, it continues from there.
"""

from collections.abc import Iterable

from gossamer.mesh.extensions.tasks.execution.position import ReplayPosition
from gossamer.mesh.extensions.tasks.execution.replay import Interruption, Operation
from gossamer.mesh.extensions.tasks.journal.operation_names import TIMER
from gossamer.mesh.extensions.tasks.journal.status import Status

CATCH_UP_S = 60.0  # a canceled task is replayed up to its last recorded operation, for at most this long,
REPLAY_S = 1.0  # and from there until it has called nothing for this long,
NEW_WORK_S = 0.1  # or for this long once a branch has come to new work


class CleanupReplay:
    """Tracks the replay of an attempt from the loop time ``now``. A second attempt is given the ``first``."""

    def __init__(self, status: Status, now: float, first: CleanupReplay | None) -> None:
        is_overdue = status.retry.overdue is not None
        # From this loop time on, the attempt only replays and cleans up.
        self.since = now if is_overdue or status.request.do == "cancel" else None
        self.interruption: Interruption = "timeout" if is_overdue else "canceled"  # which ends the replay
        # The last recorded operation, or "" once the function has called it again.
        self.unreached = "" if status.is_bare else status.operations.frontier
        self.is_at_new_work = False  # a branch has come to new work

        # An earlier owner has interrupted the function, so it is too late for a result.
        self._was_interrupted = status.is_over or (not status.is_bare and bool(status.commands.cleanup_calls))

        # What a second attempt needs to know of this one.
        self.shielded = ""  # a ``once`` whose result the function has got after a cancel
        self.interrupted_handler = False  # one of ``_interrupted_calls`` was handling an error
        self._interrupted_calls: set[str] = set()  # those that the cancel has hit, perhaps in a ``finally`` block
        self._before_error = ""  # the last call that was not handling an error

        # What this attempt knows of the first.
        self._is_second = first is not None
        self.awaited_calls = set() if first is None else set(first._interrupted_calls)  # one begins the clean-up
        self._stop_at = first._before_error if first is not None and first.interrupted_handler else ""

    def on_call(self, operation: Operation, *, is_interrupted: bool) -> None:
        """Note that the function begins ``operation``."""
        name = operation.name
        if name == self.unreached:
            self.unreached = ""
        if not name or operation.parent is not None:
            return
        if self.shielded and not operation.is_cleanup and not name.startswith(TIMER):
            self._interrupted_calls.add(name)
        if not is_interrupted and not operation.handles_error:
            self._before_error = name

    def on_cancel(self, open_calls: Iterable[Operation]) -> None:
        """Note that the cancel arrives in these calls."""
        for operation in open_calls:
            if operation.handles_error and operation.parent is None and operation.name:
                self._interrupted_calls.add(operation.name)
                self.interrupted_handler = True

    @property
    def deadline(self) -> float:
        """The loop time after which the replay no longer tries to catch up."""
        assert self.since is not None
        return self.since + CATCH_UP_S

    def patience_s(self, open_calls: Iterable[Operation], now: float) -> float:
        """Return how long to wait for the next call of the function before it is interrupted."""
        if self.is_at_new_work:
            return NEW_WORK_S
        if self.unreached or any(operation.is_fast_forward for operation in open_calls):
            return self.deadline - now
        return REPLAY_S

    def withholds(self, operation: Operation, status: Status, position: ReplayPosition) -> bool:
        """Return whether a canceled task must stop before this outcome, which the function never saw.

        With the outcome it could leave a ``try``, and the cancel would then end its ``finally`` block.
        """
        name = operation.name
        if name not in status.outcomes:
            return False
        if not status.is_withheld(name):
            return name == self._stop_at
        is_shielded = operation.is_in_once or (status.is_shielded(name) and not self._is_second)
        return not (is_shielded or operation.is_fast_forward or position.leads_past(name))

    def admit(self, name: str, status: Status) -> bool:
        """Note a call of the interrupted function, and return whether the clean-up may make it."""
        if name in self.awaited_calls:
            self.awaited_calls.clear()
        # Before that call, a second attempt is in handlers that do not apply, since the cancel has come later.
        is_early = self.awaited_calls and name and name not in status.outcomes
        return not is_early

    def needs_second(self, why: Interruption | None, status: Status) -> bool:
        """Whether a clean-up may have been missed: by entering ``finally``, or by returning before an interruption."""
        if self._is_second or status.request.is_forced:
            return False
        if why is None:
            return bool(self.shielded) and self._was_interrupted and not status.has_undos
        return why == "canceled" and bool(self._interrupted_calls)
