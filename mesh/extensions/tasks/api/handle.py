"""``TaskHandle`` watches a task from any node: its status, its events and its result.

The handle also has the methods that steer a task. ``commands.py`` checks those commands, and builds their entries.
"""

import asyncio
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any, Literal, Protocol, overload

from msgspec import Raw

from gossamer.mesh.base.durations import seconds
from gossamer.mesh.base.errors import Closed, MeshError
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.extension import Spawn
from gossamer.mesh.extensions.agents.results import as_type
from gossamer.mesh.extensions.agents.waiting import without_slot
from gossamer.mesh.extensions.storage.errors import KeepersUnreachable, UnknownBlob, UnknownRecord
from gossamer.mesh.extensions.tasks.api.commands import Commands, check_signal_type, encoded_answer, encoded_signal
from gossamer.mesh.extensions.tasks.journal import values
from gossamer.mesh.extensions.tasks.journal.advice import advice_on, failed_once
from gossamer.mesh.extensions.tasks.journal.entries import Command, Requested, Signaled, with_stored
from gossamer.mesh.extensions.tasks.journal.errors import TaskCanceled, TaskFailed, UnknownTask
from gossamer.mesh.extensions.tasks.journal.event_cursor import EventCursor
from gossamer.mesh.extensions.tasks.journal.head import State
from gossamer.mesh.extensions.tasks.journal.history import History, Journals
from gossamer.mesh.extensions.tasks.journal.interface import Source
from gossamer.mesh.extensions.tasks.journal.large_values import large_of, shown
from gossamer.mesh.extensions.tasks.journal.refusals import reversal_refusal
from gossamer.mesh.extensions.tasks.journal.status import Status, TaskEvent
from gossamer.mesh.messaging.content.part import is_parts

PATIENCE_S = 30.0  # how long a caller that waits for a task keeps trying while its keepers are unreachable
RETRY_S = 0.5  # the pause between those tries
POLL_S = 1.0  # guess: the time to ask the keepers once, which ``result`` takes also with a shorter timeout
LOADED_BYTES_MAX = 16 << 20  # ``status`` shows larger arguments, results and data of questions by their size
FIRM_S = 60.0  # how long ``result`` waits for a provisional end to become firm
RELAY_S = 2.0  # guess: how long ``answer`` waits for a parent to learn that the question of its child is closed

type OnRead = Callable[[Status, Source], Awaitable[None]]

log = escaping_logger("gossamer.tasks")


class TaskAccess(Protocol):
    """What a handle needs from the engine of a node, or from its counterpart in a client."""

    name: str

    @property
    def store(self) -> Journals: ...
    @property
    def is_running(self) -> bool: ...
    @property
    def spawn(self) -> Spawn: ...
    @property
    def now_ms(self) -> Callable[[int], Awaitable[int]]: ...
    def new_id(self) -> str: ...
    def require_right(self, namespace: str) -> None: ...
    def state_of(self, status: Status) -> State: ...
    def reason_of(self, status: Status, missing: list[str]) -> str: ...


class TaskHandle[Result = Any]:
    """A reference to a task. ``await`` it to get the result.

    ``state``, ``progress``, ``text``, ``question`` and ``reason`` return the last known values. After you first read
    one of them, the handle keeps them up to date in the background. A handle from ``node.task`` knows nothing at
    first, and its state is "unknown": use ``await task.refresh()``.

    ``copies`` is the number of members that had the task on disk when ``submit`` returned. It is 0 for a handle from
    ``node.task``.

    Internal: ``known``, ``missing_keepers``, ``read_on``, ``stored_result``.
    """

    def __init__(
        self,
        tasks: TaskAccess,
        id: str,
        source: Source | None = None,
        copies: int = 0,
        returns: Any = None,
        known: Status | None = None,
    ) -> None:
        self.id = id
        self.copies = copies
        self._returns = returns
        self._tasks = tasks
        self._history = History(tasks.store, id, source, known)
        self._answered: set[str] = set()  # the questions that were answered through this handle
        self._following: Any = None  # the background task that runs ``_follow``
        self._followed_on: asyncio.AbstractEventLoop | None = None

    # -- what is known -----------------------------------------------------------------------------------------------

    @property
    def known(self) -> Status:
        """The last known status. Unlike ``status``, reading it starts no updates in the background."""
        return self._history.status

    @property
    def status(self) -> Status:
        """Everything that is known about the task, including its attempts, steps and times."""
        loop = asyncio._get_running_loop()
        if loop is not None and self._followed_on not in (None, loop):
            # A client may be used after a fork, or in a new event loop. The old follower does not run there.
            self._following = None
        if self._following is None and not self._is_at_rest():
            # The background task keeps its own handle alive. If that were this one, a handle that the program has
            # dropped would be followed until the task ends.
            follower: TaskHandle = TaskHandle(self._tasks, self.id)
            follower._history = self._history
            self._following = self._tasks.spawn(follower._follow(weakref.ref(self)), "task handle")
            self._followed_on = loop
        return self.known

    def _has_firm_end(self) -> bool:
        """Whether the task has an end that is not provisional. A majority may still replace a provisional one."""
        return self.known.is_over and not self.known.is_provisional

    def _is_at_rest(self) -> bool:
        return self._has_firm_end() and not self.known.is_cleaning_up

    @property
    def is_cleaning_up(self) -> bool:
        """Whether the task has failed or was canceled, and its undos or its clean-up have yet to end."""
        return self.status.is_cleaning_up

    @property
    def state(self) -> State:
        """The state of the task, such as "pending", "processing", "waiting_input" or "completed"."""
        status = self.status
        if self._answered and self._read_question() is None:
            # A program that answers in turn may wait for each further question by the state alone.
            status.question_records.last_read = [asked.name for asked in status.asking]
        return self._tasks.state_of(status)

    @property
    def progress(self) -> float:
        """The progress that the task last reported, from 0 to 1."""
        return self.status.progress

    @property
    def text(self) -> str:
        """The text that the task last reported with its progress."""
        return self.status.text

    @property
    def question(self) -> str | None:
        """The name of the first unanswered question, or None."""
        asked = self.status.question
        return None if asked is None else asked.name

    @property
    def questions(self) -> list[str]:
        """The names of all unanswered questions. Those of children come last, as "CHILD/QUESTION"."""
        return [asked.name for asked in self.status.open_questions]

    @property
    def name(self) -> str:
        """The name under which the task was submitted. It is "" while the state is "unknown"."""
        return self.status.task.name

    @property
    def namespace(self) -> str:
        """The namespace of the task. It is "" while the state is "unknown"."""
        return self.status.task.namespace

    @property
    def about(self) -> Any:
        """The value that was passed to ``submit`` as ``about``."""
        return self.known.task.about

    @property
    def notes(self) -> Mapping[str, Any]:
        """The last known notes of the task, by name. See ``note``."""
        return {} if self._history.source is None else self._history.source.notes

    @property
    def reason(self) -> str:
        """Why the task is waiting, as text for people. It is "" if the task is not waiting."""
        return self._reason(self.status)

    def _reason(self, status: Status) -> str:
        return self._tasks.reason_of(status, self.missing_keepers())

    def missing_keepers(self) -> list[str]:
        """Return the keepers that were last missing for a majority, each with the reason why it does not vote."""
        source = self._history.source
        return [] if source is None else source.missing()

    async def refresh(self) -> Status:
        """Fetch the current status from the task's keepers. Raises ``UnknownTask`` or ``KeepersUnreachable``."""
        return await self._refresh()

    async def _refresh(self) -> Status:
        """The refresh that commands use. The handle of a child allows ``refresh`` only inside a step."""
        with self._errors():
            source = await self._history.refresh()
            await self._load_large_values(source)
        return self.known

    async def read_on(self) -> None:
        """Read the entries that are known to exist, without asking the keepers for newer ones."""
        with self._errors():
            while await self._history.advance():
                pass

    async def _load_large_values(self, source: Source) -> None:
        """Put the arguments, the result and the data of open questions into the status, if they are stored apart."""
        status = self.known
        for entry in [status.task, status.end, *status.asking]:
            if entry is None:
                continue
            large = large_of(entry.stored)
            if large is None or large.size > LOADED_BYTES_MAX:
                continue
            # The rest of the status is valid without this value, which is then shown by its size.
            with suppress(KeepersUnreachable, UnknownBlob):
                stored = Raw(await source.load(entry.stored))
                status.show(entry, with_stored(entry, stored))

    async def _follow(self, followed: weakref.ref[TaskHandle]) -> None:
        """Keep the history of ``followed`` up to date, until the task has ended or that handle was dropped."""

        def is_done() -> bool:
            return followed() is None or self._is_at_rest()

        # No caller awaits this. After an error, the next read of ``status`` starts a new follower.
        with suppress(MeshError):
            await self._read_until(is_done, for_end=False)
        handle = followed()
        if handle is not None:
            handle._following = None

    async def _read_until(self, is_done: Callable[[], bool], *, for_end: bool, on_read: OnRead | None = None) -> Source:
        """Read new entries until ``is_done()``. With ``for_end``, only the end of the task has to wake this up."""
        history = self._history
        retry = _OutageRetry()
        while True:
            with self._errors(), retry:
                while await history.advance():
                    pass
                assert history.source is not None
                if not for_end:
                    await self._load_large_values(history.source)
                if on_read is not None:
                    await on_read(history.status, history.source)
                if is_done():
                    return history.source
                await history.wait(for_end=for_end)
            await retry.pause()

    @contextmanager
    def _errors(self) -> Iterator[None]:
        """Translate errors about a record into errors about this task."""
        try:
            yield
        except UnknownRecord:
            raise UnknownTask(self.id) from None
        except Closed:
            # Only the source of a record in a private namespace names one. It also closes when the right is withdrawn.
            private = getattr(self._history.source, "namespace", None)
            if private:
                # This raises unless the node still runs, and has been given the right again.
                self._tasks.require_right(private)
                why = f"access to the namespace {private!r} was withdrawn meanwhile"
                raise Closed("this task handle", f"{why}; node.task({self.id!r}) gives a new one") from None
            where = f"node.task({self.id!r}) finds it on any node"
            raise Closed("waiting for a task", f"the node stopped. The task continues; {where}") from None

    # -- result and events -------------------------------------------------------------------------------------------

    def __await__(self) -> Generator[Any, None, Result]:
        return self.result().__await__()

    @overload
    async def result(
        self, timeout: float | timedelta | None = None, *, returns: None = None, firm: bool = False
    ) -> Result: ...

    @overload
    async def result[T](
        self, timeout: float | timedelta | None = None, *, returns: type[T], firm: bool = False
    ) -> T: ...

    @overload
    async def result(self, timeout: float | timedelta | None = None, *, returns: Any, firm: bool = False) -> Any: ...

    async def result(self, timeout: float | timedelta | None = None, *, returns: Any = None, firm: bool = False) -> Any:
        """Wait until the task has ended, and return its result. A task that waits here holds no slot.

        The result has the type ``returns``. The default is the ``returns`` of this handle, or the return annotation if
        a function was submitted. Without any, it consists of plain values.

        An end that only a minority of the keepers has may still be replaced. It is returned with a warning if it is
        not firm after 60 s, or at the timeout. With ``firm``, it does not count.

        Raises ``TaskFailed``, ``TaskCanceled``, ``UnknownTask`` or ``UnexpectedResult``. Raises ``TimeoutError`` after
        ``timeout`` seconds; the task continues in that case. A timeout below 1 s, also 0, leaves up to 1 s to find out
        whether the task has ended.
        """
        limit = None if timeout is None else seconds("a timeout", timeout)
        return await self._result(limit, self._returns if returns is None else returns, is_firm=firm)

    async def _result(self, timeout: float | None, returns: Any, *, is_firm: bool) -> Any:
        work = self.stored_result(is_firm=is_firm) if timeout is None else self._stored_or_provisional(timeout, is_firm)
        # A task that kept its slot here could wait for ever for a task that needs that slot.
        stored = await without_slot(work)
        places = () if self.known.end is None else self.known.end.error_places
        return values.with_errors(
            values.decode(stored), places, lambda value: as_type(value, returns, f"the task {self.id}")
        )

    async def _stored_or_provisional(self, timeout: float, is_firm: bool) -> bytes:
        try:
            return await self._stored_within(partial(self.stored_result, is_firm=is_firm), timeout)
        except TimeoutError:
            if is_firm or not self.known.is_provisional:
                raise
        return await self._within(self._load_end, POLL_S)

    async def _stored_within(self, read: Callable[[], Awaitable[bytes]], timeout: float) -> bytes:
        if timeout >= POLL_S:
            return await self._within(read, timeout)
        # A timeout that is shorter than a round trip would expire even for a task that ended long ago.
        loop = asyncio.get_running_loop()
        began = loop.time()
        with suppress(TimeoutError, KeepersUnreachable), self._errors():
            async with asyncio.timeout(POLL_S):
                if not self.known.is_over:
                    await self._history.refresh()
                if self.known.is_over:
                    return await read()
        return await self._within(read, timeout, spent=loop.time() - began)

    async def _within[T](self, work: Callable[[], Awaitable[T]], timeout: float | None, spent: float = 0.0) -> T:
        """Run ``work`` in what is left of ``timeout``. The ``TimeoutError`` explains what the task waits for."""
        if timeout is None:
            return await work()
        try:
            async with asyncio.timeout(max(0.0, timeout - spent)):
                return await work()
        except TimeoutError as error:
            if self._has_firm_end():
                text = f"the task {self.id} has ended, but its result was not read within {timeout:g} s: wait longer"
                raise TimeoutError(text) from error
            why = self._reason(self.known) or f"it is {self._tasks.state_of(self.known)}"
            raise TimeoutError(f"the task {self.id} has not ended after {timeout:g} s, and continues: {why}") from error

    async def stored_result(self, *, is_firm: bool = False, on_read: OnRead | None = None) -> bytes:
        """Wait for the end, and return the encoded result. With ``is_firm``, a provisional end does not count.

        ``on_read`` is awaited after each read of the journal.
        """
        end_may_change = self.known.is_provisional or not self.known.is_final
        if self.known.is_over and end_may_change and self._tasks.is_running:
            # The task may have been retried since, or a majority may hold another end.
            with suppress(KeepersUnreachable, UnknownTask):
                await self._refresh()

        def has_ended() -> bool:
            return self._has_firm_end() if is_firm else self.known.is_over

        while True:
            await self._read_until(has_ended, for_end=True, on_read=on_read)
            if self.known.is_provisional:
                with suppress(TimeoutError, KeepersUnreachable):
                    async with asyncio.timeout(FIRM_S):
                        await self._read_until(lambda: not self.known.is_provisional, for_end=True)
            # The majority may have replaced the end by a run that continues.
            if self.known.is_over:
                return await self._load_end()

    async def _load_end(self) -> bytes:
        """Return the result of the known end, or raise its error."""
        status = self.known
        source = self._history.source
        assert status.end is not None
        assert source is not None
        if status.is_provisional:
            log.warning(
                "the end of the task %s is provisional: no majority of its keepers has it, so it may be replaced. "
                "`task.result(firm=True)` waits for one",
                self.id,
            )
        if status.state == "completed":
            with self._errors():
                return await source.load(status.end.stored)
        kind = TaskCanceled if status.state == "canceled" else TaskFailed
        can_retry = status.can_retry and not status.end.cleaned_up
        once = failed_once(status)
        raise kind(
            self.id, status.task.name, status.state, status.error, once, can_retry=can_retry, note=advice_on(status)
        )

    async def events(self, after: int = 0, *, repeat_seq: bool = False) -> AsyncGenerator[TaskEvent]:
        """Iterate over the task's events with a number above ``after``, until it ends. Raises ``UnknownTask``.

        After a partition, the majority may replace events that you have read. New ones with the same numbers are then
        skipped. With ``repeat_seq``, the values of steps among them are delivered under the last ``seq`` instead.
        """
        if not isinstance(after, int | float):
            raise TypeError(f"`after` must be an event number, got {after!r:.80}; convert text with `int(…)`")
        pending: list[TaskEvent] = []
        source = self._history.source
        # The history of the handle keeps no events, so this one reads from the beginning.
        history = History(self._tasks.store, self.id, source and source.again(), Status(self.id, pending))
        history.is_firm = self._history.is_firm
        retry = _OutageRetry()
        cursor = EventCursor(after, repeat_seq=repeat_seq)
        has_warned = False
        is_replaced = False
        has_more = True
        while has_more or pending or not history.status.is_over:
            events: list[TaskEvent] = []
            with self._errors(), retry:
                if not has_more and not pending:
                    await without_slot(history.wait())
                status_before = history.status
                has_more = await history.advance()
                source = history.source
                status = history.status
                assert source is not None
                if status is not status_before:
                    pending.clear()
                    is_replaced = not history.is_firm
                    if history.is_firm:
                        # A gateway computes what it shows from the events, so it needs all those of the new history.
                        after = 0
                        cursor = EventCursor(after, repeat_seq=repeat_seq)
                if is_replaced and not has_more:
                    # Only the whole history shows which values it lacks.
                    cursor.rebase(pending)
                    is_replaced = False
                if not is_replaced:
                    decoded = await _take_events(pending, after, source)
                    events = cursor.select(decoded, is_at_end=not has_more and status.is_over)
                if status.seq > self.known.seq or history.is_firm:
                    # A caller that reacts to an event must not find an older status on the handle.
                    await self._history.follow(source)
            if cursor.has_skipped and not has_warned:
                has_warned = True
                log.warning(
                    "a watcher of the task %s misses values, since a majority has replaced events that it had read; "
                    "read the events again from 0, or use `task.events(repeat_seq=True)`",
                    self.id,
                )
            for event in events:
                if event.question is not None:
                    self.known.question_records.last_read = [event.text]
                yield event
            await retry.pause()

    # -- commands ----------------------------------------------------------------------------------------------------

    async def pause(self, by: str = "") -> None:
        """Pause the task at its next safe point: a step, a checkpoint or a wait. It stays paused if its node crashes.

        In this and the other commands, ``by`` records who gave the command.
        """
        await self._request("pause", by)

    async def resume(self, by: str = "") -> None:
        """Let a paused task continue."""
        await self._request("resume", by)

    async def cancel(self, by: str = "", *, force: bool = False) -> None:
        """Cancel the task. After this returns, no further ``once`` step starts, except in ``finally`` blocks.

        A running ``once`` finishes first. If the function then returns, the task is complete; otherwise its undos run.
        ``force`` skips them and the clean-up, or ends both while ``is_cleaning_up``. It gives a running ``once`` only
        the node's grace.

        Raises ``TaskOver`` if it has already ended, and ``NoQuorum`` if no majority of its keepers is reachable.
        """
        await self._request("cancel", by, is_forced=bool(force))

    async def retry(self, by: str = "", *, from_step: str | None = None) -> None:
        """Run a failed task again. The step that failed it runs again, and all other outcomes are kept.

        For a canceled task, this continues a clean-up that has failed or was cut short.

        With ``from_step``, that step runs again too, and so do the steps, questions and sleeps that ended after it.
        Each ``once`` and child keeps its outcome. Raises ``UsageError`` if the task cannot go back to that step.
        ``from_step`` also continues a task that is held because another caller has had its lock.

        It is refused if the task has undos, or if a ``once`` or child has handled the failure after an earlier one.
        If only steps have handled it, a warning names them: the task continues as if they had undone nothing.
        """
        await self._commands().retry(by, from_step)
        if warning := self.known.call_records.retry_warning():
            log.warning("the task %s is retried, but %s", self.id, warning)

    async def _request(self, do: Literal["pause", "resume", "cancel"], by: str, *, is_forced: bool = False) -> None:
        await self._commands().request(do, by, is_forced=is_forced)

    async def resolve(
        self,
        step: str | None = None,
        result: Any = None,
        *,
        run_again: bool = False,
        by: str = "",
        accept: bool = False,
    ) -> None:
        """Decide the outcome of the ``once`` step named ``step`` in a failed task, or continue a held task.

        First check whether the step had its effect. The task continues with ``result`` as the step's result, or runs
        the step again if ``run_again`` is true.

        With ``accept``, a task that is held after a deploy continues with the new code, and needs no ``step``. Its
        recorded calls keep their outcomes, and new ones run, also a ``once`` that was only renamed. A task that has
        failed in the block of a lock, or is held there, continues with the recorded results under a new lease.
        One that is held after a restore continues from the backup, with its children.

        Raises ``NotUncertain``, ``TaskOver`` or ``NoQuorum``, and ``ValueError`` for more than one choice.
        """
        await self._commands().resolve(step, result, run_again=run_again, by=by, accept=accept)

    async def answer(self, value: Any, by: str = "", *, question: str | None = None, strict: bool = False) -> None:
        """Answer ``question``. When this returns, the answer is accepted.

        The default is the question that you have last read through this handle, and not answered through it. Without
        such a one, it is the first that the task has ever asked. So a late or repeated answer approves no later one.

        ``strict``: also check the items of a plain list or dict, such as ``list[int]``. Use it for input from outside.

        Raises ``AlreadyAnswered``, ``NoQuorum`` or ``NotAsked``. The last one also covers a value of the wrong type,
        a question that has timed out, and a later question that was neither read nor named.
        """
        raw = encoded_answer(value)
        read = self._read_question()
        status = await self.refresh()
        commands = self._commands()
        answer = commands.answer_entry(status, raw, by, question=question, read=read, is_parts=is_parts(value))
        await commands.check_answer(status, answer, strict=strict)
        question = answer.name
        copy = status.question_records.of_children.open.get(question)
        await self._command(answer, "an answer")
        self._answered.add(question)
        if copy is not None:
            # The caller would otherwise read the same question again.
            with suppress(TimeoutError, MeshError):
                async with asyncio.timeout(RELAY_S):
                    await self._read_until(
                        lambda: self.known.question_records.of_children.open.get(question) is not copy, for_end=False
                    )

    def _read_question(self) -> str | None:
        return next((name for name in self.known.question_records.last_read if name not in self._answered), None)

    async def signal(self, name: str, value: Any = None, by: str = "", *, key: str | None = None) -> None:
        """Send ``value`` to ``ctx.receive(name)`` in the task, whether that waits already or not.

        When this returns, a majority of the keepers has the signal. Further ones with this name and ``key`` are
        ignored, so with a key it is safe to repeat the call.

        Raises ``TaskOver``, ``SignalsFull`` or ``NoQuorum``, and ``UnfitValue`` if the task waits for another type.
        """
        await self._signal(name, value, by, key)

    async def _signal(self, name: str, value: Any, by: str, key: str | None, readings: tuple[Any, ...] = ()) -> None:
        raw, raw_readings = encoded_signal(name, value, key, readings)
        await self._send_signal(name, raw, by, key, raw_readings)

    async def _send_signal(self, name: str, raw: bytes, by: str, key: str | None, readings: tuple[bytes, ...]) -> None:
        signal = self._signal_entry(name, raw, by, key, readings)
        status = await self._refresh()
        check_signal_type(status, signal)
        await self._write_signal(signal, status)

    async def _write_signal(self, signal: Signaled, status: Status) -> None:
        await self._commands().signal(signal, status)

    def _signal_entry(self, name: str, raw: bytes, by: str, key: str | None, readings: tuple[bytes, ...]) -> Signaled:
        return self._commands().signal_entry(name, raw, by, key, readings)

    def _commands(self) -> Commands:
        # Storing this would create a reference cycle, and a handle that the program drops would still be followed.
        return Commands(self._tasks, self._refresh, self._command)

    async def _command(self, command: Command, what: str) -> None:
        """Write ``command`` through the reader of this handle, and then read its effect."""
        source = self._history.source
        assert source is not None
        if refusal := reversal_refusal(self.known, command):
            raise refusal
        with self._errors():
            await self._tasks.store.command(source, self.known, command, what)
        # The command has taken effect. An error of this read would make the caller believe that it has not.
        with suppress(KeepersUnreachable, UnknownTask):
            await self._refresh()

    async def note(self, name: str, value: Any) -> Any:
        """Store ``value`` with the task under ``name``, unless a note with that name exists. Returns the stored note.

        This also works after the task has ended.
        """
        with self._errors():
            source = await self._history.refresh()
            return await source.note(name, value)

    def __repr__(self) -> str:
        return f"<TaskHandle {self.id}, {self.known.task.name or 'not heard of yet'}, {self.known.state}>"


async def signal_untyped(task: TaskHandle, name: str, readings: tuple[Any, ...], by: str, key: str | None) -> None:
    """Send a signal whose value is the first of ``readings`` that has the type which the task receives."""
    await task._signal(name, readings[0], by, key, readings[1:])


def source_of(task: TaskHandle) -> Source:
    """Return the reader of a task that was submitted or refreshed through this handle."""
    source = task._history.source
    assert source is not None
    return source


async def cancel_for_parent(task: TaskHandle, by: str, *, is_resumable: bool) -> None:
    """Cancel a child because its parent ends. See ``Requested`` for ``is_resumable``."""
    await task.refresh()
    await task._command(Requested("cancel", by, task._tasks.new_id(), is_resumable=is_resumable), "to cancel a task")


async def _take_events(pending: list[TaskEvent], after: int, source: Source) -> list[TaskEvent]:
    """Empty ``pending``, and return its events with a number above ``after`` and the last one, decoded."""
    # The last one may end a shorter history, which has replaced the one that the watcher has seen.
    events = [await _with_value(event, source) for event in pending if event.seq > after or event is pending[-1]]
    # Only now: if a value cannot be loaded, the next try needs these events again.
    pending.clear()
    return events


async def _with_value(event: TaskEvent, source: Source) -> TaskEvent:
    try:
        stored = await source.load(event.value)
    except UnknownBlob:
        # The large value of an imported task may have expired. The events after it must still be delivered.
        return replace(event, value=shown(event.value))
    return replace(event, value=values.decode(stored))


class _OutageRetry:
    """Suppresses ``KeepersUnreachable`` until every try has raised it for ``PATIENCE_S``.

    A task outlasts a restart of its keepers, and so should a caller that waits for it.
    """

    def __init__(self) -> None:
        self._failing_since: float | None = None

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        if not isinstance(error, KeepersUnreachable):
            self._failing_since = None
            return False
        now = asyncio.get_running_loop().time()
        if self._failing_since is None:
            self._failing_since = now
        return now - self._failing_since <= PATIENCE_S

    async def pause(self) -> None:
        """Wait for ``RETRY_S`` if the last try failed."""
        if self._failing_since is not None:
            await asyncio.sleep(RETRY_S)
