"""Replays an open task against code that is not deployed yet. It runs no step, and writes nothing.

The function gets the recorded outcomes from a real ``Attempt``, and each of its branches stops at its first new work.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextvars import copy_context
from typing import Any, Literal, NamedTuple, NoReturn, cast

from mesh.core.function_threads import HERE
from mesh.extensions.agents.parameters import ArgumentsRefused
from mesh.extensions.agents.task_function import TaskFunction, choose
from mesh.extensions.tasks.execution.arguments import read_arguments
from mesh.extensions.tasks.execution.attempt import Attempt
from mesh.extensions.tasks.execution.context import TaskContext
from mesh.extensions.tasks.execution.dry_run_fakes import DryChildren, DryJournal, DryNode, DryOwnership, Load
from mesh.extensions.tasks.execution.replay import Operation
from mesh.extensions.tasks.execution.replay_check import title_of
from mesh.extensions.tasks.execution.run import SECOND_REPLAY_S
from mesh.extensions.tasks.journal import failures, values
from mesh.extensions.tasks.journal.entries import TIMER
from mesh.extensions.tasks.journal.status import NO_REQUEST, Outcome, Status
from mesh.transport.tasks import start_later

POLL_S = 0.02
IDLE_POLLS = 3  # a replay is over when all its branches have stood for this many in a row
REPLAY_S = 30.0  # the limit of one replay


class Verdict(NamedTuple):
    """What a deploy would mean for a task. It is "unknown" if only new work or a node could show that."""

    result: Literal["fits", "held", "unknown", "skips"]
    reason: str = ""


FITS = Verdict("fits")


async def dry_run(functions: Sequence[TaskFunction], status: Status, load: Load, node_class: type) -> Verdict:
    """Judge a task by the new versions of its function. This changes ``status``, and raises what ``load`` raises."""
    function = choose(functions, status.version or None, has_started=status.starts > 0 or status.version == "")
    if function is None:
        needed = f"version {status.version}" if status.version else "the function without a version"
        return Verdict("held", f"it needs {needed}, which the code here lacks")
    given = await load(status.filled.get("", status.task.stored))
    defaults = None if status.defaults is None else await load(status.defaults)
    try:
        arguments = read_arguments(function, given, defaults, status.call_records).encoded
    except (ArgumentsRefused, values.ValueUnfit) as refusal:
        return Verdict("held", f"the code here takes other arguments than it has: {refusal}")
    if not (status.outcomes or status.begun or status.questions):
        # Nothing can differ, and a function without steps would do its real work here.
        return FITS

    status.request = NO_REQUEST
    status.overdue = None
    status.call_records.start(*function.code)
    own = DryOwnership(DryJournal(status, load))
    attempt = await _replay(function, arguments, own, node_class)
    if attempt.replay_check.differences and not attempt.replay_check.is_certain:
        await asyncio.sleep(SECOND_REPLAY_S)
        attempt = await _replay(function, arguments, own, node_class)
    return attempt.verdict()


async def _replay(function: TaskFunction, arguments: bytes, own: DryOwnership, node_class: type) -> _DryAttempt:
    status = own.journal.status
    restored = None if status.checkpoint is None else values.decode(await own.load(status.checkpoint))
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
    return attempt


class _DryAttempt(Attempt):
    """An attempt that performs no operation."""

    def __init__(self, own: DryOwnership, function: TaskFunction, node: DryNode) -> None:
        super().__init__(own, None, None, retries=0, code=function.code)
        self._node = node
        self._standing: dict[Operation, None] = {}  # the operations that would be new work
        self._is_too_slow = False

    async def outcome(
        self, operation: Operation, perform: Callable[[], Awaitable[Outcome]], *, is_repeated: bool = False
    ) -> Outcome:
        return await super().outcome(operation, lambda: self._stand(operation))

    async def safe_point(self, operation: Operation) -> None:
        # A loop with checkpoints may do its work outside of steps, so it must not get beyond what is recorded.
        if operation.name or not self.unreached:
            await self._stand(operation)

    async def _stand(self, operation: Operation) -> NoReturn:
        self._standing[operation] = None
        self.replay_check.pass_step(operation.name)
        await self._block_until_end(operation)
        raise asyncio.CancelledError("the attempt has ended")

    async def end_when_idle(self) -> None:
        """Interrupt the function when it can make no further recorded call."""
        ends = self._loop.time() + REPLAY_S
        idle_polls = 0
        while idle_polls < IDLE_POLLS and not self._is_too_slow:
            await asyncio.sleep(POLL_S)
            idle_polls = idle_polls + 1 if self._is_idle() else 0
            self._is_too_slow = self._loop.time() > ends
        self.interrupt("fenced")

    def _is_idle(self) -> bool:
        if any(operation not in self._standing for operation in self.open_operations):
            return False
        if self.unreached or self.replay_check.missing():
            return bool(self._standing) and not (self.has_own_work and self.replay_check.missing())
        return True

    def verdict(self) -> Verdict:
        """Return what this replay has shown."""
        check = self.replay_check
        if self._node.used:
            return Verdict("unknown", f"it uses `agent.node.{self._node.used}` outside of steps, which needs a node")
        for operation in filter(check.is_new, self._standing):
            check.judge(operation)
        if check.differences or self.unfit:
            return Verdict("held", check.summary or self.unfit)
        if self._is_too_slow:
            return Verdict("unknown", f"its replay did not end within {REPLAY_S:g} s")
        if self.why is None:
            # The function has ended, so it begins nothing that could repeat a recorded call.
            error = "" if self.error is None else failures.describe(self.error).text
            is_new_error = error and all(attempt.error != error for attempt in self.status.attempts)
            if is_new_error:
                return Verdict("unknown", f"its replay raises {error}")
            skipped = check.describe_skipped()
            return Verdict("skips", skipped) if skipped else FITS
        missing = check.missing()
        if not missing:
            return FITS
        names = (repr(operation.name) for operation in self._standing if operation.name[:1] not in ("", TIMER))
        return Verdict(
            "unknown",
            f"it comes to {next(names, 'new work'):.200} before {title_of(missing[0])}, which is recorded. It may be "
            "held if that call then differs, or is skipped. A step that replaces the call would repeat its effect",
        )
