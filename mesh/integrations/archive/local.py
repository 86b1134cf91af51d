"""A node's own archive: the file ``archive.db`` in its data directory, or the same in memory."""

import asyncio
import logging
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import starmap
from pathlib import Path
from typing import Any, NamedTuple

from msgspec.structs import astuple

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.extensions.connections.worker import Worker
from gossamer.mesh.integrations.archive.interface import ArchiveQuery, ArchiveRow
from gossamer.mesh.integrations.archive.items import BIRTH_CHARS, Item, events_of, row_of
from gossamer.mesh.integrations.archive.sqlite_file import connect, has_table, transaction
from gossamer.mesh.integrations.archive.wire import FILE
from gossamer.transport.runtime.process_forks import keep

TABLE = "node_items"
CLOSE_S = 10.0  # timeout of a close; then the thread is left to finish by itself
BATCH_BYTES = 4 << 20  # size of the items that are read or written at once; the last one may exceed it
STATEMENT_IDS = 960  # old versions of SQLite allow 999 parameters
PRUNE_ITEMS = 256  # items that are removed before the size is measured again
EVENT_TASKS_MAX = 100  # the newest tasks whose events one query reads

COLUMNS = ", ".join(Item.__struct_fields__)
SCHEMA = (
    f"CREATE TABLE {TABLE} (seq INTEGER PRIMARY KEY, row_id TEXT NOT NULL, kind TEXT, version INTEGER, at_ms INTEGER, "
    "name TEXT, state TEXT, holders BLOB, node TEXT, body BLOB)",
    f"CREATE UNIQUE INDEX node_items_by_id ON {TABLE} (row_id)",
    f"CREATE INDEX node_items_by_time ON {TABLE} (at_ms)",
    f"CREATE INDEX node_items_not_completed ON {TABLE} (at_ms) WHERE state != 'completed'",
    f"CREATE INDEX node_items_calls ON {TABLE} (at_ms) WHERE kind = 'call'",
    "CREATE TABLE node_holders (holders BLOB PRIMARY KEY)",
    "CREATE TABLE node_marks (name TEXT PRIMARY KEY, value INTEGER)",
)
WIDTH = 1 + len(Item.__struct_fields__)
_VALUES = f"({', '.join('?' * WIDTH)})"
_CHANGES = ", ".join(f"{each} = excluded.{each}" for each in ("seq", *Item.__struct_fields__[1:]))
# After each statement the thread waits for the GIL, so one has many items. Each size is prepared only once.
INSERTS = {
    count: f"INSERT OR FAIL INTO {TABLE} (seq, {COLUMNS}) VALUES {', '.join([_VALUES] * count)} "
    f"ON CONFLICT (row_id) DO UPDATE SET {_CHANGES} WHERE version < excluded.version"
    for count in (96, 8, 1)
}

log = logging.getLogger("gossamer.archive")


class ItemVersion(NamedTuple):
    """The version and the time of a stored item."""

    version: int
    at_ms: int


class LocalArchive:
    """The local SQLite archive. Each write gives an item the next sequence number, ``seq``. ``target`` names the
    database to which the items are sent, if there is one; the file records how far each target has got.

    It is opened at first use, and works in a thread unless ``is_simulated``. All methods raise ``StorageFault``.
    """

    def __init__(self, path: Path | None, *, target: str = "", is_simulated: bool = False) -> None:
        self._path, self._sent_mark = path, target and f"sent to {target}"
        self._worker = None if is_simulated else Worker("archive")
        self._db: sqlite3.Connection | None = None
        self._read_from: sqlite3.Connection | None = None  # by the last ``unsent``
        self._holders = set[bytes]()
        self.last_seq = self.sent_seq = self.size = 0
        self.pruned_ms = 0  # items up to this time were removed to stay within the size
        keep(self)

    @property
    def exists(self) -> bool:
        """Whether anything was ever stored. Reading a node's history does not create the file."""
        return self._db is not None or (self._path is not None and self._path.exists())

    async def close(self) -> None:
        if self._worker is None:
            self._disconnect()
        else:
            with suppress(TimeoutError):
                async with asyncio.timeout(CLOSE_S):
                    await self._worker.close(self._disconnect)

    def _disconnect(self) -> None:
        db, self._db = self._db, None
        if db is not None:
            db.close()

    async def _run[T](self, work: Callable[[sqlite3.Connection], T]) -> T:
        return self._call(work) if self._worker is None else await self._worker.run(self._call, work)

    def _call[T](self, work: Callable[[sqlite3.Connection], T]) -> T:
        try:
            return work(self._db or self._open())
        except (sqlite3.Error, OSError) as failed:
            if getattr(failed, "sqlite_errorcode", 0) & 0xFF in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
                self._move_aside()
            raise StorageFault(f"{self._path or 'the archive'} cannot be used: {failed}") from failed

    def _open(self) -> sqlite3.Connection:
        db = connect(self._path)
        try:
            if not has_table(db, TABLE):
                db.execute("PRAGMA journal_mode = WAL")
                with transaction(db):
                    for statement in SCHEMA:
                        db.execute(statement)
            marks = dict(db.execute("SELECT name, value FROM node_marks").fetchall())
            self._holders = {each for (each,) in db.execute("SELECT holders FROM node_holders")}
            self.sent_seq, self.pruned_ms = marks.get(self._sent_mark, 0), marks.pop("pruned", 0)
            self.last_seq = max([db.execute(f"SELECT max(seq) FROM {TABLE}").fetchone()[0] or 0, *marks.values()])
            self.size = _size(db)
        except BaseException:
            db.close()
            raise
        self._db = db
        return db

    def _move_aside(self) -> None:
        self._disconnect()
        if self._path is not None:
            log.warning("%s is damaged. Renaming it to %s.broken and creating a new one", self._path, FILE)
            for suffix in ("", "-wal", "-shm"):
                with suppress(OSError):
                    Path(f"{self._path}{suffix}").replace(f"{self._path}.broken{suffix}")

    # -- writing -----------------------------------------------------------------------------------------------------

    async def put(self, items: Sequence[Item]) -> None:
        """Store each item, unless an equal or higher version is already stored."""

        def work(db: sqlite3.Connection) -> None:
            holders = {each.holders for each in items} - self._holders
            with transaction(db):
                for each in holders:
                    db.execute("INSERT OR IGNORE INTO node_holders VALUES (?)", (each,))
                values: list[Any] = []
                for seq, item in enumerate(items, self.last_seq + 1):
                    values.append(seq)
                    values += astuple(item)
                first = 0
                for count, insert in INSERTS.items():
                    while (last := first + count * WIDTH) <= len(values):
                        db.execute(insert, values[first:last])
                        first = last
            self._holders |= holders
            self.last_seq, self.size = self.last_seq + len(items), _size(db)

        await self._run(work)

    async def prune(self, before_ms: int, bytes_max: int) -> tuple[int, int]:
        """Remove some of the oldest items: if the file is too large any, else those before that time that were sent.
        Returns how many, and how many of them were not sent."""

        def work(db: sqlite3.Connection) -> tuple[int, int]:
            is_full, sent_seq = self.size > bytes_max, self.sent_seq if self._sent_mark else self.last_seq
            where = "" if is_full else f"WHERE at_ms < {before_ms:d} AND +seq <= {sent_seq:d}"
            old = db.execute(f"SELECT seq, at_ms, length(body) FROM {TABLE} {where} ORDER BY at_ms LIMIT {PRUNE_ITEMS}")
            seqs, last_ms, excess = [], 0, self.size - bytes_max
            for seq, last_ms, size in old.fetchall():  # noqa: B007 - the last one is used
                seqs.append(seq)
                if is_full and (excess := excess - size) < -bytes_max // 100:
                    break
            if seqs:
                with transaction(db):
                    db.execute(f"DELETE FROM {TABLE} WHERE seq IN ({_marks(seqs)})", seqs)
                    if is_full and last_ms > self.pruned_ms:
                        _mark(db, "pruned", last_ms)
                        self.pruned_ms = last_ms
            self.size = _size(db)
            return len(seqs), sum(each > sent_seq for each in seqs)

        return await self._run(work)

    # -- sending and handing over ------------------------------------------------------------------------------------

    async def unsent(self, count: int) -> tuple[list[ArchiveRow], int, int]:
        """The rows of up to ``count`` items that were not sent, how many items were damaged, and the number to give to
        ``mark_sent`` afterwards."""

        def work(db: sqlite3.Connection) -> tuple[list[ArchiveRow], int, int]:
            select = f"SELECT seq, {COLUMNS} FROM {TABLE} WHERE seq > ? ORDER BY seq LIMIT ?"
            rows, damaged, last_seq, self._read_from = list[ArchiveRow](), 0, self.last_seq, db
            for last_seq, item in _batch(db.execute(select, (self.sent_seq, count))):  # noqa: B007 - as above
                try:
                    rows += [row_of(item), *events_of(item)]
                except ValueError, RecursionError:
                    damaged += 1
            return rows, damaged, last_seq

        return await self._run(work)

    async def mark_sent(self, seq: int) -> None:
        """Record that the external database has all items up to this sequence number."""

        def work(db: sqlite3.Connection) -> None:
            if db is self._read_from and seq > self.sent_seq:  # else the file was begun anew meanwhile
                _mark(db, self._sent_mark, seq)
                self.sent_seq = seq

        await self._run(work)

    async def holders(self) -> set[bytes]:
        """Every value that ``Item.holders`` has had here."""
        return await self._run(lambda _: {*self._holders})

    async def listed(self, before_seq: int, count: int) -> list[tuple[int, str, int, bytes]]:
        """Number, row id, version and holders of the last items below a number, without those that were sent."""
        select = (
            f"SELECT seq, row_id, version, holders FROM {TABLE} WHERE seq > ? AND seq < ? ORDER BY seq DESC LIMIT ?"
        )
        return await self._run(lambda db: db.execute(select, (self.sent_seq, before_seq, count)).fetchall())

    async def times(self, before_seq: int | None, count: int, *, only_unsent: bool) -> list[tuple[int, str, int]]:
        """Number, row id and time of the last items below a number, or of the very last ones."""

        def work(db: sqlite3.Connection) -> list[tuple[int, str, int]]:
            select = f"SELECT seq, row_id, at_ms FROM {TABLE} WHERE seq > ? AND seq < ? ORDER BY seq DESC LIMIT ?"
            after_seq = self.sent_seq if only_unsent else 0
            return db.execute(select, (after_seq, before_seq or self.last_seq + 1, count)).fetchall()

        return await self._run(work) if self.exists else []

    async def known(self, row_ids: Sequence[str]) -> dict[str, ItemVersion]:
        """Look up which of these items are stored."""

        def work(db: sqlite3.Connection) -> dict[str, ItemVersion]:
            found: dict[str, ItemVersion] = {}
            for some in _pages(row_ids, STATEMENT_IDS):
                select = f"SELECT row_id, version, at_ms FROM {TABLE} WHERE row_id IN ({_marks(some)})"
                found |= {row_id: ItemVersion(*rest) for row_id, *rest in db.execute(select, some).fetchall()}
            return found

        return await self._run(work) if self.exists else {}

    async def get(self, row_ids: Sequence[str]) -> list[Item]:
        """One batch of these items, of at most ``STATEMENT_IDS``. It is empty if none of them is here."""
        select = f"SELECT seq, {COLUMNS} FROM {TABLE} WHERE row_id IN ({_marks(row_ids)})"
        return await self._run(lambda db: [item for _, item in _batch(db.execute(select, row_ids))])

    # -- reading -----------------------------------------------------------------------------------------------------

    async def find(self, query: ArchiveQuery) -> list[ArchiveRow]:
        """See ``Archive.find``."""
        return await self._run(lambda db: find(db, query)) if self.exists else []


def find(db: sqlite3.Connection, query: ArchiveQuery) -> list[ArchiveRow]:
    """The answer from a node's file. A damaged item is logged and left out. Events are those of the newest
    ``EVENT_TASKS_MAX`` tasks with that id."""
    if query.kind == "event":
        tasks = ArchiveQuery("task", query.id, query.name, limit=EVENT_TASKS_MAX)
        return query.select(_decoded(_select(db, tasks), events_of, EVENT_TASKS_MAX))
    return [] if query.kind == "key" else _decoded(_select(db, query), lambda item: [row_of(item)], query.limit)


def _select(db: sqlite3.Connection, query: ArchiveQuery) -> sqlite3.Cursor:
    where = ["kind = 'call'" if query.kind == "call" else "kind = 'task'", "at_ms >= ?"]
    values: list[Any] = [query.since_ms]
    if query.id:  # the index has the ids, and is a tenth of the table
        ids = (
            f"SELECT seq FROM {TABLE} INDEXED BY node_items_by_id WHERE instr(substr(row_id, {BIRTH_CHARS + 1}), ?) = 1"
        )
        where.append(f"seq IN ({ids})")
        values.append(query.id)
    if query.name is not None:
        where.append("name = ?")
        values.append(query.name)
    if query.states:
        where.append(f"state IN ({_marks(query.states)})")
        values += query.states
        if "completed" not in query.states:
            where.append("state != 'completed'")  # the condition of the small index
    if query.before is not None:
        where.append("at_ms <= ? AND (at_ms, row_id) < (?, ?)")
        values += query.before[0], *query.before
    return db.execute(
        f"SELECT {COLUMNS} FROM {TABLE} WHERE {' AND '.join(where)} ORDER BY at_ms DESC, row_id DESC", values
    )


def _decoded(found: sqlite3.Cursor, rows_of: Callable[[Item], list[ArchiveRow]], count: int) -> list[ArchiveRow]:
    """The rows of the first ``count`` items that can be read."""
    rows: list[ArchiveRow] = []
    with closing(found):
        while count and (some := found.fetchmany(min(count, 16))):
            for item in starmap(Item, some):
                try:
                    rows += rows_of(item)
                    count -= 1
                except (ValueError, RecursionError) as wrong:
                    log.warning("the archived %s %.80r is damaged, and is left out: %s", item.kind, item.row_id, wrong)
    return rows


def _batch(found: sqlite3.Cursor) -> Iterator[tuple[int, Item]]:
    with closing(found):
        size = 0
        for seq, *fields in found:
            yield seq, (item := Item(*fields))
            if (size := size + len(item.body)) > BATCH_BYTES:
                return


def _mark(db: sqlite3.Connection, name: str, value: int) -> None:
    db.execute("INSERT OR REPLACE INTO node_marks VALUES (?, ?)", (name, value))


def _size(db: sqlite3.Connection) -> int:
    pragmas = "pragma_page_count, pragma_freelist_count, pragma_page_size"
    return int(db.execute(f"SELECT (page_count - freelist_count) * page_size FROM {pragmas}").fetchall()[0][0])


def _marks(values: Sequence[object]) -> str:
    return ", ".join("?" * len(values))


def _pages[T](values: Sequence[T], count: int) -> Iterable[Sequence[T]]:
    return (values[first : first + count] for first in range(0, len(values), count))
