"""``TaskHandle``: follow, answer, pause or cancel a task from any node."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Generic, Literal, Protocol, TypeVar, overload

from msgspec import Raw

from mesh.base.durations import seconds
from mesh.base.errors import Closed, MeshError
from mesh.core.extension import Spawn
from mesh.messaging.content.part import is_parts
from mesh.storage.errors import KeepersUnreachable, UnknownBlob, UnknownRecord
from mesh.work.agents.results import as_type
from mesh.work.agents.waiting import without_slot
from mesh.work.tasks.journal import values
from mesh.work.tasks.journal.entries import Answered, Command, Requested, Resolved, large_of, shown, with_stored
from mesh.work.tasks.journal.errors import NotAsked, TaskCanceled, TaskFailed, UnknownTask
from mesh.work.tasks.journal.head import State
from mesh.work.tasks.journal.history import History, Journals
from mesh.work.tasks.journal.interface import Source
from mesh.work.tasks.journal.status import Status, TaskEvent
from mesh.work.tasks.journal.submission import check_faithful, encoded

if TYPE_CHECKING:
    import typing_extensions

    Result = typing_extensions.TypeVar("Result", covariant=True, default=Any)  # `TaskHandle` alone stays a valid type
else:
    Result = TypeVar("Result", covariant=True)

T = TypeVar("T")

PATIENCE_S, AGAIN_S = 30.0, 0.5  # a caller that waits for the end waits this long while no keeper is in reach
LOOK_S = 1.0  # guess: time for one look at the keepers, which ``result`` takes also with a shorter timeout
LOADED_BYTES_MAX = 16 << 20  # ``status`` shows larger arguments, results and data of questions by their size
BY_CHARS_MAX = 200


class TaskAccess(Protocol):
    """What a handle uses: the engine of a node, or a client's way to that of its member."""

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


class TaskHandle(Generic[Result]):
    """A reference to a task. ``await`` it to get the result.

    ``state``, ``progress``, ``text``, ``question`` and ``reason`` return the last known values. After you first read
    one of them, the handle keeps them up to date in the background. A handle from ``node.task`` knows nothing at
    first, and its state is "unknown": use ``await task.refresh()``.

    ``copies`` is the number of members that had the task on disk when ``submit`` returned. It is 0 for a handle from
    ``node.task``.

    Internal: ``known``, ``missing_keepers``, ``read_on``, ``stored_result``.
    """

    def __init__(
        self, tasks: TaskAccess, id: str, source: Source | None = None, copies: int = 0, returns: Any = None
    ) -> None:
        self.id, self.copies = id, copies
        self._returns = returns
        self._tasks, self._history = tasks, History(tasks.store, id, source)
        self._following: Any = None
        self._followed_on: asyncio.AbstractEventLoop | None = None

    # -- what is known -----------------------------------------------------------------------------------------------

    @property
    def known(self) -> Status:
        """As last heard, without asking for more."""
        return self._history.status

    @property
    def status(self) -> Status:
        """Everything that is known about the task, including its attempts, steps and times."""
        loop = asyncio._get_running_loop()
        if loop is not None and self._followed_on not in (None, loop):  # a client, after a fork or in another loop
            self._following = None
        if self._following is None and (not self.known.is_over or self.known.is_provisional):
            twin: TaskHandle = TaskHandle(self._tasks, self.id)
            twin._history = self._history
            self._following = self._tasks.spawn(twin._follow(weakref.ref(self)), "task handle")
            self._followed_on = loop
        return self.known

    @property
    def state(self) -> State:
        """The state of the task, such as "pending", "processing", "waiting_input" or "completed"."""
        return self._tasks.state_of(self.status)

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
        """The names of all unanswered questions."""
        return [each.name for each in self.status.open_questions]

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
        """Those that it needs for a majority, as last heard, each with the reason why it does not vote."""
        source = self._history.source
        return [] if source is None else source.missing()

    async def refresh(self) -> Status:
        """Fetch the current status from the task's keepers. Raises ``UnknownTask`` or ``KeepersUnreachable``."""
        return await self._refresh()

    async def _refresh(self) -> Status:
        with self._errors():
            await self._load(await self._history.refresh())
        return self.known

    async def read_on(self) -> None:
        """Read what is known to be there, without asking for more."""
        with self._errors():
            while await self._history.advance():
                pass

    async def _load(self, source: Source) -> None:
        """Put the large values that people look at into the status."""
        status = self.known
        for entry in [status.task, status.end, *status.open_questions]:
            large = None if entry is None else large_of(entry.stored)
            if entry is not None and large is not None and large.size <= LOADED_BYTES_MAX:
                with suppress(KeepersUnreachable, UnknownBlob):
                    status.show(entry, with_stored(entry, Raw(await source.load(entry.stored))))

    async def _follow(self, user: weakref.ref[TaskHandle]) -> None:
        """Keep the history of that handle up to date, until the task has ended or the handle was dropped."""

        def is_done() -> bool:
            return user() is None or (self.known.is_over and not self.known.is_provisional)

        with suppress(MeshError):
            await self._until(is_done, for_end=False)
        if (handle := user()) is not None:
            handle._following = None

    async def _until(self, holds: Callable[[], bool], *, for_end: bool) -> Source:
        """Read on until ``holds``."""
        history, patience = self._history, _Patience()
        while True:
            with self._errors(), patience:
                while await history.advance():
                    pass
                assert history.source is not None
                if not for_end:
                    await self._load(history.source)
                if holds():
                    return history.source
                await history.wait(for_end=for_end)
            await patience.pause()

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except UnknownRecord:
            raise UnknownTask(self.id) from None
        except Closed:
            if private := getattr(self._history.source, "namespace", None):  # only the source of a record has one
                self._tasks.require_right(private)  # raises unless the node runs, and has the right again
                why = f"the right to the namespace {private!r} was withdrawn meanwhile"
                raise Closed("this handle of a task", f"{why}; node.task({self.id!r}) gives a new one") from None
            where = f"node.task({self.id!r}) finds it on any node"
            raise Closed("waiting for a task", f"the node stopped. It goes on; {where}") from None

    # -- how it goes on ----------------------------------------------------------------------------------------------

    def __await__(self) -> Generator[Any, None, Result]:
        return self.result().__await__()

    @overload
    async def result(self, timeout: float | timedelta | None = None, *, returns: None = None) -> Result: ...

    @overload
    async def result(self, timeout: float | timedelta | None = None, *, returns: type[T]) -> T: ...

    @overload
    async def result(self, timeout: float | timedelta | None = None, *, returns: Any) -> Any: ...

    async def result(self, timeout: float | timedelta | None = None, *, returns: Any = None) -> Any:
        """Wait until the task has ended, and return its result. A task that waits here holds no slot.

        The result has the type ``returns``. The default is the ``returns`` of this handle, or the return annotation if
        a function was submitted. Without any, it consists of plain values.

        Raises ``TaskFailed``, ``TaskCanceled``, ``UnknownTask`` or ``UnexpectedResult``. Raises ``TimeoutError`` after
        ``timeout`` seconds; the task continues in that case. A timeout below 1 s, also 0, leaves up to 1 s to find out
        whether the task has ended.
        """
        limit = None if timeout is None else seconds("a timeout", timeout)
        return await self._result(limit, self._returns if returns is None else returns)

    async def _result(self, timeout: float | None, returns: Any) -> Any:
        stored = await without_slot(self._stored_within(timeout))
        return as_type(values.decode(stored), returns, f"the task {self.id}")

    async def _stored_within(self, timeout: float | None) -> bytes:
        if timeout is None or timeout >= LOOK_S:
            return await self._within(self.stored_result, timeout)
        began = asyncio.get_running_loop().time()
        with suppress(TimeoutError, KeepersUnreachable), self._errors():
            async with asyncio.timeout(LOOK_S):
                if not self.known.is_over:
                    await self._history.refresh()
                if self.known.is_over:
                    return await self.stored_result()
        return await self._within(self.stored_result, timeout, asyncio.get_running_loop().time() - began)

    async def _within(self, work: Callable[[], Awaitable[T]], timeout: float | None, spent: float = 0.0) -> T:
        if timeout is None:
            return await work()
        try:
            async with asyncio.timeout(max(0.0, timeout - spent)):
                return await work()
        except TimeoutError as error:
            if self.known.is_over:
                text = f"the task {self.id} has ended, but its result was not read within {timeout:g} s: wait longer"
                raise TimeoutError(text) from error
            why = self._reason(self.known) or f"it is {self._tasks.state_of(self.known)}"
            raise TimeoutError(f"the task {self.id} has not ended after {timeout:g} s, and goes on: {why}") from error

    async def stored_result(self, *, is_firm: bool = False) -> bytes:
        """The encoded result. ``is_firm``: wait for an end that is not provisional."""
        if self.known.is_over and (self.known.is_provisional or not self.known.is_final) and self._tasks.is_running:
            with suppress(KeepersUnreachable, UnknownTask):
                await self._refresh()  # it may have been sent again, or a majority may hold another end
        source = await self._until(
            lambda: self.known.is_over and not (is_firm and self.known.is_provisional), for_end=True
        )
        status = self.known
        assert status.end is not None
        if status.state == "completed":
            with self._errors():
                return await source.load(status.end.stored)
        kind = TaskCanceled if status.state == "canceled" else TaskFailed
        once = next((each for each in status.end.clears if each in status.begun and status.has_failed(each)), None)
        raise kind(self.id, status.task.name, status.state, status.error, once, can_retry=not status.is_final)

    async def events(self, after: int = 0) -> AsyncGenerator[TaskEvent, None]:
        """Iterate over the task's events with a number above ``after``, until it ends. Raises ``UnknownTask``."""
        if not isinstance(after, int | float):
            raise TypeError(f"`after` is the number of an event, not {after!r:.80}; convert text with `int(…)`")
        found, patience = list[TaskEvent](), _Patience()
        history = History(self._tasks.store, self.id, self._history.source and self._history.source.again(), found)
        first, has_more = after, True
        while has_more or found or not history.status.is_over:
            events = list[TaskEvent]()
            with self._errors(), patience:
                if not has_more and not found:
                    await without_slot(history.wait())
                has_more = await history.advance()
                source, status = history.source, history.status
                assert source is not None
                if not has_more and status.is_over and found and first < after >= found[-1].seq:
                    found[-1] = replace(found[-1], seq=after + 1)  # a shorter history has replaced the one it has seen
                events = [await _loaded(each, source) for each in found if each.seq > after]
                found.clear()
                if status.seq > self.known.seq:
                    await self._history.follow(source)
            for event in events:
                if event.seq > after:
                    after = event.seq
                    yield event
            await patience.pause()

    # -- commands ----------------------------------------------------------------------------------------------------

    async def pause(self, by: str = "") -> None:
        """Pause the task at its next safe point: a step, a checkpoint or a wait. It stays paused if its node crashes.

        In this and the other commands, ``by`` records who gave the command.
        """
        await self._request("pause", by)

    async def resume(self, by: str = "") -> None:
        """Let a paused task continue."""
        await self._request("resume", by)

    async def cancel(self, by: str = "") -> None:
        """Cancel the task. After this returns, no further ``once`` step starts, except in ``finally`` blocks.

        Raises ``TaskOver`` if it has already ended, and ``NoQuorum`` if no majority of its keepers is reachable.
        """
        await self._request("cancel", by)

    async def retry(self, by: str = "") -> None:
        """Run a failed task again. The step that failed it runs again, and all other outcomes are kept."""
        await self._request("retry", by)

    async def _request(self, do: Literal["pause", "resume", "cancel", "retry"], by: str) -> None:
        status = await self._refresh()
        if do != "retry" or not status.was_resolved:  # ``resolve`` has sent it again already
            await self._command(Requested(do, self._by(by), self._tasks.new_id()), f"to {do} a task")

    async def resolve(self, step: str, result: Any = None, *, run_again: bool = False, by: str = "") -> None:
        """Decide the outcome of the ``once`` step named ``step`` in a failed task.

        First check whether the step had its effect. The task continues with ``result`` as the step's result, or runs
        the step again if ``run_again`` is true.

        Raises ``NotUncertain``, ``TaskOver`` or ``NoQuorum``, and ``ValueError`` if both are given.
        """
        if run_again and result is not None:
            raise ValueError("give the step's result, or run_again=True, not both")
        stored = Raw(encoded(result, what := f"the result of the step {step!r}"))
        check_faithful(result, what)
        await self.refresh()
        await self._command(Resolved(step, stored, run_again, self._by(by), self._tasks.new_id()), "to resolve a step")

    async def answer(self, value: Any, by: str = "", *, question: str | None = None, strict: bool = False) -> None:
        """Answer ``question``, or by default the first unanswered one. When this returns, the answer is accepted.

        ``strict``: also check the items of a plain list or dict, such as ``list[int]``. Use it for input from outside.

        Raises ``AlreadyAnswered``, ``NoQuorum`` or ``NotAsked``. The last one also covers a value of the wrong type,
        and a question that has timed out.
        """
        check_faithful(value, "the answer")
        raw, status = encoded(value, "the answer"), await self.refresh()
        question = next((each.name for each in status.open_questions if each.text == question), question)
        if question is None:
            unanswered = (
                each for each in status.questions if each not in status.outcomes and each not in status.cancelled
            )
            question = (
                status.question.name if status.question else next(unanswered, next(reversed(status.questions), None))
            )
        if question is None:
            raise NotAsked(self.id)
        answer = Answered(question, Raw(raw), self._by(by), self._tasks.new_id(), is_parts(value))
        if (asked := status.questions.get(question)) is None:
            raise NotAsked(self.id, f"it has not asked {question!r:.200}")
        try:
            given = values.decode(raw)
            if strict or not values.is_loose_answer(asked.returns, given):
                values.check_answer(asked.returns, given)
        except values.ValueUnfit as wrong:
            unfit = NotAsked(self.id, f"{question!r:.200} wants another type: {wrong}")
            raise status.refusal(answer) or unfit from None
        if status.refusal(answer) is None and (until_ms := asked.until_ms) is not None:
            now_ms = await self._tasks.now_ms(until_ms - asked.timeout_ms)
            if now_ms >= until_ms:
                raise NotAsked(self.id, f"the time for {question!r:.200} is over")
        await self._command(answer, "an answer")

    def _by(self, by: str) -> str:
        return str(by or self._tasks.name).encode(errors="replace").decode()[:BY_CHARS_MAX]

    async def _command(self, command: Command, what: str) -> None:
        source = self._history.source
        assert source is not None
        with self._errors():
            await self._tasks.store.command(source, self.known, command, what)
        with suppress(KeepersUnreachable, UnknownTask):  # the command counts, whatever can be read now
            await self._refresh()

    async def note(self, name: str, value: Any) -> Any:
        """Store ``value`` with the task under ``name``, unless a note with that name exists. Returns the stored note.

        This also works after the task has ended.
        """
        with self._errors():
            return await (await self._history.refresh()).note(name, value)

    def __repr__(self) -> str:
        return f"<TaskHandle {self.id}, {self.known.task.name or 'not heard of yet'}, {self.known.state}>"


def new_source(task: TaskHandle) -> Source:
    """A reader at the beginning of the journal of a task that was just submitted. An unread one needs no keeper."""
    source = task._history.source
    assert source is not None
    return source if source.is_behind else source.again()


async def _loaded(event: TaskEvent, source: Source) -> TaskEvent:
    try:
        return replace(event, value=values.decode(await source.load(event.value)))
    except UnknownBlob:  # of an imported task, and expired
        return replace(event, value=shown(event.value))


class _Patience:
    """Swallows ``KeepersUnreachable`` until it has been raised for ``PATIENCE_S`` in a row."""

    def __init__(self) -> None:
        self._since: float | None = None

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        if not isinstance(error, KeepersUnreachable):
            self._since = None
            return False
        now = asyncio.get_running_loop().time()
        self._since = now if self._since is None else self._since
        return now - self._since <= PATIENCE_S

    async def pause(self) -> None:
        """Wait a moment if the last try failed."""
        if self._since is not None:
            await asyncio.sleep(AGAIN_S)
