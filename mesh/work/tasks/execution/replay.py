"""The decisions of one attempt: how operations are named, when the task is suspended, and what its end means.

The shell in ``attempt`` reports what the function does, and carries out what follows.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Coroutine, Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypeAlias

from mesh.base import error_texts
from mesh.work.tasks.journal import failures
from mesh.work.tasks.journal.entries import NAMED, TIMER, AttemptFailed, Ended, StepFailed, TimerStarted
from mesh.work.tasks.journal.errors import Fatal, NameInUse
from mesh.work.tasks.journal.status import Status

if TYPE_CHECKING:
    from mesh.work.tasks.execution.call_order import CallOrder

NAME_BYTES_MAX = 32 << 10  # a question is its own name
NAMES_BYTES_MAX = 40 << 10  # of one list in an entry
STEP_CHARS_MAX = 200  # of the name of the step that failed an attempt
JITTER_MAX = 3.0  # durations that differ by less than this factor are similar
RETRY_S, RETRY_MAX_S = 1.0, 300.0  # the pause before the next attempt, doubled each time
LOOK_S, LOOK_MAX_S, IDLE_LOOKS = 1.0, 60.0, 5  # see ``Patience``
JOIN = f"{TIMER}child/"  # the prefix of a wait for a child

Interruption: TypeAlias = Literal["canceled", "timeout", "moved", "fenced"]
"""Why the engine ends an attempt. After the first two, steps in ``finally`` blocks may still run."""


@dataclass(slots=True, eq=False)
class Operation:
    """One call of the context, while it is under way. ``parent``: the step that made the call."""

    name: str
    parent: Operation | None
    is_cleanup: bool = False
    is_once: bool = False  # its function is running, and must not be cut short
    is_overdue: bool = False  # its timeout is over, and waits for a ``once`` below it
    is_open: bool = False
    was_paused: bool = False  # the engine has held it back, for a pause or a move
    is_held_back: bool = False  # it waits for the function to repeat a call or a cancel
    is_cut_short: bool = False  # its last try was cancelled or took too long, but a thread of it may still run
    is_abandoned: bool = False  # the try that called it has failed
    order: CallOrder | None = None  # of the calls among which it is
    inner_order: CallOrder | None = None  # of the calls of its current try
    try_began: float = 0.0
    number: int = 0  # how many operations had begun with it
    waits: int = 0  # above 0 while it waits for something other than its own function
    children: int = 0
    last_call: int = 0  # how many operations had begun with the last one that it called itself
    names: list[str] = field(default_factory=list)  # of the operations below it, in its current try
    sleeps: set[str] = field(default_factory=set)  # and the sleeps without a name
    to_await: list[Coroutine[Any, Any, Any]] = field(default_factory=list)  # the calls that its thread has made

    def is_below(self, step: Operation) -> bool:
        """Whether ``step`` has called it, at any depth."""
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
        self.computing = self.waiting = 0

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
        """``operation`` begins or ends, or begins (1) or stops (-1) to wait."""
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


class Patience:
    """How long a replay waits, from the time ``began``, for the function to repeat a call or a cancel. That came
    ``after_s`` behind an outcome, and ``age_s`` behind the function's start, so no timer that led to it is longer."""

    def __init__(self, began: float, after_s: float, age_s: float) -> None:
        self.began, self.ends, self._after_s = began, began + max(after_s, age_s) + IDLE_LOOKS * LOOK_S, after_s
        self.is_logged = False
        self._idle = 0  # looks in a row; not seconds, since the process may be frozen

    def look(self, now: float, last_outcome: float, next_event: float) -> float | None:
        """The seconds until the next look, or None to give up. ``next_event``: when the function continues."""
        due = min(last_outcome + self._after_s, self.ends)
        is_idle = now >= self.ends - IDLE_LOOKS * LOOK_S or (now >= due and next_event > self.ends)
        self._idle = self._idle + 1 if is_idle else 0
        if self._idle >= IDLE_LOOKS:
            return None
        return LOOK_S if is_idle else max(LOOK_S, min((now - self.began) / 10, LOOK_MAX_S, self.ends - now))


class Names:
    """The names that one attempt has used. Operations are found by name, so each is used once."""

    def __init__(self) -> None:
        self._used: set[str] = set()
        self._failed: set[str] = set()  # of these: their names may be used again
        self._similar: dict[tuple[str, str], deque[TimerStarted]] | None = None  # recorded sleeps, by step and place
        self._sleeps: dict[str, int] = {}  # since the last checkpoint
        self._sleeping: set[str] = set()
        self._slept: set[str] = set()  # since the last checkpoint
        self.repeated: set[str] = set()  # of these: by a try that has failed, so that the next one sleeps again
        self.slept = 0  # sleeps without a name since the last checkpoint

    def __len__(self) -> int:
        return len(self._used)

    def use(self, name: str, parent: Operation | None, *, is_timer: bool = False) -> str:
        """The operation of that name. Raises ``TypeError`` and ``ValueError`` for a name that cannot be used."""
        if not isinstance(name, str):
            raise TypeError(f"the name of a step is a str, not {name!r:.80}")
        if name[:1] == TIMER or len(raw := name.encode(errors="replace")) > NAME_BYTES_MAX or raw.decode() != name:
            raise ValueError(
                f"the name of a step, or a question without `name=`, is valid text of at most {NAME_BYTES_MAX} bytes, "
                f"not {name!r:.80}; pass long text as data"
            )
        operation = TIMER + NAMED + name if is_timer else name
        first, number = operation, 1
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
        """``step`` is replayed. When it ran, it called the operations ``inner``."""
        for each in inner:
            self._take(each, step)
            if status.has_failed(each) and each not in status.begun:
                self._failed.add(each)

    def fail(self, operation: str) -> None:
        """It has ended without a value. Another call with its name is a new operation: "NAME (2)"."""
        if operation in self._used:
            self._failed.add(operation)

    def release(self, step: Operation) -> None:
        """``step`` is tried again, and will repeat its calls."""
        self._used.difference_update(step.names)
        self._failed.difference_update(step.names)
        for each in (*step.sleeps, *(each for each in step.names if each.startswith(JOIN))):
            self._slept.discard(each)  # the next try has the same waits, with the same cancels and order
            self._sleeps.pop(each.rpartition("/")[0] + "/", None)
        if step.sleeps:
            self.repeated |= step.sleeps
            self._similar = None
        step.names.clear()
        step.sleeps.clear()

    def sleep(self, duration_ms: int, parent: Operation | None, place: str, status: Status) -> str:
        """The operation of a sleep without a name: its enclosing step, its duration, and its count among equal ones
        since the last checkpoint. In an imported journal it has only its position.

        If there is none such, it is the next recorded sleep of a similar duration at the same ``place`` in the code,
        since a duration often has jitter.
        """
        self.slept += 1
        numbered = TIMER + str(self.slept)
        if numbered in status.timers or numbered in status.outcomes:
            return numbered
        step = f"in/{parent.name if parent else ''}"
        operation = self._next(f"{TIMER}{step}/{duration_ms}/")
        if operation not in status.timers and operation not in status.outcomes:
            operation = self._similar_sleep(step, place, duration_ms, status) or operation
        self._sleeping.add(operation)
        self._slept.add(operation)
        while parent is not None:
            parent.sleeps.add(operation)
            parent = parent.parent
        return operation

    def join(self, child: str, parent: Operation | None) -> str:
        """The operation of a wait for ``child``. It is counted like a sleep, since a child may be awaited again."""
        self.slept += 1
        operation = self._next(f"{JOIN}{parent.name if parent else ''}/{child}/")
        self._sleeping.add(operation)
        self._slept.add(operation)
        self._take(operation, parent)
        return operation

    def _next(self, kind: str) -> str:
        while True:
            self._sleeps[kind] = self._sleeps.get(kind, 0) + 1
            if (operation := f"{kind}{self._sleeps[kind]}") not in self._sleeping and operation not in self._slept:
                return operation

    def _similar_sleep(self, step: str, place: str, duration_ms: int, status: Status) -> str | None:
        if self._similar is None:
            self._similar = {}
            for each in status.timers.values():
                if each.place:
                    self._similar.setdefault((each.name.rsplit("/", 2)[0], each.place), deque()).append(each)
        found = self._similar.get((step, place))
        while found and (TIMER + found[0].name in self._slept or TIMER + found[0].name in self._sleeping):
            found.popleft()
        is_similar = found and found[0].duration_ms / JITTER_MAX <= duration_ms <= found[0].duration_ms * JITTER_MAX
        return TIMER + found[0].name if found and is_similar else None

    def wake(self, operation: str) -> None:
        """That sleep or wait is over."""
        self._sleeping.discard(operation)

    def checkpoint(self) -> None:
        """Count sleeps from the beginning."""
        self._sleeps.clear()
        self._slept.clear()
        self.repeated.clear()
        self.slept, self._similar = 0, None


class Raised(NamedTuple):
    """An operation has raised ``error`` in the function, after ``began`` operations had begun. ``name``: for people.
    ``caller``: the step in which it was raised. ``number``: of the operation. ``seen``: an index of outcomes."""

    operation: str
    error: BaseException
    kind: Literal["step", "question", "cancel"]
    began: int
    name: str
    caller: Operation | None
    number: int
    seen: int


class Errors:
    """What operations have raised in one attempt, so that its end can be traced to them."""

    def __init__(self) -> None:
        self.began = 0
        self._last_call = 0  # as of an ``Operation``, for the function itself
        self.unseen: dict[str, None] = {}  # steps and waits for children whose failure is recorded, and not raised yet
        self.unused_cancels: set[str] = set()  # recorded in this attempt, and no new work has begun since
        self._raised: list[Raised] = []
        self._seen: list[tuple[int, Operation | None]] = []  # outcomes since the first error: number, caller

    def begin(self, operation: Operation) -> None:
        operation.number = self.began = self.began + 1
        if operation.parent is None:
            self._last_call = self.began
        else:
            operation.parent.last_call = self.began

    def add(
        self, operation: Operation, error: BaseException, kind: Literal["step", "question", "cancel"], name: str = ""
    ) -> None:
        self.unseen.pop(operation.name, None)
        place = operation.parent, operation.number, len(self._seen)
        self._raised.append(Raised(operation.name, error, kind, self.began, name or operation.name, *place))

    def saw(self, operation: Operation) -> None:
        """The function gets the outcome of ``operation``."""
        if self._raised and self._raised[-1].began >= operation.number:
            self._seen.append((operation.number, operation.parent))

    def _may_be_followed(self, raised: Raised, chain: Collection[int], failed: Operation | None = None) -> bool:
        """Whether a later call that was open at this cancel has succeeded it. ``Task.cancel`` takes some turns of the
        loop to arrive, so the function may have made that call afterwards; not so if it waited for the cancel, which
        is then in the ``chain`` of its error."""
        callers, caller = {raised.caller}, raised.caller
        while caller is not failed and caller is not None:
            callers.add(caller := caller.parent)
        later = (each for number, each in self._seen[raised.seen :] if raised.number < number <= raised.began)
        return id(raised.error) not in chain and any(each in callers for each in later)

    def _is_unused(self, raised: Raised, chain: Collection[int], failed: Operation | None = None) -> bool:
        """Whether nothing that is recorded follows from this error."""
        return self._is_last(raised, failed) and not (
            raised.kind == "cancel" and self._may_be_followed(raised, chain, failed)
        )

    def _is_last(self, raised: Raised, failed: Operation | None = None) -> bool:
        """Whether no code that could see this error has begun anything since. Steps that run beside it cannot, nor can
        the code around the step ``failed``, whose try has ended with it."""
        if raised.kind == "cancel" and raised.operation in self.unused_cancels:
            return True
        caller = raised.caller
        while caller is not None and caller.last_call <= raised.began:
            if caller is failed:
                return True
            caller = caller.parent
        return caller is None and self._last_call <= raised.began

    def causes(self, error: BaseException, among: Collection[str]) -> tuple[str, ...]:
        """Those of these operations whose errors led to ``error``."""
        chain, names = {*map(id, failures.chain(error))}, {*among}
        return bounded_names(
            each.operation for each in self._raised if each.operation in names and id(each.error) in chain
        )

    def last_cancels(self, step: Operation, error: BaseException) -> list[str]:
        """The operations below ``step`` that were cancelled after its last call: nothing recorded follows from that."""
        chain, names = {*map(id, failures.chain(error))}, {*step.names, *step.sleeps}
        cancels = (each for each in self._raised if each.kind == "cancel" and each.operation in names)
        return [*dict.fromkeys(each.operation for each in cancels if self._is_unused(each, chain, step))]

    def judge(
        self, error: BaseException, status: Status, *, retries: int, now_ms: int, jitter: float, trace: str = ""
    ) -> AttemptFailed | Ended:
        """What it means that the function raised ``error``. ``jitter`` is from 0 to 1. ``trace``: its traceback.

        A failure stays in the journal, so that each attempt takes the same path. It is cleared only if it caused this
        error: at a retry by a person, or for the next attempt if the function has begun nothing since. A retry also
        clears other steps and children that failed after the last call.
        """
        chain, leaves = {*map(id, failures.chain(error))}, error_texts.leaves(error)
        first = next((at for at, each in enumerate(self._raised) if id(each.error) in chain), len(self._raised))
        is_timeout_or_group = any(isinstance(each, TimeoutError | BaseExceptionGroup) for each in failures.chain(error))
        causes = [
            each
            for at, each in enumerate(self._raised)
            if id(each.error) in chain
            or (each.kind == "cancel" and (at > first or (is_timeout_or_group and self._is_unused(each, chain))))
        ]
        final = {id(each.error) for each in causes if each.kind == "step"}
        text, origin = failures.describe(error).text, next((each for each in causes if each.kind != "cancel"), None)
        step = "" if origin is None else origin.name[:STEP_CHARS_MAX]
        outcome = status.outcomes.get(origin.operation) if origin is not None and origin.error is error else None
        if outcome is not None and isinstance(outcome.entry, StepFailed):  # on replay the error has no frames
            trace = outcome.entry.traceback or trace
        if status.tries >= retries or any(isinstance(each, Fatal) or id(each) in final for each in (error, *leaves)):
            beside = [each for each in self._raised if each.kind == "step" and self._is_last(each)]
            names = [*(each.operation for each in causes + beside), *self.unseen]
            return Ended("failed", now_ms, error=text, clears=bounded_names(names), step=step, traceback=trace)
        pause_s = min(RETRY_S * 2 ** min(status.tries, 30), RETRY_MAX_S) * (0.75 + jitter / 2)
        latest = [each.operation for each in causes if self._is_unused(each, chain) and each.kind != "question"]
        return AttemptFailed(text, now_ms, now_ms + int(pause_s * 1000), bounded_names(latest), step, trace)


def bounded_names(operations: Iterable[str]) -> tuple[str, ...]:
    """As many of them as fit into an entry."""
    names, size = [], 0
    for each in operations:
        size += len(each.encode()) + 5
        if size > NAMES_BYTES_MAX:
            break
        names.append(each)
    return tuple(names)
