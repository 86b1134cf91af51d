"""The status of a task, computed from its journal: the outcome of each operation, the state, and the events.

An *operation* is a step, a ``once``, a question, a timer, the submission of a child, or a wait for one. It has a name,
and at most one outcome. The state follows from the operations that are open, so there is no illegal sequence of
entries: one that does not apply has no effect.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple, TypeAlias

from msgspec import Raw
from msgspec.structs import replace

from crdt.core.root_errors import UsageError
from mesh.base.errors import MeshError
from mesh.extensions.tasks.journal import rewind
from mesh.extensions.tasks.journal.call_records import CallRecords
from mesh.extensions.tasks.journal.child_records import Child, ChildQuestions, ChildRecords, ChildTask
from mesh.extensions.tasks.journal.entries import (
    CANCEL,
    FIRED_TIMERS_MAX,
    NOTHING,
    TIMER,
    Accepted,
    Answered,
    Asked,
    AttemptFailed,
    Awaited,
    BackingOff,
    Busy,
    CallDiffered,
    CallDigested,
    Called,
    Cancelled,
    Checkpoint,
    ChildAnswered,
    ChildAsked,
    ChildCreated,
    ChildEnded,
    ChildGivenUp,
    ChildHeld,
    ChildStarted,
    Cleared,
    Command,
    Defaulted,
    Ended,
    Filled,
    FiredTimer,
    Joined,
    JournalEntry,
    KeyAwaited,
    KeySearch,
    KeySettled,
    LateResult,
    Leased,
    LeaseEnded,
    LockMissed,
    Migrated,
    OnceStarted,
    Overdue,
    Paced,
    Parked,
    Patched,
    Progress,
    QuestionId,
    Queued,
    Received,
    Receiving,
    Released,
    Requested,
    Resolved,
    Sampled,
    SignalDropped,
    Signaled,
    Started,
    StateChanged,
    StepCompleted,
    StepFailed,
    StepTry,
    Submitted,
    TimedEntry,
    TimedOut,
    TimerFired,
    TimersPassed,
    TimerStarted,
    TryFailed,
    is_unnamed,
    shown,
)
from mesh.extensions.tasks.journal.errors import AlreadyAnswered, NotAsked, NotUncertain, SignalsFull, TaskOver
from mesh.extensions.tasks.journal.head import WAITING, Head, State
from mesh.extensions.tasks.journal.inbox import Inbox, Signal
from mesh.extensions.tasks.journal.lease_records import FAILED_BLOCK, LOST_LEASE, LeaseRecords
from mesh.extensions.tasks.journal.timeline import (
    CAUSES,
    ENTRIES_MAX,
    TimelineEntry,
    command_text,
    start_text,
    timeline,
)

KEEP_MS = 7 * 86_400_000  # how long a task stays after its end, unless it has ``keep=``
FAILED_KEEP_MS = KEEP_MS  # a failed task can be retried while it stays
HEAD_CHARS_MAX = 1000  # of a progress text or a question in lists

UNKNOWN = Submitted(name="", namespace="", stored=NOTHING, at_ms=0, by="")  # until the first entry is read
NO_REQUEST = Requested("resume")


@dataclass(frozen=True, slots=True)
class TaskEvent:
    """One event of a task.

    ``seq`` numbers the events from 1 without gaps, and any node can read them again from any number. ``epoch``
    increases with each new owner; values that an earlier owner emitted after its last step may be emitted again.
    ``node`` is the id of the owner, or "" while there is none.

    ``value`` is what the task emitted. ``text`` is the progress text, the name of a step or question, or the reason for
    a change of state. If the event asks a question, ``question`` is its text and ``value`` is its data.
    ``is_parts``: whether ``value`` was a ``Part`` or a list of them, or None if that is not recorded.

    Internal: ``step_try``, ``voided``, ``is_report``.
    """

    seq: int
    state: State
    progress: float
    epoch: int
    node: str
    text: str = ""
    value: Any = None
    question: str | None = None
    is_parts: bool | None = field(default=None, repr=False, compare=False)
    step_try: tuple[str, int] | None = field(default=None, repr=False, compare=False)  # see ``Status.void_tries``
    voided: tuple[tuple[str, int], ...] = field(default=(), repr=False, compare=False)  # added there since the last one
    is_report: bool = field(default=False, repr=False, compare=False)  # it is from ``ctx.progress`` or ``ctx.emit``


@dataclass(frozen=True, slots=True)
class Attempt:
    """An attempt that failed. ``step`` is the step, question or child whose error caused that, or ""."""

    error: str
    at_ms: int
    step: str = ""
    traceback: str = ""


OutcomeEntry: TypeAlias = (
    StepCompleted | StepFailed | Answered | TimedOut | TimerFired | Sampled | ChildCreated | Joined | Received
)
# An owner that writes one of these has got beyond the replay, so the task is no longer held.
_Advance: TypeAlias = (
    StepCompleted | OnceStarted | Asked | TimerStarted | Awaited | Receiving | ChildStarted | Checkpoint
)
EntryWithValue: TypeAlias = Progress | Asked | Answered | ChildAnswered | Ended  # its event carries its value


class Outcome(NamedTuple):
    """How an operation ended."""

    position: int  # of the entry in the journal, from 1; the function receives outcomes in this order
    entry: OutcomeEntry


class FailedTries(NamedTuple):
    """How often an open step has failed, and its last failure."""

    total: int
    last: TryFailed


def was_computing(task: Head | Status) -> bool:
    """Return whether the task may have caused the death of its owner. A task that only waits cannot."""
    is_waiting = task.open_state in WAITING or task.is_joining or task.is_backing_off
    return task.is_busy or not is_waiting


@dataclass(slots=True)
class Status:
    """The status of a task, computed from its journal. The same entries in the same order give the same status.

    Internal: ``once_epochs``, ``late_results``, ``lacks_result``, ``has_running_once``,
    ``events``, ``count``, ``task``, ``outcomes``, ``filled``, ``cancelled``, ``calls``, ``frontier``,
    ``begun``, ``resolved``, ``questions``, ``timers``, ``waits``, ``unnamed``, ``checkpoint``, ``deaths``, ``silent``,
    ``releases``, ``keep_ms``, ``request``, ``accepted``, ``is_busy``, ``is_paused``, ``is_orphaned``, ``is_migrated``,
    ``is_retried``, ``was_resolved``, ``backoff``, ``released``, ``end``, ``waiting_state``, ``left``, ``wishes``,
    ``sealed_keep_ms``, ``head``, ``show``, ``refusal``, ``has_failed``, ``apply``, ``child_records``, ``attached``,
    ``retries``, ``failed_tries``, ``timed``, ``omitted``, ``omitted_owner``, ``is_joining``, ``is_stale``,
    ``digests``, ``is_backing_off``, ``is_queued``, ``retry_text``, ``overdue``, ``paces``, ``held_from``, ``voided``,
    ``is_resumable``, ``inbox``, ``awaited_signals``, ``child_questions``, ``refused_answers``, ``read_questions``,
    ``asking``, ``first_question``, ``next_question``, ``find_question``, ``origin_of``, ``answer_to``,
    ``leases``, ``parked``, ``is_repeatable``, ``is_restored``,
    ``defaults``, ``call_records``, ``cancel_positions``, ``checkpoint_position``,
    ``is_withheld``, ``onces``, ``results``, ``is_key_settled``, ``key_obstacle``, ``may_lose_key``,
    ``emitting``, ``void_tries``, ``open_state``, ``is_finished``, ``is_cleaning_up``, ``cleanup_calls``,
    ``is_spared``, ``passed_timers``, ``patches``, ``reopened``.
    """

    id: str
    """The id of the task."""
    events: list[TaskEvent] | None = None  # if it is a list, events are appended, with their values still encoded
    seq: int = 0
    """The number of events so far."""
    count: int = 0  # the number of entries so far
    task: Submitted = UNKNOWN
    epoch: tuple[int, str] = (0, "")
    """A number that increases with each new owner, and the id of the owner's node."""
    version: str | None = None
    """The version of the task's function. It does not change once the task has started."""
    progress: float = 0.0
    """The progress that the task last reported, from 0 to 1."""
    text: str = ""
    """The text that the task last reported with its progress."""
    outcomes: dict[str, Outcome] = field(default_factory=dict)  # by operation
    filled: dict[str, Raw] = field(default_factory=dict)  # see ``Filled``
    defaults: Raw | None = None  # see ``Defaulted``
    call_records: CallRecords = field(default_factory=CallRecords)
    cancelled: dict[str, Cancelled] = field(default_factory=dict)  # by operation; a cancel overrides an outcome
    cancel_positions: dict[str, int] = field(default_factory=dict)  # of those entries
    calls: dict[str, dict[str, Called]] = field(default_factory=dict)  # by step and operation, since the checkpoint
    paces: dict[str, Paced] = field(default_factory=dict)  # by step, with all its entries merged into one
    passed_timers: dict[str, list[int]] = field(default_factory=dict)  # see ``TimersPassed``
    patches: dict[str, bool] = field(default_factory=dict)  # see ``Patched``
    reopened: set[str] = field(default_factory=set)  # the operations whose failure was cleared
    frontier: str = ""  # the last operation recorded since the checkpoint; a replay has caught up when it calls this
    begun: set[str] = field(default_factory=set)  # each ``once`` that may have run
    once_epochs: dict[str, int] = field(default_factory=dict)  # of the owner that began each of them
    late_results: dict[str, StepCompleted] = field(default_factory=dict)  # those that came after ``Uncertain``
    resolved: set[str] = field(default_factory=set)  # each ``once`` whose result a person has given
    questions: dict[str, Asked] = field(default_factory=dict)  # answered ones included
    timers: dict[str, TimerStarted] = field(default_factory=dict)  # by operation, fired ones included
    waits: dict[str, None] = field(default_factory=dict)  # an ordered set of what the current attempt waits for
    unnamed: dict[str, None] = field(default_factory=dict)  # an ordered set of the waits that ``is_unnamed`` accepts
    failed_tries: dict[str, FailedTries] = field(default_factory=dict)  # by the name of an open step
    emitting: dict[str, StepTry] = field(default_factory=dict)  # the running tries that have emitted, by step
    void_tries: set[StepTry] = field(default_factory=set)  # those that have emitted, and then failed or were cut short
    voided: tuple[StepTry, ...] = ()  # see ``TaskEvent``
    child_records: ChildRecords = field(default_factory=ChildRecords)
    child_questions: ChildQuestions = field(default_factory=ChildQuestions)
    refused_answers: dict[str, int] = field(default_factory=dict)  # how many the function has refused, by question
    # The questions that the program has read last. No entry changes this, and ``TaskHandle.answer`` goes by it.
    read_questions: list[str] = field(default_factory=list, compare=False)
    inbox: Inbox = field(default_factory=Inbox)
    leases: LeaseRecords = field(default_factory=LeaseRecords)
    # The importer compares journals by the next two counts. Unlike ``begun`` and ``outcomes``, they never decrease.
    onces: int = 0  # starts of a ``once``
    results: int = 0  # finished steps, answers and checkpoints
    retries: int = 0  # how often the task was retried after it had failed
    timed: list[JournalEntry] = field(default_factory=list)  # the last entries, for the timeline
    omitted: int = 0  # how many older entries were dropped from ``timed``
    omitted_owner: str = ""  # the owner after the last dropped entry
    checkpoint: Raw | None = None
    checkpoint_position: int = 0
    digests: dict[str, int] = field(default_factory=dict)  # see ``Checkpoint``
    attempts: list[Attempt] = field(default_factory=list)
    """The failed attempts, each with its ``error``, ``step``, ``traceback`` and wall-clock time ``at_ms``."""
    tries: int = 0
    """The number of failed attempts since the task was submitted, or since the last ``retry``."""
    deaths: int = 0  # owners whose process ended while the task computed, since the last outcome or checkpoint
    silent: tuple[str, ...] = ()  # the owners that stopped answering while it computed, in the same period
    releases: int = 0  # how often an owner released it, in the same period
    starts: int = 0
    """How often the task was started on a node."""
    began_ms: int | None = None
    """When the task first started, in milliseconds since 1970, or None."""
    keep_ms: int = 0  # how long the task stays after its end; 0 for the default
    request: Requested = NO_REQUEST  # the last request that had an effect
    held_from: int = 0  # the position from which a pause or a cancel withholds outcomes from the function
    cleanup_calls: set[str] = field(default_factory=set)  # each ``once`` and child that has begun after a cancel
    accepted: set[str] = field(default_factory=set)  # ids of the commands that had an effect
    is_busy: bool = False
    is_backing_off: bool = False
    is_queued: bool = False
    is_key_settled: bool = True  # see ``KeySettled``
    key_obstacle: str = ""  # see ``KeyAwaited``
    is_paused: bool = False
    is_orphaned: bool = False  # its owner no longer runs it
    is_migrated: bool = False  # see ``Migrated``
    is_retried: bool = False  # it was retried, and has not started since
    retry_text: str = ""  # the text for the event of the next start, while ``is_retried``
    was_resolved: bool = False  # the last retry came with a ``Resolved``
    backoff: AttemptFailed | None = None  # set during the pause before the next attempt
    overdue: Overdue | None = None
    parked: Parked | None = None  # set while that is the last entry
    released: Released | None = None  # set until the next owner starts
    end: Ended | None = None
    is_final: bool = False
    """Whether the task has ended and can no longer be retried."""
    is_provisional: bool = False
    """Whether only a minority of the keepers has recorded the end, so that it may still be replaced."""
    is_restored: bool = False  # it is held after a restore; its keepers know that, and the journal does not

    # -- queries -----------------------------------------------------------------------------------------------------

    @property
    def state(self) -> State:
        """The state of the task, such as "pending", "processing", "waiting_input" or "completed"."""
        return self.open_state if self.end is None else self.end.state

    @property
    def open_state(self) -> State:
        """``state``, or that of the clean-up while that continues after the end."""
        if self.end is not None and self.is_finished:
            return self.end.state
        needs_owner = not self.starts or self.released is not None or self.is_retried
        # A held task is replayed now and then. That changes its state only if it gets further.
        if needs_owner or self.call_records.hold:
            if self.task is UNKNOWN:
                return "unknown"
            # No owner can confirm a pause with ``StateChanged``, so the request alone counts.
            return "paused" if self.request.do == "pause" else "pending"
        if self.is_orphaned:
            return "recovering"
        if self.is_paused:
            return "paused"
        if self.backoff is not None:
            return "retrying"
        return self.waiting_state

    @property
    def waiting_state(self) -> Literal["waiting_input", "scheduled", "processing"]:
        """The state that follows from the open operations alone."""
        if not self.waits:
            return "processing"
        if self.first_question is not None:
            return "waiting_input"
        return "processing" if self.is_busy or self.is_joining else "scheduled"

    @property
    def is_joining(self) -> bool:
        """Whether the function waits for a child."""
        if not self.child_records:
            return False
        # Sleeps and waits for children share the prefix, but only sleeps are in ``timers``.
        return any(is_unnamed(operation) and operation not in self.timers for operation in self.waits)

    @property
    def may_lose_key(self) -> bool:
        """Whether this record can still be dropped for another one with its key."""
        # An owner of format 3 may have started a ``once`` or a child without settling the key.
        return not (self.is_key_settled or self.is_finished or self.onces or self.child_records)

    @property
    def parent(self) -> str | None:
        """The id of the task that submitted this one with ``ctx.submit``, or None."""
        return self.task.parent

    @property
    def children(self) -> list[ChildTask]:
        """The tasks that this one has submitted with ``ctx.submit``, in that order."""
        return self.child_records.created()

    @property
    def attached(self) -> dict[str, Child]:
        """The children that must be canceled when this task ends."""
        return self.child_records.attached

    def is_stale(self, child: Child) -> bool:
        """Return whether the last retry of this task has yet to be passed on to ``child``."""
        is_needed = child.end is None and not child.is_given_up
        return is_needed and child.started.retries < self.retries

    @property
    def timeline(self) -> list[TimelineEntry]:
        """What the task has done, with times and durations, in the order in which that was recorded.

        A step appears when it has ended. Of a long task only the last 1,000 to 2,000 entries of its journal are used.
        """
        if self.task is UNKNOWN:
            return []
        return timeline(self.task, self.timed, self.omitted, self.omitted_owner)

    @property
    def is_over(self) -> bool:
        """Whether the task has ended."""
        return self.end is not None

    @property
    def is_finished(self) -> bool:
        """Whether the task has ended, and so has its clean-up."""
        return self.end is not None and not self.end.is_cleaning_up

    @property
    def is_cleaning_up(self) -> bool:
        """Whether the task was canceled after its start, and has yet to finish."""
        return self.request.do == "cancel" and self.starts > 0 and not self.is_finished

    @property
    def is_resumable(self) -> bool:
        """Whether the failure of its parent has canceled the task. It can then be retried like a failed one."""
        return self.end is not None and self.end.state == "canceled" and self.request.is_resumable

    @property
    def question(self) -> Asked | None:
        """The first unanswered question, with its ``name`` and ``data``, or None."""
        asked = self.first_question
        self.read_questions = [] if asked is None else [asked.name]
        return asked

    @property
    def open_questions(self) -> list[Asked]:
        """All unanswered questions, in the order in which they were asked: its own, then those of its children."""
        asking = self.asking
        self.read_questions = [asked.name for asked in asking]
        return asking

    @property
    def first_question(self) -> Asked | None:
        """``question``, for code that does not show it to the program."""
        return next(self._asking(), None)

    @property
    def asking(self) -> list[Asked]:
        """``open_questions``, for code that does not show them to the program."""
        return list(self._asking())

    def _asking(self) -> Iterator[Asked]:
        if self.is_over:
            return
        for operation in self.waits:
            if not operation.startswith(TIMER):
                yield self.questions[operation]
        for question in self.child_questions.open.values():
            yield question.asked

    @property
    def next_question(self) -> Asked | None:
        """The first question that takes an answer, also while the task moves to another node."""
        unanswered = (asked for name, asked in self.questions.items() if self._answer_refusal(name) is None)
        # Without an owner the task waits for nothing, but its own question still comes before those of children.
        if not self.waits:
            return next(unanswered, self.first_question)
        return self.first_question or next(unanswered, None)

    def find_question(self, name: str) -> Asked | None:
        """Return a question of this task or of a child, whether it is open or not."""
        return self.child_questions[name].asked if self.origin_of(name) else self.questions.get(name)

    def origin_of(self, name: str) -> QuestionId | None:
        """Return which descendant has asked the question ``name``, or None if it is no question of a descendant."""
        if name in self.questions or name not in self.child_questions:
            return None
        return self.child_questions[name].origin.question

    def answer_to(self, name: str) -> Answered | ChildAnswered | None:
        """Return the answer to a question of this task or of a child."""
        if self.origin_of(name):
            return self.child_questions[name].answer
        outcome = self.outcomes.get(name)
        return outcome.entry if outcome is not None and isinstance(outcome.entry, Answered) else None

    @property
    def awaited_signals(self) -> list[Receiving]:
        """The calls of ``ctx.receive`` in which the function waits."""
        return [wait for operation, wait in self.inbox.waits.items() if operation in self.waits and not self.is_over]

    @property
    def steps(self) -> dict[str, Any]:
        """The results of finished steps and the answers to questions, by name."""
        entries = (outcome.entry for outcome in self.outcomes.values())
        return {entry.name: shown(entry.stored) for entry in entries if isinstance(entry, StepCompleted | Answered)}

    @property
    def saved(self) -> list[Any]:
        """A list that has the last checkpoint, or is empty if there is none."""
        return [] if self.checkpoint is None else [shown(self.checkpoint)]

    @property
    def sleeps(self) -> dict[str, int]:
        """When each timer ends, by name, in milliseconds since 1970."""
        return {timer.name: timer.until_ms for timer in self.timers.values()}

    @property
    def next_ms(self) -> int | None:
        """When the task continues by itself, in milliseconds since 1970, or None."""
        delayed = self.released or self.backoff
        if delayed is not None:
            return delayed.next_ms
        if self.is_over:
            return None
        if not self.starts:
            return self.task.start_ms
        wake_times = (self.timers[operation].until_ms for operation in self.waits if operation in self.timers)
        deadlines = (wait.until_ms for wait in self.awaited_signals if wait.until_ms is not None)
        return min((*wake_times, *deadlines), default=None)

    @property
    def result(self) -> Any:
        """The result as plain values, or None. For a large result, use ``TaskHandle.result``, which loads it."""
        return None if self.end is None else shown(self.end.stored)

    @property
    def error(self) -> str:
        """The error with which the task ended, or ""."""
        return "" if self.end is None else self.end.error

    @property
    def ended_ms(self) -> int | None:
        """When the task ended, in milliseconds since 1970, or None."""
        return None if self.end is None else self.end.at_ms

    @property
    def left(self) -> str:
        """The reason for which the last owner released the task, or ""."""
        return "" if self.released is None else self.released.reason

    @property
    def wishes(self) -> int:
        """The number of the last request at its end. Programs may use this former name."""
        return 0 if self.end is None else self.end.requests

    @property
    def sealed_keep_ms(self) -> int:
        """How long the record stays after it is sealed, or 0 while entries can still follow."""
        if not self.is_final:
            return 0
        return self.keep_ms or KEEP_MS

    def head(self) -> Head:
        """Return the summary that the keepers store beside the journal."""
        task = self.task
        question = self.first_question
        epoch, owner = self.epoch
        # The start time and the expiry apply only once. Otherwise a task that has expired would expire again as soon
        # as it is retried.
        is_new = not self.starts and not self.attempts
        signals = self.awaited_signals
        left = self.left[:HEAD_CHARS_MAX]
        if self.is_retried and not left:
            # The last owner may be alive. Without this the coordinator would assume that it still runs the task.
            left = CAUSES["retry"]
        return Head(
            name=task.name,
            namespace=task.namespace,
            priority=task.priority,
            state=self.state,
            version=self.version,
            at_ms=task.at_ms,
            by=task.by,
            until_ms=task.until_ms if is_new and not self.retries else None,
            ttl_ms=0 if self.starts else task.ttl_ms,
            progress=self.progress,
            text=self.text[:HEAD_CHARS_MAX],
            question=None if question is None else question.name[:HEAD_CHARS_MAX],
            owner=owner,
            is_child_asking=question is not None and self.origin_of(question.name) is not None,
            epoch=epoch,
            deaths=self.deaths,
            silent=self.silent,
            has_failed_try=bool(self.failed_tries),
            is_busy=self.is_busy,
            starts=self.starts,
            attempts=len(self.attempts),
            next_ms=self.next_ms,
            delay_ms=0 if self.released is None else self.released.delay_ms,
            ended_ms=self.ended_ms,
            keep_ms=self.keep_ms,
            error=self.error,
            requests=0 if self.end is None else self.end.requests,
            request=self.request.do,
            request_by=self.request.by[:HEAD_CHARS_MAX],
            left=left,
            count=self.count,
            is_migrated=self.is_migrated,
            start_ms=task.start_ms if is_new else None,
            start_delay_ms=task.start_delay_ms if is_new else 0,
            agent=task.agent,
            preference=task.preference,
            parent=task.parent,
            is_joining=self.is_joining,
            has_attached=bool(self.attached),
            is_backing_off=self.is_backing_off,
            # This also keeps a coordinator of protocol 3 from sealing the record during the clean-up.
            is_resumable=self.request.is_resumable or (self.is_over and self.is_cleaning_up),
            cleanup_state=self.open_state if self.is_over and self.is_cleaning_up else None,
            is_forced=self.request.is_forced,
            parked=self.parked,
            is_held=bool(self.call_records.hold),
            held_child=self.child_records.first_held,
            signal=signals[0].name[:HEAD_CHARS_MAX] if signals else "",
            unsettled=b"" if self.is_key_settled else task.fingerprint,
        )

    def show(self, entry: JournalEntry, loaded: JournalEntry) -> None:
        """Replace the first entry, the end or a question by a copy that has its large value loaded.

        Nothing changes if the status has replaced ``entry`` while the value was loading.
        """
        if entry is self.task and isinstance(loaded, Submitted):
            self.task = loaded
        elif entry is self.end and isinstance(loaded, Ended):
            self.end = loaded
        elif isinstance(loaded, Asked) and self.questions.get(loaded.name) is entry:
            self.questions[loaded.name] = loaded
        elif isinstance(loaded, Asked) and self.find_question(loaded.name) is entry:
            self.child_questions[loaded.name].asked = loaded

    def refusal(self, command: Command) -> MeshError | None:
        """Return the error that explains why ``command`` would have no effect now, or None if it would have one."""
        match command:
            case Answered(name=name):
                return self._answer_refusal(name)
            case Signaled():
                # A failed task keeps its signals for a retry.
                if self.is_over and not self._can_retry():
                    return TaskOver(self.id, self.state, "signal")
                return None if self.inbox.has_space_for(command) else SignalsFull(self.id, len(self.inbox.queued))
            case Resolved(name=name):
                return self._resolve_refusal(name)
            case Accepted():
                has_choice = self.call_records.hold or rewind.undecided_blocks(self)
                return None if has_choice else TaskOver(self.id, self.state, "accept")
            case Requested(do="retry", from_step=str(step)) if self._can_retry() or rewind.undecided_blocks(self):
                # A replay that is under way may have used the outcomes already.
                is_at_rest = self.is_over or (self.released is not None and self.request.do != "cancel")
                obstacle = rewind.obstacle(self, step) if is_at_rest else "it is being replayed; try again in a moment"
                return UsageError(f"the task {self.id} was not retried: {obstacle}") if obstacle else None
            case Requested(is_forced=True) if self.is_cleaning_up:
                return None
            case Requested(do=do):
                is_allowed = self._can_retry() if do == "retry" else not self.is_over
                return None if is_allowed else TaskOver(self.id, self.state, do)

    def _answer_refusal(self, name: str) -> MeshError | None:
        answer = self.answer_to(name)
        if answer is not None:
            return AlreadyAnswered(self.id, name, answer.by or "")
        if self.find_question(name) is None:
            return NotAsked(self.id, f"it has not asked {name!r:.200}")
        if name in self.outcomes or name in self.cancelled:
            # The function may have acted on the timeout or the cancel, so it would never receive this answer.
            return NotAsked(self.id, f"the time for {name!r:.200} is over")
        if self.is_over:
            return NotAsked(self.id, f"it is {self.state}")
        return None

    def _resolve_refusal(self, name: str) -> MeshError | None:
        if not self._can_retry():
            return TaskOver(self.id, self.state, "resolve")
        # A ``once`` that has raised is uncertain too, since it may have had its effect first.
        uncertain = sorted(once for once in self.begun if not self._has_result(once))
        if name not in uncertain:
            return NotUncertain(self.id, name, uncertain)
        return None

    def _can_retry(self) -> bool:
        return self.is_finished and not self.is_final

    def has_failed(self, operation: str) -> bool:
        """Return whether ``operation`` has failed, timed out or was cancelled, or has no outcome at all."""
        outcome = self.outcomes.get(operation)
        return outcome is None or operation in self.cancelled or isinstance(outcome.entry, StepFailed | TimedOut)

    def is_repeatable(self, operation: str) -> bool:
        """Return whether ``operation`` is a step with an outcome, and no ``once``."""
        outcome = self.outcomes.get(operation)
        is_step = outcome is not None and isinstance(outcome.entry, StepCompleted | StepFailed)
        return is_step and operation not in self.begun

    def is_withheld(self, operation: str) -> bool:
        """Return whether the task is canceled, and a pause or the cancel came before the outcome of ``operation``.

        The function must not receive such an outcome, even on replay. It could leave its ``try`` block, and the cancel
        would then interrupt the clean-up in ``finally``.
        """
        outcome = self.outcomes.get(operation)
        if self.request.do != "cancel" or outcome is None or outcome.position < self.held_from:
            return False
        # After a short sleep the function may continue without waiting for the journal, and the entry then has no time.
        # The function has seen that outcome, even if a request was written first.
        was_seen = isinstance(outcome.entry, TimerFired) and not outcome.entry.at_ms
        return not was_seen

    def is_spared(self, operation: str) -> bool:
        """Return whether ``operation`` is a ``once`` that ran at a cancel or the pause before it, and returned."""
        was_running = self.is_withheld(operation) and operation in self.begun and operation not in self.cleanup_calls
        return was_running and self._has_result(operation)

    @property
    def has_running_once(self) -> bool:
        """Whether the last owner has begun a ``once`` that has not ended."""
        epoch, _ = self.epoch
        unfinished = self.begun - self.outcomes.keys() - self.cancelled.keys()
        return any(self.once_epochs.get(name) == epoch for name in unfinished)

    def lacks_result(self, late: LateResult) -> bool:
        """Return whether that run of the ``once`` is still uncertain. A person may have resolved it since."""
        is_same_run = late.name in self.begun and self.once_epochs.get(late.name) == late.epoch
        return is_same_run and not self._has_result(late.name) and not self.is_final

    def _has_result(self, name: str) -> bool:
        return name in self.outcomes and isinstance(self.outcomes[name].entry, StepCompleted)

    # -- entries -----------------------------------------------------------------------------------------------------

    def apply(self, entry: JournalEntry | None) -> None:
        """Apply the next entry. None stands for an entry of a later release, which only takes up a position."""
        self.parked = entry if isinstance(entry, Parked) and entry.after == self.count and not self.is_over else None
        self.count += 1
        if isinstance(entry, Signaled) and entry.id in self.accepted:
            return
        if isinstance(entry, Command):
            # The writer has checked its command, but another entry may have been written first. Checking it again at
            # its position gives every reader the same verdict, and the writer finds that in ``accepted``.
            if self.refusal(entry) is None:
                self.accepted.add(entry.id)
                self._apply_command(entry)
                self._add_to_timeline(entry)
        elif isinstance(entry, LateResult):
            self._on_late_result(entry)
        elif isinstance(entry, Migrated):
            self.is_migrated = True
        elif self.end is None or self.end.is_cleaning_up:
            self._apply(entry)
        elif not self.is_final:
            self._apply_after_failure(entry, self.end)

    def _apply_after_failure(self, entry: JournalEntry | None, failure: Ended) -> None:
        if isinstance(entry, Ended):
            self.is_final = True
            # The record is sealed only now, so it stays for what is left of its time. That is at least 1 ms, since 0
            # would mean the default.
            removal_ms = failure.at_ms + (self.keep_ms or KEEP_MS)
            self.keep_ms = max(1, removal_ms - entry.at_ms)
        elif isinstance(entry, Started):
            # Format 2 has no entry for a retry, so in an imported journal the next start implies it.
            self._retry(CAUSES["retry"])
            self._apply(entry)

    def _add_to_timeline(self, entry: JournalEntry | None) -> None:
        if not isinstance(entry, TimedEntry):
            return
        if len(self.timed) == ENTRIES_MAX:
            half = ENTRIES_MAX // 2
            # Only ``Started`` names a node, and the entries that remain still need their owner.
            for dropped in self.timed[:half]:
                if isinstance(dropped, Started):
                    self.omitted_owner = dropped.node
            self.timed = self.timed[half:]
            self.omitted += half
        self.timed.append(entry)

    def _apply(self, entry: JournalEntry | None) -> None:
        """Apply an entry other than a command to a task that has not finished."""
        self._add_to_timeline(entry)
        if self.request.do == "cancel" and isinstance(entry, OnceStarted | ChildStarted):
            self.cleanup_calls.add(entry.name)
        if self.call_records.last_waits and isinstance(entry, _Advance) and self.request.do != "cancel":
            self.call_records.last_waits = frozenset()
        if self.call_records.hold and isinstance(entry, _Advance):
            self.call_records.hold = ""
        match entry:
            case Submitted():
                self.task = entry
                self.is_key_settled = entry.key_search is KeySearch.NEEDLESS
                self.version = entry.version
                self._event()
            case Started():
                self._on_started(entry)
            case Ended():
                self._on_ended(entry)
            case StepCompleted(name=name):
                self.results += 1
                self.emitting.pop(name, None)
                if self._settle(name, entry):
                    self._operation_event(name)
                # A completed step never runs again, so no replay needs the order of its calls. Under "" are the calls
                # of the task's own function, which must stay.
                if name:
                    self._forget_call_order(name)
            case StepFailed(name=name):
                if self._settle(name, entry):
                    self._operation_event(f"{name}: {entry.failure.text}")
            case TimedOut(name=name) if name in self.inbox.waits:
                signal = self.inbox.waits[name].name
                if self._settle(name, entry):
                    self._operation_event(f"no signal in time: {signal}")
            case Receiving() | Received() | SignalDropped():
                self._apply_to_inbox(entry)
            case ChildHeld():
                self.child_records.note_hold(entry)
            case ChildAsked() | ChildAnswered():
                self._apply_to_child_questions(entry)
            case TimedOut(name=name):
                if self._settle(name, entry):
                    self._operation_event(f"no answer in time: {name}")
            case TimerFired():
                self._on_timer_fired(entry)
            case OnceStarted(name=name):
                self.begun.add(name)
                self.once_epochs[name], _ = self.epoch
                self.onces += 1
                self.frontier = name
                self._operation_event(name)
            case Asked():
                self._on_asked(entry)
            case TimerStarted(name=name):
                self.timers[TIMER + name] = entry
                self._begin_wait(TIMER + name)
                self._operation_event()
            case Cancelled():
                self._on_cancelled(entry)
            case Called():
                self._add_call(entry)
            case Paced():
                self._on_paced(entry)
            case TimersPassed():
                self.passed_timers.setdefault(entry.after, []).extend(entry.delays_ms)
            case Cleared():
                self._on_cleared(entry)
            case Leased():
                self.leases.add(entry)
            case LeaseEnded():
                self.leases.end(entry)
            case LockMissed():
                self.leases.miss(entry)
            case Checkpoint():
                self.leases.on_checkpoint()
                self._on_checkpoint(entry)
            case Progress():
                self._on_progress(entry)
            case Filled():
                self.filled[entry.name] = entry.stored
            case Patched():
                self.patches.setdefault(entry.name, entry.is_patched)
            case Defaulted():
                self.defaults = entry.stored
            case CallDigested() | CallDiffered():
                self.call_records.apply(entry)
            case Sampled(operation=operation):
                self._track_if_unnamed(operation)
                self._settle(operation, entry)
            case StateChanged():
                self._on_state_changed(entry)
            case KeyAwaited():
                self.key_obstacle = entry.obstacle
            case KeySettled():
                self.is_key_settled = True
                self.key_obstacle = ""
            case Overdue():
                self.overdue = entry
            case Busy():
                self.is_busy = entry.is_busy
            case BackingOff():
                self.is_backing_off = entry.is_backing_off
            case Queued():
                self.is_queued = entry.is_queued
            case AttemptFailed():
                self._on_attempt_failed(entry)
            case Released():
                self.released = entry
                self._note_hold(entry)
                self.releases += 1
                self._event(entry.reason)
            case TryFailed():
                self._on_try_failed(entry)
            case ChildStarted() | ChildCreated() | ChildEnded() | ChildGivenUp() | Awaited() | Joined():
                self._apply_to_child(entry)

    def _apply_to_child(
        self, entry: ChildStarted | ChildCreated | ChildEnded | ChildGivenUp | Awaited | Joined
    ) -> None:
        children = self.child_records
        match entry:
            case ChildStarted(name=name):
                children.start(entry)
                self.frontier = name
            case ChildCreated(name=name) if name in children:
                children[name].is_created = True
                if self._settle(name, entry):
                    self._operation_event(name)
            case ChildEnded(name=name):
                if children.end(entry):
                    self.child_questions.withdraw(name)
                    self._operation_event(f"{name}: {entry.state}")
            case ChildGivenUp(name=name) if name in children:
                children[name].is_given_up = True
            case Awaited(operation=operation) if operation not in self.outcomes:
                self._begin_wait(operation)
                if len(self.waits) == 1 and self.child_questions.open:
                    # The state becomes "waiting_input" only now.
                    self._operation_event()
            case Joined(operation=operation) if entry.child in children:
                self._track_if_unnamed(operation)
                children[entry.child].joins.add(operation)
                self._settle(operation, entry)

    def _apply_to_child_questions(self, entry: ChildAsked | ChildAnswered) -> None:
        if isinstance(entry, ChildAsked):
            asked = self.child_questions.ask(entry)
            if self.state == "waiting_input":
                self._question_event(asked)
            return
        was_shown = self.state == "waiting_input"
        if not self.child_questions.close(entry):
            return
        # Unless it follows its question, a watcher would take the answer for output of this task.
        if was_shown and entry.by is not None:
            self._operation_event(f"answered by {entry.by}", entry)
        else:
            self._operation_event()

    def _apply_to_inbox(self, entry: Receiving | Received | SignalDropped) -> None:
        match entry:
            case Receiving(operation=operation) if operation not in self.outcomes:
                self.inbox.waits[operation] = entry
                self._begin_wait(operation)
                self._operation_event()
            case Received(operation=operation) if operation not in self.outcomes:
                if self.inbox.take(entry):
                    self._settle(operation, entry)
                    self._operation_event(f"received: {entry.name}")
            case SignalDropped():
                if self.inbox.remove(entry.id):
                    self._operation_event(entry.reason)

    def _put_signals_back(self, operations: list[str]) -> None:
        """Let the next calls of ``ctx.receive`` have the signals that these have taken in vain."""
        self.inbox.put_back(operations)
        for operation in operations:
            self.outcomes.pop(operation, None)
            self.filled.pop(operation, None)

    # -- commands ------------------------------------------------------------------------------------------------------

    def _apply_command(self, command: Command) -> None:
        match command:
            case Answered(name=name, by=by):
                self.results += 1
                if self._settle(name, command):
                    self._operation_event(f"answered by {by}" if by else "", command)
            case Signaled():
                self.inbox.add(Signal(self.count, command))
            case Resolved():
                self._on_resolved(command)
            case Accepted():
                self._on_accepted(command)
            case Requested(do="retry", from_step=str(step)) if not self.is_over:
                self._rewind(step)
                self._end_hold()
            case Requested(do="retry"):
                if command.from_step is not None:
                    self._rewind(command.from_step)
                self._retry(command_text(command))
                self.request = command
            case Requested(is_forced=True) if self.request.do == "cancel":
                self.request = replace(self.request, is_forced=True)
            # No later request replaces a cancel, since the function may have begun to clean up.
            case Requested() if self.request.do != "cancel":
                # A cancel during a pause keeps the position of the pause: the function has seen no outcome since.
                if self.request.do != "pause":
                    self.held_from = self.count
                self.request = command
                if command.do == "cancel" and self.call_records.hold:
                    # What holds the task may not matter to its clean-up, so that gets one replay.
                    self._end_delay()

    def _note_hold(self, entry: Released) -> None:
        if entry.is_held and self.call_records.was_accepted:
            # The command came while the owner was trying the task again.
            self._end_hold()
        else:
            self.call_records.hold = entry.reason if entry.is_held else ""

    def _on_accepted(self, command: Accepted) -> None:
        # It covers only what the person was shown: lost children, the results of blocks, or the calls of other code.
        has_lost_children = not self.is_over and self.child_records.accept_losses()
        tokens = [] if has_lost_children else rewind.undecided_blocks(self)
        for token in tokens:
            self.leases.forget(token)
        if not tokens and not has_lost_children:
            self.call_records.accept()
        self.call_records.was_accepted = True
        self._end_hold()
        if self.is_finished:
            self._retry(command_text(command))
            self.was_resolved = True

    def _end_hold(self) -> None:
        self.call_records.hold = ""
        self._end_delay()

    def _end_delay(self) -> None:
        if self.released is not None:
            self.released = replace(self.released, next_ms=None, delay_ms=0)

    def _rewind(self, step: str) -> None:
        self.call_records.on_rewind()
        operations = dict.fromkeys(rewind.operations_from(self, step))
        tokens = {
            token for (_, name), token in self.leases.tokens.items() if name in operations and not self.has_failed(name)
        }
        for operation in operations:
            self._forget_timers_during(operation)
            self._forget_cancel(operation)
            self._forget_wait(operation)
            self._forget_call_order(operation)
            self.questions.pop(operation, None)
            self.filled.pop(operation, None)
            for calls in self.calls.values():
                calls.pop(operation, None)
        for token in sorted(tokens):
            # A block that runs again from its first step takes a new lease. Any other needs the one that it had.
            if rewind.first_step(self, [token]) is None:
                self.leases.forget(token)
            else:
                self.leases.on_retry(token)

    def _on_resolved(self, command: Resolved) -> None:
        name = command.name
        self.outcomes.pop(name, None)
        # A recorded cancel, or the filled copy of an earlier result, would override the new outcome.
        self._forget_cancel(name)
        self.filled.pop(name, None)
        self.late_results.pop(name, None)
        if command.run_again:
            self.begun.discard(name)
            self.resolved.discard(name)
        else:
            self.outcomes[name] = Outcome(self.count, StepCompleted(name, command.stored))
            self.resolved.add(name)
        self._retry(command_text(command))
        self.was_resolved = True

    def _retry(self, text: str) -> None:
        """Reopen a failed task. ``text`` is for the event of its next start."""
        assert self.end is not None
        if self.is_resumable:
            self._forget_cleanup(self.end.clears)
        else:
            self.call_records.on_retry()
        # The failed waits are forgotten first, since a child keeps its end while a wait refers to it.
        self._forget_failures(self.end.clears, with_children=True)
        self.child_records.reopen()
        self._put_signals_back([operation for operation in self.inbox.taken if operation not in self.outcomes])
        self.call_records.forget_error_path()
        self.end = None
        self.retries += 1
        self.is_retried = True
        self.retry_text = text
        self.request = NO_REQUEST
        self.cleanup_calls.clear()
        # The limits start anew. Otherwise the one that has ended the task would still be used up.
        self.failed_tries.clear()
        self.tries = 0
        self.deaths = 0
        self.silent = ()
        self.overdue = None

    # -- owners and attempts -------------------------------------------------------------------------------------------

    def _on_started(self, entry: Started) -> None:
        # A task that kills or blocks its node would do so to one node after the other, so the coordinator limits these
        # counts. They are taken before ``_leave_attempt`` erases what the task was doing.
        if was_computing(self):
            _, former_owner = self.epoch
            if entry.cause in ("closed", "lost"):
                self.deaths += 1
            elif entry.cause == "timeout" and former_owner:
                # A silent node may only be cut off. Its id lets the coordinator check whether it has returned.
                self.silent = (*self.silent, former_owner)
        if self.released is None and entry.cause not in ("closed", "lost"):
            self.leases.on_silent_owner()
        if not entry.code:
            self.leases.on_unrecorded_owner()
        if self.waits and not self.is_busy and not self.is_backing_off and not self.call_records.last_waits:
            self.call_records.last_waits = frozenset(self.waits)
            self.call_records.waiting_code = self.call_records.code
        self._leave_attempt()
        self._void_output(*self.emitting)
        text = self.retry_text if self.is_retried else start_text(entry.cause, self.released)
        self.epoch = (entry.epoch, entry.node)
        self.starts += 1
        self.call_records.start(entry.code, entry.tree)
        self.key_obstacle = ""
        self.began_ms = self.began_ms or entry.at_ms
        self.version = entry.version or self.version or None
        self.keep_ms = entry.keep_ms
        self.released = None
        self.is_retried = False
        self._event(text)

    def _on_state_changed(self, entry: StateChanged) -> None:
        if entry.state == "recovering":
            self.is_orphaned = True
            self._event(CAUSES["lost"])
            return
        self.is_paused = entry.state == "paused"
        self.backoff = None
        if entry.state == "processing":
            self.waits.clear()
        question = self.first_question
        if self.is_paused or question is None:
            self._event(f"by {entry.by}" if entry.by else "")
        else:
            self._question_event(question)

    def _on_progress(self, entry: Progress) -> None:
        if entry.progress is not None:
            self.progress = entry.progress
        if entry.text is not None:
            self.text = entry.text
        if entry.stored != NOTHING:
            self._void_failed_steps()
        if entry.step_try is not None:
            if self.emitting.get(entry.step_try.step) != entry.step_try:
                self._void_output(entry.step_try.step)
            self.emitting[entry.step_try.step] = entry.step_try
        self._event(self.text, entry)

    def _void_failed_steps(self) -> None:
        """The output of a step's last try stays until an answer follows, since it may explain the task's failure."""
        self._void_output(*(step for step in self.emitting if step in self.outcomes))

    def _void_output(self, *steps: str) -> None:
        """Note that the running tries of ``steps`` will have no result."""
        self.voided += tuple(self.emitting.pop(step) for step in steps if step in self.emitting)
        self.void_tries.update(self.voided)

    def _on_attempt_failed(self, entry: AttemptFailed) -> None:
        self._leave_attempt()
        self.attempts.append(Attempt(entry.error, entry.at_ms, entry.step, entry.traceback))
        self.tries += 1
        self.backoff = entry
        self.overdue = None
        self._forget_failures(entry.clears)
        self.call_records.forget_error_path()
        self._event(entry.error)

    def _on_ended(self, entry: Ended) -> None:
        shown = self.end
        if shown is not None and entry.state != "canceled":
            # Callers have seen the task as canceled, whatever has become of its clean-up.
            entry = replace(shown, error="; ".join(filter(None, (shown.error, entry.error))), is_cleaning_up=False)
        elif self.request.is_resumable:
            # After such an end, a node of protocol 3 would take the next start for a retry.
            entry = replace(entry, is_cleaning_up=False)
        self.end = entry
        self.child_questions.open.clear()
        self.keep_ms = entry.keep_ms or self.keep_ms
        if not entry.is_cleaning_up:
            self._finish(entry)
        if shown is None:
            self._event(entry.error, entry)

    def _finish(self, entry: Ended) -> None:
        self._leave_attempt()
        self.call_records.hold = ""
        # A sealed record takes no entries, so that of a failed task stays open for a retry.
        self.is_final = entry.state != "failed" and not self.is_resumable
        self.released = None
        self.is_retried = False
        self.was_resolved = False
        if entry.state == "completed":
            self.progress = 1.0
            self._void_failed_steps()
        elif entry.state == "failed":
            self.attempts.append(Attempt(entry.error, entry.at_ms, entry.step, entry.traceback))

    def _leave_attempt(self) -> None:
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

    def _reset_lost_owners(self) -> None:
        """Call this when the task advances. Otherwise a long task would fail after a few unrelated crashes."""
        self.deaths = 0
        self.silent = ()
        self.releases = 0

    # -- operations ----------------------------------------------------------------------------------------------------

    def _settle(self, operation: str, entry: OutcomeEntry) -> bool:
        """Make ``entry`` the outcome of ``operation``. Return False if it already has one."""
        # An answer and a timeout can both be written. The function may have acted on the first, and a replay must
        # take the same branch.
        if operation in self.outcomes:
            return False
        self.outcomes[operation] = Outcome(self.count, entry)
        self.frontier = operation
        self.waits.pop(operation, None)
        self.failed_tries.pop(operation, None)
        self.inbox.waits.pop(operation, None)
        self._reset_lost_owners()
        return True

    def _begin_wait(self, operation: str) -> None:
        self._track_if_unnamed(operation)
        self.waits[operation] = None
        self.frontier = operation

    def _track_if_unnamed(self, operation: str) -> None:
        if is_unnamed(operation):
            self.unnamed[operation] = None

    def _on_late_result(self, entry: LateResult) -> None:
        if not self.lacks_result(entry):
            return
        if entry.name in self.outcomes:
            # The function may have acted on ``Uncertain``, so only a retry can replace that.
            self.late_results[entry.name] = entry.completed
        elif self.is_over:
            self._settle(entry.name, entry.completed)
        else:
            self._apply(entry.completed)

    def _on_asked(self, entry: Asked) -> None:
        # Each attempt asks again, and an answer may be written just before that. Nothing would end such a wait.
        if entry.name in self.outcomes:
            return
        self.waits[entry.name] = None
        self.frontier = entry.name
        # The first entry counts, so that asking again does not move the deadline.
        question = self.questions.setdefault(entry.name, entry)
        if self.child_questions.open and question is self.first_question:
            # It takes the place of a child's question, which watchers that show one at a time must close first.
            self._event(state="processing")
        self._question_event(question)

    def _on_timer_fired(self, entry: TimerFired) -> None:
        operation = TIMER + entry.name
        self._track_if_unnamed(operation)
        was_waiting = operation in self.waits
        # The next try of a step repeats its sleeps. They have an outcome already, but the wait must end all the same.
        self.waits.pop(operation, None)
        self._settle(operation, entry)
        if was_waiting:
            self._operation_event()

    def _on_try_failed(self, entry: TryFailed) -> None:
        self._void_output(entry.name)
        earlier = self.failed_tries.get(entry.name)
        total = 1 if earlier is None else earlier.total + 1
        self.failed_tries[entry.name] = FailedTries(total, entry)
        self.call_records.forget_error_path(entry.name)
        self.frontier = entry.name

    def _on_cancelled(self, entry: Cancelled) -> None:
        operation = entry.operation
        self._track_if_unnamed(operation)
        self.cancelled[operation] = entry
        self.inbox.waits.pop(operation, None)
        if operation in self.inbox.taken:
            self._put_signals_back([operation])
        self.cancel_positions[operation] = self.count
        self.frontier = operation
        if entry.after is not None:
            # Other calls were open. A replay must hold their later outcomes until the function has cancelled again.
            self._add_call(Called(CANCEL + operation, entry.after, entry.after_ms, entry.age_ms, entry.step))
        if operation in self.waits:
            del self.waits[operation]
            self._operation_event()

    def _add_call(self, call: Called) -> None:
        calls_of_step = self.calls.setdefault(call.step, {})
        calls_of_step[call.operation] = call

    def _on_paced(self, entry: Paced) -> None:
        if entry.is_first or entry.step not in self.paces:
            self.paces[entry.step] = Paced(entry.step, calls={}, timers=[], fired=[])
        merged = self.paces[entry.step]
        merged.calls.update(entry.calls)
        fired = self._fired_timers(entry.step)
        fired.extend(map(FiredTimer, entry.timers) if entry.fired is None else entry.fired)
        del fired[:-FIRED_TIMERS_MAX]
        if entry.cleared:
            self._forget_timers(entry.step, set(entry.cleared))

    def _fired_timers(self, step: str) -> list[FiredTimer]:
        fired = self.paces[step].fired if step in self.paces else None
        return [] if fired is None else fired

    def _forget_timers_during(self, operation: str) -> None:
        """Give an operation that runs again the whole time of each limit that it has missed."""
        for step, pace in self.paces.items():
            if operation in pace.calls:
                called_ms, seen_ms = pace.calls[operation]
                later = (timer.at_ms for timer in self._fired_timers(step) if timer.at_ms >= called_ms)
                self._forget_timers(step, {at_ms for at_ms in later if seen_ms is None or at_ms < seen_ms})

    def _forget_timers(self, step: str, times_ms: set[int]) -> None:
        fired = self._fired_timers(step)
        fired[:] = [timer for timer in fired if timer.at_ms not in times_ms]

    def _on_cleared(self, entry: Cleared) -> None:
        operation = entry.operation
        match entry.what:
            case "cancel":
                self._forget_cancel(operation)
            case "calls":
                self._forget_call_order(operation)
            case "start":
                self.begun.discard(operation)
            case "answer" if operation in self.outcomes:
                self.refused_answers[operation] = self.refused_answers.get(operation, 0) + 1
                del self.outcomes[operation]
                self.filled.pop(operation, None)
                self._operation_event(entry.reason)

    def _on_checkpoint(self, entry: Checkpoint) -> None:
        self.results += 1
        self.checkpoint = entry.stored
        self.checkpoint_position = self.count
        self.digests.update(entry.digests)
        self.inbox.saved_counts.update(entry.signals)
        self.call_records.expect_nothing()
        self._reset_lost_owners()
        # A replay continues from the checkpoint, so it would wait in vain for the calls before it.
        self.calls = {}
        self.passed_timers.clear()
        self.frontier = ""
        # Unnamed waits are counted anew from here. A later sleep would find the outcome of an earlier one under its
        # name, and end at once. A wait that is still open keeps its name, unless that is a position (format 2).
        for operation in list(self.unnamed):
            is_position = operation.removeprefix(TIMER).isdecimal()
            if operation not in self.waits or is_position:
                self._forget_wait(operation)
        self._operation_event()

    def _forget_failures(self, operations: tuple[str, ...], *, with_children: bool = False) -> None:
        """Let those of ``operations`` run again that failed, timed out or were cancelled.

        With ``with_children``, the waits for children among them are repeated too.
        """
        # A timeout may have led to the failure. If it fired at once, the work that it limits could never succeed.
        self.passed_timers.clear()
        self.reopened.update(operations)
        for operation in operations:
            if operation.startswith(LOST_LEASE):
                self._forget_block(int(operation.removeprefix(LOST_LEASE)))
            elif operation.startswith(FAILED_BLOCK):
                self._retry_block(int(operation.removeprefix(FAILED_BLOCK)))
            self._forget_cancel(operation)
            if operation in self.late_results:
                self.outcomes[operation] = Outcome(self.count, self.late_results.pop(operation))
            # A ``once`` that has begun may have had its effect, so its failure stays until a person resolves it.
            if operation in self.begun or operation not in self.outcomes:
                continue
            entry = self.outcomes[operation].entry
            if isinstance(entry, StepFailed | TimedOut):
                del self.outcomes[operation]
                # A question that is asked again needs a new deadline.
                self.questions.pop(operation, None)
                if isinstance(entry, StepFailed):
                    # Otherwise the step would replay the failures inside it, and fail in the same way.
                    self._forget_failures(entry.causes, with_children=with_children)
            elif with_children and isinstance(entry, Joined):
                del self.outcomes[operation]
                self.child_records[entry.child].joins.discard(operation)

    def _forget_cleanup(self, operations: tuple[str, ...]) -> None:
        """Let the ``finally`` blocks of a resumed task run again at its real end. No ``once`` or child is repeated."""
        for operation in operations:
            if operation not in self.begun and operation not in self.child_records:
                self._forget_wait(operation)

    def _retry_block(self, token: int) -> None:
        if rewind.has_results(self, [token]):
            self.leases.on_retry(token)
        else:
            self.leases.forget(token)

    def _forget_block(self, token: int) -> None:
        """Let the steps run again that have failed under a lost lease."""
        for operation in self.leases.forget(token):
            if self.is_repeatable(operation):
                self._forget_wait(operation)
                self.filled.pop(operation, None)
        self.frontier = ""

    def _forget_cancel(self, operation: str) -> None:
        cancel = self.cancelled.pop(operation, None)
        self.cancel_positions.pop(operation, None)
        if cancel is None:
            return
        # The call gets its whole time again, so the timer that has cancelled it must not fire at once.
        self._forget_timers(cancel.step, set(cancel.timer_times))
        if cancel.step in self.calls:
            # Otherwise a replay would still wait for the function to repeat the cancel.
            self.calls[cancel.step].pop(CANCEL + operation, None)

    def _forget_call_order(self, step: str) -> None:
        self.calls.pop(step, None)
        self.paces.pop(step, None)

    def _forget_wait(self, operation: str) -> None:
        for table in (self.outcomes, self.cancelled, self.cancel_positions, self.timers, self.waits, self.unnamed):
            table.pop(operation, None)
        for pace in self.paces.values():
            pace.calls.pop(operation, None)

    # -- events --------------------------------------------------------------------------------------------------------

    def _event(
        self,
        text: str = "",
        entry: EntryWithValue | None = None,
        *,
        state: State | None = None,
        question: str | None = None,
    ) -> None:
        if self.is_over and entry is not self.end:
            # The end is the last event, also if the clean-up continues.
            return
        # Events are counted even if they are not collected, so that ``seq`` means the same to every reader.
        self.seq += 1
        voided, self.voided = self.voided, ()
        if self.events is None:
            return
        epoch, owner = self.epoch
        event = TaskEvent(
            seq=self.seq,
            state=state or self.state,
            progress=self.progress,
            epoch=epoch,
            node=owner,
            text=text,
            value=NOTHING if entry is None else entry.stored,
            question=question,
            is_parts=None if entry is None else entry.is_parts,
            step_try=entry.step_try if isinstance(entry, Progress) else None,
            voided=voided,
            is_report=isinstance(entry, Progress),
        )
        self.events.append(event)

    def _question_event(self, asked: Asked) -> None:
        self._event(asked.name, asked, question=asked.text or asked.name)

    def _operation_event(self, text: str = "", answer: Answered | ChildAnswered | None = None) -> None:
        question = self.first_question if self.waits else None
        if question is not None and self.state == "waiting_input":
            # A watcher would take an event in the state "waiting_input" for a question. So the operation is reported
            # as "processing", and the open question is repeated after it.
            self._event(text, answer, state="processing")
            self._question_event(question)
        else:
            self._event(text, answer)
