"""Tracks the operations and errors of an attempt, to decide when the task is suspended and what a retry repeats.

This module does no I/O. ``attempt`` reports what the function does, and carries out the decisions.
"""

from __future__ import annotations

from collections.abc import Collection, Coroutine, Iterable, Iterator
from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from gossamer.mesh.base import error_texts
from gossamer.mesh.base.retry_hints import rate_limit_s
from gossamer.mesh.extensions.agents.errors import RetryAfter
from gossamer.mesh.extensions.tasks.execution.position import Passable
from gossamer.mesh.extensions.tasks.journal import failures
from gossamer.mesh.extensions.tasks.journal.entries import (
    AttemptFailed,
    CallDigested,
    Ended,
    StepFailed,
)
from gossamer.mesh.extensions.tasks.journal.errors import Fatal
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.transport.backoff import pause_after
from gossamer.transport.errors import CallDropped

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.execution.call_order import CallOrder
    from gossamer.mesh.extensions.tasks.execution.scheduler import Scope

NAMES_BYTES_MAX = 40 << 10  # size of one list in an entry
STEP_CHARS_MAX = 200  # length of the name of the step that failed an attempt
NAME_OVERHEAD_BYTES = 5  # the longest header of a string in MessagePack
RETRY_S = 1.0  # the pause before the second attempt, doubled for each further one
RETRY_MAX_S = 300.0
FATAL = (Fatal, CallDropped)  # errors after which no further try follows

type Interruption = Literal["canceled", "timeout", "moved", "fenced"]
"""Why the engine ends an attempt. After the first two, steps in ``finally`` blocks may still run."""

type ErrorKind = Literal["step", "question", "cancel"]
"""What has raised in the function: a failed step or child, a question that timed out, or a cancelled call."""


@dataclass(slots=True, eq=False)
class Operation:
    """One call of the context, while it is under way. ``parent`` is the step that made the call."""

    name: str
    parent: Operation | None
    is_cleanup: bool = False
    handles_error: bool = False  # it was called while an exception was being handled
    is_step: bool = False  # it is a step or a ``once``
    is_once: bool = False  # its function is running, and must not be cut short
    has_run_once: bool = False  # it is a ``once`` whose function this attempt has called
    is_trying: bool = False  # it is a step or a ``once``, and a try of its function is under way
    is_overdue: bool = False  # its timeout is over, and waits for a ``once`` below it
    is_open: bool = False
    was_paused: bool = False  # the engine has held it back, for a pause or a move
    is_held_back: bool = False  # it waits for the function to repeat a call or a cancel
    is_cut_short: bool = False  # its last try was cancelled or took too long, but a thread of it may still run
    is_abandoned: bool = False  # the try that called it has failed
    order: CallOrder | None = None  # of the function that has called it
    inner_order: CallOrder | None = None  # of the calls of its current try
    call: CallDigested | None = None  # its arguments, if a replay compares them
    passable_as: Passable | None = None  # see ``position``
    result_type: Any = Any  # of a step
    is_fast_forward: bool = False  # it is performed although the task is canceled
    awaits_branches: bool = False  # it waits for other branches to repeat their recorded calls
    scope: Scope | None = None  # of its current try
    try_began: float = 0.0
    valid_try: object = None  # its current try as in ``CURRENT_TRY``, unless that has failed
    try_position: int = 0  # see ``StepTry``
    number: int = 0  # operations are numbered from 1 as they begin
    waits: int = 0  # above 0 while it waits for something other than its own function
    children: int = 0  # its own calls that are open
    last_call: int = 0  # the number of the last operation that it called itself
    names: list[str] = field(default_factory=list)  # of the operations below it, in its current try
    sleeps: set[str] = field(default_factory=set)  # and the sleeps without a name
    to_await: list[Coroutine[Any, Any, Any]] = field(default_factory=list)  # the calls that its thread has made

    def is_below(self, step: Operation) -> bool:
        """Return whether ``step`` has called it, at any depth."""
        return step in with_callers(self.parent)

    @property
    def is_in_once(self) -> bool:
        """Whether it is a running ``once``, or was called by one."""
        return self.is_once or self.is_called_by_once

    @property
    def is_called_by_once(self) -> bool:
        return self.parent is not None and self.parent.is_in_once

    @property
    def is_in_ended_try(self) -> bool:
        """Whether a step has called it that was cut short, and no running ``once`` in between needs it."""
        parent = self.parent
        return parent is not None and (parent.is_cut_short or (not parent.is_once and parent.is_in_ended_try))

    @property
    def is_in_overdue(self) -> bool:
        """Whether an overdue step has called it, and no running ``once`` in between needs it."""
        parent = self.parent
        return parent is not None and (parent.is_overdue or (not parent.is_once and parent.is_in_overdue))


def with_callers(operation: Operation | None) -> Iterator[Operation]:
    """Yield ``operation`` and the steps around it, the innermost first. None stands for the task's function."""
    while operation is not None:
        yield operation
        operation = operation.parent


class Activity:
    """Counts the open operations. The task is suspended while some wait and none computes.

    A step that has called the context counts as what that call does. Code outside of steps cannot be seen, so it
    counts only while no operation waits.
    """

    def __init__(self) -> None:
        self.computing = 0
        self.waiting = 0

    @property
    def is_suspended(self) -> bool:
        return self.waiting > 0 and not self.computing

    def _count(self, operation: Operation | None, sign: int) -> None:
        if operation is not None and operation.is_open:
            if operation.waits:
                self.waiting += sign
            elif not operation.children:
                self.computing += sign

    def change(self, operation: Operation, *, is_open: bool | None = None, waits: int = 0) -> None:
        """Note that ``operation`` opens or closes, or that it begins (``waits=1``) or ceases (-1) to wait."""
        parent = operation.parent
        self._count(operation, -1)
        self._count(parent, -1)
        operation.waits += waits
        if is_open is not None:
            operation.is_open = is_open
            if parent is not None:
                parent.children += 1 if is_open else -1
        self._count(parent, 1)
        self._count(operation, 1)


class Raised(NamedTuple):
    """An error that an operation has raised in the function."""

    operation: str
    error: BaseException
    kind: ErrorKind
    shown_name: str  # for the error of the task
    caller: Operation | None  # the step in which it was raised
    number: int  # of the operation
    newest_number: int  # of the newest operation at that time
    deliveries: int  # the length of ``Errors._delivered`` at that time


class Delivered(NamedTuple):
    """An outcome that the function of ``caller`` has seen. ``number`` is that of its operation."""

    number: int
    caller: Operation | None


class Errors:
    """What operations have raised in one attempt, so that its end can be traced to them.

    A failure or a cancel stays in the journal if the function may have acted on it: with another outcome, a replay
    would take the other path as well. It is unused if nothing recorded follows from it, and can then be cleared.
    """

    def __init__(self, status: Status) -> None:
        # A replay that fails early does not see what has followed from an error. These positions are before that.
        is_open = (
            status.operations.frontier
            and status.operations.frontier not in status.outcomes
            and status.operations.frontier not in status.operations.cancelled
        )
        positions = (outcome.position for outcome in status.outcomes.values())
        self._followed_before = status.count + 1 if is_open else max(positions, default=0)
        self.unseen: dict[str, None] = {}  # steps and waits for children whose failure is recorded, and not raised yet
        self.unused_cancels: set[str] = set()  # recorded in this attempt, and no new work has begun since
        self._newest_number = 0
        self._last_call = 0  # like ``Operation.last_call``, for the function of the task
        self._raised: list[Raised] = []
        self._delivered: list[Delivered] = []  # only for operations that were open when an error was raised

    def begin(self, operation: Operation) -> None:
        """Give ``operation`` its number."""
        self._newest_number += 1
        operation.number = self._newest_number
        if operation.parent is None:
            self._last_call = operation.number
        else:
            operation.parent.last_call = operation.number

    def add(self, operation: Operation, error: BaseException, kind: ErrorKind, name: str = "") -> None:
        """Note that ``operation`` raises ``error`` in the function. ``name`` replaces its own name in messages."""
        self.unseen.pop(operation.name, None)
        raised = Raised(
            operation=operation.name,
            error=error,
            kind=kind,
            shown_name=name or operation.name,
            caller=operation.parent,
            number=operation.number,
            newest_number=self._newest_number,
            deliveries=len(self._delivered),
        )
        self._raised.append(raised)

    def saw(self, operation: Operation) -> None:
        """Note that the function gets the outcome of ``operation``."""
        if self._raised and operation.number <= self._raised[-1].newest_number:
            self._delivered.append(Delivered(operation.number, operation.parent))

    def _is_unused(self, raised: Raised, chain: Collection[int], failed: Operation | None = None) -> bool:
        """Return whether nothing that is recorded follows from ``raised``.

        ``chain`` is the ``_chain_ids`` of the error that has ended the attempt, or the try of the step ``failed``.
        """
        if not self._is_last(raised, failed):
            return False
        return raised.kind != "cancel" or not self._may_be_followed(raised, chain, failed)

    def _is_last(self, raised: Raised, failed: Operation | None = None) -> bool:
        """Return whether no code that could see this error has begun anything since."""
        if raised.kind == "cancel" and raised.operation in self.unused_cancels:
            return True
        # Only its callers count. Steps that run beside them cannot see the error.
        for caller in with_callers(raised.caller):
            if caller.last_call > raised.newest_number:
                return False
            if caller is failed:
                # The step is tried again, so the code around it does not see the error either.
                return True
        return self._last_call <= raised.newest_number

    def _may_be_followed(self, cancel: Raised, chain: Collection[int], failed: Operation | None) -> bool:
        """Return whether a later call, which was open when this cancel arrived, has had an outcome since.

        ``Task.cancel`` takes some turns of the loop to arrive, so the function may have made that call after it.
        """
        # A cancel is in the chain of the function's error only if the function waited for it to arrive.
        if id(cancel.error) in chain:
            return False
        caller = cancel.caller
        callers = {caller}
        while caller is not failed and caller is not None:
            caller = caller.parent
            callers.add(caller)
        return any(
            cancel.number < delivered.number <= cancel.newest_number and delivered.caller in callers
            for delivered in self._delivered[cancel.deliveries :]
        )

    def causes(self, error: BaseException, among: Collection[str]) -> tuple[str, ...]:
        """Return the operations in ``among`` whose errors led to ``error``."""
        chain = _chain_ids(error)
        names = set(among)
        return bounded_names(
            raised.operation for raised in self._raised if raised.operation in names and id(raised.error) in chain
        )

    def first_cause(self, error: BaseException) -> int:
        """Return the number of the first operation whose error led to ``error``, or 0."""
        chain = _chain_ids(error)
        return min((raised.number for raised in self._raised if id(raised.error) in chain), default=0)

    def is_own_timeout(self, error: BaseException) -> bool:
        """Return whether a timeout has led to ``error``, and no operation has."""
        chain = _chain_ids(error)
        is_timeout = any(isinstance(link, TimeoutError) for link in failures.chain(error))
        return is_timeout and not any(id(raised.error) in chain for raised in self._raised)

    def last_cancels(self, step: Operation, error: BaseException) -> list[str]:
        """Return the operations below ``step`` whose cancel is unused, after its try has ended with ``error``."""
        chain = _chain_ids(error)
        names = {*step.names, *step.sleeps}
        cancels = [raised for raised in self._raised if raised.kind == "cancel" and raised.operation in names]
        unused = [cancel.operation for cancel in cancels if self._is_unused(cancel, chain, step)]
        return list(dict.fromkeys(unused))

    def judge(
        self, error: BaseException, status: Status, *, retries: int, now_ms: int, rng: Random, trace: str = ""
    ) -> AttemptFailed | Ended:
        """Return the entry for an attempt whose function raised ``error``, with the traceback ``trace``.

        The entry names the outcomes to clear: for the next attempt, or for a retry by a person if the task ends.
        """
        chain = _chain_ids(error)
        causes = self._involved_in(error, chain)
        text = failures.describe(error).text
        origin = next((cause for cause in causes if cause.kind != "cancel"), None)
        step = ""
        if origin is not None:
            step = origin.shown_name[:STEP_CHARS_MAX]
            outcome = status.outcomes.get(origin.operation)
            if origin.error is error and outcome is not None and isinstance(outcome.entry, StepFailed):
                # An error that was rebuilt on replay lacks the frames of the step.
                trace = outcome.entry.traceback or trace

        # A step or a child has had its own retries. Further attempts would multiply them.
        step_errors = {id(cause.error) for cause in causes if cause.kind == "step"}
        parts = (error, *error_texts.leaves(error))
        is_final = any(isinstance(part, FATAL) or id(part) in step_errors for part in parts)
        if is_final or status.tries >= retries:
            # Failures in other branches are cleared too, or each of them would need a retry of its own.
            beside = [raised for raised in self._raised if raised.kind == "step" and self._is_last(raised)]
            cleared = [raised.operation for raised in causes + beside]
            cleared.extend(self.unseen)
            return Ended("failed", now_ms, error=text, clears=bounded_names(cleared), step=step, traceback=trace)

        requested_s = requested_pause_s(error)
        pause_s = pause_after(status.tries + 1, RETRY_S, RETRY_MAX_S, rng) if requested_s is None else requested_s
        next_ms = now_ms + int(pause_s * 1000)
        # The timeout of a question stays. Otherwise each attempt would ask again, and accept a late answer.
        cleared = [cause.operation for cause in causes if cause.kind != "question" and self._is_unused(cause, chain)]
        cleared = [operation for operation in cleared if not self._was_followed(operation, status)]
        return AttemptFailed(text, now_ms, next_ms, bounded_names(cleared), step, trace, requested_s is not None)

    def _was_followed(self, operation: str, status: Status) -> bool:
        """Return whether an earlier run has recorded further calls behind the failure or cancel of ``operation``."""
        outcome = status.outcomes.get(operation)
        position = status.operations.cancel_positions.get(operation) or (outcome and outcome.position)
        return position is not None and position < self._followed_before

    def _involved_in(self, error: BaseException, chain: Collection[int]) -> list[Raised]:
        """Return the errors that led to ``error``, and the cancels that came with them, in their order."""
        is_timeout_or_group = any(isinstance(link, TimeoutError | BaseExceptionGroup) for link in failures.chain(error))
        involved = []
        has_cause = False
        for raised in self._raised:
            if id(raised.error) in chain:
                has_cause = True
                involved.append(raised)
            # A timeout or a failing group cancels other branches, and those cancels are not in the chain. If they
            # stayed on record, the next run would wait for them instead of running those calls.
            elif raised.kind == "cancel" and (has_cause or (is_timeout_or_group and self._is_unused(raised, chain))):
                involved.append(raised)
        return involved


def requested_pause_s(error: BaseException) -> float | None:
    """Return the pause of a ``RetryAfter`` or of rate-limited providers, or the longest in a group of errors.

    A pause of zero, or until a time that has passed, counts as none. It would switch the backoff off.
    """
    parts = error_texts.leaves(error)
    pauses = (part.seconds if isinstance(part, RetryAfter) else rate_limit_s(part) for part in parts)
    return max((pause_s for pause_s in pauses if pause_s), default=None)


def _chain_ids(error: BaseException) -> set[int]:
    """Return the ids of ``error`` and of all that led to it. The errors themselves may be unhashable, or equal."""
    return {id(link) for link in failures.chain(error)}


def bounded_names(operations: Iterable[str]) -> tuple[str, ...]:
    """Return the first of ``operations``, as many as fit into an entry."""
    names = []
    size = 0
    for name in operations:
        size += len(name.encode()) + NAME_OVERHEAD_BYTES
        if size > NAMES_BYTES_MAX:
            break
        names.append(name)
    return tuple(names)
