"""Lets new work begin, unless ``replay_check`` holds the task."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from mesh.extensions.tasks.execution.replay import Operation

if TYPE_CHECKING:
    from mesh.extensions.tasks.execution.attempt import Attempt

POLL_S = 0.05  # the first pause while another branch may still make a recorded call; it doubles
POLL_MAX_S = 1.0
IDLE_POLLS = 5  # after this many in a row without a sign of such a branch, the call counts as skipped
BRANCH_S = 300.0  # a guess: the longest wait for a branch that is not known to lead to the call


async def admit_call(attempt: Attempt, operation: Operation) -> None:
    """Record the arguments of ``operation`` if it is new. If the task is held, this ends the attempt."""
    check = attempt.replay_check
    if not check.is_new(operation):
        return
    try:
        if check.skipped_by(operation):
            await _wait_for_branches(attempt, operation)
    except asyncio.CancelledError:
        # The wait may have used up a timeout of the function, which must not take its path for that.
        if attempt.why is None:
            operation.was_paused = True
            check.judge(operation)
        raise
    check.judge(operation)
    await attempt.safe_point(operation)
    if check.is_new(operation):
        check.record(operation)


async def _wait_for_branches(attempt: Attempt, operation: Operation) -> None:
    """Return when the recorded calls were made, or no longer can be. One branch may be ahead of the others."""
    check = attempt.replay_check
    loop = asyncio.get_running_loop()
    ends = loop.time() + BRANCH_S
    pause_s = POLL_S
    idle_polls = 0
    operation.awaits_branches = True
    try:
        while idle_polls < IDLE_POLLS and not check.differences and (skipped := check.skipped_by(operation)):
            others = _unblocked(attempt.open_operations)
            enclosing = {step for call in skipped for step in call.steps}
            is_on_the_way = any(other.name in enclosing for other in others)
            is_active = attempt.has_own_work or any(
                not other.waits or other.is_held_back or other.name in attempt.status.outcomes for other in others
            )
            may_come = is_on_the_way or (is_active and loop.time() < ends)
            idle_polls = 0 if may_come else idle_polls + 1
            await attempt.wait(operation, lambda: False, pause_s)
            # Without a slot, the other branches could not have advanced.
            await attempt.resume(operation)
            pause_s = min(2 * pause_s, POLL_MAX_S)
    finally:
        operation.awaits_branches = False


def _unblocked(operations: list[Operation]) -> list[Operation]:
    """Return the operations that do not wait for other branches, nor enclose one that does."""
    blocked = set()
    for operation in operations:
        step = operation if operation.awaits_branches else None
        while step is not None:
            blocked.add(step)
            step = step.parent
    return [operation for operation in operations if operation not in blocked]
