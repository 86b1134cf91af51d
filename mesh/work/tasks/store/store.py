"""Finds, creates and lists the journals of tasks."""

from __future__ import annotations

import asyncio
import builtins
from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from mesh.audit.extension import AuditExtension
from mesh.base.errors import MeshError
from mesh.core.extension import Context
from mesh.core.node import CoreNode
from mesh.storage.blobs.extension import BlobsExtension
from mesh.storage.errors import KeepersUnreachable, UnknownRecord
from mesh.storage.records.labels import Query
from mesh.storage.records.records import CREATE_S, Records
from mesh.storage.records.records import Found as Search
from mesh.storage.records.wire import CREATED, Header, Place
from mesh.transport.identity import NodeId
from mesh.trust.policy import WRITE_RECORDS, Need
from mesh.work.tasks.journal.audit_entries import audit_command
from mesh.work.tasks.journal.entries import Command, Requested, Submitted, encode
from mesh.work.tasks.journal.head import Head, decode_head
from mesh.work.tasks.journal.interface import Source, prepare
from mesh.work.tasks.journal.status import Status
from mesh.work.tasks.store.failed_tasks import FailedTasks
from mesh.work.tasks.store.forwarding import Steer, forward
from mesh.work.tasks.store.record_journal import Bodies, RecordJournal, RecordSource, add_lines

if TYPE_CHECKING:
    from mesh.work.tasks.importer.importer import Importer
    from mesh.work.tasks.store.key_registry import KeyRegistry

COMMAND_S = 10.0  # how long a command waits for a majority
AGAIN_S, AGAIN_MAX_S = 0.005, 0.5
ID_CHARS_MAX = 128


class Found(NamedTuple):
    """A task in a list. ``is_provisional``: the entry that gave it this head may still be replaced."""

    id: str
    head: Head
    is_provisional: bool = False


class TaskStore:
    """The journals of tasks, from one node.

    ``store_of`` returns the store of a private namespace. The public store also finds, lists and steers their tasks,
    as far as its caller may see them.
    """

    def __init__(
        self,
        node: CoreNode,
        context: Context,
        records: Records,
        store_of: Callable[[Context], TaskStore],
    ) -> None:
        self._store_of = store_of
        self._node = node
        self._context = context
        self.records = records
        self.audit = AuditExtension.of(node)
        self._importer: Importer | None = None
        self._rng = context.rng("journals")
        context.spawn(FailedTasks(context, records, self.journal).run(), "failed tasks")

    def close(self) -> None:
        if self._importer is not None:
            self._importer.close()

    @property
    def importer(self) -> Importer:
        """Created when this node first meets a task of an earlier release."""
        if self._importer is None:
            from mesh.work.tasks.importer.importer import Importer

            self._importer = Importer(self._context, self)
        return self._importer

    @property
    def has_pending_import(self) -> bool:
        return self._importer is not None and self._importer.has_pending

    # -- finding -----------------------------------------------------------------------------------------------------

    def _source(self, header: Header) -> RecordSource:
        return RecordSource(self.records, self.records.reader(header), self._get_blob, self._context)

    async def _get_blob(self, name: str) -> bytes:
        return await BlobsExtension.of(self._node).blobs.get(name)

    def _private(self, namespace: str | None = None) -> builtins.list[TaskStore]:
        context = self._context
        inside = context.private.items() if context.namespace is None else ()
        return [self._store_of(each) for name, each in inside if namespace in (None, name) and context.may_see(name)]

    async def find(self, id: str) -> Source:
        """The journal of a task. Raises ``UnknownRecord``, ``KeepersUnreachable`` and ``AccessDenied``.

        Private namespaces come first, so that an outsider cannot hide a task behind another one with its id.
        """
        failure: MeshError = UnknownRecord(str(id))
        for each in (*self._private(), self):
            try:
                return await each._find(id)
            except UnknownRecord:
                continue
            except KeepersUnreachable as unreached:
                failure = unreached
        if self._context.guard is not None:
            self._context.guard.require_member("look for a task")  # no keeper would have answered
        raise failure

    async def _find(self, id: str) -> Source:
        if not isinstance(id, str) or not 0 < len(id) <= ID_CHARS_MAX or not id.isprintable() or "/" in id:
            raise UnknownRecord(str(id))
        found = await self._search(id)
        if found.header is None:
            raise self.records.members.unreachable(id, found.silent) if found.silent else UnknownRecord(id)
        source = self._source(found.header)
        await source.poll()
        if not source.reader.header.head:
            raise UnknownRecord(id)  # its submitter has not sent all of it
        if not self._may_see(decode_head(source.reader.header.head)):
            raise UnknownRecord(id)
        return source

    def _may_see(self, head: Head) -> bool:
        """A task from before its namespace became private is still in the public store."""
        context = self._context
        return context.may_see(head.namespace) and context.may_see(head.namespace, context.id)

    async def _search(self, id: str, *, everywhere: bool = False) -> Search:
        """As ``Records.find``, but a task that waits for its import is not taken for absent."""
        found = await self.records.find(id, everywhere=everywhere)
        if found.has_old and (found.header is None or not found.header.head):
            await self.importer.fetch(id)
            found = await self.records.find(id, everywhere=everywhere)
        return found

    async def list(self, query: Query) -> tuple[builtins.list[Found], builtins.list[NodeId], bool]:
        """The newest tasks for ``query``, the members that did not answer, and whether its limit may have cut the list.
        Some may not match it: the caller filters them."""
        if query.namespace is not None:
            self._context.within(query.namespace)  # raises outside
        lists = [await each._list(query) for each in self._private(query.namespace)]
        # All members see this query, and the name may be that of a private task.
        lists.append(await self._list(replace(query, name=None) if lists else query))
        oldest_ms = max((min(it.head.at_ms for it in found) for found, _, is_cut in lists if is_cut), default=-inf)
        tasks = (each for found, _, _ in lists for each in found)
        return (
            [each for each in tasks if each.head.at_ms >= oldest_ms and self._may_see(each.head)],
            [each for _, silent, _ in lists for each in silent],
            oldest_ms > -inf,
        )

    async def _list(self, query: Query) -> tuple[builtins.list[Found], builtins.list[NodeId], bool]:
        listed = await self.records.listing.ask_all(query)
        pending: dict[str, Head] = {}
        silent: builtins.list[NodeId] = []
        if listed.has_old:
            pending, silent = await self.importer.heads()
            listed = await self.records.listing.ask_all(query)  # with those that were imported meanwhile
        found = [
            Found(header.id, decode_head(header.head), header.key in listed.provisional) for header in listed.headers
        ]
        is_cut = 0 < query.limit <= len(found)
        oldest_ms = found[-1].head.at_ms if is_cut else 0
        for task in found:
            pending.pop(task.id, None)
        found += [Found(id, head) for id, head in pending.items() if head.at_ms >= oldest_ms]
        return found, listed.silent + silent, is_cut

    # -- creating ----------------------------------------------------------------------------------------------------

    async def create(
        self,
        id: str,
        entry: Submitted,
        *,
        is_unique: bool,
        is_scheduled: bool,
        place: Place | None = None,
        registry: KeyRegistry | None = None,
        keepers: tuple[bytes, ...] = (),
    ) -> tuple[Source, int, bool]:
        """The journal of a new task, how many members have it, and True. ``is_unique``: if there is a task with this
        id, that one's, and False. Raises ``UnfitValue``, and ``KeepersUnreachable``: also if that task would be only on
        members that are down, unless a schedule says that it is new. ``registry`` decides where it is created."""
        write = prepare(entry)
        await self._context.wait_for_mesh()
        if registry:
            place = None
            keepers = ()
        records = self.records
        bodies = Bodies()
        status = Status(id)
        status.apply(add_lines(bodies, write, 0, CREATED))
        head, deadline, pause = encode(status.head()), self._context.clock() + CREATE_S, AGAIN_S
        while True:
            found = await self._search(id, everywhere=True) if is_unique else None
            if found is not None and found.header is not None:
                if copies := await records.copies_of(found.header):
                    source = self._source(found.header)
                    await source.poll()
                    return source, copies, False
            elif found is not None and found.silent and await records.members.wait_for_remembered():
                continue
            elif found is not None and found.likely and not is_scheduled:
                names = [*map(records.members.name, found.likely)]
                why = f"a task under this key would be on {', '.join(names)}"
                if records.members.is_present(found.likely[0]):
                    why += ", where it is damaged"
                else:
                    why += f" (if it is lost for good: `gossamer retire {names[0]}`)"
                raise KeepersUnreachable(id, [*map(NodeId, found.likely)], why)
            elif found and registry and not (keepers := keepers or await registry.register(id, found)):
                if self._context.clock() > deadline:
                    raise records.no_quorum(id, found.silent, "a task under this key", may_take_effect=False)
            elif created := await records.create(id, bodies, head, is_unique=is_unique, place=place, keepers=keepers):
                if found is not None and found.silent:
                    records.twins.check_later(created[0].key, found.silent)
                source = self._source(created[0])
                source.begin(bodies)
                return source, created[1], True
            if self._context.clock() > deadline:
                missing = records.members.missing(found.header.config) if found and found.header else []
                raise records.no_quorum(id, missing, "a task under this key", may_take_effect=True)
            await asyncio.sleep(pause := min(2 * pause, AGAIN_MAX_S))

    # -- writing -----------------------------------------------------------------------------------------------------

    def journal(self, header: Header, *, is_owner: bool = True) -> RecordJournal:
        """A writer for that record."""
        return RecordJournal(self.records, header, self._rng, self._get_blob, is_owner=is_owner)

    async def command(self, source: Source, status: Status, command: Command, what: str) -> None:
        """Return when a majority has ``command``, and it had its effect. Raises why it had none, or ``NoQuorum``."""
        if isinstance(source, RecordSource) and source.namespace and source.namespace != self._context.namespace:
            await self._store_of(self._context.within(source.namespace)).command(source, status, command, what)
            return
        self._context.require(Need("task", status.task.name, status.task.namespace))
        needs_run = not isinstance(command, Requested) or command.do == "retry"
        if needs_run and self._context.within(status.task.namespace) is not self._context:
            raise MeshError(f"the namespace of the task {status.id} has become private: submit it again")
        if not self._context.allows(self._context.id, WRITE_RECORDS):
            await forward(self._context, Steer(status.id, command, what))
            return
        assert isinstance(source, RecordSource)
        await self._decide(source.reader.header, command, what)
        audit_command(self.audit, status, command)

    async def _decide(self, header: Header, command: Command, what: str) -> None:
        has_sent, journal = False, self.journal(header, is_owner=False)
        try:
            async with asyncio.timeout(COMMAND_S):
                while not await self._write(journal, command):
                    has_sent, journal = has_sent or journal.has_sent, self.journal(header, is_owner=False)
        except TimeoutError:
            missing, is_unsure = self.records.members.missing(journal.config), has_sent or journal.has_sent
            raise self.records.no_quorum(header.id, missing, what, may_take_effect=is_unsure) from None
        if command.id not in journal.status.accepted and (refusal := journal.status.refusal(command)) is not None:
            raise refusal

    async def _write(self, journal: RecordJournal, command: Command) -> bool:
        """Whether ``journal.status`` is now final, and shows what came of the command."""
        lost: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        journal.is_exclusive, journal.on_lost = True, lost.set_result

        def is_settled() -> bool:
            return command.id in journal.status.accepted or journal.status.refusal(command) is not None

        try:
            await journal.open()
            if is_settled() and journal.is_committed:
                return True
            written = journal.write(None if is_settled() else command, decision=True)
            await asyncio.wait((written, lost), return_when=asyncio.FIRST_COMPLETED)
            if not written.done() and (wrong := lost.result()) is not None:
                raise wrong
            return written.done() and is_settled()
        except KeepersUnreachable:
            await self.records.members.changed(AGAIN_MAX_S)
            return False
        finally:
            journal.close()
