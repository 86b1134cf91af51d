"""Errors of tasks: for the functions that run as tasks, and for programs that wait for one."""

from collections.abc import Sequence

from gossamer.crdt.core.root_errors import MayHaveHappened, TryAgain, UsageError
from gossamer.mesh.base.errors import MeshError
from gossamer.transport.errors import ValueRefused

NO_RETRY = "A retry of its parent does not run it again"  # in the error of a child
HOW_TO_RESOLVE = (
    ". Check that, then `gossamer task resolve ID STEP --result VALUE` or `--run-again`; or catch `Uncertain`"
)
NOW_PRIVATE = "its namespace has become private: submit it again"


class Fatal(Exception):
    """Raise this in a task or one of its steps if a retry is pointless. The task then fails."""

    _is_gossamer_fatal = True  # see ``retry_hints``


class Uncertain(MayHaveHappened, Fatal):
    """The ``once`` step named ``step`` started, but has no recorded outcome. It may or may not have had its effect.

    It is not run again. Catch this error and check the effect, or use ``gossamer task resolve`` after the task has
    failed.
    """

    def __init__(self, step: str, note: str = "") -> None:
        text = f"the step {step!r} was begun before and did not end; it may have had its effect, and is not repeated"
        text += HOW_TO_RESOLVE
        if note:
            text += f". {note}"
        super().__init__(text)
        self.step = step


class NameInUse(UsageError, Fatal, ValueError):
    """Two operations in one run of a task have the same name.

    This fails the task, since a retry from a checkpoint would take the first one's outcome for the second one's.
    """


class NotAwaited(UsageError, Fatal, TypeError):
    """An async task called a method of its context without ``await``, so the call did nothing."""

    def __init__(self, what: str) -> None:
        super().__init__(f"{what} without `await`, which does nothing: await it, in a function that is `async def`")


class UnfitValue(ValueRefused, Fatal, TypeError):
    """A value cannot be recorded, or does not match its annotation. The message names the step and the field.

    A retry would not help, so the task fails unless this error is caught.
    """

    def __init__(self, what: str, why: str) -> None:
        super().__init__(why, f"{what} cannot be recorded")


class TookTooLong(MayHaveHappened, TimeoutError):
    """An attempt or a try of a step ran longer than ``timeout``, or an attempt showed no progress for ``stalled``
    seconds."""


class NotUncertain(UsageError):
    """``step`` of ``task`` is not an uncertain or failed ``once``. ``steps`` lists those that are. Nothing changed."""

    def __init__(self, task: str, step: str, steps: Sequence[str]) -> None:
        others = f"these are: {', '.join(map(repr, steps))}" if steps else "it has none; use `retry`"
        super().__init__(f"{step!r} of the task {task} is not an unresolved `once`; {others}. Nothing changed")
        self.task = task
        self.step = step
        self.steps = tuple(steps)


class TooFewCopies(MayHaveHappened):
    """A checkpoint of ``task`` is stored on only ``copies`` members instead of ``wanted``. It remains stored there."""

    def __init__(self, task: str, copies: int, wanted: int) -> None:
        super().__init__(
            f"the checkpoint of the task {task} is on {copies} of {wanted} members: more must be reachable"
        )
        self.task = task
        self.copies = copies
        self.wanted = wanted


class UnknownTask(MeshError):
    """No reachable member knows ``task``. It never existed, or it ended long ago and was removed."""

    _may_be_hidden = True

    def __init__(self, task: str) -> None:
        super().__init__(f"there is no task {task!r:.80}, or it ended long ago; `node.tasks()` lists the known tasks")
        self.task = task


class TaskFailed(MeshError):
    """``task`` ended without a result.

    ``state`` is "failed" or "rejected", and ``error`` is the error of its last attempt. Use ``await task.retry()`` to
    run a failed task again.
    """

    def __init__(
        self,
        task: str,
        name: str,
        state: str,
        error: str,
        once: str | None = None,
        *,
        can_retry: bool = True,
        note: str = "",
    ) -> None:
        """``once`` names the step of that kind that failed the task. ``can_retry`` is whether the caller may retry."""
        remedy = "; `await task.retry()` sends it again"
        if once is not None:
            remedy = f"; a `once` runs again only after `await task.resolve({once!r:.200}, run_again=True)`"
        # A second remedy would repeat or contradict one that the error names already.
        has_remedy = any(phrase in error for phrase in ("task resolve", NO_RETRY, NOW_PRIVATE, remedy))
        if not can_retry or state != "failed" or has_remedy:
            remedy = ""
        outcome = "has failed" if state == "failed" else f"was {state}"
        details = f"{error}; {note}" if note else error
        super().__init__(f"the task {task} ({name}) {outcome}: {details}{remedy}")
        self.task = task
        self.name = name
        self.state = state
        self.error = error


class TaskCanceled(TaskFailed):
    """``task`` was canceled."""


class TaskOver(MeshError):
    """The command ``do`` is not possible, because ``task`` is in the state ``state``. Nothing changed."""

    def __init__(self, task: str, state: str, do: str, *, is_undone: bool = False) -> None:
        text = f"the task {task} is {state}: there is nothing to {do}; nothing changed"
        if do == "accept":
            text += ". Only a task whose reason offers `--accept` takes it: see `gossamer task show`"
        if is_undone:
            text = (
                f"the task {task} has undos, so it cannot continue after its end; nothing changed. Submit a new task. "
                f"A failed undo is retried by its own id, which `gossamer task show {task}` prints"
            )
        elif state == "failed" and do in ("retry", "resolve"):
            text = (
                f"it is too late to {do} the failed task {task}: its `keep` is over, or its keepers hold too many or "
                "too large failed tasks; nothing changed. Submit a new task. To keep more of them, raise "
                "StateConfig.failed_tasks_max or finished_tasks_bytes_max"
            )
        super().__init__(text)
        self.task = task
        self.state = state
        self.do = do


class KeyTaken(UsageError):
    """``task`` was already submitted under ``key``, with other arguments or another agent. Nothing was submitted."""

    def __init__(self, key: str, task: str, other: str = "other arguments") -> None:
        super().__init__(f"the key {key!r} belongs to the task {task}, with {other}; nothing was submitted")
        self.key = key
        self.task = task


class TasksFull(TryAgain):
    """``namespace`` has reached its limit: ``pending`` tasks are waiting for an agent, or for their start time.
    Nothing was submitted."""

    def __init__(self, namespace: str, pending: int, *, is_delayed: bool = False) -> None:
        if is_delayed:
            what = "their start time"
            remedy = "Cancel some, or use a schedule to submit them closer to their start"
        else:
            what = "an agent"
            remedy = "Submit when some have ended, or start more agents"
        super().__init__(
            f"{pending} tasks of the namespace {namespace!r} wait for {what} already; nothing was submitted. {remedy}"
        )
        self.namespace = namespace
        self.pending = pending


class SignalsFull(TryAgain):
    """``task`` has reached its limit of signals that it has not received: there are ``queued``. Nothing was sent."""

    def __init__(self, task: str, queued: int) -> None:
        super().__init__(
            f"the task {task} has {queued} signals that it has not received, and no space for this one; nothing was "
            "sent. Send it later, and check that the task calls `ctx.receive` with their names"
        )
        self.task = task
        self.queued = queued


class AlreadyAnswered(MeshError):
    """``question`` of ``task`` was already answered by ``by``. The earlier answer stands."""

    def __init__(self, task: str, question: str, by: str) -> None:
        by_whom = f" by {by}" if by else ""
        super().__init__(
            f"the question {question!r} of the task {task} was already answered{by_whom}; the first answer stands"
        )
        self.task = task
        self.question = question
        self.by = by


class NotAsked(MeshError):
    """``task`` does not accept this answer, for the reason ``why``. Nothing changed.

    The task is not waiting for that question, the question has timed out, or the answer has the wrong type.
    """

    def __init__(self, task: str, why: str = "it has no open question") -> None:
        super().__init__(f"the task {task} rejected the answer: {why}; nothing changed")
        self.task = task
        self.why = why
