"""The state of a running attempt: its phase, its function's calls, what it has recorded, and how it has ended.

None of these parts waits, or interrupts the function. ``attempt`` does both.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto

from gossamer.mesh.extensions.agents.fingerprints import Fingerprint
from gossamer.mesh.extensions.tasks.execution.call_order import CallOrder, Sequencer, Ticket
from gossamer.mesh.extensions.tasks.execution.forgotten import ForgottenCalls
from gossamer.mesh.extensions.tasks.execution.name_reuse import NameReuse
from gossamer.mesh.extensions.tasks.execution.names import OperationNames
from gossamer.mesh.extensions.tasks.execution.ownership import Ownership
from gossamer.mesh.extensions.tasks.execution.position import ReplayPosition
from gossamer.mesh.extensions.tasks.execution.replay import Errors, Operation
from gossamer.mesh.extensions.tasks.execution.replay_check import ReplayCheck
from gossamer.mesh.extensions.tasks.execution.scheduler import Scope
from gossamer.mesh.extensions.tasks.journal.entries import BackingOff, Busy, StateChanged
from gossamer.mesh.extensions.tasks.journal.errors import TookTooLong
from gossamer.mesh.extensions.tasks.journal.status import Outcome, Status


class Phase(Enum):
    """What the function of an attempt may still do. An attempt moves down this list, and may skip phases.

    There is one step back: a forced cancel also cuts short the ``UNWINDING`` after a timeout. An ordinary replay is no
    phase, since the function cannot distinguish a recorded outcome from a new one.
    """

    RUNNING = auto()
    """The function may begin new work."""

    REPLAYING = auto()
    """The task is canceled or overdue, so the function begins no new work. It is not interrupted yet, since it would
    miss the ``finally`` blocks that it has not reached again, or the result of a running ``once``."""

    CLEANING_UP = auto()
    """The function is interrupted, and the task ends. Its ``finally`` and ``except`` blocks may still run steps."""

    SKIPPING_CLEANUP = auto()
    """The cancel is forced. The function is interrupted, also amid its clean-up, and its calls are refused."""

    UNWINDING = auto()
    """The function is interrupted, and another attempt or owner continues the task. Its calls are refused, since a
    clean-up would undo work that the next replay considers done."""

    CLOSED = auto()
    """The function has ended, or its time after an interruption is over. Only a running ``once`` continues."""


class AttemptCalls:
    """The calls of the context that one run of a function makes, and the order of their outcomes.

    ``scope`` observes that function, and ``code`` is its fingerprint.
    """

    def __init__(self, own: Ownership, scope: Scope, code: Fingerprint) -> None:
        status = own.journal.status
        self._journal = own.journal
        self._scheduler = scope.scheduler
        self.names = OperationNames()
        self.reuse = NameReuse(self.names)
        self.errors = Errors(status)
        self.forgotten = ForgottenCalls()
        self.receivers: dict[str, str] = {}  # the open calls of ``receive`` in their order, each with its signal
        self.cancel_write: asyncio.Future[int] | None = None  # the write of the last ``Cancelled``

        # How they compare with the recorded calls.
        known_code = status.call_records.identify(*code)
        self.replay_check = ReplayCheck(own.journal, known_code)
        self.position = ReplayPosition(status, known_code)
        self.is_replaying = bool(status.outcomes) or status.checkpoint.stored is not None  # until new work begins

        # The order of their outcomes.
        self.order = CallOrder(own.journal, own.add, scope)  # of the calls outside of steps
        self.tickets: dict[Operation, Ticket] = {}  # for the outcomes that wait in a sequencer
        self._sequencer = self._new_sequencer()
        self._inner_sequencer: Sequencer | None = None  # for operations inside steps

    def _new_sequencer(self) -> Sequencer:
        return Sequencer(self._scheduler, (outcome.position for outcome in self._journal.status.outcomes.values()))

    def sequencer_of(self, operation: Operation) -> Sequencer:
        if operation.parent is None:
            return self._sequencer
        if self._inner_sequencer is None:
            self._inner_sequencer = self._new_sequencer()
        return self._inner_sequencer

    def join_sequencer(self, operation: Operation, outcome: Outcome) -> None:
        self.tickets[operation] = self.sequencer_of(operation).join(outcome.position)

    def leave_sequencer(self, operation: Operation) -> None:
        ticket = self.tickets.pop(operation, None)
        if ticket is not None:
            self.sequencer_of(operation).leave(ticket)


class StateRecorder:
    """Writes whether the task computes, backs off or is paused, and remembers what it has written last."""

    def __init__(self, own: Ownership) -> None:
        self._own = own
        self._journal = own.journal
        self.backoffs = 0  # steps that pause before their next try, or as a ``once`` until there is a majority
        self.decisions = 0  # open writes that only a majority can finish
        self.is_busy = False
        self.is_backing_off = False
        self._is_paused = False

    def record(self, *, is_suspended: bool, is_interrupted: bool) -> None:
        """Write what has changed."""
        status = self._journal.status
        # If this node dies, these two entries show whether the task was computing, and so may have been the cause.
        is_busy = bool(status.owner.waits) and not is_suspended
        if is_busy != self.is_busy:
            self.is_busy = is_busy
            self._own.add(Busy(is_busy))
        # The majority can also be lost after a ``once`` has checked for it.
        awaits_majority = self.decisions > 0 and self._journal.lacks_majority()
        is_backing_off = (self.backoffs > 0 or awaits_majority) and is_suspended
        if is_backing_off != self.is_backing_off:
            self.is_backing_off = is_backing_off
            self._own.add(BackingOff(is_backing_off))
        if status.request.do == "pause" and is_suspended and not self._is_paused and not is_interrupted:
            self._is_paused = True
            self._own.add(StateChanged("paused", status.request.by))
        self.unpause()

    def unpause(self) -> None:
        if self._is_paused and self._journal.status.request.do == "resume":
            self._is_paused = False
            self._own.add(StateChanged(self._journal.status.waiting_state, self._journal.status.request.by))


class AttemptEnd:
    """How an attempt has ended. ``run`` judges by this what becomes of the task."""

    def __init__(self, status: Status) -> None:
        self.error: Exception | None = None  # what the function raised
        self.too_long: TookTooLong | None = None
        self.running_step = ""  # the step that ran when it took too long
        self.unfit = ""  # why the code here cannot continue the task
        self.cleanups: list[str] = []  # the operations that its clean-up has begun
        self.handlers: dict[str, int] = {}  # the calls that handle an error or a timeout, with their numbers
        self.last_ordinary_call = 0  # the number of the last other call of the function itself, outside of branches
        self.interrupted: list[str] = []  # the calls in which a cancel has arrived
        self.left_out: list[str] = []  # steps that were refused after a cancel
        self.cut_short = ""  # the last call of the clean-up that the function has cancelled
        self.is_out_of_time = False  # the function did not end in its time after an interruption
        # Each ``once`` that has begun and has no outcome.
        self.unsure = set() if status.is_bare else status.onces.begun - status.outcomes.keys()
        overdue = status.retry.overdue
        if overdue is not None:
            self.too_long = TookTooLong(overdue.error)
            self.running_step = overdue.step


@dataclass(frozen=True, slots=True)
class Finally[T]:
    """A context manager that returns ``value``, and calls ``end`` on exit.

    ``contextmanager`` cannot be used: it assigns to an error that passes through, which fails if that error is frozen.
    """

    value: T
    end: Callable[[], None]

    def __enter__(self) -> T:
        return self.value

    def __exit__(self, *_: object) -> None:
        self.end()
