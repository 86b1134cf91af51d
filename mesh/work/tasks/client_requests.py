"""The requests by which a client submits, reads and steers tasks.

A client computes the status of a task itself, from its entries. For each handle its member keeps a reader of the
journal. A member that does not have that reader opens a new one, and the client reads from the beginning again.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Any, Literal

import msgspec
from msgspec import Raw

from mesh.core.control_request import ControlQuery, ControlRequest, ControlStream
from mesh.core.node import CoreNode
from mesh.trust.policy import Need
from mesh.work.tasks.api.handle import new_source
from mesh.work.tasks.control import task_need
from mesh.work.tasks.engine import Engine
from mesh.work.tasks.extension import TasksExtension
from mesh.work.tasks.journal import values
from mesh.work.tasks.journal.entries import Command, decode, encode
from mesh.work.tasks.journal.history import History
from mesh.work.tasks.journal.interface import Source
from mesh.work.tasks.journal.submission import Plan, Submission

READERS_MAX = 50_000  # of all clients of a member; the one that was used longest ago is dropped
PART_BYTES = 1 << 20  # of a large value in one message
ROWS = 500  # of a list of tasks in one message


class View(msgspec.Struct, array_like=True):
    """What a reader knows after a request: see ``Source``. ``pages``: how many it has sent. ``entries``: the last of
    them, if that was asked for; None if all are read again."""

    reader: str
    pages: int
    is_behind: bool
    holds_end: tuple[bool, bool]
    missing: list[str]
    notes: bytes
    entries: list[bytes] | None


class Reader:
    """Reads one journal for one handle of a client."""

    def __init__(self, engine: Engine, id: str, source: Source) -> None:
        self._engine, self._id, self.source = engine, id, source
        self.name, self.pages = engine.new_id(), 0
        self._is_paging = False
        engine.readers[self.name] = self
        if len(engine.readers) > READERS_MAX:
            del engine.readers[next(iter(engine.readers))]

    @classmethod
    async def of(cls, node: CoreNode, id: str, name: str) -> Reader:
        """The reader of that name, or a new one."""
        engine = TasksExtension.of(node).engine
        found: Reader | None = engine.readers.pop(name, None)
        if found is None or found._id != id:
            return cls(engine, id, await engine.store.find(id))
        engine.readers[name] = found
        return found

    async def page(self, after: int) -> View:
        """The page that follows ``after`` others. If an answer was lost, that of a new reader at the beginning."""
        if after != self.pages or self._is_paging:
            return Reader(self._engine, self._id, self.source.again()).view()
        self._is_paging = True  # and it stays so if this is cancelled
        entries = await self.source.page() if self.source.is_behind else []
        self._is_paging, self.pages = False, self.pages + 1
        return self.view(None if entries is None else [b"" if each is None else encode(each) for each in entries])

    def view(self, entries: list[bytes] | None = None) -> View:
        source = self.source
        notes = values.encode(source.notes) if source.notes else b""
        return View(self.name, self.pages, source.is_behind, source.holds_end(), source.missing(), notes, entries)


def _plain(view: View) -> Any:
    return msgspec.structs.astuple(view)


class TaskRequest(ControlRequest, frozen=True):
    """The base class of the requests about one task."""

    for_clients = True
    repeatable = True

    id: str
    reader: str

    async def need(self, node: CoreNode) -> Need:
        return await task_need(node, self.id, "read" if isinstance(self, Read | Load) else "write", is_prefix=False)


class PlanTask(ControlRequest, frozen=True, tag="client-plan"):
    """The first step of a submit: answered with a ``Plan`` or None. ``failed``: one that found no majority."""

    for_clients = True
    repeatable = True

    submission: Submission
    failed: Plan | None

    async def need(self, node: CoreNode) -> Need:
        return Need("task", self.submission.name, self.submission.namespace)

    async def answer(self, node: CoreNode) -> Any:
        engine = TasksExtension.of(node).within(self.submission.namespace).engine
        if engine.is_for_reader:  # a plan names a record, which could be that of any task
            return msgspec.msgpack.encode(None)
        if self.failed is not None:
            await engine.store.records.withdraw(self.failed.place)
        return msgspec.msgpack.encode(await engine.plan(self.submission))


class Submit(ControlRequest, frozen=True, tag="client-submit"):
    """The second step: answered with the id of the task, the number of its copies, and a view with its first page.

    A client that sends it again must clear ``is_first``, and mark the plan as a repeat.
    """

    for_clients = delays_stop = True

    submission: Submission
    is_first: bool

    async def need(self, node: CoreNode) -> Need:
        return Need("task", self.submission.name, self.submission.namespace)

    async def answer(self, node: CoreNode) -> Any:
        engine = TasksExtension.of(node).engine
        task = await engine.create(self.submission, is_first=self.is_first, unread=self.is_first)
        return task.id, task.copies, _plain(await Reader(engine, task.id, new_source(task)).page(0))


class Read(TaskRequest, frozen=True, tag="client-read"):
    """One method of ``Source``; answered with a view. ``pages``: how many the client has."""

    what: Literal["poll", "page", "wait", "wait-for-end"]
    pages: int = 0

    async def answer(self, node: CoreNode) -> Any:
        reader = await Reader.of(node, self.id, self.reader)
        if reader.name != self.reader:
            return _plain(reader.view())
        if self.what == "page":
            return _plain(await reader.page(self.pages))
        if self.what == "poll":
            await reader.source.poll()
        elif reader.pages == self.pages and not reader.source.is_behind:
            await reader.source.wait(for_end=self.what == "wait-for-end")
        return _plain(reader.view())


class Load(TaskRequest, ControlStream, frozen=True, tag="client-load"):
    """A large value, in parts."""

    stored: bytes

    async def items(self, node: CoreNode) -> AsyncGenerator[Any, None]:
        value = await (await Reader.of(node, self.id, self.reader)).source.load(Raw(self.stored))
        for at in range(0, len(value), PART_BYTES):
            yield value[at : at + PART_BYTES]


class Note(TaskRequest, frozen=True, tag="client-note"):
    """Leave a note; answered with the one that is stored."""

    name: str
    value: bytes

    async def answer(self, node: CoreNode) -> Any:
        reader = await Reader.of(node, self.id, self.reader)
        return values.encode(await reader.source.note(self.name, values.decode(self.value)))


class Steer(TaskRequest, frozen=True, tag="client-command"):
    """Give a command, such as an answer. It has an id, so repeating it is harmless."""

    command: bytes
    what: str

    async def answer(self, node: CoreNode) -> Any:
        store, command = TasksExtension.of(node).engine.store, decode(self.command)
        if not isinstance(command, Command):
            raise TypeError("this member does not know that command for a task: upgrade it")
        history = History(store, self.id)
        await store.command(await history.refresh(), history.status, command, self.what)


class Now(ControlQuery, frozen=True, tag="client-now"):
    """The time of the shared clock."""

    since_ms: int

    async def answer(self, node: CoreNode) -> Any:
        return await TasksExtension.of(node).engine.now_ms(self.since_ms)


class List(ControlQuery, ControlStream, frozen=True, tag="client-list"):
    """Lists of tasks; then a dict with the ids of the silent members, and whether the list is complete."""

    filters: dict[str, Any]

    async def items(self, node: CoreNode) -> AsyncGenerator[Any, None]:
        extension = TasksExtension.of(node)
        tasks = await extension.engine.list(**self.filters)
        is_hidden = self.filters.get("namespace") is None and extension.context.sees_less_than_caller()
        for at in range(0, len(tasks), ROWS):
            yield [each.as_dict() for each in tasks[at : at + ROWS]]
        yield {
            "silent": [str(each.id) for each in tasks.silent],
            "has_more": tasks.has_more,
            "is_complete": tasks.is_complete and not is_hidden,
        }
