"""The components of a task's ``Status``. Each one is computed from a few kinds of journal entry.

None of them knows another. The rules that concern several are in ``reducer``.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec import Raw
from msgspec.structs import replace

from gossamer.mesh.extensions.tasks.journal.child_records import ChildQuestions
from gossamer.mesh.extensions.tasks.journal.entries import (
    FIRED_TIMERS_MAX,
    Asked,
    AttemptFailed,
    Called,
    Cancelled,
    FiredTimer,
    Overdue,
    Paced,
    Parked,
    Released,
    StepCompleted,
    StepTry,
    TimerStarted,
    TryFailed,
)
from gossamer.mesh.extensions.tasks.journal.operation_names import CANCEL, is_unnamed


@dataclass(slots=True)
class SubmissionState:
    """What later entries have added to ``Submitted``."""

    defaults: Raw | None = None  # see ``Defaulted``
    keep_ms: int = 0  # how long the task is retained after it finishes; 0 for the default
    is_key_settled: bool = True  # see ``KeySettled``
    key_obstacle: str = ""  # see ``KeyAwaited``
    is_migrated: bool = False  # see ``Migrated``


@dataclass(slots=True)
class OwnerState:
    """What the owner is doing with the task, and how many owners the task has lost."""

    # The current attempt.
    waits: dict[str, None] = field(default_factory=dict)  # an ordered set of the operations for which it waits
    is_busy: bool = False  # it computes beside these waits
    is_backing_off: bool = False  # it only waits for the next try of a step, for a majority, or for its second replay
    is_queued: bool = False  # it waits for a slot
    is_paused: bool = False
    is_orphaned: bool = False  # the owner no longer runs it
    backoff: AttemptFailed | None = None  # set during the pause before the next attempt

    parked: Parked | None = None  # set while that is the last entry
    released: Released | None = None  # set until the next owner starts
    # The owners that were replaced while they may have been working, each with that time. Undos wait for them.
    silent_at: tuple[tuple[str, int], ...] = ()

    # Since the last outcome or checkpoint.
    deaths: int = 0  # owners whose process ended while the task computed
    silent: tuple[str, ...] = ()  # the owners that stopped answering while it computed
    releases: int = 0  # how often an owner released it

    def leave_attempt(self) -> None:
        """Reset what describes the current attempt.

        Open questions and timers stay recorded. The next attempt waits for them again when the function reaches them.
        """
        self.waits.clear()
        self.is_busy = False
        self.is_backing_off = False
        self.is_queued = False
        self.is_paused = False
        self.is_orphaned = False
        self.backoff = None

    def count_loss(self, former_owner: str, cause: str) -> None:
        """Note that the task was computing when it lost its owner. ``cause`` is as in ``Started``."""
        if cause in ("closed", "lost"):
            self.deaths += 1
        elif cause == "timeout" and former_owner:
            # A silent node may only be partitioned. Its id lets the coordinator check whether it has returned.
            self.silent = (*self.silent, former_owner)

    def reset_losses(self) -> None:
        """Call this when the task advances. Otherwise a long task would fail after a few unrelated crashes."""
        self.deaths = 0
        self.silent = ()
        self.releases = 0

    def end_delay(self) -> None:
        """Let a released task get its next owner at once."""
        if self.released is not None:
            self.released = replace(self.released, next_ms=None, delay_ms=0)


@dataclass(slots=True)
class RetryState:
    """The retries of a task that had failed."""

    count: int = 0
    is_pending: bool = False  # the task was retried, and has not started since
    text: str = ""  # for the event of that start
    was_resolved: bool = False  # the last retry came with a ``Resolved`` or an ``Accepted``
    overdue: Overdue | None = None  # the last attempt has taken too long, so only a retry can continue the task
    requested_pause: AttemptFailed | None = None  # until the next attempt begins

    def begin(self, text: str) -> None:
        self.count += 1
        self.is_pending = True
        self.text = text
        self.overdue = None


@dataclass(slots=True)
class CommandRecords:
    """The commands that had an effect, and where a pause or a cancel divides the journal."""

    accepted: set[str] = field(default_factory=set)  # their ids
    held_from: int = 0  # the position from which a pause or a cancel withholds outcomes from the function
    cleanup_calls: set[str] = field(default_factory=set)  # each ``once`` and child that has begun after a cancel


class FailedTries(NamedTuple):
    """How often an open step has failed, and its last failure."""

    total: int
    last: TryFailed
    first_ms: int  # when the period of ``retry_for`` began
    spent_ms: int  # in these tries and their pauses, so without the time in which the task had no worker


@dataclass(slots=True)
class OperationRecords:
    """What a replay needs to know about operations of any kind, besides their outcomes."""

    frontier: str = ""  # the last operation recorded since the checkpoint; a replay has caught up when it calls this
    filled: dict[str, Raw] = field(default_factory=dict)  # see ``Filled``
    cancelled: dict[str, Cancelled] = field(default_factory=dict)  # by operation; a cancel overrides an outcome
    cancel_positions: dict[str, int] = field(default_factory=dict)  # of those entries
    calls: dict[str, dict[str, Called]] = field(default_factory=dict)  # by step and operation, since the checkpoint
    unnamed: dict[str, None] = field(default_factory=dict)  # an ordered set of the waits that ``is_unnamed`` accepts
    failed_tries: dict[str, FailedTries] = field(default_factory=dict)  # by the name of an open step
    reopened: set[str] = field(default_factory=set)  # the operations whose failure was cleared
    handlers: dict[str, int] = field(default_factory=dict)  # of past errors, with the position where the task went on
    patches: dict[str, bool] = field(default_factory=dict)  # see ``Patched``
    results: int = 0  # finished steps, answers and checkpoints; it never decreases, so the importer compares by it

    def track_if_unnamed(self, operation: str) -> None:
        if is_unnamed(operation):
            self.unnamed[operation] = None

    def add_call(self, call: Called) -> None:
        calls_of_step = self.calls.setdefault(call.step, {})
        calls_of_step[call.operation] = call

    def add_failed_try(self, entry: TryFailed) -> None:
        earlier = self.failed_tries.get(entry.name)
        total = 1 if earlier is None else earlier.total + 1
        first_ms = entry.at_ms if earlier is None else earlier.first_ms
        spent_ms = entry.duration_ms + entry.pause_ms + (0 if earlier is None else earlier.spent_ms)
        self.failed_tries[entry.name] = FailedTries(total, entry, first_ms, spent_ms)
        self.frontier = entry.name

    def add_cancel(self, entry: Cancelled, position: int) -> None:
        operation = entry.operation
        self.track_if_unnamed(operation)
        self.cancelled[operation] = entry
        self.cancel_positions[operation] = position
        self.frontier = operation
        if entry.after is not None:
            # Other calls were open. A replay must hold their later outcomes until the function has cancelled again.
            self.add_call(Called(CANCEL + operation, entry.after, entry.after_ms, entry.age_ms, entry.step))

    def remove_cancel(self, operation: str) -> Cancelled | None:
        """Forget that the function has cancelled ``operation``, and return that entry if there was one."""
        cancel = self.cancelled.pop(operation, None)
        self.cancel_positions.pop(operation, None)
        if cancel is not None and cancel.step in self.calls:
            # Otherwise a replay would still wait for the function to repeat the cancel.
            self.calls[cancel.step].pop(CANCEL + operation, None)
        return cancel


@dataclass(slots=True)
class OnceRecords:
    """The steps that must run at most once, by name."""

    begun: set[str] = field(default_factory=set)  # each one that may have run
    epochs: dict[str, int] = field(default_factory=dict)  # of the owner that began each of them
    late_results: dict[str, StepCompleted] = field(default_factory=dict)  # those that came after ``Uncertain``
    resolved: set[str] = field(default_factory=set)  # each one whose result a person has given
    starts: int = 0  # unlike ``begun`` it never decreases, so the importer compares journals by it

    def start(self, name: str, epoch: int) -> None:
        self.begun.add(name)
        self.epochs[name] = epoch
        self.starts += 1

    def resolve(self, name: str, *, run_again: bool) -> None:
        """Note that a person has given the result of an uncertain ``once``, or allowed it to run again."""
        self.late_results.pop(name, None)
        if run_again:
            self.begun.discard(name)
            self.resolved.discard(name)
        else:
            self.resolved.add(name)


@dataclass(slots=True)
class TimerRecords:
    """The sleeps of the task, and the timers of asyncio that have fired in its function."""

    sleeps: dict[str, TimerStarted] = field(default_factory=dict)  # by operation, ended ones included
    paces: dict[str, Paced] = field(default_factory=dict)  # by step, with all its entries merged into one
    passed: dict[str, list[int]] = field(default_factory=dict)  # see ``TimersPassed``

    def add_pace(self, entry: Paced) -> None:
        if entry.is_first or entry.step not in self.paces:
            self.paces[entry.step] = Paced(entry.step, calls={}, timers=[], fired=[])
        merged = self.paces[entry.step]
        merged.calls.update(entry.calls)
        fired = self._fired_in(entry.step)
        fired.extend(map(FiredTimer, entry.timers) if entry.fired is None else entry.fired)
        del fired[:-FIRED_TIMERS_MAX]
        if entry.cleared:
            self.forget_fired(entry.step, set(entry.cleared))

    def _fired_in(self, step: str) -> list[FiredTimer]:
        fired = self.paces[step].fired if step in self.paces else None
        return [] if fired is None else fired

    def forget_fired(self, step: str, times_ms: set[int]) -> None:
        fired = self._fired_in(step)
        fired[:] = [timer for timer in fired if timer.at_ms not in times_ms]

    def forget_fired_during(self, operation: str) -> None:
        """Give an operation that runs again the whole time of each limit that it has missed."""
        for step, pace in self.paces.items():
            if operation in pace.calls:
                called_ms, seen_ms = pace.calls[operation]
                later = (timer.at_ms for timer in self._fired_in(step) if timer.at_ms >= called_ms)
                self.forget_fired(step, {at_ms for at_ms in later if seen_ms is None or at_ms < seen_ms})

    def forget_call(self, operation: str) -> None:
        self.sleeps.pop(operation, None)
        for pace in self.paces.values():
            pace.calls.pop(operation, None)


@dataclass(slots=True)
class QuestionRecords:
    """The questions that the task shows, by name, answered ones included."""

    own: dict[str, Asked] = field(default_factory=dict)
    of_children: ChildQuestions = field(default_factory=ChildQuestions)
    refused_answers: dict[str, int] = field(default_factory=dict)  # how many the function has refused
    refusals: dict[str, str] = field(default_factory=dict)  # why it has refused the last one
    # The questions that the program has read last. No entry changes this, and ``TaskHandle.answer`` goes by it.
    last_read: list[str] = field(default_factory=list, compare=False)

    def note_refusal(self, name: str, reason: str) -> None:
        self.refusals[name] = reason
        self.refused_answers[name] = self.refused_answers.get(name, 0) + 1


@dataclass(slots=True)
class LastCheckpoint:
    """The state from which a replay continues. ``stored`` is None until the function saves one."""

    stored: Raw | None = None
    position: int = 0  # of its entry
    digests: dict[str, int] = field(default_factory=dict)  # of all checkpoints; see ``Checkpoint``


@dataclass(slots=True)
class StepOutput:
    """The tries of steps that have emitted values. A try is void if it has failed, or its step runs again."""

    emitting: dict[str, StepTry] = field(default_factory=dict)  # the running tries, by step
    _completed: dict[str, StepTry] = field(default_factory=dict)  # the tries that have returned, by step
    void_tries: set[StepTry] = field(default_factory=set)
    _unreported: tuple[StepTry, ...] = ()  # the void tries that no event has named yet

    def add(self, step_try: StepTry) -> None:
        """Note that a try has emitted a value. It replaces any earlier try of its step."""
        # A thread or an asyncio task that a try has started may outlive it.
        if step_try in self.void_tries or self._completed.get(step_try.step) == step_try:
            return
        if self.emitting.get(step_try.step) != step_try:
            self.void(step_try.step)
        self.emitting[step_try.step] = step_try

    def complete(self, step: str) -> None:
        if step in self.emitting:
            self._completed[step] = self.emitting.pop(step)

    def void(self, *steps: str) -> None:
        """Note that what ``steps`` have emitted so far belongs to no result."""
        for step in steps:
            step_try = self.emitting.pop(step, None) or self._completed.pop(step, None)
            if step_try is not None:
                self.void_tries.add(step_try)
                self._unreported += (step_try,)

    def report_again_if_void(self, step_try: StepTry) -> None:
        """Let the next event withdraw a value that a try has emitted after it became void."""
        if step_try in self.void_tries:
            self._unreported += (step_try,)

    def take_unreported(self) -> tuple[StepTry, ...]:
        unreported = self._unreported
        self._unreported = ()
        return unreported
