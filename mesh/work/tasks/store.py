"""Finds, creates and lists the journals of tasks, in whichever format they are, and migrates those of format 2."""

from __future__ import annotations

import asyncio
import builtins
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, NamedTuple

from msgspec import Raw
from msgspec.structs import replace

from mesh.audit.extension import AuditExtension
from mesh.base.errors import MeshError, StorageFault
from mesh.core.extension import JOIN_S, Context
from mesh.core.node import CoreNode
from mesh.storage.blobs.base import Records as Format2Records
from mesh.storage.blobs.extension import KeepersExtension
from mesh.storage.errors import KeepersUnreachable, RecordFenced, UnknownRecord
from mesh.storage.records.labels import Query
from mesh.storage.records.log import birth_of
from mesh.storage.records.members import VERSION
from mesh.storage.records.records import CREATE_S, Records
from mesh.storage.records.wire import CREATED, Header, Place
from mesh.transport.identity import NodeId
from mesh.trust.policy import WRITE_RECORDS, Need
from mesh.work.agents.directory import Directory
from mesh.work.tasks import format_2
from mesh.work.tasks.audit_entries import audit_command
from mesh.work.tasks.entries import Command, Ended, Migrated, Requested, Submitted, encode
from mesh.work.tasks.failed_tasks import FailedTasks
from mesh.work.tasks.format_2 import Format2Journal, Format2Source
from mesh.work.tasks.forwarding import Steer, forward
from mesh.work.tasks.head import Head, decode_head
from mesh.work.tasks.journal import Source, Write, prepare
from mesh.work.tasks.record_journal import Bodies, RecordJournal, RecordSource, add_lines
from mesh.work.tasks.status import Status

if TYPE_CHECKING:
    from mesh.work.tasks.key_registry import KeyRegistry

COMMAND_S = 10.0  # how long a command waits for a majority
AGAIN_S, AGAIN_MAX_S = 0.005, 0.5
ID_CHARS_MAX = 128


class Found(NamedTuple):
    """A task in a list. ``is_provisional``: the entry that gave it this head may still be replaced."""

    id: str
    head: Head
    is_provisional: bool = False


class TaskStore:
    """``old`` returns the records of format 2; it is called only where some may exist.

    ``store_of`` returns the store of a private namespace. The public store also finds, lists and steers their tasks,
    as far as its caller may see them.
    """

    def __init__(
        self,
        node: CoreNode,
        context: Context,
        records: Records,
        directory: Directory,
        old: Callable[[], Format2Records],
        store_of: Callable[[Context], TaskStore],
    ) -> None:
        self._store_of = store_of
        self._node, self._context, self._directory = node, context, directory
        self.records, self.old, self.audit = records, old, AuditExtension.of(node)
        self._rng = context.rng("journals")
        records.keeper.on_twin = lambda id: context.spawn(self.drop_second_migration(id), "twin of a task")
        context.spawn(FailedTasks(context, records, self.journal).run(), "failed tasks")

    # -- formats -----------------------------------------------------------------------------------------------------

    def older_members(self) -> builtins.list[NodeId]:
        """The present members that know only format 2."""
        return [id for id, each in self._context.peers.items() if each.version < VERSION and each.is_present]

    def _offered_by(self, namespace: str, name: str) -> set[bool]:
        """True if an older member offers the task, False if one of this version does."""
        peers = self._context.peers
        return {
            peers[each.node.id].version < VERSION
            for each in self._directory.records()
            if each.namespace == namespace and each.node.id in peers and any(offer.name == name for offer in each.tasks)
        }

    def needs_format_2(self, namespace: str, name: str) -> bool:
        """Whether a new task may have to run on an older member."""
        if not self._context.has_older_members:
            return False
        offered = self._offered_by(namespace, name)
        return True in offered or (not offered and bool(self.older_members()))

    def may_migrate(self, namespace: str, name: str) -> bool:
        """Whether no older member could be running or waiting for such a task."""
        return not self._context.has_older_members or not (
            self.older_members() or True in self._offered_by(namespace, name)
        )

    async def is_in_new_form(self, id: str) -> bool:
        """Whether a record with named keepers has this id."""
        return (await self.records.find(id)).header is not None

    async def migrate(self, id: str) -> None:
        """Copy a task of format 2 into a record with named keepers, and close the old one. Repeating it is harmless.

        The old record names no keepers, so those that are reached become them. It stays as a tombstone, which a member
        that returns with an older copy meets first. An older version reads it as a failure that names the remedy.
        """
        await asyncio.sleep(self._context.began + JOIN_S - self._context.clock())
        old = self.old()
        try:
            number = (await old.read(id, -1)).epoch[0] + 1
            record, epoch = await format_2.claim(old, id, (number, str(self._node.id)))
        except RecordFenced:
            return  # another node is at it
        if record.is_closed:
            return
        entries = [each for each in map(format_2.read_entry, record.entries) if each is not None]
        status = Status(id)
        for entry in entries:
            status.apply(entry)
        entries += [
            *format_2.new_answers(record.notes, status),
            *format_2.new_requests(record.notes, status),
            Migrated(),
        ]
        writes = [*map(prepare, entries)]
        source, _, is_new = await self._create(id, writes, is_unique=True, is_new=True, with_old=False)
        for name, note in record.notes.items() if is_new else ():
            if not name.startswith(("wish/", "answer/")):
                await source.note(name, note)
        with suppress(RecordFenced):
            ended = [] if status.is_over else [Ended("failed", self._context.now_ms(), error=format_2.NEWER_FORM)]
            lines, head = [Raw(encode(each)) for each in (*ended, Migrated())], {"keep_s": format_2.MIGRATED_KEEP_S}
            await old.append(id, lines, epoch=epoch, after=record.seq, head=head, close=True)

    async def drop_second_migration(self, id: str) -> None:
        """A member that was alone may have migrated its old copy of a task that others had migrated too. End the copy
        that came later, or that is still open while the other one has ended."""
        with suppress(MeshError, StorageFault):
            twins = [each for each in await self.records.keeper.store.find(id) if each.head]
            twins = [each for each in twins if decode_head(each.head).is_migrated]
            twins.sort(key=lambda each: (not each.is_sealed, birth_of(each.key)))
            for each in twins[1:]:
                if not each.is_sealed:
                    error = "it was migrated twice, and the other copy counts"
                    await self.journal(each).finish(Ended("canceled", self._context.now_ms(), error=error, keep_ms=1))

    # -- finding -----------------------------------------------------------------------------------------------------

    def _source(self, header: Header) -> RecordSource:
        return RecordSource(self.records, self.records.reader(header), self._get_blob, self._context)

    async def _get_blob(self, name: str) -> bytes:
        return await KeepersExtension.of(self._node).shards.blobs.get(name)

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
        found = await self.records.find(id)
        if found.header is None and (found.has_old or self.older_members()):
            if (old := await self._find_old(id)) is not None:
                return old
            found = await self.records.find(id)  # it may have been migrated meanwhile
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

    async def _find_old(self, id: str) -> Format2Source | None:
        with suppress(UnknownRecord, KeepersUnreachable):
            record = await self.old().read(id)
            if (head := format_2.head_of(record)) is not None and self._may_see(head):
                return Format2Source(self._node, self.old(), record)
        return None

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
        found = [Found(each.id, decode_head(each.head), each.key in listed.provisional) for each in listed.headers]
        silent, is_cut = listed.silent, 0 < query.limit <= len(found)
        if listed.has_old or self.older_members():
            records, others = await self.old().list(format_2.KIND)
            ids, oldest_ms = {each.id for each in found}, found[-1].head.at_ms if is_cut else 0
            heads = [(each.id, format_2.head_of(each)) for each in records if each.id not in ids]
            found += [Found(id, head) for id, head in heads if head is not None and head.at_ms >= oldest_ms]
            silent += [each.id for each in others if each.id in self.older_members() or each.state != "alive"]
        return found, silent, is_cut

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
        if place is not None or not self.needs_format_2(entry.namespace, entry.name):
            return await self._create(
                id,
                [write],
                is_unique=is_unique,
                is_new=is_scheduled,
                with_old=True,
                place=None if registry else place,
                registry=registry,
                keepers=() if registry else keepers,
            )
        if is_unique and (found := await self.records.find(id, everywhere=True)).header is not None:
            return self._source(found.header), await self.records.copies_of(found.header), False
        record = await format_2.create(self._node, self.old(), id, write)
        return Format2Source(self._node, self.old(), record), max(1, record.copies), False

    async def _create(
        self,
        id: str,
        writes: Sequence[Write],
        *,
        is_unique: bool,
        is_new: bool,
        with_old: bool,
        place: Place | None = None,
        registry: KeyRegistry | None = None,
        keepers: tuple[bytes, ...] = (),
    ) -> tuple[Source, int, bool]:
        records, bodies, status = self.records, Bodies(), Status(id)
        for write in writes:
            status.apply(add_lines(bodies, write, 0, CREATED))
        head, deadline, pause = encode(status.head()), self._context.clock() + CREATE_S, AGAIN_S
        while True:
            found = await records.find(id, everywhere=True) if is_unique else None
            if found is not None and found.header is not None:
                if copies := await records.copies_of(found.header):
                    source = self._source(found.header)
                    await source.poll()
                    return source, copies, False
            elif found is not None and with_old and (found.has_old or self.older_members()):
                with_old = False  # once: the next round finds it if it was migrated meanwhile
                if (old := await self._find_old(id)) is not None:
                    return old, 1, False
                continue
            elif found is not None and found.silent and await records.members.wait_for_remembered():
                continue
            elif found is not None and found.likely and not is_new:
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

    def old_journal(self, id: str, epoch: int) -> Format2Journal:
        """A writer for a record of format 2, which claims it under that number."""
        return Format2Journal(self._node, self._context, self.old(), self.records.members, id, epoch)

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
        await self._command(source, status, command, what)
        audit_command(self.audit, status, command)

    async def _command(self, source: Source, status: Status, command: Command, what: str) -> None:
        id = status.id
        if isinstance(source, Format2Source):
            if (refusal := status.refusal(command)) is not None:
                raise refusal
            if not self.may_migrate(status.task.namespace, status.task.name):
                await format_2.send_command(self.old(), id, command)
                return
            while isinstance(source, Format2Source) and not source.record.is_closed:
                await self.migrate(id)
                source = await self.find(id)
            if isinstance(source, Format2Source):
                raise UnknownRecord(id)
        assert isinstance(source, RecordSource)
        await self._decide(source.reader.header, command, what)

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
