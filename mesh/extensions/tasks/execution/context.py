"""The context of a task's function: recorded steps, questions, timers, progress."""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, TypedDict, Unpack, cast, overload
from uuid import UUID

from msgspec.structs import replace

from gossamer.mesh.base import durations
from gossamer.mesh.core import function_threads as threads
from gossamer.mesh.core.blocking import Blocking
from gossamer.mesh.extensions.agents.task_function import BaseTaskContext
from gossamer.mesh.extensions.agents.waiting import CURRENT_TRY
from gossamer.mesh.extensions.tasks.api.handle import TaskHandle
from gossamer.mesh.extensions.tasks.execution import operations
from gossamer.mesh.extensions.tasks.execution.attempt import STEP, RunningAttempt
from gossamer.mesh.extensions.tasks.execution.call_digests import child_call, once_call, question_call
from gossamer.mesh.extensions.tasks.execution.child_handle import ChildHandle
from gossamer.mesh.extensions.tasks.execution.children import Children
from gossamer.mesh.extensions.tasks.execution.forgotten import Answer
from gossamer.mesh.extensions.tasks.execution.name_reuse import digest_of
from gossamer.mesh.extensions.tasks.execution.names import SleepSite, site_of
from gossamer.mesh.extensions.tasks.execution.progress import ProgressReports
from gossamer.mesh.extensions.tasks.execution.replay import Operation
from gossamer.mesh.extensions.tasks.execution.signals import Receive
from gossamer.mesh.extensions.tasks.execution.step import Step
from gossamer.mesh.extensions.tasks.execution.step_options import Policy, StepOptions, Steps, policy_of
from gossamer.mesh.extensions.tasks.execution.undo import record_undo
from gossamer.mesh.extensions.tasks.journal import submission, values
from gossamer.mesh.extensions.tasks.journal.entries import PRIORITIES, CallDigested, Patched, Priority, StepTry
from gossamer.mesh.extensions.tasks.journal.errors import TooFewCopies, UnfitValue
from gossamer.mesh.extensions.tasks.journal.interface import BACKLOG_BYTES_MAX
from gossamer.mesh.extensions.tasks.journal.large_values import INLINE_BYTES_MAX
from gossamer.mesh.extensions.tasks.journal.operation_names import EMPTY_NAME, TIMER
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.mesh.extensions.tasks.journal.submission import Submission, encoded
from gossamer.mesh.messaging.content.part import is_parts
from gossamer.mesh.trust.principal import Principal

Pending = Coroutine[Any, Any, Any]

_LAST_UNDO: ContextVar[object] = ContextVar("gossamer.last_undo", default=None)
"""A token for the last call of ``undo`` in this branch, or in the one that has started it."""


class ChildOptions(TypedDict, total=False):
    """The keywords that all overloads of ``TaskContext.submit`` share."""

    name: str | None
    detached: bool
    delay: float | timedelta | None
    at: datetime | None
    agent: str | None
    namespace: str | None
    priority: Priority | None
    ttl: float | timedelta | None
    version: str | int | None
    about: Any


class TaskContext(BaseTaskContext, Steps):
    """Gives a running task its steps, timers, questions and children.

    Annotate a parameter with this class to receive it. In a plain ``def``, the methods block and need no ``await``;
    type checkers know that if the annotation is ``gossamer.blocking.BlockingTaskContext``.

    After a restart, the function runs again from its first line. Each step, question and sleep that has already
    finished returns or raises what it did before. They are identified by name, so use each name only once in a run.

    ``id`` is the id of the task. ``attempt`` counts from 1. ``epoch`` increases with each new owner; with
    ``exclusive=True`` it is a fencing token.
    ``parent`` is the id of the task that submitted this one as its child, or None.
    ``caller`` has the name and the role of its submitter in a mesh by invitation, and is None otherwise.
    """

    def __init__(self, attempt: RunningAttempt, children: Callable[[], Children], restored: Any = None) -> None:
        self._children = children
        self._attempt = attempt
        self._loop = asyncio.get_running_loop()
        status = attempt.status
        self.id: str = status.id
        self.parent: str | None = status.task.parent
        self.caller: Principal | None = status.task.caller
        self.attempt: int = len(status.attempts) + 1
        self.epoch: int = attempt.own.epoch
        self._restored = restored
        self._is_restored_read = False
        self._open_undos: dict[object, Operation | None] = {}  # those without an effect yet, with the calling step
        self._patches = {} if status.is_bare else dict(status.operations.patches)

    @property
    def restored(self) -> Any:
        """The last checkpoint as plain values, or None."""
        # Without calls there are no signals to skip, and a thread must not be the one that creates ``calls``.
        if not self._is_restored_read and self._attempt.has_calls:
            self._attempt.calls.names.signals.restore(self._attempt.status.inbox.saved_counts)
        self._is_restored_read = True
        return self._restored

    @restored.setter
    def restored(self, value: Any) -> None:
        self._restored = value

    # -- recorded ----------------------------------------------------------------------------------------------------

    def options(
        self,
        *,
        retries: int | None = None,
        timeout: float | timedelta | None = None,
        backoff: float | timedelta = 1.0,
        fatal: type[BaseException] | Iterable[type[BaseException]] = (),
        process: bool = False,
        retry_for: float | timedelta | None = None,
    ) -> StepOptions:
        """Options for steps: ``await ctx.options(retries=5, timeout=30).step("fetch", fetch, url)``.

        - ``retries``: the number of tries after the first one. The default is the task's ``retries``.
        - ``retry_for``: try again until this many seconds after the first try began, also across restarts. The task's
          ``retries`` do not apply then. If you pass ``retries`` too, the first limit counts.
        - ``timeout``: the time limit of one try, in seconds. A try that takes longer fails with ``TookTooLong``.
        - ``backoff``: the pause before the second try, in seconds. It is doubled for each further one, up to 5 minutes.
          A longer one stays as it is. A step that raises ``RetryAfter`` sets its next pause itself.
          With ``retry_for`` and no ``retries``, jitter shortens the fifth and later pauses by up to half.
        - ``fatal``: classes of errors after which the step is not tried again.
        - ``process``: run each try in a new process, which is killed at the ``timeout``, with the node, and at a cancel
          unless it is a ``once``. The function and its arguments are pickled, and can use neither ``ctx`` nor the node.

        The ``timeout`` includes waits and pauses, and begins anew after a restart. A ``once`` that exceeds it is
        ``Uncertain``. A thread cannot be interrupted, so without ``process`` the next try waits until it has returned.

        A process first imports the function's module, which does not count for ``timeout``. It prints to the node's
        standard error. In the simulator, the function shares the program's memory.
        """
        return StepOptions(self._step, policy_of(retries, timeout, backoff, fatal, process, retry_for))

    @overload
    def submit[T](
        self,
        task: Callable[..., Awaitable[T]],
        /,
        arguments: Any = None,
        *,
        returns: None = None,
        **options: Unpack[ChildOptions],
    ) -> Coroutine[Any, Any, TaskHandle[T]]: ...

    @overload
    def submit[T](
        self,
        task: Callable[..., T],
        /,
        arguments: Any = None,
        *,
        returns: None = None,
        **options: Unpack[ChildOptions],
    ) -> Coroutine[Any, Any, TaskHandle[T]]: ...

    @overload
    def submit[T](
        self,
        task: str | Callable[..., Any],
        /,
        arguments: Any = None,
        *,
        returns: type[T],
        **options: Unpack[ChildOptions],
    ) -> Coroutine[Any, Any, TaskHandle[T]]: ...

    @overload
    def submit(
        self,
        task: str | Callable[..., Any],
        /,
        arguments: Any = None,
        *,
        returns: Any = None,
        **options: Unpack[ChildOptions],
    ) -> Coroutine[Any, Any, TaskHandle[Any]]: ...

    def submit(
        self,
        task: str | Callable[..., Any],
        /,
        arguments: Any = None,
        *,
        name: str | None = None,
        detached: bool = False,
        delay: float | timedelta | None = None,
        at: datetime | None = None,
        agent: str | None = None,
        namespace: str | None = None,
        priority: Priority | None = None,
        ttl: float | timedelta | None = None,
        version: str | int | None = None,
        about: Any = None,
        returns: Any = None,
    ) -> Coroutine[Any, Any, TaskHandle[Any]]:
        """Submit a child task, and return its handle. Await that for the result; the parent holds no slot meanwhile.

        A replay gets the same child, and the same result or ``TaskFailed``. The submission waits while the parent
        lacks a majority of its keepers, and while too many tasks are pending.

        - ``task``: a name, or a function with ``@agent.task``.
        - ``name``: identifies the child in this task, like the name of a step. The default is the name of ``task``.
        - ``detached``: let it continue after this task has ended. Otherwise it is canceled then.
        - ``namespace``, ``priority``: by default those of this task; for a function, the namespace of its agent.

        The other options are those of ``node.submit``.

        A child's status is not recorded, so read it in a step. Answer its questions in a step too. The parent cannot
        ``retry`` or ``resolve`` a child: submit another one with a new ``name``.
        """
        attempt = self._attempt
        parent = attempt.status.task
        # For a function, ``prepare`` replaces "default" by the namespace of its agent.
        default_namespace = "default" if callable(task) else parent.namespace
        prepared, returns = submission.prepare(
            task,
            arguments,
            namespace=namespace or default_namespace,
            priority=priority or cast(Priority, [*PRIORITIES][parent.priority]),
            ttl=ttl,
            version=version,
            about=about,
            delay=delay,
            at=at,
            agent=agent,
            returns=returns,
            is_checked_later=True,
        )
        is_in_thread = attempt.is_plain and asyncio._get_running_loop() is not self._loop
        refusal = _refusal_of(task, arguments, prepared)

        async def submit(operation: Operation) -> Any:
            # Older code may have created the child. To refuse it now would send the replay down another branch.
            if refusal is not None and operation.name not in attempt.status.child_records:
                raise refusal
            children = self._children()
            await children.submit(attempt, operation, prepared, detached=bool(detached))
            join = partial(self._join, operation.name, prepared)
            record = partial(self._command, operation.name)
            record_signal = partial(self._signal, operation.name)
            handle = ChildHandle[Any](children, operation.name, returns, join, record, record_signal)
            return Blocking(handle, threads.RunningLoop()) if is_in_thread else handle

        self._take_undo()
        call = child_call(prepared.name, arguments)
        return self._operate(prepared.name if name is None else name, submit, arguments, call)

    def undo(self, name: str, task: str | Callable[..., Any], arguments: Any = None) -> Coroutine[Any, Any, None]:
        """Record that ``task`` has to run with ``arguments`` if this task fails or is canceled.

        Call it directly before its effect, which is the next step, ``once`` or child. ``task`` is a name, or a function
        with ``@agent.task``. It must be repeatable, and tolerate an effect that never happened. Its steps are tried for
        seven days by default. Each undo of a task has its own ``name``.

        The undos run after the end of this task and its children, in reverse order and one at a time. The task cannot
        be retried then. Success and ``cancel(force=True)`` discard them.

        The call waits for a majority of the task's keepers.
        """
        attempt = self._attempt
        if not isinstance(name, str) or not name:
            raise TypeError(f'an undo needs a name first, as in `ctx.undo("refund", refund, order)`; got {name!r:.80}')
        namespace = "default" if callable(task) else attempt.status.task.namespace
        prepared, _ = submission.prepare(task, arguments, namespace=namespace, is_checked_later=True)
        prepared = replace(prepared, fingerprint=values.fingerprint(arguments))
        refusal = _refusal_of(task, arguments, prepared)

        async def record(operation: Operation) -> None:
            if refusal is not None and operation.name not in attempt.status.outcomes:
                raise refusal
            await record_undo(attempt, operation, self._children(), name, prepared)

        token = object()
        self._open_undos[token] = STEP.get()
        _LAST_UNDO.set(token)
        return self._operate(lambda: attempt.calls.names.use(f"undo({name})", STEP.get(), is_timer=True), record)

    def _take_undo(self) -> bool:
        """Return whether the step, ``once`` or child that the caller begins now is the effect of an undo."""
        token = _LAST_UNDO.get()
        # An undo in a step does not count outside of it, since a replay skips that call.
        return token in self._open_undos and self._open_undos.pop(token) is STEP.get()

    def _join(self, child: str, prepared: Submission, returns: Any) -> Pending:
        def work(operation: Operation) -> Pending:
            return self._children().join(self._attempt, operation, child, prepared, returns)

        return self._operate_on_child(partial(self._attempt.calls.names.join, child), work)

    def _command(self, child: str, command: str, send: Callable[[], Awaitable[None]]) -> Pending:
        def work(operation: Operation) -> Pending:
            return operations.command(self._attempt, operation, send)

        return self._operate_on_child(partial(self._attempt.calls.names.join, f"{child}/{TIMER}{command}"), work)

    def _signal(self, child: str, name: str, send: Callable[[str], Awaitable[None]]) -> Pending:
        def work(operation: Operation) -> Pending:
            # With this key the child ignores the repeat of an owner that follows a crash.
            return operations.command(self._attempt, operation, partial(send, self.id + operation.name))

        return self._operate_on_child(partial(self._attempt.calls.names.signal, name, child=child), work)

    def _operate_on_child(
        self, name_in: Callable[[Operation | None], str], work: Callable[[Operation], Pending]
    ) -> Pending:
        """Begin an operation for a ``ChildHandle``. This runs on the event loop, also for a plain function."""
        attempt = self._attempt
        # The exception that a plain function is handling is in its thread, where ``sys.exception`` does not look.
        thread = threads.waiting_thread()
        handled = thread.handled if thread else sys.exception()
        is_cleanup = attempt.why is not None and attempt.cleanup.includes(handled, STEP.get())
        return self._run(lambda: name_in(STEP.get()), work, is_cleanup, handles_error=handled is not None)

    def now(self, name: str | None = None) -> Coroutine[Any, Any, datetime]:
        """Return the current time in UTC, and record it. A replay gets the same time.

        Calls without a ``name`` are identified by the words on their line, and then by their order. Give one in a
        parallel branch, and between reading ``restored`` and a loop with checkpoints.
        """

        async def read_clock() -> str:
            now_ms = await self._attempt.own.clock.now_ms()
            return datetime.fromtimestamp(now_ms / 1000, UTC).isoformat()

        return self._sample("now", name, read_clock, datetime.fromisoformat)

    def uuid(self, name: str | None = None) -> Coroutine[Any, Any, UUID]:
        """Return a random UUID, and record it. A replay gets the same one. ``name`` is as for ``now``."""

        async def make_id() -> str:
            return UUID(bytes=self._attempt.own.entropy(16), version=4).hex

        return self._sample("uuid", name, make_id, UUID)

    def _sample(
        self, kind: str, name: str | None, make: Callable[[], Awaitable[str]], parse: Callable[[str], Any]
    ) -> Pending:
        attempt = self._attempt
        # Until it reads its checkpoint, a function makes the same calls in every run.
        is_lasting = not self._is_restored_read
        site = site_of(sys._getframe(2) if name is None else None)

        def make_name() -> str:
            if name is not None:
                return attempt.calls.names.use(f"{kind}({name})", STEP.get(), is_timer=True)
            return attempt.calls.names.sample(kind, STEP.get(), site, attempt.status, is_lasting=is_lasting)

        async def work(operation: Operation) -> Any:
            return parse(await operations.sample(attempt, operation, make, site.lines))

        return self._operate(make_name, work)

    def patched(self, name: str) -> Coroutine[Any, Any, bool]:
        """Return whether this task follows the change ``name``: ``if await ctx.patched("tax"): …``.

        It is false for a task that had passed this place before the call was deployed. The result is recorded, so each
        later call with this ``name`` gets the same one.
        """
        attempt = self._attempt
        if not isinstance(name, str) or not name:
            raise TypeError(f"the name of a patch must be a non-empty string, got {name!r:.80}")

        async def decide(operation: Operation) -> bool:
            if name not in self._patches:
                is_patched = not attempt.calls.position.is_behind
                # Entries keep their order, so nothing that follows from the result is recorded without it.
                attempt.own.add(Patched(name, is_patched))
                self._patches[name] = is_patched
            return self._patches[name]

        result = self._operate(_unnamed, decide)
        return result if attempt.is_plain else Answer(result, "patched")

    def checkpoint(self, value: Any, replicas: int = 2, *, strict: bool = False) -> Coroutine[Any, Any, int]:
        """Save ``value`` as the point from which a long loop continues. ``restored`` has the last saved value.

        Returns the number of members that have stored it. With ``strict``, raises ``TooFewCopies`` if that is fewer
        than ``replicas``.
        """

        async def save(operation: Operation) -> int:
            raw = encoded(value, "the checkpoint")
            copies = await operations.checkpoint(self._attempt, operation, raw)
            # The function gets a decoded copy, as it would after a restart.
            self.restored = values.decode(raw)
            if strict and 0 < copies < replicas:
                raise TooFewCopies(self.id, copies, replicas)
            return copies

        return self._operate(_unnamed, save)

    def safe_point(self) -> Coroutine[Any, Any, None]:
        """Allow the task to be paused or moved to another node here. Each step, checkpoint and wait also does that."""

        async def work(operation: Operation) -> None:
            # The replay of a canceled task must reach its last position, or it would miss ``finally`` blocks.
            if not self._attempt.cleanup.is_catching_up:
                await self._attempt.safe_point(operation)

        return self._operate(_unnamed, work)

    # -- waiting -----------------------------------------------------------------------------------------------------

    def sleep(self, seconds: float | timedelta, name: str | None = None) -> Coroutine[Any, Any, None]:
        """Wait for ``seconds`` without holding a slot. After a restart, wait only for the remaining time.

        A sleep without a ``name`` is identified by its enclosing step, its duration, and its position among equal
        sleeps since the last checkpoint.
        """
        attempt = self._attempt
        duration = durations.seconds("a sleep", seconds)
        site = SleepSite.of(sys._getframe(1)) if name is None else SleepSite()

        def make_name() -> str:
            if name is not None:
                return attempt.calls.names.use(name, STEP.get(), is_timer=True)
            return attempt.calls.names.sleep(
                round(duration * 1000), STEP.get(), site, attempt.status, attempt.calls.position.seen
            )

        return self._operate(make_name, lambda operation: operations.sleep(attempt, operation, duration, site))

    @overload
    def ask[T](
        self,
        question: str,
        data: Any,
        returns: type[T],
        timeout: float | timedelta | None = None,
        *,
        name: str | None = None,
    ) -> Coroutine[Any, Any, T]: ...

    @overload
    def ask[T](
        self,
        question: str,
        data: Any = None,
        *,
        returns: type[T],
        timeout: float | timedelta | None = None,
        name: str | None = None,
    ) -> Coroutine[Any, Any, T]: ...

    @overload
    def ask(
        self,
        question: str,
        data: Any = None,
        returns: Any = None,
        timeout: float | timedelta | None = None,
        *,
        name: str | None = None,
    ) -> Coroutine[Any, Any, Any]: ...

    def ask(
        self,
        question: str,
        data: Any = None,
        returns: Any = None,
        timeout: float | timedelta | None = None,
        *,
        name: str | None = None,
    ) -> Pending:
        """Ask a person ``question``, wait for the answer, and return it.

        Answer with ``gossamer task answer ID VALUE`` or ``TaskHandle.answer``. ``data`` is stored with the question.
        ``returns`` is the type of the answer; answers of other types are rejected. Give a ``name`` if the same question
        is asked twice.

        By default there is no time limit. Raises ``TimeoutError`` after ``timeout`` seconds without an answer, and a
        later answer is rejected.
        """
        seconds = None if timeout is None else durations.seconds("a timeout", timeout)

        def work(operation: Operation) -> Pending:
            return operations.ask(self._attempt, operation, question, data, returns, seconds)

        answer = self._operate(name or question, work, data, question_call(question, data))
        return answer if self._attempt.is_plain else Answer(answer, "ask")

    @overload
    def receive[T](
        self, name: str, timeout: float | timedelta | None = None, *, returns: type[T]
    ) -> Coroutine[Any, Any, T]: ...

    @overload
    def receive(
        self, name: str, timeout: float | timedelta | None = None, returns: Any = None
    ) -> Coroutine[Any, Any, Any]: ...

    def receive(self, name: str, timeout: float | timedelta | None = None, returns: Any = None) -> Pending:
        """Return the value of the next signal named ``name``. Wait for one without a slot, unless it has come already.

        Send it with ``TaskHandle.signal`` or ``gossamer task signal``. Each signal is received once, in the order in
        which they were sent. One that does not have the type ``returns`` is dropped with a warning.

        Raises ``TimeoutError`` after ``timeout`` seconds. A later signal stays for the next call.

        A replay counts the calls with each name, so use different names in parallel branches. Received signals stay in
        the task's record, so use a topic for a stream of events.
        """
        attempt = self._attempt
        submission.check_signal_name(name)
        seconds = None if timeout is None else durations.seconds("a timeout", timeout)

        def work(operation: Operation) -> Pending:
            return Receive(attempt, operation, name, seconds, returns).result()

        value = self._operate(lambda: attempt.calls.names.signal(name, STEP.get()), work)
        return value if attempt.is_plain else Answer(value, "receive")

    # -- for watchers ------------------------------------------------------------------------------------------------

    def progress(self, fraction: float, text: str | None = None) -> None:
        """Report the task's progress, from 0 to 1, with an optional ``text``. Reports in quick succession are combined.

        Raises ``ValueError`` if ``fraction`` is out of range, and ``UnfitValue`` for a text above 96 KiB.
        """
        if not 0.0 <= fraction <= 1.0:
            raise ValueError(f"progress must be a number from 0 to 1, got {fraction!r}")
        if text is not None and len(encoded(text, "the progress text", str)) > INLINE_BYTES_MAX:
            raise UnfitValue("the progress text", f"it has more than {INLINE_BYTES_MAX} bytes; use `ctx.emit`")

        def report(reports: ProgressReports) -> None:
            status = self._attempt.status
            is_repeated = fraction == status.progress and text in (None, status.text)
            is_old = is_repeated or fraction < status.progress
            # A replay passes its earlier reports again. Watchers would see the progress jump back.
            if not (self._attempt.calls.is_replaying and is_old):
                reports.progress(float(fraction), text)

        self._report(report)

    def emit(self, value: Any) -> None:
        """Send a partial result to watchers, as an event with this ``value``. Texts within 50 ms are concatenated.

        Raises ``UnfitValue`` for a value above 96 KiB, and ``BufferError`` while 64 MiB wait to be written.
        """
        raw = encoded(value, "the emitted value")
        if len(raw) > INLINE_BYTES_MAX:
            why = f"an event must be at most {INLINE_BYTES_MAX} bytes; put it into node.blobs, and emit str(ref)"
            raise UnfitValue("the emitted value", why)
        # This call cannot wait for the keepers, so only an error bounds the memory.
        if self._attempt.journal.backlog > BACKLOG_BYTES_MAX:
            raise BufferError(
                f"the task {self.id} has {BACKLOG_BYTES_MAX} bytes that are not replicated yet, so nothing was "
                "emitted; call `await ctx.checkpoint(…)` periodically to wait for replication"
            )

        step = STEP.get()
        if step is not None and (this_try := CURRENT_TRY.get()) is not None and this_try is not step.valid_try:
            # This is work that a failed try has left behind. Its value belongs to no result.
            return
        step_try = None if step is None else StepTry(step.name, step.try_position)

        def report(reports: ProgressReports) -> None:
            if type(value) is str:
                reports.emit_text(value, step_try)
            else:
                reports.emit(raw, is_parts(value), step_try)

        self._report(report)

    def _report(self, report: Callable[[ProgressReports], None]) -> None:
        attempt = self._attempt
        if asyncio._get_running_loop() is not self._loop:
            # This is the thread of a plain function or step, and the journal is not thread-safe.
            if not attempt.is_closed:
                threads.run_on(self._loop, self._report_on_loop(report))
            return
        if attempt.is_closed:
            # Code that outlives its attempt must not report into the next one. Only a ``once`` is allowed to finish.
            step = STEP.get()
            if step is None or not step.is_in_once:
                return
        attempt.limits.heartbeat()
        report(attempt.own.reports)

    async def _report_on_loop(self, report: Callable[[ProgressReports], None]) -> None:
        self._report(report)

    # -- operations --------------------------------------------------------------------------------------------------

    def _step(
        self, name: str, function: Callable[..., Any], arguments: Any, named: Any, policy: Policy, *, is_once: bool
    ) -> Pending:
        if not isinstance(name, str) or not callable(function):
            raise TypeError(
                'a step needs a name, a function and its arguments, as in `ctx.step("search", search, topic)`; got '
                f"{name!r:.80}, {function!r:.80}"
            )

        has_undo = self._take_undo()

        def work(operation: Operation) -> Pending:
            return Step(self._attempt, operation, function, arguments, named, policy, has_undo).result(is_once=is_once)

        call = once_call(function, arguments, named) if is_once else None
        return self._operate(name, work, (arguments, named), call)

    def _operate(
        self,
        name: str | Callable[[], str],
        work: Callable[[Operation], Pending],
        arguments: Any = None,
        call: CallDigested | None = None,
    ) -> Pending:
        """Return the coroutine of an operation. In the thread of a plain task, run it and return its result.

        ``name`` may be a function, which makes the name when the operation begins. A replay compares ``call``.
        """
        attempt = self._attempt
        loop = asyncio._get_running_loop()
        # Only a function that has read its checkpoint can skip the first use of a name: see ``name_reuse``.
        digest = digest_of(arguments) if self._is_restored_read else None
        handles_error = sys.exception() is not None
        run = partial(self._run, name, work, digest=digest, call=call, handles_error=handles_error)
        # This is decided now: the coroutine may run in another asyncio task, which sees no exception being handled.
        is_cleanup = attempt.why is not None and attempt.cleanup.includes(sys.exception(), STEP.get())
        if not attempt.is_plain:
            pending = run(is_cleanup)
            step = STEP.get()
            # A call without ``await`` would be skipped in silence, so it is checked when its step or task returns.
            if loop is None and step is not None:
                step.to_await.append(pending)
            elif loop is self._loop and name is not _unnamed:
                attempt.calls.forgotten.add(pending)
            return pending
        if loop is self._loop:
            # The caller is an async step of a plain function. To block here would stop the event loop.
            return run(attempt.cleanup.includes(sys.exception(), STEP.get()))
        if attempt.is_closed and STEP.get() is None:
            # A thread can be interrupted only in its calls of the context.
            raise asyncio.CancelledError("the attempt has ended")
        return cast(Pending, threads.run_on(self._loop, run(is_cleanup)))

    async def _run(
        self,
        name: str | Callable[[], str],
        work: Callable[[Operation], Pending],
        is_cleanup: bool,
        digest: int | None = None,
        call: CallDigested | None = None,
        handles_error: bool = False,
    ) -> Any:
        """Give an operation its name in the journal, and return the result of ``work``."""
        attempt = self._attempt
        if name == "":
            # Programs may call a step "", which here stands for the function of the task.
            name = EMPTY_NAME
        await attempt.admit(is_named=name is not _unnamed)
        # The check comes first, so that a call that is refused does not use up its name.
        await attempt.check(Operation(name if isinstance(name, str) else "", STEP.get(), is_cleanup))
        if name is _unnamed:
            with attempt.operation("", is_cleanup=is_cleanup) as operation:
                return await work(operation)
        if callable(name):
            key = name()
        elif digest is not None and STEP.get() is None:
            key = attempt.calls.reuse.use(
                name, digest, attempt.status, is_child=call is not None and call.kind == "child"
            )
        else:
            key = attempt.calls.names.use(name, STEP.get())
        with attempt.operation(key, is_cleanup=is_cleanup, handles_error=handles_error) as operation:
            operation.call = replace(call, handles_error=True) if call and operation.handles_error else call
            try:
                return await attempt.recorded(operation, work(operation))
            except BaseException:
                # The name of a failed call may be used again, except that of a ``once``, which would then run twice.
                if key not in attempt.status.onces.begun:
                    attempt.calls.names.fail(key)
                raise
            finally:
                attempt.calls.names.wake(key)


def _refusal_of(task: str | Callable[..., Any], arguments: Any, prepared: Submission) -> Exception | None:
    """Check the arguments of a task at the call, since the caller may change them before it awaits that."""
    try:
        submission.check_arguments(task, arguments, prepared)
    except Exception as error:  # noqa: BLE001 - validators of the application raise anything
        return error
    return None


def status_of(context: TaskContext) -> Status:
    """Return the status of a running task, as its owner has it. The caller must not change it."""
    return context._attempt.status


def _unnamed() -> str:
    """A stand-in for the name of an operation that has no outcome."""
    return ""
