"""Replays an open task against code that is not deployed yet. It runs no step, and writes nothing.

The function gets the recorded outcomes from a real ``RunningAttempt``, and each of its branches stops at its first new
work. If a recorded ``once``, question or child lies behind a new step, it continues as if that step had run.
"""

import asyncio
import inspect
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from contextvars import copy_context
from copy import deepcopy
from functools import wraps
from typing import Any, Literal, NamedTuple, NoReturn, Self, cast

from msgspec import Raw

from gossamer.mesh.core.function_threads import HERE
from gossamer.mesh.extensions.agents.parameters import ArgumentsRefused
from gossamer.mesh.extensions.agents.task_function import TaskFunction, choose
from gossamer.mesh.extensions.consensus.base.errors import LockTimeout
from gossamer.mesh.extensions.tasks.execution.arguments import read_arguments
from gossamer.mesh.extensions.tasks.execution.attempt import RunningAttempt
from gossamer.mesh.extensions.tasks.execution.children import Children
from gossamer.mesh.extensions.tasks.execution.context import TaskContext
from gossamer.mesh.extensions.tasks.execution.operations import outcome_of, require_kind
from gossamer.mesh.extensions.tasks.execution.outcomes import deliver
from gossamer.mesh.extensions.tasks.execution.ownership import Ownership
from gossamer.mesh.extensions.tasks.execution.replay import Operation
from gossamer.mesh.extensions.tasks.execution.replay_check import title_of
from gossamer.mesh.extensions.tasks.journal import failures, values
from gossamer.mesh.extensions.tasks.journal.entries import CallDiffered, Cleared
from gossamer.mesh.extensions.tasks.journal.errors import Fatal, UnknownTask
from gossamer.mesh.extensions.tasks.journal.interface import TaskJournal, Write
from gossamer.mesh.extensions.tasks.journal.lease_records import LockCall
from gossamer.mesh.extensions.tasks.journal.operation_names import TIMER
from gossamer.mesh.extensions.tasks.journal.reducer import apply_entry
from gossamer.mesh.extensions.tasks.journal.status import NO_REQUEST, Outcome, Status
from gossamer.mesh.extensions.tasks.journal.submission import Submission
from gossamer.transport.tasks import start_later

POLL_S = 0.02
IDLE_POLLS = 3  # a replay is over when all its branches were idle for this many polls in a row
REPLAY_S = 30.0  # the limit of one replay
SECOND_REPLAY_S = 1.0  # between two replays that are compared, so that a time in whole seconds differs
ADDED_MAX = 32  # steps that a replay passes; a loop may have new ones without end
type Load = Callable[[Raw], Awaitable[bytes]]


class Verdict(NamedTuple):
    """What a deploy would mean for a task. It is "unknown" if only new work or a node could show that."""

    result: Literal["fits", "held", "unknown", "skips", "no undo"]
    reason: str = ""


FITS = Verdict("fits")


class _Passed(Exception):
    """Raised to end a new step that a dry run skips."""


class _UnknownResult:
    """A placeholder for the result of a skipped step. Branching on it raises, and as an argument it never matches."""

    def __bool__(self) -> NoReturn:
        raise TypeError("the replay check does not run newly added steps, so it cannot branch on their results")

    def __eq__(self, other: object) -> bool:
        return bool(self)


async def dry_run(functions: Sequence[TaskFunction], status: Status, load: Load, node_class: type) -> Verdict:
    """Judge a task by the new versions of its function. This changes ``status``, and raises what ``load`` raises."""
    function = choose(functions, status.version or None, has_started=status.starts > 0 or status.version == "")
    if function is None:
        needed = f"version {status.version}" if status.version else "the function without a version"
        return Verdict("held", f"it needs {needed}, which the code here lacks")
    given = await load(status.operations.filled.get("", status.task.stored))
    defaults = None if status.submission.defaults is None else await load(status.submission.defaults)
    try:
        arguments = read_arguments(function, given, defaults, status.call_records).encoded
    except (ArgumentsRefused, values.ValueUnfit) as refusal:
        return Verdict("held", f"the code here does not accept its arguments: {refusal}")
    if not (status.outcomes or status.onces.begun or status.question_records.own):
        # Nothing can differ, and a function without steps would do its real work here.
        return FITS

    is_ending = status.request.do == "cancel" or status.retry.overdue is not None
    status.request = NO_REQUEST
    status.retry.overdue = None
    status.call_records.start(*function.code)
    own = DryOwnership(DryJournal(status, load))
    attempt = await _replay(function, arguments, own, node_class)
    if attempt.calls.replay_check.differences and not attempt.calls.replay_check.is_certain:
        await asyncio.sleep(SECOND_REPLAY_S)
        attempt = await _replay(function, arguments, own, node_class)
    return attempt.verdict(is_ending=is_ending)


async def may_pass_added_steps(function: TaskFunction, arguments: bytes, own: Ownership, node_class: type) -> bool:
    """Return whether the steps that a deploy has added still lead a canceled task to its wait: see ``position``.

    If the wait was removed, they are the work that the cancel has to prevent. Where only their results could tell, a
    person decides by retrying the clean-up.
    """
    status = own.journal.status
    records = status.call_records
    if status.request.do != "cancel" or not records.last_waits or records.waiting_code == records.code:
        return False
    copy = deepcopy(status)
    copy.request = NO_REQUEST
    copy.end = None
    attempt = await _replay(function, arguments, DryOwnership(DryJournal(copy, own.load)), node_class)
    return not attempt.calls.position.leads_past("") or (attempt.end.error is not None and status.retry.count > 0)


async def _replay(function: TaskFunction, arguments: bytes, own: DryOwnership, node_class: type) -> _DryAttempt:
    status = own.journal.status
    restored = None if status.checkpoint.stored is None else values.decode(await own.load(status.checkpoint.stored))
    own.epoch += 1
    node = DryNode(status, node_class)
    variables = copy_context()
    variables.run(HERE.set, cast(Any, node))
    attempt = variables.run(_DryAttempt, own, function, node)
    context = TaskContext(attempt, lambda: DryChildren(own), restored)
    named = function.parameters.read(values.decode(arguments), context)
    watcher = start_later(attempt.end_when_idle(), "end of a dry run")
    try:
        await attempt.run(function.call, named)
    finally:
        watcher.cancel()
    if attempt.why is not None:
        # A ``once`` may follow, also behind a question that is still open.
        attempt.calls.replay_check.judge_answers(with_open=True)
    return attempt


class _DryAttempt(RunningAttempt):
    """An attempt that performs no operation."""

    def __init__(self, own: DryOwnership, function: TaskFunction, node: DryNode) -> None:
        super().__init__(own, None, None, retries=0, code=function.code)
        self._node = node
        self._new_work: dict[Operation, None] = {}  # the operations that would be new work
        self._is_too_slow = False
        self._passed: list[Operation] = []

    async def recorded(self, operation: Operation, work: Coroutine[Any, Any, Any]) -> Any:
        try:
            return await super().recorded(operation, work)
        except _Passed:
            return None if operation.result_type in (None, type(None)) else _UnknownResult()

    async def outcome(
        self, operation: Operation, perform: Callable[[], Awaitable[Outcome]], *, is_repeated: bool = False
    ) -> Outcome:
        is_added_undo = operation.passable_as == "undo" and operation.name not in self.status.outcomes
        if is_added_undo and self.calls.position.is_behind:
            raise _Passed
        return await super().outcome(operation, lambda: self._stand(operation))

    async def safe_point(self, operation: Operation) -> None:
        # A loop with checkpoints may do its work outside of steps, so it must not get beyond what is recorded.
        if operation.name or not self.cleanup.replay.unreached:
            await self._stand(operation)

    async def _stand(self, operation: Operation) -> NoReturn:
        self._new_work[operation] = None
        is_enclosing = any(operation.name in call.steps for call in self.calls.replay_check.missing())
        if is_enclosing or operation.name in self.status.operations.failed_tries:
            operation.passable_as = None
        self.calls.replay_check.pass_step(operation.name)
        while not self.is_ending and operation not in self._passed:
            with suppress(asyncio.CancelledError):
                await self.wait(operation, lambda: self.why is not None or operation in self._passed)
        if operation in self._passed:
            raise _Passed
        raise asyncio.CancelledError("the attempt has ended")

    def _pass_added_step(self) -> bool:
        """Let the function continue behind a new step, if only that can lead to the recorded calls."""
        check = self.calls.replay_check
        steps = [operation for operation in self._new_work if operation.passable_as == "step"]
        is_decided = check.differences or any(map(check.is_new, self._new_work))
        is_behind = check.missing() or self.calls.position.leads_past("")
        if not steps or not is_behind or is_decided or len(self._passed) >= ADDED_MAX:
            return False
        del self._new_work[steps[0]]
        self._passed.append(steps[0])
        self.own.notify()
        return True

    async def end_when_idle(self) -> None:
        """Interrupt the function when it can make no further recorded call."""
        ends = self._loop.time() + REPLAY_S
        idle_polls = 0
        while idle_polls < IDLE_POLLS and not self._is_too_slow:
            await asyncio.sleep(POLL_S)
            idle_polls = idle_polls + 1 if self._is_idle() else 0
            if idle_polls == IDLE_POLLS and self._pass_added_step():
                idle_polls = 0
            self._is_too_slow = self._loop.time() > ends
        self.interrupt("fenced")

    def _is_idle(self) -> bool:
        if any(operation not in self._new_work for operation in self.branches):
            return False
        if self.cleanup.replay.unreached or self.calls.replay_check.missing():
            return bool(self._new_work) and not (self.has_own_work and self.calls.replay_check.missing())
        return True

    def verdict(self, *, is_ending: bool) -> Verdict:
        """Return what this replay has shown. A task that ``is_ending`` is canceled, or has timed out."""
        check = self.calls.replay_check
        if self._node.used:
            return Verdict("unknown", f"it uses `agent.node.{self._node.used}` outside of steps, which needs a node")
        for operation in filter(check.is_new, self._new_work):
            check.judge(operation)
        unknown = next((step for step in self._passed if step.result_type not in (None, type(None))), None)
        if unknown is not None and (check.differences or check.missing()):
            reason = f"that depends on the result of the added step {unknown.name!r:.200}"
            return Verdict(
                "unknown", "; ".join([reason, check.summary or f"it has yet to call {title_of(check.missing()[0])}"])
            )
        if check.differences or self.end.unfit:
            return Verdict("held", check.summary or self.end.unfit)
        if self._is_too_slow:
            return Verdict("unknown", f"its replay did not end within {REPLAY_S:g} s")
        if self.why is None:
            # The function has ended, so it begins nothing that could repeat a recorded call.
            error = "" if self.end.error is None else failures.describe(self.end.error).text
            is_new_error = error and all(failed.error != error for failed in self.status.attempts)
            if is_new_error and unknown is None:
                return Verdict("unknown", f"its replay raises {error}")
            skipped = check.describe_skipped()
            return Verdict("skips", skipped) if skipped else self._fits()
        missing = check.missing()
        # This replay is not interrupted, so it cannot reach the calls of a clean-up.
        if not missing or is_ending:
            return self._fits()
        names = (repr(operation.name) for operation in self._new_work if operation.name[:1] not in ("", TIMER))
        return Verdict(
            "unknown",
            f"it comes to {next(names, 'new work'):.200} before {title_of(missing[0])}, which is recorded. It may be "
            "held if that call then differs, or is skipped. A step that replaces the call would repeat its effect",
        )

    def _fits(self) -> Verdict:
        behind = [step for step in self._new_work if step.passable_as == "step" and self.calls.position.is_behind]
        names = ", ".join(f"{step.name!r:.80}" for step in (*self._passed, *behind))
        return Verdict("fits", names and f"it would run the step {names}, although it has passed that place")


# -- what a task has in place of its record, its children and its node; none of them reaches the mesh ----------------


class DryJournal(TaskJournal):
    """Drops what is written. The status gets only the entries that a replay reads back."""

    def __init__(self, status: Status, load: Load) -> None:
        super().__init__(status.id)
        self.status = status
        self._load = load

    def _queue(self, write: Write) -> None:
        if isinstance(write.entry, CallDiffered | Cleared):
            apply_entry(self.status, write.entry)
        write.finish(copies=0)

    async def load(self, stored: Raw) -> bytes:
        return await self._load(stored)

    def lacks_majority(self) -> bool:
        return False

    def _is_head_stale(self) -> bool:
        return False

    def flush(self) -> None: ...
    async def open(self) -> None: ...
    async def replace_dead_keepers(self) -> None: ...
    async def _send_all(self) -> None: ...
    async def _watch(self) -> None: ...


class DryOwnership(Ownership):
    """A fake ``Ownership`` that always has a slot, and lacks what only new work needs."""

    def __init__(self, journal: TaskJournal) -> None:
        absent: Any = None
        super().__init__(journal, key=absent, slots=absent, clock=absent, wall_ms=lambda: 0, entropy=absent, rng=absent)
        self.epoch, _ = journal.status.epoch

    def give_slot(self) -> None: ...
    def hold_slot(self, name: object, ended: asyncio.Future[Any]) -> None: ...


class DryChildren(Children):
    """Replays submissions and ends. A command for a child finds no task, which its handle ignores."""

    def __init__(self, own: Ownership) -> None:
        self.engine = cast(Any, _NoTasks())
        self._own = own

    async def submit(
        self, attempt: RunningAttempt, operation: Operation, submission: Submission, *, detached: bool
    ) -> None:
        await require_kind(attempt, operation.name, "child")
        outcome = await attempt.outcome(operation, lambda: outcome_of(attempt, operation))
        await deliver(attempt, operation, outcome)

    async def give_up(self, name: str) -> None: ...


class _NoTasks:
    @property
    def store(self) -> Self:
        return self

    async def find(self, id: str) -> NoReturn:
        raise UnknownTask(id)


class DryNode:
    """A stand-in for ``agent.node``. The methods of ``node_class`` can be passed to steps, and locks are replayed.

    ``used`` is the name of anything else that the function has needed.
    """

    def __init__(self, status: Status, node_class: type) -> None:
        self.used = ""
        self._node_class = node_class
        self._leases = [record for record in status.leases.by_call.values() if not record.step]
        self._misses = status.leases.misses
        self._missed = Counter[LockCall]()
        self._blocks = Counter[str]()

    def lock(self, name: str, *_: Any, **__: Any) -> _DryLock:
        return _DryLock(lambda: self._next_token(name))

    def _next_token(self, name: str) -> int:
        lock = f"the lock {name!r}"
        call = (lock, "", self._blocks[lock] + 1)
        miss = self._misses.get(call)
        if miss is not None and self._missed[call] < miss.count:
            self._missed[call] += 1
            raise LockTimeout(name, miss.holder, 0)
        self._blocks[lock] += 1
        for record in self._leases:
            if record.lock == lock:
                self._leases.remove(record)
                return record.token
        return 0

    def __getattr__(self, name: str) -> Any:
        def refuse(*_: Any, **__: Any) -> NoReturn:
            self.used = name
            raise Fatal(f"`agent.node.{name}` is not available during a replay check")

        if name.startswith("_"):
            raise AttributeError(name)
        method = getattr(self._node_class, name, None)
        # A step reads the type of its result from the method.
        return wraps(method)(refuse) if inspect.isfunction(method) else refuse()


class _DryLock:
    """A lock that is always free, and its lease."""

    def __init__(self, next_token: Callable[[], int]) -> None:
        self._next_token = next_token
        self.token = 0
        self.lost = asyncio.Event()

    def __enter__(self) -> Self:
        self.token = self._next_token()
        return self

    async def __aenter__(self) -> Self:
        return self.__enter__()

    def __exit__(self, *_: object) -> None: ...
    async def __aexit__(self, *_: object) -> None: ...
