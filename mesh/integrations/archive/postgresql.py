"""An archive in PostgreSQL 12 or later: ``postgresql://USER@HOST/DATABASE``."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Self

import asyncpg

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.extensions.connections.supervisor import CHECK_SERVER, OPEN_S
from gossamer.mesh.integrations.archive.drivers import checked_prefix
from gossamer.mesh.integrations.archive.errors import RowRefused
from gossamer.mesh.integrations.archive.interface import ArchiveQuery, ArchiveRow, Kind
from gossamer.mesh.integrations.archive.postgresql_url import OPTIONS, PostgresUrl
from gossamer.mesh.integrations.archive.sql import Statements, parameters

PRUNE_ROWS = 5000  # rows deleted in one transaction
CREATION_LOCK = 0x676F7373616D6572  # "gossamer". Concurrent CREATE TABLE IF NOT EXISTS fail without a lock
ENCODINGS = ("UTF8", "SQL_ASCII")  # any other refuses each row with a character that it lacks

# Classes of SQLSTATE: invalid data, a violated constraint, a limit such as the size of an index entry, and a trigger.
FAULTS_OF_ROWS = ("22", "23", "54", "P0")
# By SQLSTATE, or by its class.
REMEDIES = {
    "28": "Check the user and the password, and that pg_hba.conf admits this machine",
    "25006": "Give the primary server, or all servers, in the URL",
    "26000": "Behind a pooler, add pgbouncer=true to the URL",
    "42P05": "Behind a pooler, add pgbouncer=true to the URL",
    "3D": "Create that database, or correct the path of the URL",
    "3F": "Create the schema, and GRANT USAGE, CREATE ON SCHEMA to the user",
    "42501": "GRANT the user CREATE ON SCHEMA, and SELECT, INSERT, UPDATE, DELETE on the archive's tables",
    "42703": "Another program has a table of that name: add prefix=NAME to the URL",
    "53": "Give the server more disk, memory or connections",
    "08": CHECK_SERVER,
    "57": CHECK_SERVER,
}


class PostgresArchive:
    """The ``Archive`` driver for PostgreSQL."""

    def __init__(self, url: Url) -> None:
        self._sql = Statements(
            prefix=checked_prefix(url, *OPTIONS),
            mark="$",
            text='TEXT COLLATE "C"',
            json="JSONB",
            blob="BYTEA",
            time="TIMESTAMPTZ GENERATED ALWAYS AS (to_timestamp(at_ms / 1000.0)) STORED",
            create_view="CREATE OR REPLACE VIEW",
        )
        self._server = PostgresUrl(url)
        self._lock = asyncio.Lock()  # a connection runs one statement at a time

    async def __aenter__(self) -> Self:
        async with self._use():
            self._db = await self._connect()
        if (encoding := self._db.get_settings().server_encoding) not in ENCODINGS:
            self._db.terminate()
            raise AdapterError(
                f"the database has the encoding {encoding}, which cannot store all text",
                "Use one made with CREATE DATABASE NAME ENCODING 'UTF8' TEMPLATE template0",
            )
        return self

    async def _connect(self) -> Any:
        """Connect, with a share of the timeout for each host. asyncpg would spend it all on a dead first host."""
        arguments = self._server.arguments()
        timeout_s = self._server.connect_timeout_s or 2 * OPEN_S  # by default the supervisor's limit comes first
        *others, (last_host, last_port) = self._server.addresses
        share_s = min(timeout_s, OPEN_S / len(self._server.addresses))
        for host, port in others:
            with suppress(OSError, asyncpg.CannotConnectNowError, asyncpg.TargetServerAttributeNotMatched):
                return await asyncpg.connect(host=host, port=port, timeout=share_s, **arguments)
        return await asyncpg.connect(host=last_host, port=last_port, timeout=timeout_s, **arguments)

    @asynccontextmanager
    async def _use(self) -> AsyncIterator[None]:
        """Wait for the connection, and give each refusal of the server its remedy."""
        try:
            async with self._lock:
                yield
        except asyncpg.PostgresError as failed:
            state = failed.sqlstate or ""
            remedy = REMEDIES.get(state) or REMEDIES.get(state[:2], "See the server's log")
            raise AdapterError(f"{type(failed).__name__}: {failed}", remedy) from None

    async def __aexit__(self, *_: object) -> None:
        try:
            await self._db.close()
        finally:
            self._db.terminate()

    async def put(self, rows: Sequence[ArchiveRow]) -> None:
        kind = rows[0].kind
        values = sorted(map(parameters, rows))  # nodes that lock the same rows in the same order cannot deadlock
        async with self._use():
            try:
                try:
                    await self._db.executemany(self._sql.upsert(kind), values)
                except asyncpg.UndefinedTableError:
                    await self._create(kind)
                    await self._db.executemany(self._sql.upsert(kind), values)
            except asyncpg.PostgresError as failed:
                if (failed.sqlstate or "").startswith(FAULTS_OF_ROWS):
                    raise RowRefused(failed.message or str(failed)) from None  # its detail would quote the row
                raise

    async def _create(self, kind: Kind) -> None:
        async with self._db.transaction():
            await self._db.execute(f"SELECT pg_advisory_xact_lock({CREATION_LOCK})")
            for statement in self._sql.create(kind):
                await self._db.execute(statement)
            table = self._sql.table(kind)
            await self._db.execute(f"CREATE INDEX IF NOT EXISTS {table}_by_at ON {table} (at)")  # for users' queries

    async def find(self, query: ArchiveQuery) -> list[ArchiveRow]:
        statement, values = self._sql.select(query)
        async with self._use():
            with suppress(asyncpg.UndefinedTableError):
                return [ArchiveRow.unpack(packed) for (packed,) in await self._db.fetch(statement, *values)]
        return []

    async def now_ms(self) -> int:
        async with self._use():
            return int(1000 * await self._db.fetchval("SELECT extract(epoch FROM now())"))

    async def prune(self, kind: Kind, before_ms: int) -> None:
        status = full = f"DELETE {PRUNE_ROWS}"
        while status == full:
            async with self._use():
                try:
                    status = await self._db.execute(self._sql.delete(kind, PRUNE_ROWS), before_ms)
                except asyncpg.UndefinedTableError:
                    return
