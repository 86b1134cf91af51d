"""Reads the members and the mesh id from a data directory without changing it, whether or not its node runs."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from gossamer.mesh.core.enrolment import is_enrolled
from gossamer.mesh.core.known_addresses import KNOWN, KnownAddresses
from gossamer.mesh.core.stopped_node import connect_read_only
from gossamer.mesh.protocol.generations import read_stream
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk.sqlite import FILE
from gossamer.mesh.state.disk.sqlite_rows import IntactRows
from gossamer.mesh.state.replica.logs.secret_change import KEY, META, MeshRecord
from gossamer.mesh.trust.statements import is_own_space
from gossamer.transport.base import Records
from gossamer.transport.identity import KEY_BYTES


def has_data(directory: Path) -> bool:
    """Whether the directory has values, messages, tasks or blobs that a mesh would receive. True if unreadable."""
    if not (directory / FILE).exists():
        return False
    with suppress(sqlite3.Error), _rows_of(directory) as rows:
        titles = [title for title, _ in map(read_stream, records.streams(rows))]
        return not all(map(is_own_space, titles)) or any(rows.scan(records.STORE, b""))
    return True


def known_keys(directory: Path) -> set[bytes]:
    """The keys of the present and former members that the directory lists."""
    with suppress(sqlite3.Error), _rows_of(directory) as rows:
        return member_keys(rows)
    return set()


def member_keys(rows: Records) -> set[bytes]:
    """Like ``known_keys``, for a database that is open."""
    tables = (KNOWN, records.COUNTED, records.FORMER, records.ABSENT)
    return {key for table in tables for key, _ in rows.scan(table, b"") if len(key) == KEY_BYTES}


def known_disks(directory: Path) -> tuple[bytes, ...]:
    """Those of ``known_keys`` that have a disk."""
    with suppress(sqlite3.Error), _rows_of(directory) as rows:
        return disk_keys(rows)
    return ()


def disk_keys(rows: Records) -> tuple[bytes, ...]:
    """Like ``known_disks``, for a database that is open."""
    counted = {key for key, value in rows.scan(records.COUNTED, b"") if value[0] & records.DURABLE}
    return tuple(sorted(counted.union(key for key, _ in rows.scan(records.FORMER, b""))))


def known_addresses(directory: Path) -> list[str]:
    """The addresses at which the node looks for the mesh after a restart."""
    with suppress(sqlite3.Error), _rows_of(directory) as rows:
        known = KnownAddresses().load(rows, has_new_seeds=False)
        return [address for _, addresses in known for address in addresses]
    return []


def mesh_id(directory: Path) -> bytes | None:
    """The id of the mesh at its last start, which follows from the name and the secret."""
    with suppress(sqlite3.Error), _rows_of(directory) as rows:
        if stored := rows.get(META, KEY):
            return MeshRecord.unpack(stored).ids[-1]
    return None


def is_invited(directory: Path) -> bool:
    """Whether the directory's mesh admits by invitation."""
    with suppress(sqlite3.Error), _rows_of(directory) as rows:
        return is_enrolled(rows)
    return False


@contextmanager
def _rows_of(directory: Path) -> Iterator[Records]:
    with closing(connect_read_only(directory / FILE)) as database:
        yield IntactRows(database)
