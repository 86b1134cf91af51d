"""An archive in PostgreSQL 12 or later: ``postgresql://USER@HOST/DATABASE``."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Self

import asyncpg

from mesh.base.urls.errors import AdapterError
from mesh.base.urls.url import Url
from mesh.integrations.archive.drivers import checked_prefix
from mesh.integrations.archive.errors import RowRefused
from mesh.integrations.archive.interface import ArchiveQuery, ArchiveRow, Kind
from mesh.integrations.archive.sql import Statements, parameters

PORT = 5432
PRUNE_ROWS = 5000  # in one transaction
CREATION_LOCK = 0x676F7373616D6572  # "gossamer". Concurrent CREATE TABLE IF NOT EXISTS fail without a lock
ENCODINGS = ("UTF8", "SQL_ASCII")  # any other refuses each row with a character that it lacks
SSL_MODES = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")

# Classes of SQLSTATE: invalid data, a violated constraint, a limit such as the size of an index entry, and a trigger.
FAULTS_OF_ROWS = ("22", "23", "54", "P0")


class PostgresArchive:
    """See ``Archive``."""

    def __init__(self, url: Url) -> None:
        self._url, self._addresses = url, url.addresses(PORT)
        self._sql = Statements(
            prefix=checked_prefix(url, "sslmode", "statement_cache_size"),
            mark="$",
            text='TEXT COLLATE "C"',
            json="JSONB",
            blob="BYTEA",
            time="TIMESTAMPTZ GENERATED ALWAYS AS (to_timestamp(at_ms / 1000.0)) STORED",
            create_view="CREATE OR REPLACE VIEW",
        )
        self._cache_size = url.integer("statement_cache_size", 100, most=10_000)
        self._ssl_mode = url.options.get("sslmode")
        if self._ssl_mode not in (None, *SSL_MODES):
            raise url.invalid("has an invalid sslmode=", f"Give one of {', '.join(SSL_MODES)}")
        self._turn = asyncio.Lock()  # a connection runs one statement at a time

    async def __aenter__(self) -> Self:
        url, (hosts, ports) = self._url, zip(*self._addresses, strict=True)
        self._db = await asyncpg.connect(
            host=list(hosts),
            port=list(ports),
            user=url.user or None,
            password=url.password(),
            database=url.path or None,
            ssl=url.tls() or self._ssl_mode,
            statement_cache_size=self._cache_size,
            target_session_attrs="read-write" if len(hosts) > 1 else "any",
            server_settings={"application_name": "gossamer"},
        )
        if (encoding := self._db.get_settings().server_encoding) not in ENCODINGS:
            self._db.terminate()
            raise AdapterError(
                f"the database has the encoding {encoding}, which cannot store all text",
                "Use one made with CREATE DATABASE NAME ENCODING 'UTF8' TEMPLATE template0",
            )
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            await self._db.close()
        finally:
            self._db.terminate()

    async def put(self, rows: Sequence[ArchiveRow]) -> None:
        kind = rows[0].kind
        values = sorted(map(parameters, rows))  # nodes that lock the same rows in the same order cannot deadlock
        async with self._turn:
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

    async def find(self, query: ArchiveQuery) -> list[ArchiveRow]:
        statement, values = self._sql.select(query)
        async with self._turn:
            with suppress(asyncpg.UndefinedTableError):
                return [ArchiveRow.unpack(packed) for (packed,) in await self._db.fetch(statement, *values)]
        return []

    async def now_ms(self) -> int:
        async with self._turn:
            return int(1000 * await self._db.fetchval("SELECT extract(epoch FROM now())"))

    async def prune(self, kind: Kind, before_ms: int) -> None:
        with suppress(asyncpg.UndefinedTableError):
            while True:
                async with self._turn:
                    if await self._db.execute(self._sql.delete(kind, PRUNE_ROWS), before_ms) != f"DELETE {PRUNE_ROWS}":
                        return
