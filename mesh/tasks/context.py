"""The context of a task's function: recorded steps, questions, timers, progress."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Callable, Coroutine, Generator
from datetime import timedelta
from typing import Any, cast

from mesh.agents import threads
from mesh.agents.task_function import BaseTaskContext
from mesh.tasks import operations, values
from mesh.tasks.attempt import STEP, Attempt
from mesh.tasks.entries import INLINE_BYTES_MAX
from mesh.tasks.errors import NotAwaited, TooFewCopies, UnfitValue
from mesh.tasks.journal import BACKLOG_BYTES_MAX
from mesh.tasks.operations import Step, encoded
from mesh.tasks.replay import Operation

STEPS_WARNED = 10_000
SECONDS_MAX = 1e11  # 3,000 years: a longer wait is as long

Pending = Coroutine[Any, Any, Any]

log = logging.getLogger("gossamer.tasks")


class TaskContext(BaseTaskContext):
    """Gives a running task its steps, timers and questions. Annotate a parameter with this class to receive it.

    In a plain ``def``, the methods block and need no ``await``.

    After a restart, the function runs again from its first line. Each step, question and sleep that has already
    finished returns or raises what it did before. They are identified by name, so use each name only once in a run.

    ``id`` is the id of the task. ``attempt`` counts from 1. ``epoch`` increases with each new owner; with
    ``exclusive=True`` it is a fencing token. ``restored`` is the last checkpoint as plain values, or None.
    """

    def __init__(self, attempt: Attempt, restored: Any = None, *, is_plain: bool = False) -> None:
        self._attempt, self._is_plain, self._loop = attempt, is_plain, asyncio.get_running_loop()
        status = attempt.status
        self.id = status.id
        self.attempt = len(status.attempts) + 1
        self.epoch = attempt.own.epoch
        self.restored = restored

    # -- recorded ----------------------------------------------------------------------------------------------------

    def step(self, name: str, function: Callable[..., Any], /, *arguments: Any, **named: Any) -> Pending:
        """Call ``function(*arguments, **named)``, record its result and return it. A finished step does not run again.

        A step that raises is tried three times in all, or once if it raises ``Fatal``. Then its error is recorded. A
        step that is interrupted runs again. A plain function runs in a thread.

        The result has the type of the function's return annotation, or consists of plain values if there is none.
        Raises ``UnfitValue`` if the result cannot be recorded.
        """
        return self._step(name, function, arguments, named, is_once=False)

    def once(self, name: str, function: Callable[..., Any], /, *arguments: Any, **named: Any) -> Pending:
        """Like ``step``, but the function runs at most once and is never retried.

        It starts only after a majority of the task's keepers has recorded the start. If it was interrupted, this call
        raises ``Uncertain`` from then on.
        """
        return self._step(name, function, arguments, named, is_once=True)

    def checkpoint(self, value: Any, replicas: int = 2, *, strict: bool = False) -> Coroutine[Any, Any, int]:
        """Save ``value`` as the point from which a long loop continues. ``restored`` has the last saved value.

        Returns the number of members that have stored it. With ``strict``, raises ``TooFewCopies`` if that is fewer
        than ``replicas``.
        """

        async def save(operation: Operation) -> int:
            raw = encoded(value, "the checkpoint")
            copies = await operations.checkpoint(self._attempt, operation, raw)
            self.restored = values.decode(raw)
            if strict and 0 < copies < replicas:
                raise TooFewCopies(self.id, copies, replicas)
            return copies

        return self._operate(_unnamed, save)

    def safe_point(self) -> Coroutine[Any, Any, None]:
        """Allow the task to be paused or moved to another node here. Each step, checkpoint and wait also does that."""

        async def stand(operation: Operation) -> None:
            if not self._attempt.is_catching_up:
                await self._attempt.safe_point(operation)

        return self._operate(_unnamed, stand)

    # -- waiting -----------------------------------------------------------------------------------------------------

    def sleep(self, seconds: float | timedelta, name: str | None = None) -> Coroutine[Any, Any, None]:
        """Wait for ``seconds`` without holding a slot. After a restart, wait only for the remaining time.

        A sleep without a ``name`` is identified by its enclosing step, its duration, and its position among equal
        sleeps since the last checkpoint.
        """
        duration, attempt, caller = _seconds("a sleep", seconds), self._attempt, sys._getframe(1)
        place = "" if name is not None else f"{caller.f_code.co_name}:{caller.f_lineno - caller.f_code.co_firstlineno}"

        def naming() -> str:
            if name is not None:
                return attempt.names.use(name, STEP.get(), is_timer=True)
            by_position = attempt.journal.is_format_2
            return attempt.names.sleep(
                round(duration * 1000), STEP.get(), place, attempt.status, by_position=by_position
            )

        return self._operate(naming, lambda it: operations.sleep(attempt, it, duration, place))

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
        seconds = None if timeout is None else _seconds("a timeout", timeout)
        found = self._operate(
            name or question, lambda it: operations.ask(self._attempt, it, question, data, returns, seconds)
        )
        return found if self._is_plain else _Answer(found)

    # -- for watchers ------------------------------------------------------------------------------------------------

    def progress(self, fraction: float, text: str | None = None) -> None:
        """Report the task's progress, from 0 to 1, with an optional ``text``. Reports in quick succession are combined.

        Raises ``ValueError`` if ``fraction`` is out of range, and ``UnfitValue`` for a text above 96 KiB.
        """
        if not 0.0 <= fraction <= 1.0:
            raise ValueError(f"progress is a number from 0 to 1, not {fraction!r}")
        if text is not None and len(encoded(text, "the progress text", str)) > INLINE_BYTES_MAX:
            raise UnfitValue("the progress text", f"it has more than {INLINE_BYTES_MAX} bytes; use `ctx.emit`")
        self._report(lambda reports: reports.progress(float(fraction), text))

    def emit(self, value: Any) -> None:
        """Send a partial result to watchers, as an event with this ``value``. Texts within 50 ms are concatenated.

        Raises ``UnfitValue`` for a value above 96 KiB, and ``BufferError`` while 64 MiB wait to be written.
        """
        raw = encoded(value, "the emitted value")
        if len(raw) > INLINE_BYTES_MAX:
            why = f"an event has at most {INLINE_BYTES_MAX} bytes; put it into node.blobs, and emit str(ref)"
            raise UnfitValue("the emitted value", why)
        if self._attempt.journal.backlog > BACKLOG_BYTES_MAX:
            raise BufferError(
                f"{BACKLOG_BYTES_MAX} bytes of the task {self.id} wait for its keepers, so nothing was emitted; "
                "`await ctx.checkpoint(…)` now and then waits for them"
            )
        self._report(lambda reports: reports.emit_text(value) if type(value) is str else reports.emit(raw))

    def _report(self, report: Callable[[Any], None]) -> None:
        attempt = self._attempt
        if asyncio._get_running_loop() is not self._loop:  # the thread of a plain function or step
            if not attempt.is_closed:
                threads.run_on(self._loop, self._report_there(report))
        elif not attempt.is_closed or ((step := STEP.get()) is not None and step.is_in_once):
            attempt.limits.heartbeat()
            report(attempt.own.reports)

    async def _report_there(self, report: Callable[[Any], None]) -> None:
        self._report(report)

    # -- inside ------------------------------------------------------------------------------------------------------

    def _step(self, name: str, function: Callable[..., Any], arguments: Any, named: Any, *, is_once: bool) -> Pending:
        if not isinstance(name, str) or not callable(function):
            raise TypeError(
                f'a step is a name, a function and its arguments, as in `ctx.step("search", search, topic)`; '
                f"not {name!r:.80}, {function!r:.80}"
            )
        return self._operate(
            name, lambda it: Step(self._attempt, it, function, arguments, named).result(is_once=is_once)
        )

    def _operate(self, name: str | Callable[[], str], work: Callable[[Operation], Pending]) -> Pending:
        """Begin an operation; in a plain function, return its result. Whether it cleans up is seen here, in the
        caller's frame."""
        attempt = self._attempt
        if not self._is_plain:
            pending = self._run(name, work, attempt.why is not None and attempt.is_cleanup(sys.exception()))
            if asyncio._get_running_loop() is None and (step := STEP.get()) is not None:
                step.to_await.append(pending)
            return pending
        if asyncio._get_running_loop() is self._loop:
            if STEP.get() is None:
                raise RuntimeError(
                    "the simulator runs a plain function in one step: make one that uses its context async"
                )
            return self._run(name, work, attempt.is_cleanup(sys.exception()))  # an async step of a plain function
        if attempt.is_closed and STEP.get() is None:
            raise asyncio.CancelledError("the attempt has ended")
        is_cleanup = attempt.why is not None and attempt.is_cleanup(sys.exception())
        return cast(Pending, threads.run_on(self._loop, self._run(name, work, is_cleanup)))

    async def _run(self, name: str | Callable[[], str], work: Callable[[Operation], Pending], is_cleanup: bool) -> Any:
        attempt = self._attempt
        if name is _unnamed:
            with attempt.operation("", is_cleanup=is_cleanup) as operation:
                return await work(operation)
        attempt.check(Operation(name if isinstance(name, str) else "", STEP.get(), is_cleanup))
        key = name() if callable(name) else attempt.names.use(name, STEP.get())
        if len(attempt.names) == STEPS_WARNED:
            log.warning("the task %s has %d steps: a checkpoint now and then costs less", self.id, STEPS_WARNED)
        with attempt.operation(key, is_cleanup=is_cleanup) as operation:
            try:
                return await attempt.recorded(operation, work(operation))
            except BaseException:
                if key not in attempt.status.begun:  # a ``once`` never gets a second try
                    attempt.names.fail(key)
                raise


class _Answer(Coroutine[Any, Any, Any]):
    """The coroutine of a question. Any other would count as a yes in ``if ctx.ask(…)``."""

    def __init__(self, pending: Pending) -> None:
        self._pending = pending

    def __bool__(self) -> bool:
        self.close()
        raise NotAwaited("`ctx.ask` was called")

    def __await__(self) -> Generator[Any, None, Any]:
        return self._pending.__await__()

    def send(self, value: Any) -> Any:
        return self._pending.send(value)

    def throw(self, *error: Any) -> Any:
        return self._pending.throw(*error)

    def close(self) -> None:
        self._pending.close()


def _unnamed() -> str:
    """Stands for the name of an operation that has no outcome."""
    return ""


def _seconds(what: str, given: float | timedelta) -> float:
    seconds = given.total_seconds() if isinstance(given, timedelta) else given
    if not isinstance(seconds, int | float) or seconds != seconds:
        raise TypeError(f"{what} is a number of seconds or a timedelta, not {given!r:.80}")
    return min(max(0.0, seconds), SECONDS_MAX)
