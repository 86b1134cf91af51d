"""The control requests that export and import a table. They carry plain records, since only the command has the model.

They work in short time slices, between which the node serves its peers. An import is spooled until it is complete.
"""

import asyncio
import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext
from functools import partial
from itertools import islice
from typing import Any, ClassVar

import msgspec

from gossamer.crdt import Document, InvalidValue
from gossamer.crdt.core.marks import TABLE_MARKS
from gossamer.crdt.core.value import Value, check_key, checked_keys
from gossamer.crdt.declared.catalog import read_catalog
from gossamer.crdt.export.capture import estimate_entries
from gossamer.crdt.table_files.items import exported_records, whole_records
from gossamer.crdt.tables.api.rows import Rows
from gossamer.crdt.tables.api.unique import Constraint, Fields, constraints_of
from gossamer.crdt.tables.declared_names import CATALOG
from gossamer.crdt.tables.flat import plain_records
from gossamer.crdt.tables.item_marks import watch_defaults
from gossamer.crdt.tables.outlined_model import outlined_model
from gossamer.crdt.tables.reading import ABSENT, ids_in, maps_of
from gossamer.crdt.tables.shape import ItemDefault
from gossamer.crdt.tables.trash import records_with_trash, trashed_ids
from gossamer.crdt.tables.zones import ZoneCheck
from gossamer.crdt.types.map import MapStore
from gossamer.mesh.base.error_values import EXPECTED
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.control.requests.check_requests import require_whole
from gossamer.mesh.control.requests.export_requests import TURN_S
from gossamer.mesh.control.requests.import_duplicates import ImportDuplicates
from gossamer.mesh.control.requests.imports import REPORT_INTERVAL_S, Imports
from gossamer.mesh.control.requests.state_requests import Key, Level, OnDisks, SpaceQuery, confirm_write
from gossamer.mesh.control.server.attach import clients_of
from gossamer.mesh.control.server.process import Process
from gossamer.mesh.control.session import PART_BYTES
from gossamer.mesh.control.turns.space_turns import IMPORT_WAIT_S
from gossamer.mesh.core.control_request import ControlExchange, ControlStream, Name, NotSo, Seconds
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.state.space import Space
from gossamer.mesh.trust.policy import space_need
from gossamer.transport.base import SECOND, Thread
from gossamer.transport.offload import offloaded
from gossamer.transport.spool import Bytes, Spool
from gossamer.transport.system.mapped_pages import drop_pages

SPOOL_BYTES_MAX = 1 << 30  # size of compressed records; a node without a disk keeps them in memory
LENGTH_BYTES = 4  # before each part in the spool
BATCH_RECORDS_MAX = 256  # guess: even if a batch is suddenly ten times as slow as the last, it takes under 0.1 s
IDS_TOGETHER = 8192  # ids that an export finds in one call on a thread
REFUSALS_MAX = 20
TABLES_SHOWN = 20

log = escaping_logger("gossamer.clients")


class _Row(msgspec.Struct, array_like=True):
    """A record of an import. Without an ``id`` it gets a new one. Only an update has the fields ``to_write``."""

    id: str | None
    plain: dict[str, Any]
    to_write: tuple[str, ...] = ()


_decode_row = msgspec.msgpack.Decoder(_Row).decode
_decode_part = msgspec.msgpack.Decoder(list[bytes]).decode
_encode = msgspec.msgpack.Encoder().encode


class ExportTable(SpaceQuery, ControlStream, frozen=True, tag="table-export"):
    """The records of a table as it is now, in the order of their ids.

    The first item has an estimate of the number of ``ids`` and, with ``list_fields``, the ``fields`` of all records.
    Each further one is a list of packed pairs of an id and a record.
    """

    delays_takeover = True

    repeatable = False  # the parts of two members do not fit together

    table: Key
    list_fields: bool = False  # the caller has no model
    item_defaults: tuple[ItemDefault, ...] = ()  # of the model that will read the records

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        context = Process.of(node).context
        if not node._has_space(self.space):
            raise NotSo(f"this node has no space {self.space!r}")
        async with node._borrow(self.space) as space:
            await space._ready_once()
            require_table(space._doc, self.space, self.table)
            # In the live table, a record that is added after the first item could have a field that it does not list.
            with space._frozen() as doc:
                watch_defaults(doc, self.table, self.item_defaults)
                fields = await self._fields(doc, context) if self.list_fields else []
                yield {"ids": estimate_entries(doc, self.table), "fields": fields}
                read = exported_records if self.list_fields else plain_records
                async for part in _packed_records(partial(read, doc, self.table), self._ids(doc, context)):
                    yield part
        require_whole(node, self.space, self.table)

    async def _fields(self, doc: Document, context: Context) -> list[str]:
        fields: set[str] = set()
        async for ids in self._ids(doc, context):
            fields.update(*[plain for plain in whole_records(doc, self.table, ids) if type(plain) is dict])
        return sorted(fields or declared_columns(doc, self.table))

    async def _ids(self, doc: Document, context: Context) -> AsyncIterator[list[str]]:
        """The ids of the frozen ``doc`` in batches. A thread finds them, since one step may pass many tombstones."""
        walk = await offloaded(context._env, partial(ids_in, doc, self.table), Thread.LONG, to_end=True)
        while ids := await offloaded(context._env, lambda: [*islice(walk, IDS_TOGETHER)], Thread.LONG, to_end=True):
            async for batch in _in_turns(ids, context):
                yield batch


def require_table(doc: Document, space: str, table: str) -> None:
    """Refuse an unknown table, so that a typo gives no empty file. An emptied table still has its tombstones."""
    doc.target(table, MapStore, False)
    keys = {*doc.live_keys()}
    declared = read_catalog(doc).tables.keys()
    if table in keys or table in declared or doc.find((TABLE_MARKS + table,), MapStore) is not None:
        return
    tables = sorted(declared | {key for key in keys - {CATALOG} if doc.find((key,), MapStore) is not None})
    remedy = f"its tables and maps are: {', '.join(tables[:TABLES_SHOWN])}" if tables else "check --space"
    raise NotSo(f"the space {space!r} has no table {table!r}; {remedy}")


def declared_columns(doc: Document, table: str) -> list[str]:
    """The fields for the export of a table without rows. Only a table that SQL has declared has any."""
    declaration = read_catalog(doc).tables.get(table)
    return [] if declaration is None else declaration.layout.names


class LookUpRecords(ControlStream, frozen=True, tag="table-look-up"):
    """The records among ``ids``, also those in the trash, to check an update. An item is a part as in an export."""

    delays_takeover = True

    table: Key
    ids: list[str]
    space: Name = "main"

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        if not node._has_space(self.space):
            return
        context = Process.of(node).context
        async with node._borrow(self.space) as space:
            await space._ready_once()
            batches = _in_turns(_used_ids(space._doc, self.table, checked_keys(self.ids)), context)
            async for part in _packed_records(partial(records_with_trash, space._doc, self.table), batches):
                yield part


class ImportTable(ControlExchange, frozen=True, tag="table-import"):
    """Add the records that follow, with new ids. An item is a list of packed ``_Row``s. Their end starts the write.

    Answers with a ``stage`` report how many records are ``done``. The last answer has the numbers of those ``added``
    and ``replaced``, once they are durable. Or it has the index and reason of those ``refused``, and none is written.

    A record in the trash is undeleted first. If there are any, they count only as ``undeleted``.

    Without ``unique``, it keeps the constraints with which the table was last opened on this node.
    """

    delays_takeover = True
    has_ids: ClassVar[bool] = False
    keeps_existing: ClassVar[bool] = False

    table: Key
    outline: bytes
    space: Name = "main"
    dry_run: bool = False
    confirm: Level | OnDisks | None = None
    timeout: Seconds = 10.0
    unique: tuple[Fields, ...] | None = None

    async def answers(self, node: CoreNode, items: AsyncIterator[Any]) -> AsyncGenerator[Any]:
        imports = Imports.of(node)
        context = imports.context
        node._protect(self.space)
        context.rights.require(space_need(self.space, "write"), context.id)
        job = _Import(self, context)
        await job.receive(items)
        # A refusal or a dry run must not create the space.
        async with node._borrow(self.space) if node._has_space(self.space) else nullcontext() as space:
            if space is not None:
                await space.ready()
            await job.choose_constraints(space)
            async for done in job.check(Document("empty") if space is None else space._doc):
                yield {"stage": "checking", "done": done}
            if job.refused:
                yield {"refused": job.refused, "are_duplicates": job.has_duplicates}
                return
            if not self.dry_run:
                async for _ in imports.run(job.write, job.describe_end):
                    yield {"stage": "writing", "done": job.written}
        yield job.counts()


class UpdateTable(ImportTable, frozen=True, tag="table-update"):
    """Like an import, but with ids. A record that exists gets only the fields ``to_write``."""

    has_ids = True


class ImportMissing(ImportTable, frozen=True, tag="table-import-missing"):
    """Like an import, but with ids. A record that exists stays as it is, and the last answer counts it as ``kept``."""

    has_ids = True
    keeps_existing = True


class _Import:
    """The records of one import, and its progress."""

    def __init__(self, request: ImportTable, context: Context) -> None:
        self._request = request
        self._context = context
        self._model = outlined_model(request.outline)
        self._spooled: Bytes = b""
        self.total = 0
        self._found = 0  # the records that the check has found, also in the trash
        self._trashed = 0  # of those, the ones in the trash
        self._kept = 0  # the rows that were not written, since their records existed or were undeleted
        self._undeleted = 0  # the records that were taken from the trash
        self.written = 0
        self.refused: list[tuple[int, str]] = []
        self.has_duplicates = False  # that is why they are refused
        self._duplicates = ImportDuplicates(request.table, ())

    def describe_end(self) -> str:
        return f"the import ended after at most {self.written} of {self.total} records"

    def counts(self) -> dict[str, int]:
        """The numbers for the last answer. Each row counts in one of them."""
        keeps_existing = self._request.keeps_existing
        if keeps_existing and not self._request.dry_run:
            found, undeleted = self._kept, self._undeleted
        else:
            found, undeleted = self._found, self._trashed
        counts = {"added": self.total - found, "replaced": 0}
        counts["kept" if keeps_existing else "replaced"] = found - undeleted
        if undeleted:
            counts["undeleted"] = undeleted
        return counts

    async def receive(self, parts: AsyncIterator[list[bytes]]) -> None:
        spool = self._context._env.spool()
        size = 0
        async for part in parts:
            self.total += len(part)
            size += await self._context.offload(partial(_append, spool, part))
            if size > SPOOL_BYTES_MAX:
                text = f"even compressed, the records have more than {SPOOL_BYTES_MAX >> 30} GiB"
                raise NotSo(f"{text}; nothing was written. Split the file")
        self._spooled = await offloaded(self._context._env, spool.finish, Thread.LONG)

    async def choose_constraints(self, space: Space | None) -> None:
        """Raises ``InvalidValue``."""
        request = self._request
        constraints: Sequence[Constraint] = ()
        if request.unique is not None:
            constraints = constraints_of(request.table, self._model, request.unique)
        elif space is not None:
            constraints = space._indexes.statements.models.constraints(request.table)
        if space is not None:
            await space._indexed_for(constraints)
        self._duplicates = ImportDuplicates(request.table, constraints)

    async def check(self, doc: Document) -> AsyncIterator[int]:
        """Fills ``refused`` and the counts. From time to time it yields how many are checked."""
        table = Rows(doc, self._request.table, self._model, is_restoring=True)
        table.check_writable()
        zones = ZoneCheck(doc, self._request.table, self._model)
        clock = self._context.clock
        next_report = clock() + REPORT_INTERVAL_S
        done = 0
        async for rows in _in_turns(_rows_in(self._spooled), self._context):
            if not self._request.has_ids and _ids_of(rows):
                raise NotSo("this import would reset the fields that its file lacks; use the gossamer of this node")
            self._try_out(table, rows, done)
            if len(self.refused) >= REFUSALS_MAX:
                del self.refused[REFUSALS_MAX:]
                return
            if not self.refused:
                self._compare(doc, rows)
                zones.add(self._with_times(table, rows, done))
                if self._duplicates.constraints:
                    self._duplicates.add(doc, self._outcome(doc, rows, done))
            done += len(rows)
            if clock() >= next_report:
                yield done
                next_report = clock() + REPORT_INTERVAL_S
        if not self.refused:
            self._check_zones(zones)
        if not self.refused:
            await self._check_duplicates()

    def _outcome(self, doc: Document, rows: list[_Row], first_index: int) -> dict[str, Value]:
        """Return the records as these rows will leave them, by ``_label``."""
        used = _used_ids(doc, self._request.table, _ids_of(rows))
        existing = dict(zip(used, records_with_trash(doc, self._request.table, used), strict=True))
        outcome = {}
        for index, row in enumerate(rows, first_index):
            label = _label(row, index)
            stored = existing.get(label, ABSENT)
            if stored is not ABSENT and self._request.keeps_existing:
                outcome[label] = stored
            elif type(stored) is dict:
                outcome[label] = stored | {key: value for key, value in row.plain.items() if key in row.to_write}
            else:
                outcome[label] = row.plain
        return outcome

    async def _check_duplicates(self) -> None:
        reasons = {refusal.ids[-1]: str(refusal) for refusal in self._duplicates.finish(REFUSALS_MAX)}
        if not reasons:
            return
        self.has_duplicates = True
        async for rows in _in_turns(enumerate(_rows_in(self._spooled)), self._context):
            self.refused += [(index, reasons[label]) for index, row in rows if (label := _label(row, index)) in reasons]

    def _with_times(self, table: Rows, rows: Iterable[_Row], first_index: int) -> Iterator[tuple[str, Value]]:
        """Yield the rows that will be written, if the model has times. A row may have no id, so each has its index."""
        for index, row in enumerate(rows if self._model.time_keys else (), first_index):
            if not self._request.keeps_existing or row.id is None or table.get(row.id) is ABSENT:
                yield str(index), row.plain

    def _check_zones(self, zones: ZoneCheck) -> None:
        def replaced_ids(field: str) -> set[str]:
            rows = () if self._request.keeps_existing else _rows_in(self._spooled)
            return {row.id for row in rows if row.id is not None and field in row.plain}

        try:
            zones.check(replaced_ids)
        except InvalidValue as wrong:
            index, field = wrong.path
            wrong.path = (field,)
            self.refused.append((int(index), str(wrong)))

    def _try_out(self, table: Rows, rows: list[_Row], first_index: int) -> None:
        are_small = table.are_rows([row.plain for row in rows])
        for index, row in enumerate(rows, first_index):
            try:
                id = "new" if row.id is None else check_key(row.id)
                if not are_small:
                    table.try_out(id, row.plain)
            except InvalidValue as wrong:
                wrong.path = wrong.path[1:]  # without the id
                self.refused.append((index, str(wrong)))

    def _compare(self, doc: Document, rows: list[_Row]) -> None:
        used = _used_ids(doc, self._request.table, _ids_of(rows))
        self._trashed += len(trashed_ids(doc, self._request.table, used))
        self._found += sum(stored is not ABSENT for stored in records_with_trash(doc, self._request.table, used))

    async def write(self) -> None:
        request = self._request
        async with self._context.node._borrow(request.space) as space:
            space._remember_model(request.table, self._model)
            batches = _Batches(_rows_in(self._spooled), self._context)
            try:
                while not batches.is_done:
                    async with clients_of(self._context.node).turns.of(request.space).for_write(IMPORT_WAIT_S):
                        self._write_for_one_turn(space, batches)
                    await space.flush()
                    await asyncio.sleep(0)  # there is nothing to flush if these records were unchanged
            except EXPECTED as error:
                text = f"the import ended after at most {self.written} of {self.total} records: {error}"
                log.warning("table %s: %s", request.table, text)  # its command may have ended
                raise NotSo(text) from error
            await confirm_write(space, request.confirm, request.timeout)

    def _write_for_one_turn(self, space: Space, batches: _Batches[_Row]) -> None:
        table = Rows(space._doc, self._request.table, self._model, is_restoring=True)
        with space._client_write(), space._doc.bulk():
            for rows in batches.for_one_turn():
                if self._duplicates.constraints:
                    self._duplicates.check_part(space._doc, self._outcome(space._doc, rows, self.written))
                self.written += len(rows)
                self._undelete(table, rows)
                # This is decided in the turn of the write, since a record may have arrived after the check.
                used = set(_used_ids(space._doc, table.key, _ids_of(rows)))
                if self._request.keeps_existing:
                    whole = [row for row in rows if row.id not in used or table.get(row.id) is ABSENT]
                    self._kept += len(rows) - len(whole)
                else:
                    whole = [row for row in rows if row.id not in used or not self._update(table, row)]
                table.update({table.new_id() if row.id is None else row.id: row.plain for row in whole})

    def _undelete(self, table: Rows, rows: list[_Row]) -> None:
        """A new record would destroy the one in the trash, and the edits that offline members have made to it."""
        for id in trashed_ids(table.doc, table.key, _ids_of(rows)):
            table.undelete(id)
            self._undeleted += 1

    def _update(self, table: Rows, row: _Row) -> bool:
        """Write the named fields of ``row`` to its record. Returns False if there is none."""
        stored = ABSENT if row.id is None else table.get(row.id)
        if row.id is None or type(stored) is not dict:
            return False
        # A field that is not stored must not count as unchanged, even if the file states its default.
        base = {key: value for key, value in self._model.normalised(stored).items() if key in stored}
        table.save(row.id, base, base | {key: value for key, value in row.plain.items() if key in row.to_write})
        return True


def _label(row: _Row, index: int) -> str:
    """The id of a row, or a stand-in until it gets one."""
    return f"\0row {index}" if row.id is None else row.id


def _ids_of(rows: list[_Row]) -> list[str]:
    return [row.id for row in rows if row.id is not None]


def _used_ids(doc: Document, table: str, ids: list[str]) -> list[str]:
    """Those of ``ids`` that may have a record, also in the trash. It is much quicker than reading what is absent."""
    used = set().union(*[found.present(ids) for found in maps_of(doc, table) if found is not None])
    return [id for id in ids if id in used]


def _append(spool: Spool, part: list[bytes]) -> int:
    """Add a part to the spool, and return how many bytes it takes there. Records repeat their names, so they shrink."""
    raw = zlib.compress(_encode(part), 1)
    spool.write([len(raw).to_bytes(LENGTH_BYTES), raw])
    return LENGTH_BYTES + len(raw)


def _rows_in(spooled: Bytes) -> Iterator[_Row]:
    end = 0
    while end < len(spooled):
        start = end + LENGTH_BYTES
        end = start + int.from_bytes(spooled[end:start])
        part = _decode_part(zlib.decompress(spooled[start:end]))
        drop_pages(spooled)
        yield from map(_decode_row, part)


async def _packed_records(
    read: Callable[[list[str]], Iterable[Value]], ids: AsyncIterator[list[str]]
) -> AsyncIterator[list[bytes]]:
    """The records among ``ids`` in parts, each a list of packed pairs of an id and a record."""
    part: list[bytes] = []
    size = 0
    async for batch in ids:
        pairs: Iterable[tuple[str, Value]] = zip(batch, read(batch), strict=True)
        for raw in [_encode((id, plain)) for id, plain in pairs if plain is not ABSENT]:
            part.append(raw)
            size += len(raw)
            if size >= PART_BYTES:
                yield part
                part = []
                size = 0
    yield part


async def _in_turns[T](items: Iterable[T], context: Context) -> AsyncIterator[list[T]]:
    """Yield ``items`` in batches, and let the event loop run whenever the caller has used up a time slice."""
    batches = _Batches(items, context)
    while not batches.is_done:
        for batch in batches.for_one_turn():
            yield batch
        await asyncio.sleep(0)


class _Batches[T]:
    """Sizes batches adaptively, from one item up, since the cost of a record differs a hundredfold between tables."""

    def __init__(self, items: Iterable[T], context: Context) -> None:
        self._items = iter(items)
        self._clock = context.clock
        self._busy_ns = context._env.busy  # by the clock, batches would shrink on a busy machine, and so cost more
        self._size = 1
        self.is_done = False

    def for_one_turn(self) -> Iterator[list[T]]:
        deadline = self._clock() + TURN_S
        began_ns = self._busy_ns()
        while batch := [*islice(self._items, self._size)]:
            yield batch
            now_ns = self._busy_ns()
            is_quick = now_ns - began_ns < TURN_S / 2 * SECOND
            self._size = min(2 * self._size, BATCH_RECORDS_MAX) if is_quick else max(self._size // 2, 1)
            if self._clock() >= deadline:
                return
            began_ns = now_ns
        self.is_done = True
