"""The task API of ``Client``. It uses the same handles as a node, which read their journals through a member."""

import asyncio
import builtins
from collections.abc import Callable, Coroutine
from contextlib import suppress
from datetime import datetime
from typing import Any

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from gossamer.mesh.base.durations import to_seconds
from gossamer.mesh.control.client.connection import Connection
from gossamer.mesh.extensions.agents.client import agents_of
from gossamer.mesh.extensions.records.errors import NoQuorum, NotWritten
from gossamer.mesh.extensions.tasks.api.handle import PATIENCE_S, TaskHandle
from gossamer.mesh.extensions.tasks.client_requests import List, Load, Note, Now, PlanTask, Read, Steer, Submit, View
from gossamer.mesh.extensions.tasks.journal import values
from gossamer.mesh.extensions.tasks.journal.entries import Command, JournalEntry, decode, encode
from gossamer.mesh.extensions.tasks.journal.interface import Source
from gossamer.mesh.extensions.tasks.journal.large_values import large_of
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.mesh.extensions.tasks.journal.submission import Plan, Submission, prepare
from gossamer.mesh.extensions.tasks.scheduling.reasons import Reasons
from gossamer.mesh.extensions.tasks.store.listing import TaskList, TaskSummary
from gossamer.transport.base import MILLISECOND
from gossamer.transport.identity import NodeId

PLANS_MAX, PLAN_AGAIN_S = 16, 0.1  # for one task, with growing pauses: as long in all as a node tries


class RemoteSource:
    """Implements ``journal.Source`` by requests to a member."""

    def __init__(self, connection: Callable[[], Connection], id: str) -> None:
        self._connection, self.id = connection, id
        self.view = View("", 0, True, (False, False), [], b"", None)
        self._pages = 0  # pages of this reader that ``page`` has returned
        self._first: builtins.list[bytes] | None = None  # a page that came with the submission
        self._has_read = self._starts_again = self._is_stale = False

    def begin(self, view: View) -> None:
        """Initialize the reader of a task that this client has just submitted."""
        self.view, self._first, self._pages = view, view.entries, view.pages

    @property
    def is_behind(self) -> bool:
        is_unread = self._first is not None or self.view.pages != self._pages
        return self.view.is_behind or is_unread or self._starts_again or self._is_stale

    @property
    def notes(self) -> dict[str, Any]:
        return values.decode(self.view.notes) if self.view.notes else {}

    def again(self) -> Source:
        return RemoteSource(self._connection, self.id)

    def follow(self, other: Source) -> None:
        self._is_stale = True

    async def poll(self) -> None:
        self._is_stale = False
        await self._ask("poll")

    async def page(self) -> builtins.list[JournalEntry | None] | None:
        entries, self._first = self._first, None
        while entries is None:
            if self._starts_again:
                self._starts_again = self._has_read = False
                return None
            if self._is_stale:
                await self.poll()
                continue
            reader, view = self.view.reader, await self._ask("page")
            if view.reader == reader == self.view.reader:
                self._pages = view.pages
                self._starts_again, entries = view.entries is None, view.entries
        self._has_read = True
        return [decode(each) if each else None for each in entries]

    async def wait(self, *, for_end: bool) -> None:
        await self._ask("wait-for-end" if for_end else "wait", PATIENCE_S)

    async def _ask(self, what: Any, patience_s: float = 0.0) -> View:
        """Several requests may be under way. The first answer of a new reader starts the journal again."""
        reader = self.view.reader
        answer = await self._connection().ask(Read(self.id, reader, what, self._pages), patience_s)
        view = msgspec.convert(answer, View)
        if self.view.reader == reader:
            if view.reader != reader:
                self._pages, self._first, self._starts_again = 0, None, self._has_read
            self.view = view
        return view

    def holds_end(self) -> tuple[bool, bool]:
        return self.view.holds_end

    def is_restored(self) -> bool:
        return self.view.is_restored

    def missing(self) -> builtins.list[str]:
        return self.view.missing

    async def load(self, stored: Raw) -> bytes:
        if large_of(stored) is None:
            return bytes(stored)
        connection = self._connection()
        attempt = connection.attempt()
        while True:
            with attempt:
                async with connection.open(Load(self.id, self.view.reader, bytes(stored))) as channel:
                    return b"".join([part async for part in channel])

    async def note(self, name: str, value: Any) -> Any:
        return values.decode(await self._connection().ask(Note(self.id, self.view.reader, name, values.encode(value))))


class RemoteTasks(Reasons):
    """What a ``TaskHandle`` needs of an engine and its store. ``name`` is recorded as who gave a command."""

    def __init__(self, connection: Callable[[], Connection], name: str) -> None:
        super().__init__(
            self._state_of_member, lambda: agents_of(connection()), lambda: connection().env.now() // MILLISECOND
        )
        self._connection, self.name, self.store = connection, name, self

    def _state_of_member(self, node: NodeId) -> str | None:
        member = self._connection().members.get(str(node))
        return None if member is None else member.state

    @property
    def is_running(self) -> bool:
        return self._connection().is_open

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> Any:
        return self._connection().env.spawn(work, name)

    def require_right(self, namespace: str) -> None:
        """The member checks the rights of a client."""

    def new_id(self) -> str:
        return self._connection().env.entropy(10).hex()

    async def now_ms(self, since_ms: int = 0) -> int:
        return int(await self._connection().ask(Now(since_ms)))

    async def submit(self, name: str | Callable[..., Any], arguments: Any, **options: Any) -> TaskHandle:
        """One member decides where the task is stored, and any member may then store it there."""
        submission, returns = prepare(name, arguments, **options, by=self.name, id=self.new_id())
        connection, plan, outline = self._connection(), None, replace(submission, stored=b"")
        for number in range(1, PLANS_MAX + 1):
            plan = msgspec.msgpack.decode(await connection.ask(PlanTask(outline, plan)), type=Plan | None)
            with suppress(NotWritten):  # its keepers stop or are full, and no other member has received this plan
                return await self._create(connection, replace(submission, plan=plan), returns)
            await asyncio.sleep(PLAN_AGAIN_S * number)
        raise NoQuorum(submission.id or "", {}, "a new task", may_take_effect=True)

    async def _create(self, connection: Connection, submission: Submission, returns: Any) -> TaskHandle:
        attempt = connection.attempt()
        while True:
            with attempt:
                if attempt.was_sent and (plan := submission.plan) is not None:
                    submission = replace(submission, plan=replace(plan, place=replace(plan.place, is_repeat=True)))
                async with connection.open(Submit(submission, is_first=not attempt.was_sent)) as channel:
                    id, copies, view = await channel.answer()
                source = RemoteSource(self._connection, id)
                source.begin(msgspec.convert(view, View))
                handle: TaskHandle = TaskHandle(self, id, source, copies, returns)
                await handle.read_on()
                return handle

    def task(self, id: str, returns: Any = None) -> TaskHandle:
        return TaskHandle(self, id, returns=returns)

    async def find(self, id: str) -> Source:
        source = RemoteSource(self._connection, str(id))
        await source.poll()
        return source

    async def command(self, source: Source, status: Status, command: Command, what: str) -> None:
        request = Steer(status.id, "", encode(command), what)
        await self._connection().ask(request)

    async def list(self, **filters: Any) -> TaskList:
        connection, since = self._connection(), filters.get("since")
        filters["since"] = since.astimezone() if isinstance(since, datetime) else to_seconds(since)
        attempt = connection.attempt()
        while True:
            with attempt:
                async with connection.open(List(filters)) as channel:
                    *pages, last = [each async for each in channel]
                found = TaskList(msgspec.convert(row, TaskSummary) for page in pages for row in page)
                found.silent = tuple(each for id, each in connection.members.items() if id in last["silent"])
                found.has_more, found.is_complete = last["has_more"], last["is_complete"]
                return found
