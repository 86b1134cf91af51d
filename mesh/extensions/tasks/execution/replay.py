"""The decisions of one attempt: how operations are named, when the task is suspended, and what its end means.

The shell in ``attempt`` reports what the function does, and carries out what follows.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Collection, Coroutine, Iterable
from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypeAlias

from mesh.base import error_texts
from mesh.extensions.tasks.execution.detour import Passable
from mesh.extensions.tasks.execution.sample_sites import RecordedSamples, SampleSite
from mesh.extensions.tasks.execution.signal_names import SignalNames
from mesh.extensions.tasks.journal import failures
from mesh.extensions.tasks.journal.entries import (
    NAMED,
    TIMER,
    AttemptFailed,
    CallDigested,
    Ended,
    Sampled,
    StepFailed,
    TimerStarted,
)
from mesh.extensions.tasks.journal.errors import Fatal, NameInUse
from mesh.extensions.tasks.journal.status import Status
from mesh.transport.backoff import pause_after
from mesh.transport.errors import CallDropped

if TYPE_CHECKING:
    from mesh.extensions.tasks.execution.call_order import CallOrder
    from mesh.extensions.tasks.execution.scheduler import Scope

NAME_BYTES_MAX = 32 << 10  # a question is its own name
NAMES_BYTES_MAX = 40 << 10  # of one list in an entry
STEP_CHARS_MAX = 200  # of the name of the step that failed an attempt
JITTER_MAX = 3.0  # durations that differ by less than this factor are similar
NAME_OVERHEAD_BYTES = 5  # the longest header of a string in MessagePack
RETRY_S = 1.0  # the pause before the second attempt, doubled for each further one
RETRY_MAX_S = 300.0
FATAL = (Fatal, CallDropped)  # errors after which no further try follows
POLL_S = 1.0  # how often a replay checks whether a recorded call can still come
POLL_MAX_S = 60.0  # the same in a long wait
IDLE_POLLS = 5  # it gives up after this many in a row have found nothing to wait for
JOIN = f"{TIMER}child/"  # the prefix of a wait for a child
SAMPLE = f"{TIMER}sample/"  # the prefix of a time or an id that the next checkpoint ends
LASTING_SAMPLE = f"{TIMER}{NAMED}{SAMPLE}"  # of one that outlasts checkpoints

Interruption: TypeAlias = Literal["canceled", "timeout", "moved", "fenced"]
"""Why the engine ends an attempt. After the first two, steps in ``finally`` blocks may still run."""

ErrorKind: TypeAlias = Literal["step", "question", "cancel"]
"""What has raised in the function: a failed step or child, a question that timed out, or a cancelled call."""


@dataclass(slots=True, eq=False)
class Operation:
    """One call of the context, while it is under way. ``parent`` is the step that made the call."""

    name: str
    parent: Operation | None
    is_cleanup: bool = False
    handles_error: bool = False  # it was called while an exception was being handled
    is_once: bool = False  # its function is running, and must not be cut short
    has_run_once: bool = False  # it is a ``once`` whose function this attempt has called
    is_overdue: bool = False  # its timeout is over, and waits for a ``once`` below it
    is_open: bool = False
    was_paused: bool = False  # the engine has held it back, for a pause or a move
    is_held_back: bool = False  # it waits for the function to repeat a call or a cancel
    is_cut_short: bool = False  # its last try was cancelled or took too long, but a thread of it may still run
    is_abandoned: bool = False  # the try that called it has failed
    order: CallOrder | None = None  # of the function that has called it
    inner_order: CallOrder | None = None  # of the calls of its current try
    call: CallDigested | None = None  # its arguments, if a replay compares them
    passable_as: Passable | None = None  # see ``detour``
    result_type: Any = Any  # of a step
    is_detour: bool = False  # it is performed although the task is canceled
    awaits_branches: bool = False  # see ``new_calls``
    scope: Scope | None = None  # of its current try
    try_began: float = 0.0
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
        return self.parent is not None and (self.parent is step or self.parent.is_below(step))

    @property
    def is_in_once(self) -> bool:
        """Whether it is a running ``once``, or was called by one."""
        return self.is_once or (self.parent is not None and self.parent.is_in_once)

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


class ReplayDeadline:
    """Decides how long a replay waits, from the time ``began``, for the function to repeat a call or a cancel.

    In the recorded run that came ``after_s`` after an outcome, and ``age_s`` after the function's start.
    """

    def __init__(self, began: float, after_s: float, age_s: float) -> None:
        self.began = began
        # No timer that led to the call can be longer than the function had run by then.
        self.ends = began + max(after_s, age_s) + IDLE_POLLS * POLL_S
        self.is_logged = False
        self._after_s = after_s
        # It counts polls and not seconds, since time also passes while the process is frozen.
        self._idle_polls = 0

    def poll(self, now: float, last_outcome_at: float, next_event: float) -> float | None:
        """Return the seconds until the next poll, or None to give up. The function continues at ``next_event``."""
        is_past_all_timers = now >= self.ends - IDLE_POLLS * POLL_S
        is_due = now >= last_outcome_at + self._after_s
        continues_in_time = next_event <= self.ends
        # Always waiting until ``ends`` would stall an old task for days after a deploy that removed the call.
        if is_past_all_timers or (is_due and not continues_in_time):
            self._idle_polls += 1
            return POLL_S if self._idle_polls < IDLE_POLLS else None
        self._idle_polls = 0
        waited_s = now - self.began
        return max(POLL_S, min(waited_s / 10, POLL_MAX_S, self.ends - now))


class SleepSite(NamedTuple):
    """Where a sleep without a name was called: in which step, and at which place in the code."""

    step: str
    place: str


class Names:
    """The names that one attempt has used. Operations are found by name, so each is used once.

    A *wait* is a sleep without a name, or a wait for a child. It is named by a prefix and a count.
    """

    def __init__(self) -> None:
        self._used: set[str] = set()
        self._failed: set[str] = set()  # used names that may be called again, as a new operation
        self._open_waits: set[str] = set()
        self.signals = SignalNames()

        # Since the last checkpoint.
        self.slept = 0  # the number of waits
        self.repeated: set[str] = set()  # sleeps of a failed try, which the next try sleeps again
        self._used_waits: set[str] = set()
        self._wait_counts: dict[str, int] = {}  # by prefix
        self._recorded_samples: dict[str, RecordedSamples] = {}  # by prefix; read anew when its count begins
        self._recorded_sleeps: dict[SleepSite, deque[TimerStarted]] | None = None  # built when it is first needed
        self._finished_sleeps: list[tuple[int, str]] | None = None  # the same; with the positions of their outcomes

    def __len__(self) -> int:
        return len(self._used)

    def use(self, name: str, parent: Operation | None, *, is_timer: bool = False) -> str:
        """Return the name under which a call of ``name`` is recorded.

        Raises ``TypeError`` or ``ValueError`` for an invalid name, and ``NameInUse`` for a second use.
        """
        if not isinstance(name, str):
            raise TypeError(f"the name of a step is a str, not {name!r:.80}")
        raw = name.encode(errors="replace")
        is_valid_text = raw.decode() == name
        if name.startswith(TIMER) or len(raw) > NAME_BYTES_MAX or not is_valid_text:
            raise ValueError(
                f"the name of a step, or a question without `name=`, is valid text of at most {NAME_BYTES_MAX} bytes, "
                f"not {name!r:.80}; pass long text as data"
            )
        first = TIMER + NAMED + name if is_timer else name
        operation = first
        number = 1
        # Under the old name, a function that retries a call itself would only get the recorded failure again.
        while operation in self._failed:
            number += 1
            operation = f"{first} ({number})"
        if operation in self._used:
            raise NameInUse(
                f"the step {name!r} was used already in this run: give each its own name, as in f'{name}-{{i}}'; "
                "a question and a child take `name=`"
            )
        self._take(operation, parent)
        return operation

    def _take(self, operation: str, parent: Operation | None) -> None:
        self._used.add(operation)
        while parent is not None:
            parent.names.append(operation)
            parent = parent.parent

    def replayed(self, step: Operation, inner: Iterable[str], status: Status) -> None:
        """Use the names ``inner``, which ``step`` called when it ran.

        A replay skips the step's function, but later calls have to be named or refused as in the first run.
        """
        for operation in inner:
            self._take(operation, step)
            # A ``once`` that failed may have had its effect, so it cannot be called again.
            if status.has_failed(operation) and operation not in status.begun:
                self._failed.add(operation)

    def fail(self, operation: str) -> None:
        """Note that ``operation`` has ended without a value. The next call with its name becomes "NAME (2)"."""
        if operation in self._used:
            self._failed.add(operation)

    def release(self, step: Operation) -> None:
        """Free the names that ``step`` has used, since its next try repeats those calls."""
        self._used.difference_update(step.names)
        self._failed.difference_update(step.names)
        self.signals.repeat(step.names)
        counted = [name for name in step.names if name.startswith((JOIN, SAMPLE, LASTING_SAMPLE))]
        # The waits of the next try need the same names, to find their recorded cancels and order.
        for wait in (*step.sleeps, *counted):
            self._used_waits.discard(wait)
            prefix = wait.rpartition("/")[0] + "/"
            self._wait_counts.pop(prefix, None)
        if step.sleeps:
            self.repeated |= step.sleeps
            self._recorded_sleeps = None
        step.names.clear()
        step.sleeps.clear()

    def sleep(self, duration_ms: int, parent: Operation | None, place: str, status: Status, seen: int = 0) -> str:
        """Return a name for a sleep that has none, and is called at ``place`` in the code.

        It consists of the enclosing step, the duration, and the count among equal sleeps since the last checkpoint.
        ``seen`` is the position of the outcome that the function has seen last.
        """
        self.slept += 1
        # A journal that was imported from format 2 knows a sleep only by its number.
        numbered = TIMER + str(self.slept)
        if numbered in status.timers or numbered in status.outcomes:
            return numbered
        step = f"in/{parent.name if parent else ''}"
        operation = self._next_wait(f"{TIMER}{step}/{duration_ms}/")
        if operation not in status.timers and operation not in status.outcomes:
            # A duration with jitter differs in each run, and the sleep would begin anew in each replay.
            site = SleepSite(step, place)
            if similar := self._similar_sleep(site, duration_ms, status):
                operation = similar
            elif finished := self._finished_sleep(site, seen, status):
                # It is not used up, since this sleep may have been added before it.
                return finished
        self._open_waits.add(operation)
        self._used_waits.add(operation)
        while parent is not None:
            parent.sleeps.add(operation)
            parent = parent.parent
        return operation

    def join(self, child: str, parent: Operation | None) -> str:
        """Return a name for a wait for ``child``. It is counted like a sleep, since a child may be awaited again."""
        self.slept += 1
        operation = self._next_wait(f"{JOIN}{parent.name if parent else ''}/{child}/")
        self._open_waits.add(operation)
        self._used_waits.add(operation)
        self._take(operation, parent)
        return operation

    def sample(self, kind: str, parent: Operation | None, site: SampleSite, status: Status, *, is_lasting: bool) -> str:
        """Return a name for a time or an id. Unless it ``is_lasting``, it is counted from the last checkpoint."""
        prefix = LASTING_SAMPLE if is_lasting else SAMPLE
        prefix += f"{kind}/{parent.name if parent else ''}/"
        if prefix not in self._wait_counts:
            self._read_samples(prefix, status)
        number = self._recorded_samples[prefix].take(site)
        operation = self._next_wait(prefix) if number is None else f"{prefix}{number}"
        if not is_lasting:
            self.slept += 1
        self._open_waits.add(operation)
        if parent is not None:
            self._take(operation, parent)
        return operation

    def _read_samples(self, prefix: str, status: Status) -> None:
        """Collect the recorded times or ids with ``prefix``, and count new ones from behind them."""
        recorded = RecordedSamples()
        count = 0
        while (outcome := status.outcomes.get(f"{prefix}{count + 1}")) and isinstance(outcome.entry, Sampled):
            count += 1
            if not self._is_taken(outcome.entry.operation):
                recorded.add(outcome.entry.site, count)
        self._recorded_samples[prefix] = recorded
        self._wait_counts[prefix] = count

    def signal(self, name: str, parent: Operation | None, child: str = "") -> str:
        """Return a name for a call that receives the signal ``name``, or sends it to ``child``."""
        operation = self.signals.begin(parent.name if parent else "", child, name)
        self._take(operation, parent)
        return operation

    def _is_taken(self, wait: str) -> bool:
        # A wait in another branch can stay open across a checkpoint, and keeps its name.
        return wait in self._used_waits or wait in self._open_waits

    def _next_wait(self, prefix: str) -> str:
        while True:
            count = self._wait_counts.get(prefix, 0) + 1
            self._wait_counts[prefix] = count
            wait = f"{prefix}{count}"
            if not self._is_taken(wait):
                return wait

    def _similar_sleep(self, site: SleepSite, duration_ms: int, status: Status) -> str | None:
        """Return the next recorded sleep at ``site``, if its duration is similar."""
        if self._recorded_sleeps is None:
            self._recorded_sleeps = _sleeps_by_site(status)
        timers = self._recorded_sleeps.get(site)
        while timers and self._is_taken(TIMER + timers[0].name):
            timers.popleft()
        if not timers:
            return None
        timer = timers[0]
        is_similar = timer.duration_ms / JITTER_MAX <= duration_ms <= timer.duration_ms * JITTER_MAX
        return TIMER + timer.name if is_similar else None

    def _finished_sleep(self, site: SleepSite, seen: int, status: Status) -> str | None:
        """Return the next finished sleep that ran alone, if this one may be it with another duration."""
        if self._finished_sleeps is None:
            sleeps = (name for name in status.unnamed if name.startswith(f"{TIMER}in/") and name in status.outcomes)
            self._finished_sleeps = sorted((status.outcomes[name].position, name) for name in sleeps)
        overlapping = status.calls.get(site.step.removeprefix("in/"), {})
        for _, name in self._finished_sleeps[bisect_left(self._finished_sleeps, (seen + 1, "")) :]:
            is_in_step = name.rsplit("/", 2)[0] == TIMER + site.step
            is_at_place = name in status.timers and status.timers[name].place == site.place
            is_free = name not in overlapping and name not in self.repeated and not self._is_taken(name)
            if is_in_step and is_free and (is_at_place or status.call_records.has_deploy):
                return name
        return None

    def wake(self, operation: str) -> None:
        """Note that a wait is over."""
        self._open_waits.discard(operation)
        self.signals.end(operation)

    def checkpoint(self) -> None:
        """Count waits from the beginning, as a run will that is restored from this checkpoint."""
        self.slept = 0
        self.repeated.clear()
        self._used_waits.clear()
        counts = self._wait_counts.items()
        self._wait_counts = {prefix: count for prefix, count in counts if prefix.startswith(LASTING_SAMPLE)}
        self._recorded_sleeps = None
        self._finished_sleeps = None


def _sleeps_by_site(status: Status) -> dict[SleepSite, deque[TimerStarted]]:
    sleeps: dict[SleepSite, deque[TimerStarted]] = {}
    for timer in status.timers.values():
        if timer.place:
            step = timer.name.rsplit("/", 2)[0]  # without the duration and the count
            sleeps.setdefault(SleepSite(step, timer.place), deque()).append(timer)
    return sleeps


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
    would take the other path as well. It is *unused* if nothing recorded follows from it, and can then be cleared.
    """

    def __init__(self, status: Status) -> None:
        # A replay that fails early does not see what has followed from an error. These positions are before that.
        is_open = status.frontier and status.frontier not in status.outcomes and status.frontier not in status.cancelled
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
        caller = raised.caller
        while caller is not None:
            if caller.last_call > raised.newest_number:
                return False
            if caller is failed:
                # The step is tried again, so the code around it does not see the error either.
                return True
            caller = caller.parent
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

        pause_s = pause_after(status.tries + 1, RETRY_S, RETRY_MAX_S, rng)
        # The timeout of a question stays. Otherwise each attempt would ask again, and accept a late answer.
        cleared = [cause.operation for cause in causes if cause.kind != "question" and self._is_unused(cause, chain)]
        cleared = [operation for operation in cleared if not self._was_followed(operation, status)]
        return AttemptFailed(text, now_ms, now_ms + int(pause_s * 1000), bounded_names(cleared), step, trace)

    def _was_followed(self, operation: str, status: Status) -> bool:
        """Return whether an earlier run has recorded further calls behind the failure or cancel of ``operation``."""
        outcome = status.outcomes.get(operation)
        position = status.cancel_positions.get(operation) or (outcome and outcome.position)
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
