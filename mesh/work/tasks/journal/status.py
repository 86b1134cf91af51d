"""The status of a task, computed from its journal: the outcome of each operation, the state, and the events.

An *operation* is a step, a ``once``, a question, a timer, the submission of a child, or a wait for one. It has a name,
and at most one outcome. The state follows from the operations that are open, so there is no illegal sequence of
entries: one that does not apply has no effect.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple, TypeAlias

from msgspec import Raw

from mesh.base.errors import MeshError
from mesh.work.tasks.journal.child_records import Child, ChildRecords, ChildTask
from mesh.work.tasks.journal.entries import (
    CANCEL,
    NOTHING,
    TIMER,
    Answered,
    AnyEntry,
    Asked,
    AttemptFailed,
    Awaited,
    BackingOff,
    Busy,
    Called,
    Cancelled,
    Checkpoint,
    ChildCreated,
    ChildEnded,
    ChildGivenUp,
    ChildStarted,
    Cleared,
    Command,
    Ended,
    Filled,
    Joined,
    Migrated,
    OnceStarted,
    Overdue,
    Paced,
    Progress,
    Queued,
    Released,
    Requested,
    Resolved,
    Started,
    StateChanged,
    StepCompleted,
    StepFailed,
    Submitted,
    TimedOut,
    TimerFired,
    TimerStarted,
    TryFailed,
    is_unnamed,
    shown,
)
from mesh.work.tasks.journal.errors import AlreadyAnswered, NotAsked, NotUncertain, TaskOver
from mesh.work.tasks.journal.head import WAITING, Head, State
from mesh.work.tasks.journal.timeline import CAUSES, ENTRIES_MAX, TIMED, TimelineEntry, command_text, timeline

KEEP_MS = FAILED_KEEP_MS = 7 * 86_400_000  # how long a task stays after its end, unless it has ``keep=``
HEAD_CHARS_MAX = 1000  # of a progress text or a question in lists

UNKNOWN = Submitted("", "", NOTHING, 0, "")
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


@dataclass(frozen=True, slots=True)
class Attempt:
    """An attempt that failed. ``step``: the step, question or child whose error led to that, or ""."""

    error: str
    at_ms: int
    step: str = ""
    traceback: str = ""


Settling: TypeAlias = StepCompleted | StepFailed | Answered | TimedOut | TimerFired | ChildCreated | Joined
Valued: TypeAlias = Progress | Asked | Answered | Ended  # entries whose event has their value


class Outcome(NamedTuple):
    """How an operation ended. ``position``: of its entry in the journal."""

    position: int
    entry: Settling


def was_computing(task: Head | Status) -> bool:
    """Whether the task may have caused the end of its owner. One that only waits has not."""
    return task.is_busy or not (task.state in WAITING or task.is_joining or task.is_backing_off)


@dataclass(slots=True)
class Status:
    """The status of a task, computed from its journal. The same entries in the same order give the same status.

    Internal: ``events``, ``count``, ``task``, ``outcomes``, ``filled``, ``cancelled``, ``calls``, ``frontier``,
    ``begun``, ``resolved``, ``questions``, ``timers``, ``waits``, ``unnamed``, ``checkpoint``, ``deaths``, ``silent``,
    ``releases``, ``keep_ms``, ``request``, ``accepted``, ``is_busy``, ``is_paused``, ``is_orphaned``, ``is_migrated``,
    ``is_retried``, ``was_resolved``, ``backoff``, ``released``, ``end``, ``waiting_state``, ``left``, ``wishes``,
    ``sealed_keep_ms``, ``head``, ``show``, ``refusal``, ``has_failed``, ``apply``, ``child_records``, ``attached``,
    ``retries``, ``failed_tries``, ``timed``, ``omitted``, ``omitted_owner``, ``is_joining``, ``is_stale``,
    ``digests``, ``is_backing_off``, ``is_queued``, ``retry_text``, ``overdue``, ``paces``, ``held_from``,
    ``is_withheld``, ``onces``, ``results``.
    """

    id: str
    """The id of the task."""
    events: list[TaskEvent] | None = None  # if it is a list, events are added to it, with their values still stored
    seq: int = 0
    """The number of events so far."""
    count: int = 0  # entries so far
    task: Submitted = UNKNOWN
    epoch: tuple[int, str] = (0, "")
    """A number that increases with each new owner, and the id of the owner's node."""
    version: str | None = None
    """The version of the task's function. It does not change once the task has started."""
    progress: float = 0.0
    """The progress that the task last reported, from 0 to 1."""
    text: str = ""
    """The text that the task last reported with its progress."""
    outcomes: dict[str, Outcome] = field(default_factory=dict)
    filled: dict[str, Raw] = field(default_factory=dict)  # see ``Filled``
    cancelled: dict[str, Cancelled] = field(default_factory=dict)
    calls: dict[str, dict[str, Called]] = field(
        default_factory=dict
    )  # by step and operation, since the last checkpoint
    paces: dict[str, Paced] = field(default_factory=dict)  # by step: all its entries as one
    frontier: str = ""  # the operation of the last entry since then
    begun: set[str] = field(default_factory=set)  # each ``once`` that may have run
    resolved: set[str] = field(default_factory=set)  # those whose result a person has given
    questions: dict[str, Asked] = field(default_factory=dict)  # all that were asked
    timers: dict[str, TimerStarted] = field(default_factory=dict)
    waits: dict[str, None] = field(default_factory=dict)  # what the current attempt waits for
    unnamed: dict[str, None] = field(default_factory=dict)  # timers and waits for children without a name of their own
    failed_tries: dict[str, tuple[int, TryFailed]] = field(default_factory=dict)  # of open steps: how many, the last
    child_records: ChildRecords = field(default_factory=ChildRecords)
    onces: int = 0  # starts of a ``once``. Unlike ``begun`` and ``outcomes``, these two counts never fall
    results: int = 0  # finished steps, answers and checkpoints
    retries: int = 0  # how often it was sent again
    timed: list[AnyEntry] = field(default_factory=list)  # the last entries, for the timeline
    omitted: int = 0  # such entries before these
    omitted_owner: str = ""
    checkpoint: Raw | None = None
    digests: dict[str, int] = field(default_factory=dict)  # see ``Checkpoint``
    attempts: list[Attempt] = field(default_factory=list)
    """The failed attempts, each with its ``error``, ``step``, ``traceback`` and wall-clock time ``at_ms``."""
    tries: int = 0
    """The number of failed attempts since the task was submitted, or since the last ``retry``."""
    deaths: int = 0  # owners whose process ended while they ran it, since its last progress
    silent: tuple[str, ...] = ()  # and those that fell silent
    releases: int = 0  # since its last progress
    starts: int = 0
    """How often the task was started on a node."""
    began_ms: int | None = None
    """When the task first started, in milliseconds since 1970, or None."""
    keep_ms: int = 0
    request: Requested = NO_REQUEST  # the last one; a cancel stays
    held_from: int = 0  # its position, or that of the pause before it if no resume came in between
    accepted: set[str] = field(default_factory=set)  # ids of the commands that had an effect
    is_busy: bool = False
    is_backing_off: bool = False
    is_queued: bool = False
    is_paused: bool = False
    is_orphaned: bool = False  # its owner no longer runs it
    is_migrated: bool = False  # see ``Migrated``
    is_retried: bool = False  # it was sent again, and has not started since
    retry_text: str = ""  # of the event of the next start, while ``is_retried``
    was_resolved: bool = False  # the last retry came with a ``Resolved``
    backoff: AttemptFailed | None = None
    overdue: Overdue | None = None
    released: Released | None = None
    end: Ended | None = None
    is_final: bool = False
    """Whether the task has ended and can no longer be retried."""
    is_provisional: bool = False
    """Whether only a minority of the keepers has recorded the end, so that it may still be replaced."""

    # -- what it says ------------------------------------------------------------------------------------------------

    @property
    def state(self) -> State:
        """The state of the task, such as "pending", "processing", "waiting_input" or "completed"."""
        if self.end is not None:
            return self.end.state
        if not self.starts or self.released is not None or self.is_retried:
            return "unknown" if self.task is UNKNOWN else "paused" if self.request.do == "pause" else "pending"
        if self.is_orphaned:
            return "recovering"
        if self.is_paused:
            return "paused"
        return "retrying" if self.backoff is not None else self.waiting_state

    @property
    def waiting_state(self) -> Literal["waiting_input", "scheduled", "processing"]:
        """The state that follows from the open operations alone."""
        if not self.waits:
            return "processing"
        if self.question is not None:
            return "waiting_input"
        return "processing" if self.is_busy or self.is_joining else "scheduled"

    @property
    def is_joining(self) -> bool:
        """Whether the function waits for a child."""
        return bool(self.child_records) and any(each[:1] == TIMER and each not in self.timers for each in self.waits)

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
        """The children that must be canceled at its end."""
        return self.child_records.attached

    def is_stale(self, child: Child) -> bool:
        """Whether the task was sent again since it started ``child``, which has no end that counts."""
        return child.end is None and not child.is_given_up and child.started.retries < self.retries

    @property
    def timeline(self) -> list[TimelineEntry]:
        """What the task has done, with times and durations, in the order in which that was recorded.

        A step appears when it has ended. Of a long task only the last 1,000 to 2,000 entries of its journal are used.
        """
        return [] if self.task is UNKNOWN else timeline(self.task, self.timed, self.omitted, self.omitted_owner)

    @property
    def is_over(self) -> bool:
        """Whether the task has ended."""
        return self.end is not None

    @property
    def question(self) -> Asked | None:
        """The first unanswered question, with its ``name`` and ``data``, or None."""
        return next((self.questions[each] for each in self.waits if each[:1] != TIMER), None)

    @property
    def open_questions(self) -> list[Asked]:
        """All unanswered questions, in the order in which they were asked."""
        return [self.questions[each] for each in self.waits if each[:1] != TIMER]

    @property
    def steps(self) -> dict[str, Any]:
        """The results of finished steps and the answers to questions, by name."""
        entries = (each.entry for each in self.outcomes.values())
        return {each.name: shown(each.stored) for each in entries if isinstance(each, StepCompleted | Answered)}

    @property
    def saved(self) -> list[Any]:
        """A list that has the last checkpoint, or is empty if there is none."""
        return [] if self.checkpoint is None else [shown(self.checkpoint)]

    @property
    def sleeps(self) -> dict[str, int]:
        """When each timer ends, by name, in milliseconds since 1970."""
        return {each.name: each.until_ms for each in self.timers.values()}

    @property
    def next_ms(self) -> int | None:
        """When the task continues by itself, in milliseconds since 1970, or None."""
        if (delayed := self.released or self.backoff) is not None:
            return delayed.next_ms
        if not self.starts and self.end is None:
            return self.task.start_ms
        return min((self.timers[each].until_ms for each in self.waits if each in self.timers), default=None)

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
        """Why its last owner gave it up in order."""
        return "" if self.released is None else self.released.reason

    @property
    def wishes(self) -> int:
        """The name that 0.2 had for the number of the last request at its end."""
        return 0 if self.end is None else self.end.requests

    @property
    def sealed_keep_ms(self) -> int:
        """How long its record stays once no entry can follow; 0 until then."""
        if not self.is_final:
            return 0
        return self.keep_ms or KEEP_MS

    def head(self) -> Head:
        """The summary."""
        task, question, end = self.task, self.question, self.end
        return Head(
            name=task.name,
            namespace=task.namespace,
            priority=task.priority,
            state=self.state,
            version=self.version,
            at_ms=task.at_ms,
            by=task.by,
            until_ms=None if self.starts or self.attempts else task.until_ms,
            ttl_ms=0 if self.starts else task.ttl_ms,
            progress=self.progress,
            text=self.text[:HEAD_CHARS_MAX],
            question=None if question is None else question.name[:HEAD_CHARS_MAX],
            owner=self.epoch[1],
            epoch=self.epoch[0],
            deaths=self.deaths,
            silent=self.silent,
            is_busy=self.is_busy,
            starts=self.starts,
            attempts=len(self.attempts),
            next_ms=self.next_ms,
            delay_ms=0 if self.released is None else self.released.delay_ms,
            ended_ms=self.ended_ms,
            keep_ms=self.keep_ms,
            error=self.error,
            requests=0 if end is None else end.requests,
            request=self.request.do,
            request_by=self.request.by[:HEAD_CHARS_MAX],
            left=self.left[:HEAD_CHARS_MAX] or (CAUSES["retry"] if self.is_retried else ""),
            count=self.count,
            is_migrated=self.is_migrated,
            start_ms=None if self.starts or self.attempts else task.start_ms,
            agent=task.agent,
            parent=task.parent,
            is_joining=self.is_joining,
            has_attached=bool(self.attached),
            is_backing_off=self.is_backing_off,
        )

    def show(self, entry: AnyEntry, loaded: AnyEntry) -> None:
        """Replace the first entry, the end or a question by the same with its large value loaded."""
        if entry is self.task and isinstance(loaded, Submitted):
            self.task = loaded
        elif entry is self.end and isinstance(loaded, Ended):
            self.end = loaded
        elif isinstance(loaded, Asked) and self.questions.get(loaded.name) is entry:
            self.questions[loaded.name] = loaded

    def refusal(self, command: Command) -> MeshError | None:
        """Why ``command`` has no effect on the task as it is now."""
        match command:
            case Answered(name=name):
                outcome = self.outcomes.get(name)
                if outcome is not None and isinstance(outcome.entry, Answered):
                    return AlreadyAnswered(self.id, name, outcome.entry.by)
                if name not in self.questions:
                    return NotAsked(self.id, f"it has not asked {name!r:.200}")
                if outcome is not None or name in self.cancelled:
                    return NotAsked(self.id, f"the time for {name!r:.200} is over")
                return NotAsked(self.id, f"it is {self.state}") if self.is_over else None
            case Requested(do="retry") | Resolved() if self.state != "failed" or self.is_final:
                return TaskOver(self.id, self.state, "resolve" if isinstance(command, Resolved) else "retry")
            case Resolved(name=name):
                unsure = sorted(each for each in self.begun if not self._has_result(each))
                return None if name in unsure else NotUncertain(self.id, name, unsure)
            case Requested(do=do):
                return TaskOver(self.id, self.state, do) if self.is_over and do != "retry" else None

    def has_failed(self, operation: str) -> bool:
        """Whether it has ended without a value, or not at all."""
        outcome = self.outcomes.get(operation)
        return outcome is None or operation in self.cancelled or isinstance(outcome.entry, StepFailed | TimedOut)

    def is_withheld(self, operation: str) -> bool:
        """Whether the task is canceled, and the function never saw this outcome: a pause or the cancel came first.
        The end of a short sleep has no time if the function went on without waiting for the journal."""
        outcome = self.outcomes.get(operation)
        if self.request.do != "cancel" or outcome is None or outcome.position < self.held_from:
            return False
        return not isinstance(outcome.entry, TimerFired) or bool(outcome.entry.at_ms)

    def _has_result(self, name: str) -> bool:
        return name in self.outcomes and isinstance(self.outcomes[name].entry, StepCompleted)

    # -- entries -----------------------------------------------------------------------------------------------------

    def apply(self, entry: AnyEntry | None) -> None:
        """Take in the next entry; None is one of a later version."""
        self.count += 1
        if isinstance(entry, Answered | Requested | Resolved):
            if self.refusal(entry) is None:
                self.accepted.add(entry.id)
                self._apply_command(entry)
                self._note_time(entry)
        elif isinstance(entry, Migrated):
            self.is_migrated = True
        elif self.end is None:
            self._apply(entry)
        elif not self.is_final and isinstance(entry, Ended):
            self.is_final = True  # a failed task has had a part of its time, or all
            self.keep_ms = max(1, (self.ended_ms or 0) + (self.keep_ms or KEEP_MS) - entry.at_ms)
        elif not self.is_final and isinstance(entry, Started):  # 0.2 wrote no entry for the retry
            self._retry(CAUSES["retry"])
            self._apply(entry)

    def _note_time(self, entry: Any) -> None:
        if type(entry) in TIMED:
            if len(self.timed) == ENTRIES_MAX:
                older, self.timed = self.timed[: ENTRIES_MAX // 2], self.timed[ENTRIES_MAX // 2 :]
                self.omitted += len(older)
                owners = (each.node for each in reversed(older) if isinstance(each, Started))
                self.omitted_owner = next(owners, self.omitted_owner)
            self.timed.append(entry)

    def _apply(self, entry: AnyEntry | None) -> None:
        self._note_time(entry)
        match entry:
            case Submitted():
                self.task, self.version = entry, entry.version
                self._event()
            case Started():
                self._start(entry)
            case Ended():
                self._end(entry)
            case StepCompleted(name=name):
                self.results += 1
                self._settle(name, entry, name)
                if name:
                    self.calls.pop(name, None)
                    self.paces.pop(name, None)
            case StepFailed(name=name):
                self._settle(name, entry, f"{name}: {entry.failure.text}")
            case TimedOut(name=name):
                self._settle(name, entry, f"no answer in time: {name}")
            case TimerFired(name=name):
                self._note_timer(TIMER + name)
                self._settle(TIMER + name, entry, "" if TIMER + name in self.waits else None)
                if self.waits.pop(TIMER + name, False) is None:  # another try of its step has repeated it
                    self._work_event("")
            case OnceStarted(name=name):
                self.begun.add(name)
                self.onces += 1
                self.frontier = name
                self._work_event(name)
            case Asked(name=name):
                if name not in self.outcomes:
                    self.waits[name], self.frontier = None, name
                    self._question_event(self.questions.setdefault(name, entry))
            case TimerStarted(name=name):
                self._note_timer(TIMER + name)
                self.timers[TIMER + name], self.waits[TIMER + name] = entry, None
                self.frontier = TIMER + name
                self._work_event("")
            case Cancelled(operation=operation):
                self._note_timer(operation)
                self.cancelled[operation], self.frontier = entry, operation
                if entry.after is not None:
                    call = Called(CANCEL + operation, entry.after, entry.after_ms, entry.age_ms, entry.step)
                    self.calls.setdefault(entry.step, {})[call.operation] = call
                if self.waits.pop(operation, False) is None:
                    self._work_event("")
            case Called():
                self.calls.setdefault(entry.step, {})[entry.operation] = entry
            case Paced(step=step):
                if entry.is_first or step not in self.paces:
                    self.paces[step] = Paced(step, {}, [], True)
                self.paces[step].calls.update(entry.calls)
                self.paces[step].timers.extend(entry.timers)
            case Cleared():
                self._clear(entry)
            case Checkpoint():
                self.results += 1
                self._checkpoint(entry)
            case Progress():
                self.progress = self.progress if entry.progress is None else entry.progress
                self.text = self.text if entry.text is None else entry.text
                self._event(self.text, entry)
            case Filled():
                self.filled[entry.name] = entry.stored
            case StateChanged(state="recovering"):
                self.is_orphaned = True
                self._event(CAUSES["lost"])
            case StateChanged(state=state, by=by):
                self.is_paused, self.backoff = state == "paused", None
                if state == "processing":
                    self.waits.clear()
                if self.is_paused or self.question is None:
                    self._event(f"by {by}" if by else "")
                else:
                    self._question_event(self.question)
            case Overdue():
                self.overdue = entry
            case Busy():
                self.is_busy = entry.is_busy
            case BackingOff():
                self.is_backing_off = entry.is_backing_off
            case Queued():
                self.is_queued = entry.is_queued
            case AttemptFailed():
                self._leave_attempt()
                self.attempts.append(Attempt(entry.error, entry.at_ms, entry.step, entry.traceback))
                self.backoff, self.tries, self.overdue = entry, self.tries + 1, None
                self._forget(entry.clears)
                self._event(entry.error)
            case Released():
                self.released, self.releases = entry, self.releases + 1
                self._event(entry.reason)
            case TryFailed(name=name):
                self.failed_tries[name] = self.failed_tries.get(name, (0,))[0] + 1, entry
                self.frontier = name
            case ChildGivenUp(name=name) if name in self.child_records:
                self.child_records[name].is_given_up = True
            case ChildStarted() | ChildCreated() | ChildEnded() | Awaited() | Joined():
                self._apply_to_child(entry)

    def _apply_to_child(self, entry: ChildStarted | ChildCreated | ChildEnded | Awaited | Joined) -> None:
        children = self.child_records
        match entry:
            case ChildStarted(name=name):
                children.start(entry)
                self.frontier = name
            case ChildCreated(name=name) if name in children:
                children[name].is_created = True
                self._settle(name, entry, name)
            case ChildEnded(name=name):
                if children.end(entry):
                    self._work_event(f"{name}: {entry.state}")
            case Awaited(operation=operation) if operation not in self.outcomes:
                self._note_timer(operation)
                self.waits[operation], self.frontier = None, operation
            case Joined(operation=operation) if entry.child in children:
                self._note_timer(operation)
                children[entry.child].joins.add(operation)
                self._settle(operation, entry, None)

    def _apply_command(self, command: Command) -> None:
        match command:
            case Answered(name=name, by=by):
                self.results += 1
                self._settle(name, command, f"answered by {by}" if by else "", command)
            case Resolved(name=name):
                self.outcomes.pop(name, None)
                self._forget_cancel(name)
                self.filled.pop(name, None)
                self.resolved.discard(name)
                if command.run_again:
                    self.begun.discard(name)
                else:
                    self.outcomes[name] = Outcome(self.count, StepCompleted(name, command.stored))
                    self.resolved.add(name)
                self._retry(command_text(command))
                self.was_resolved = True
            case Requested(do="retry"):
                self._retry(command_text(command))
                self.request = command
            case Requested() if self.request.do != "cancel":
                self.held_from = self.held_from if self.request.do == "pause" else self.count
                self.request = command

    def _start(self, entry: Started) -> None:
        if was_computing(self):
            if entry.cause in ("closed", "lost"):
                self.deaths += 1
            elif entry.cause == "timeout" and self.epoch[1]:
                self.silent = (*self.silent, self.epoch[1])
        self._leave_attempt()
        self.epoch, self.starts = (entry.epoch, entry.node), self.starts + 1
        self.began_ms, self.version = self.began_ms or entry.at_ms, entry.version or self.version or None
        text = self.retry_text if self.is_retried else CAUSES.get(entry.cause, entry.cause)
        self.released, self.is_retried, self.keep_ms = None, False, entry.keep_ms
        self._event(text)

    def _leave_attempt(self) -> None:
        """Open operations stay in the journal, and are waited for again when the function reaches them."""
        self.waits.clear()
        self.is_busy = self.is_backing_off = self.is_queued = self.is_paused = self.is_orphaned = False
        self.backoff = None

    def _end(self, entry: Ended) -> None:
        self._leave_attempt()
        self.end, self.is_final, self.released, self.is_retried = entry, entry.state != "failed", None, False
        self.was_resolved, self.keep_ms = False, entry.keep_ms or self.keep_ms
        if entry.state == "completed":
            self.progress = 1.0
        elif entry.state == "failed":
            self.attempts.append(Attempt(entry.error, entry.at_ms, entry.step, entry.traceback))
        self._event(entry.error, entry)

    def _retry(self, text: str) -> None:
        assert self.end is not None
        self._forget(self.end.clears, with_children=True)
        self.child_records.reopen()
        self.failed_tries.clear()
        self.retries += 1
        self.end, self.is_retried, self.retry_text, self.request = None, True, text, NO_REQUEST
        self.tries, self.deaths, self.silent, self.overdue = 0, 0, (), None

    def _forget(self, operations: tuple[str, ...], *, with_children: bool = False) -> None:
        """Let operations run again that failed or were cancelled. A ``once`` that has begun never does."""
        for each in operations:
            self._forget_cancel(each)
            if each in self.begun or each not in self.outcomes:
                continue
            if isinstance(entry := self.outcomes[each].entry, StepFailed | TimedOut):
                del self.outcomes[each]
                self.questions.pop(each, None)
                self._forget(entry.causes if isinstance(entry, StepFailed) else (), with_children=with_children)
            elif with_children and isinstance(entry, Joined):
                del self.outcomes[each]
                self.child_records[entry.child].joins.discard(each)

    def _forget_cancel(self, operation: str) -> None:
        if (entry := self.cancelled.pop(operation, None)) is not None:
            self.calls.get(entry.step, {}).pop(CANCEL + operation, None)

    def _settle(
        self,
        operation: str,
        entry: Settling,
        text: str | None,
        answer: Answered | None = None,
    ) -> None:
        """The first outcome counts. ``text``: of its event; None: it has none."""
        if operation in self.outcomes:
            return
        self.outcomes[operation], self.frontier = Outcome(self.count, entry), operation
        self.waits.pop(operation, None)
        self.failed_tries.pop(operation, None)
        self.deaths, self.silent, self.releases = 0, (), 0
        if text is not None:
            self._work_event(text, answer)

    def _clear(self, entry: Cleared) -> None:
        operation = entry.operation
        if entry.what == "cancel":
            self._forget_cancel(operation)
        elif entry.what == "calls":
            self.calls.pop(operation, None)
            self.paces.pop(operation, None)
        elif entry.what == "start":
            self.begun.discard(operation)
        elif self.outcomes.pop(operation, None) is not None:
            self.filled.pop(operation, None)
            self._work_event(entry.reason)

    def _note_timer(self, operation: str) -> None:
        if is_unnamed(operation):
            self.unnamed[operation] = None

    def _checkpoint(self, entry: Checkpoint) -> None:
        """Sleeps without a name are counted from here, so those that the function is not in are forgotten."""
        self.checkpoint, self.calls, self.frontier = entry.stored, {}, ""
        self.digests.update(entry.digests)
        self.deaths, self.silent, self.releases = 0, (), 0
        for each in [*self.unnamed]:
            if each not in self.waits or each[1:].isdecimal():  # 0.2 numbered them
                for known in (self.outcomes, self.cancelled, self.timers, self.waits, self.unnamed):
                    known.pop(each, None)
                for pace in self.paces.values():
                    pace.calls.pop(each, None)
        self._work_event("")

    # -- events ------------------------------------------------------------------------------------------------------

    def _event(
        self, text: str = "", entry: Valued | None = None, state: State | None = None, question: str | None = None
    ) -> None:
        self.seq += 1
        if self.events is not None:
            state = state or self.state
            stored, is_parts = (NOTHING, None) if entry is None else (entry.stored, entry.is_parts)
            self.events.append(TaskEvent(self.seq, state, self.progress, *self.epoch, text, stored, question, is_parts))

    def _question_event(self, asked: Asked) -> None:
        self._event(asked.name, asked, question=asked.text or asked.name)

    def _work_event(self, text: str, answer: Answered | None = None) -> None:
        """The event of one operation. A question that is still open follows it, so that "waiting_input" comes with the
        question."""
        question = self.question if self.waits and self.state == "waiting_input" else None
        self._event(text, answer, None if question is None else "processing")
        if question is not None:
            self._question_event(question)
