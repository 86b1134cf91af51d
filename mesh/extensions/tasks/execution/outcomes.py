"""Gives each operation of an attempt the same outcome in every run, and in the same order.

An outcome is replayed from the journal, or performed and recorded. A cancel by the function is an outcome too.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from gossamer.mesh.extensions.tasks.execution.attempt_parts import Phase
from gossamer.mesh.extensions.tasks.execution.call_order import CallOrder
from gossamer.mesh.extensions.tasks.execution.cleanup import WITH_CLEANUP
from gossamer.mesh.extensions.tasks.execution.replay import Operation, with_callers
from gossamer.mesh.extensions.tasks.journal.entries import Cleared
from gossamer.mesh.extensions.tasks.journal.operation_names import TIMER
from gossamer.mesh.extensions.tasks.journal.status import Outcome

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.execution.attempt import RunningAttempt

POLL_S = 0.05  # the first pause while another branch may still make a recorded call; it doubles
POLL_MAX_S = 1.0
IDLE_POLLS = 5  # after this many in a row without a sign of such a branch, the call counts as skipped
BRANCH_S = 300.0  # a guess: the longest wait for a branch that is not known to lead to the call


async def replay_or_perform(
    attempt: RunningAttempt, operation: Operation, perform: Callable[[], Awaitable[Outcome]], *, is_repeated: bool
) -> Outcome:
    """Return the recorded outcome of ``operation``, or else the one that ``perform`` records.

    With ``is_repeated`` it is performed even if it has an outcome.
    """
    assert operation.order is not None
    had_effects_to_replay = attempt.calls.replay_check.has_effects_to_replay
    attempt.calls.replay_check.compare(operation)
    if had_effects_to_replay and not attempt.calls.replay_check.has_effects_to_replay:
        # A new call in another branch may wait for that.
        attempt.own.notify()
    if attempt.calls.replay_check.differences and operation.parent is not None and not operation.is_in_once:
        # The rest of the enclosing step is new work.
        await attempt.stop_for_differences(operation)
    cancelled = attempt.status.operations.cancelled.get(operation.name)
    if cancelled is not None:
        # An earlier run cancelled this call, so any other outcome would change the path. The wait returns only if
        # the function does not cancel it again.
        await _hold_back(attempt, operation, operation.order.wait_for_cancel(cancelled))
        await attempt.write(operation, Cleared(operation.name, "cancel"))
    # After a refused answer the operation still has that ticket, which would block all later outcomes.
    attempt.calls.leave_sequencer(operation)
    is_new = is_repeated or operation.name not in attempt.status.outcomes
    if is_new:
        attempt.cleanup.consider_fast_forward(operation)
        await attempt.safe_point(operation)
        await _admit_new_call(attempt, operation)
        if attempt.quotas is not None:
            await attempt.quotas.guard(operation)
        if attempt.leases is not None:
            await attempt.leases.guard(operation)
        attempt.calls.is_replaying = False
        attempt.cleanup.on_new_work(operation)
        outcome = await perform()
    else:
        outcome = attempt.status.outcomes[operation.name]
    attempt.calls.join_sequencer(operation, outcome)
    if is_new and attempt.is_held_by_pause(operation):
        # With the outcome the function could enter a ``finally`` block, which a cancel in the pause would end.
        operation.was_paused = True
        await attempt.wait(operation, lambda: not attempt.is_held_by_pause(operation))
    await attempt.cleanup.before_outcome(operation, outcome)
    return outcome


async def _admit_new_call(attempt: RunningAttempt, operation: Operation) -> None:
    """Record the arguments of ``operation`` if it is new. If the task is held, this ends the attempt."""
    check = attempt.calls.replay_check
    if not check.is_new(operation):
        return
    try:
        if check.skipped_by(operation):
            await _wait_for_branches(attempt, operation)
    except asyncio.CancelledError:
        # If the wait has used up a timeout, the difference keeps the function from taking its path for that.
        if attempt.why is None:
            check.judge(operation)
        raise
    check.judge(operation)
    await attempt.safe_point(operation)
    if check.is_new(operation):
        check.record(operation)


async def _wait_for_branches(attempt: RunningAttempt, operation: Operation) -> None:
    """Return when the recorded calls were made, or no longer can be. One branch may be ahead of the others."""
    check = attempt.calls.replay_check
    loop = asyncio.get_running_loop()
    ends = loop.time() + BRANCH_S
    pause_s = POLL_S
    idle_polls = 0
    is_effect = operation.call is not None and operation.call.kind != "question"
    operation.awaits_branches = True
    try:
        while idle_polls < IDLE_POLLS and not check.differences and (skipped := check.skipped_by(operation)):
            others = _unblocked(list(attempt.branches))
            enclosing = {step for call in skipped for step in call.steps}
            is_on_the_way = any(other.name in enclosing for other in others)
            is_active = attempt.has_own_work or any(
                not other.waits or other.is_held_back or other.name in attempt.status.outcomes for other in others
            )
            may_come = is_on_the_way or (is_active and loop.time() < ends)
            idle_polls = 0 if may_come else idle_polls + 1
            await attempt.wait(operation, lambda: is_effect and not check.has_effects_to_replay, pause_s)
            # Without a slot, the other branches could not have advanced.
            await attempt.resume(operation)
            pause_s = min(2 * pause_s, POLL_MAX_S)
    finally:
        operation.awaits_branches = False


async def deliver(attempt: RunningAttempt, operation: Operation, outcome: Outcome) -> None:
    """Return when the function may see ``outcome``.

    It has to follow the same calls (``CallOrder``), timers (``Pace``) and outcomes (``Sequencer``) in every run.
    """
    order = operation.order
    assert order is not None
    if order.holds(outcome.position):
        await _hold_back(attempt, operation, order.wait(outcome.position))
    if order.pace.is_replaying:
        await _hold_back(attempt, operation, _let_timers_fire(attempt, operation, order))
    # The slot comes first, since branches that waited for it behind the sequencer could overtake each other.
    await attempt.resume(operation)
    attempt.state.unpause()
    branch = None if attempt.is_plain else asyncio.current_task()
    is_alone = operation.parent is None and order.has_one_call
    await attempt.calls.sequencer_of(operation).enter(attempt.calls.tickets[operation], branch, is_alone=is_alone)
    if attempt.why is not None:
        await attempt.let_cancel_arrive(operation)
    else:
        attempt.cleanup.on_delivered(operation)
    attempt.calls.position.on_outcome(outcome.position)
    order.saw(operation)
    attempt.calls.errors.saw(operation)


async def _let_timers_fire(attempt: RunningAttempt, operation: Operation, order: CallOrder) -> None:
    while True:
        # The function may start or cancel timers after each earlier outcome.
        await attempt.calls.sequencer_of(operation).reach_front(attempt.calls.tickets[operation])
        if order.next_timer() is None:
            return
        order.advance()


async def _hold_back(attempt: RunningAttempt, operation: Operation, wait: Awaitable[None]) -> None:
    operation.is_held_back = True
    with attempt.waiting(operation):
        await wait
    # This is no ``finally``: after a cancel, ``on_own_cancel`` needs to know that the call was held back.
    operation.is_held_back = False


# -- cancels by the function -------------------------------------------------------------------------------------


def is_cancelled_by_engine(attempt: RunningAttempt, operation: Operation) -> bool:
    if attempt.phase in (Phase.SKIPPING_CLEANUP, Phase.CLOSED):
        return True
    if attempt.why in WITH_CLEANUP:
        return not operation.is_cleanup
    return attempt.why is not None


async def on_own_cancel(attempt: RunningAttempt, operation: Operation, error: asyncio.CancelledError) -> None:
    """Record that the function has cancelled ``operation``, unless a delay by the engine may have caused that."""
    order = operation.order
    assert order is not None
    has_held_outcome = operation.is_held_back and operation in attempt.calls.tickets
    attempt.calls.leave_sequencer(operation)
    if has_held_outcome and operation.is_abandoned:
        # A recorded cancel would override the outcome, which the next try of the step has to get.
        return
    is_off_path = attempt.must_replay or bool(attempt.calls.replay_check.differences)
    was_held_up = (operation.was_paused or is_off_path) and not operation.is_in_once
    # The engine may have used up the time of a ``wait_for``. A replay gives the function all of it again.
    needs_replay = attempt.why is None and (has_held_outcome or was_held_up)
    if not needs_replay:
        await _record_cancel(attempt, operation, order, error)
        return
    if has_held_outcome and attempt.status.owner.releases:
        # The first time, an error that does not recur may be the cause. But the task was released already without
        # progress, and with the same order it could be replayed for ever.
        order.give_up()
    if operation.is_in_once:
        # The ``once`` cannot end while this call blocks, so waiting for it would be a deadlock.
        attempt.interrupt("moved")
    else:
        attempt.replay_soon()
        await attempt.block_until_end(operation)


async def _record_cancel(
    attempt: RunningAttempt, operation: Operation, order: CallOrder, error: asyncio.CancelledError
) -> None:
    branch = asyncio.current_task()
    if attempt.why is not None and operation.parent is None and not operation.name.startswith(TIMER):
        attempt.end.cut_short = operation.name
    attempt.calls.errors.add(operation, error, "cancel")
    if operation.name not in attempt.status.operations.cancelled:
        # The cancel need not wait for this write, since ``safe_point`` does before any work follows from it.
        attempt.calls.cancel_write = attempt.own.write(order.cancel(operation, attempt.own.wall_ms()))
        # The entry may put a signal back, for which another branch waits.
        attempt.calls.cancel_write.add_done_callback(lambda _: attempt.own.notify())
        attempt.calls.errors.unused_cancels.add(operation.name)
    attempt.cleanup.on_progress()
    try:
        await attempt.resume(operation)
    finally:
        # The outcomes that waited for this cancel must not overtake the function's reaction to it.
        attempt.calls.sequencer_of(operation).react(branch)
        order.pass_cancel(operation.name)


def _unblocked(operations: list[Operation]) -> list[Operation]:
    """Return the operations that do not wait for other branches, nor enclose one that does."""
    blocked = {step for operation in operations if operation.awaits_branches for step in with_callers(operation)}
    return [operation for operation in operations if operation not in blocked]
