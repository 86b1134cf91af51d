"""The requests by which a client submits, reads and controls tasks.

A client computes the status of a task itself, from its entries. For each handle its member keeps a reader of the
journal. A member that does not have that reader opens a new one, and the client reads from the beginning again.
"""

from collections.abc import AsyncGenerator
from typing import Any, Literal

import msgspec
from msgspec import Raw
from msgspec.structs import astuple

from gossamer.mesh.core.control_request import ControlQuery, ControlRequest, ControlStream
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.tasks.api.handle import source_of
from gossamer.mesh.extensions.tasks.control import task_need
from gossamer.mesh.extensions.tasks.engine import Engine
from gossamer.mesh.extensions.tasks.extension import TasksExtension
from gossamer.mesh.extensions.tasks.journal import values
from gossamer.mesh.extensions.tasks.journal.entries import Command, decode, encode
from gossamer.mesh.extensions.tasks.journal.history import History
from gossamer.mesh.extensions.tasks.journal.interface import Source
from gossamer.mesh.extensions.tasks.journal.submission import Plan, Submission
from gossamer.mesh.extensions.tasks.store.record_source import RecordSource
from gossamer.mesh.trust.policy import Need
from gossamer.mesh.trust.statements import Access

READERS_MAX = 50_000  # across all clients of a member; the least recently used is dropped
PART_BYTES = 1 << 20  # how much of a large value one message carries
ROWS = 500  # rows of a task list per message


class View(msgspec.Struct, array_like=True):
    """What a reader knows after a request. See ``Source`` for most of the fields.

    ``pages`` is the number of pages that it has sent. If a page was asked for, ``entries`` holds it, and None means
    that the client must read from the beginning again.
    """

    reader: str
    pages: int
    is_behind: bool
    holds_end: tuple[bool, bool]
    missing: list[str]
    notes: bytes
    entries: list[bytes] | None
    is_restored: bool = False


class ClientReader:
    """Reads one journal for one handle of a client."""

    def __init__(self, engine: Engine, id: str, source: Source) -> None:
        self._engine = engine
        self._id = id
        self.source = source
        self.name = engine.new_id()
        self.pages = 0
        self._is_paging = False
        engine.readers[self.name] = self
        if len(engine.readers) > READERS_MAX:
            # Clients never close their readers. One that is still in use is opened again by the next request.
            least_recently_used = next(iter(engine.readers))
            del engine.readers[least_recently_used]

    @classmethod
    async def of(cls, node: CoreNode, id: str, name: str) -> ClientReader:
        """Return the reader of that name, or a new one."""
        engine = TasksExtension.of(node).engine
        # Inserting it again below keeps the readers in the order of their last use.
        found: ClientReader | None = engine.readers.pop(name, None)
        # The rights of the client were checked for ``id``, so it must not get the reader of another task.
        if found is None or found._id != id:
            return cls(engine, id, await engine.store.find(id))
        engine.readers[name] = found
        return found

    async def page(self, after: int) -> View:
        """Return the next page to a client that has ``after`` pages, or else the view of a new reader."""
        if after != self.pages or self._is_paging:
            # An answer was lost, or an earlier read has not finished. A source cannot go back, so continuing with
            # this one could skip a page.
            return ClientReader(self._engine, self._id, self.source.again()).view()
        # There is no ``finally``: after an error or a cancel, the position of the source is unknown.
        self._is_paging = True
        entries = await self.source.page() if self.source.is_behind else []
        self._is_paging = False
        self.pages += 1
        if entries is None:
            return self.view()
        return self.view([b"" if entry is None else encode(entry) for entry in entries])

    def view(self, entries: list[bytes] | None = None) -> View:
        source = self.source
        notes = values.encode(source.notes) if source.notes else b""
        return View(
            self.name,
            self.pages,
            source.is_behind,
            source.holds_end(),
            source.missing(),
            notes,
            entries,
            source.is_restored(),
        )


class TaskRequest(ControlRequest, frozen=True):
    """The base class of the requests about one task."""

    for_clients = True
    repeatable = True

    id: str
    reader: str

    async def need(self, node: CoreNode) -> Need:
        access: Access = "read" if isinstance(self, Read | Load) else "write"
        return await task_need(node, self.id, access, is_prefix=False)


class PlanTask(ControlRequest, frozen=True, tag="client-plan"):
    """The first step of a submit. The answer is a ``Plan`` or None. ``failed`` is a plan that found no majority.

    The plan lets a client repeat the second step at another member. With an id alone, a partitioned member would
    create a second record on other keepers, and the task would run twice.
    """

    for_clients = True
    repeatable = True

    submission: Submission
    failed: Plan | None

    async def need(self, node: CoreNode) -> Need:
        return Need("task", self.submission.name, self.submission.namespace)

    async def answer(self, node: CoreNode) -> Any:
        engine = TasksExtension.of(node).within(self.submission.namespace).engine
        if engine.is_for_reader:
            # A plan names a record, which could be that of any task. A caller that may not write records must not
            # create or withdraw one in this way.
            return msgspec.msgpack.encode(None)
        if self.failed is not None:
            await engine.store.records.withdraw(self.failed.place)
        return msgspec.msgpack.encode(await engine.plan(self.submission))


class Submit(ControlRequest, frozen=True, tag="client-submit"):
    """The second step. The answer has the id of the task, the number of its copies, and a view with its first page.

    A client that sends it again must clear ``is_first``, and mark the plan as a repeat.
    """

    for_clients = True
    delays_stop = True

    submission: Submission
    is_first: bool

    async def need(self, node: CoreNode) -> Need:
        return Need("task", self.submission.name, self.submission.namespace)

    async def answer(self, node: CoreNode) -> Any:
        engine = TasksExtension.of(node).engine
        task = await engine.create(self.submission, is_first=self.is_first)
        source = source_of(task).again()
        if task.known.count == 1:
            # A read from the keepers could fail after they have stored the task, and the client would get an error
            # for a task that runs.
            assert isinstance(source, RecordSource)
            source.begin(task.known.task)
        reader = ClientReader(engine, task.id, source)
        view = await reader.page(0)
        return task.id, task.copies, astuple(view)


class Read(TaskRequest, frozen=True, tag="client-read"):
    """Call one method of ``Source``. The answer is a view. ``pages`` is the number of pages that the client has."""

    what: Literal["poll", "page", "wait", "wait-for-end"]
    pages: int = 0

    async def answer(self, node: CoreNode) -> Any:
        reader = await ClientReader.of(node, self.id, self.reader)
        if reader.name != self.reader:
            # The client must first learn that it starts again, or it would apply the first entries twice.
            return astuple(reader.view())
        if self.what == "page":
            return astuple(await reader.page(self.pages))
        if self.what == "poll":
            await reader.source.poll()
        elif reader.pages == self.pages and not reader.source.is_behind:
            # Only a client that has read everything may wait. Another could wait for an end that is there already.
            await reader.source.wait(for_end=self.what == "wait-for-end")
        return astuple(reader.view())


class Load(TaskRequest, ControlStream, frozen=True, tag="client-load"):
    """Stream a large value in parts."""

    stored: bytes

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        reader = await ClientReader.of(node, self.id, self.reader)
        value = await reader.source.load(Raw(self.stored))
        for start in range(0, len(value), PART_BYTES):
            yield value[start : start + PART_BYTES]


class Note(TaskRequest, frozen=True, tag="client-note"):
    """Leave a note. The answer is the note that is stored under that name."""

    name: str
    value: bytes

    async def answer(self, node: CoreNode) -> Any:
        reader = await ClientReader.of(node, self.id, self.reader)
        stored = await reader.source.note(self.name, values.decode(self.value))
        return values.encode(stored)


class Steer(TaskRequest, frozen=True, tag="client-command"):
    """Give a command, such as an answer. It has an id, so repeating it is harmless."""

    command: bytes
    what: str

    async def answer(self, node: CoreNode) -> Any:
        store = TasksExtension.of(node).engine.store
        command = decode(self.command)
        if not isinstance(command, Command):
            raise TypeError("this member does not support that task command: upgrade it")
        history = History(store, self.id)
        source = await history.refresh()
        await store.command(source, history.status, command, self.what)


class Now(ControlQuery, frozen=True, tag="client-now"):
    """Return the time of the shared clock."""

    since_ms: int

    async def answer(self, node: CoreNode) -> Any:
        return await TasksExtension.of(node).engine.now_ms(self.since_ms)


class List(ControlQuery, ControlStream, frozen=True, tag="client-list"):
    """Stream lists of tasks, then a dict with the members that did not answer and whether the list is complete."""

    filters: dict[str, Any]

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        extension = TasksExtension.of(node)
        tasks = await extension.engine.list(**self.filters)
        # The client may have the right to a private namespace whose tasks this member cannot see.
        may_miss_tasks = self.filters.get("namespace") is None and extension.context.rights.sees_less_than_caller()
        for start in range(0, len(tasks), ROWS):
            yield [task.as_dict() for task in tasks[start : start + ROWS]]
        yield {
            "silent": [str(member.id) for member in tasks.silent],
            "has_more": tasks.has_more,
            "is_complete": tasks.is_complete and not may_miss_tasks,
        }
