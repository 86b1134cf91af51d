"""Reads an archive by its URL, without a node."""

import sqlite3
from contextlib import aclosing, closing

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.extensions.connections.supervisor import Supervisor
from gossamer.mesh.integrations.archive import local
from gossamer.mesh.integrations.archive.drivers import DRIVERS
from gossamer.mesh.integrations.archive.history import ArchiveList, read_pages
from gossamer.mesh.integrations.archive.interface import ArchiveQuery, ArchiveRow
from gossamer.mesh.integrations.archive.sqlite import path_of
from gossamer.mesh.integrations.archive.sqlite_file import connect, has_table


async def read_archive(url: Url, query: ArchiveQuery) -> ArchiveList:
    """Query an archive. It may be a node's local SQLite file, whose reads block. Raises ``AdapterError``."""
    if url.scheme == "sqlite" and (found := await _read_own_file(url, query)) is not None:
        return found
    async with aclosing(Supervisor("archive", url, DRIVERS.create)) as supervisor:

        async def find(page: ArchiveQuery) -> list[ArchiveRow]:
            async with supervisor.use() as driver:
                return await driver.find(page)

        return await read_pages(query, find)


async def _read_own_file(url: Url, query: ArchiveQuery) -> ArchiveList | None:
    async def find(page: ArchiveQuery) -> list[ArchiveRow]:
        return local.find(db, page)

    path = path_of(url)
    try:
        if not path.is_file():
            raise AdapterError(
                f"{path} is not a file", "Check the path; an absolute one has four slashes after sqlite:"
            )
        with closing(connect(path)) as db:
            return await read_pages(query, find) if query.kind != "key" and has_table(db, local.TABLE) else None
    except (OSError, sqlite3.Error) as failed:
        raise AdapterError(
            f"{path} cannot be read: {failed}", "Check that it is an archive that you may read"
        ) from None
