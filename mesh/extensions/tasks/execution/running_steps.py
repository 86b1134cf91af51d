"""Reports the running steps for ``task show``. Only the owner knows them, since a step's start is not journaled."""

import asyncio
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any

from gossamer.mesh.core.function_threads import thread_frames
from gossamer.mesh.extensions.tasks.execution.attempt import STEP, RunningAttempt
from gossamer.mesh.extensions.tasks.execution.replay import STEP_CHARS_MAX, Operation
from gossamer.mesh.extensions.tasks.execution.tracebacks import stack_of
from gossamer.mesh.extensions.tasks.journal.wire import RUNNING_MAX, RunningStep
from gossamer.transport.tasks import awaiting_frames


def running_steps(attempt: RunningAttempt) -> list[RunningStep]:
    """Return the steps whose functions run, the oldest first. If no call is open, return the task's own function."""
    now = asyncio.get_running_loop().time()
    now_ms = attempt.own.wall_ms()
    in_threads = {context.get(STEP): frames for context, frames in thread_frames()}

    def describe(step: Operation, caller: asyncio.Task[Any]) -> RunningStep:
        duration_ms = round((now - step.try_began) * 1000)
        stack = stack_of([*awaiting_frames(attempt.own.onces.get(step.name, caller)), *in_threads.get(step, ())])
        kind = "once" if step.is_once else "step"
        return RunningStep(kind, step.name[:STEP_CHARS_MAX], now_ms - duration_ms, duration_ms, stack)

    if not attempt.branches and attempt.main is not None:
        return [RunningStep("function", "", None, None, stack_of(awaiting_frames(attempt.main)))]
    return [describe(step, attempt.branches[step]) for step in islice(_in_function(attempt.branches), RUNNING_MAX)]


def _in_function(operations: Iterable[Operation]) -> Iterator[Operation]:
    return (operation for operation in operations if operation.scope is not None and not operation.waits)
