"""Records an undo for ``ctx.undo``. ``compensation`` runs it, if the task then fails or is canceled."""

from msgspec import Raw

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.extensions.tasks.execution.attempt import RunningAttempt
from gossamer.mesh.extensions.tasks.execution.attempt_parts import Phase
from gossamer.mesh.extensions.tasks.execution.children import Children
from gossamer.mesh.extensions.tasks.execution.operations import outcome_of
from gossamer.mesh.extensions.tasks.execution.outcomes import deliver
from gossamer.mesh.extensions.tasks.execution.replay import Operation
from gossamer.mesh.extensions.tasks.journal.entries import UndoRecorded
from gossamer.mesh.extensions.tasks.journal.status import Outcome
from gossamer.mesh.extensions.tasks.journal.submission import Submission

log = escaping_logger("gossamer.tasks")


async def record_undo(
    attempt: RunningAttempt, operation: Operation, children: Children, name: str, submission: Submission
) -> None:
    """Return when a majority holds the undo, or replay that. ``submission`` has the fingerprint of its arguments."""
    status = attempt.status
    operation.passable_as = "undo"
    operation.result_type = None
    is_replay = operation.name in status.outcomes
    is_recorded = (operation.name, submission.fingerprint) in status.undos.calls
    # The effect behind it may be about to run, with the arguments of this replay. An earlier run may have had its
    # effect with the recorded ones, so other arguments add a second undo.
    is_before_effect = status.operations.frontier == operation.name or operation.parent is not None
    is_repeated = is_replay and is_before_effect and attempt.phase is Phase.RUNNING
    if is_replay and not is_recorded and not is_repeated:
        log.warning(
            "the task %s keeps its recorded undo %.200r, although a replay gives it other arguments. Take what varies "
            "between runs from a step, `ctx.now()` or `ctx.uuid()`",
            status.id,
            name,
        )

    async def perform() -> Outcome:
        if is_replay and is_recorded:
            # Only a minority may have the entry of the former owner.
            await attempt.write(operation, None, decision=True)
            return await outcome_of(attempt, operation)
        children.require_namespace(submission.namespace)
        # Of two tasks with one key, one is dropped with all that it has recorded.
        await attempt.wait_for_key(operation)
        await attempt.back_off(operation, lambda: not attempt.journal.lacks_majority())
        await attempt.safe_point(operation)
        entry = UndoRecorded(
            operation=operation.name,
            name=name,
            id=children.engine.new_id(),
            task=submission.name,
            namespace=submission.namespace,
            stored=Raw(submission.stored),
            fingerprint=submission.fingerprint,
            preference=submission.preference,
            trace=submission.trace,
        )
        await attempt.write(operation, entry, decision=True)
        return await outcome_of(attempt, operation)

    await deliver(attempt, operation, await attempt.outcome(operation, perform, is_repeated=is_repeated))
