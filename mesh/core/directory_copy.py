"""Takes a point-in-time copy of a data directory for a backup, whether or not its node runs. All functions block."""

import os
import sqlite3
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.stopped_node import connect_read_only, stored_lineage, stored_name, verify_space
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk import data_format, lost_data
from gossamer.mesh.state.disk.broken_files import is_broken, is_whole
from gossamer.mesh.state.disk.packed_models import pack_models
from gossamer.mesh.state.disk.space_budget import pragma
from gossamer.mesh.state.disk.sqlite import FILE as STATE
from gossamer.mesh.state.disk.sqlite import SUSPECT, while_stopped
from gossamer.mesh.state.disk.sqlite_rows import CHECK_BYTES, IntactRows, all_rows, is_intact
from gossamer.mesh.state.disk.temporary_copies import folder_for_copy, remove_stale_copies
from gossamer.mesh.state.replica.repair.losses import place_of_holes
from gossamer.transport.base import StorageFault, StorageInUse
from gossamer.transport.errors import KeyFileUnsafe
from gossamer.transport.keyfile import KEY_FILE, read_identity
from gossamer.transport.system.private_files import create_private

ARCHIVE = "archive.db"
DATABASES = (STATE, ARCHIVE)
REQUIRED_FILES = (KEY_FILE, STATE)
# The files in a backup. A node creates all others again when it starts.
FILES = (*DATABASES, KEY_FILE, data_format.FILE)
STEP_BYTES = 4 << 20  # copied between two reports of progress
SNAPSHOT_TRIES = 100  # attempts to begin reading both databases at the same moment

log = escaping_logger("gossamer.backup")


def is_data_directory(path: Path) -> bool:
    """Whether a node has used this directory."""
    return os.path.isfile(path / STATE)  # noqa: PTH113 - also False for another user's folder, such as lost+found


def is_in_use(directory: Path) -> bool:
    """Whether a node runs on ``directory``. Raises ``OSError``."""
    try:
        with while_stopped(directory):
            return False
    except StorageInUse:
        return True


class DirectoryCopy:
    """``begin`` fixes the moment, ``take`` makes a temporary copy, ``blocks`` reads it, and ``close`` removes it.

    The node's files are not changed, unless they are damaged. Raises ``StorageFault`` and ``OSError``.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._source = ExitStack()
        self._copy = ExitStack()
        self._snapshots: dict[str, sqlite3.Connection] = {}
        self._plain_files = [KEY_FILE, data_format.FILE]
        self.size = 0  # the bytes that ``take`` copies
        self.damaged_records = 0  # the places that lack data, as ``take`` has found

    def begin(self) -> None:
        data_format.read_format(self._directory)
        remove_stale_copies(self._directory)
        try:
            self._source.enter_context(while_stopped(self._directory))
        except StorageInUse:
            with self._explained():
                self._open_snapshots()
        else:
            # Opening a database would create files, which fails on a full or read-only volume.
            self._plain_files += [name + suffix for name in DATABASES for suffix in ("", "-wal")]
        self._plain_files = [name for name in self._plain_files if (self._directory / name).exists()]
        if KEY_FILE not in self._plain_files:
            raise StorageFault(f"{self._directory} has no {KEY_FILE}. Put it back, or start the node to get a new one")
        self.size += sum((self._directory / name).stat().st_size for name in self._plain_files)

    def _open_snapshots(self) -> None:
        """Begin a read transaction on each database. It sees one moment, and does not delay the node's writes."""
        for name in DATABASES:
            path = (self._directory / name).absolute()
            if path.exists():
                self._snapshots[name] = self._source.enter_context(closing(connect_read_only(path)))
        archive = self._snapshots.get(ARCHIVE)
        # If the archive has not changed meanwhile, both snapshots show one moment. If it never pauses, its snapshot
        # is the later one, so a task that moves from the state to the archive is in at least one of them.
        for _ in range(SNAPSHOT_TRIES):
            for connection in self._snapshots.values():
                connection.rollback()
            before = archive and pragma(archive, "data_version")
            self.size = sum(map(_begin_reading, self._snapshots.values()))
            if archive is None or pragma(archive, "data_version") == before:
                return

    def take(self, scratch: Path, advance: Callable[[int], object]) -> dict[str, int]:
        """Copy into a private folder in ``scratch``, and return the size of each file. ``advance`` receives the bytes
        of each step, and may raise."""
        self._folder = self._copy.enter_context(folder_for_copy(self._directory, scratch))
        with self._explained():
            with self._source:
                for name, snapshot in self._snapshots.items():
                    _copy_snapshot(snapshot, self._folder / name, advance)
                for name in self._plain_files:
                    _copy_file(self._directory / name, self._folder / name, advance)
            for name in DATABASES:
                if (self._folder / name).exists():
                    self._settle(name)
        paths = (self._folder / name for name in FILES)
        sizes = {path.name: path.stat().st_size for path in paths if path.exists()}
        self._files = {name: size for name, size in sizes.items() if size}
        if STATE not in self._files:
            raise self._damaged(STATE)
        self.node_id()  # raises if the key is damaged
        return self._files

    def _settle(self, name: str) -> None:
        """Check a copied database, and merge the log that a crash has left."""
        with closing(sqlite3.connect(self._folder / name)) as connection:
            if not is_whole(connection):
                raise self._damaged(name)
            if name == STATE:
                self._check_records(connection)
                pack_models(self._directory, connection)
            # Unused pages may still hold deleted data. A file that was created before format 4 cannot drop them.
            connection.executescript("PRAGMA incremental_vacuum")
            connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")

    def _check_records(self, connection: sqlite3.Connection) -> None:
        """Count what is lost. Raise only if no record is intact, so that the others can still be backed up."""
        has_intact = False
        damaged = []
        losses = []
        for table, key, stored in all_rows(connection):
            if not is_intact(table, key, stored):
                damaged.append((table, key))
                continue
            has_intact = True
            if table == lost_data.LOSSES:
                losses.append(lost_data.decode(key, stored[CHECK_BYTES:]))
        if not has_intact:
            raise self._damaged(STATE)
        self.damaged_records = lost_data.count_lost(dict(losses), damaged)
        if not self.damaged_records:  # a block that has vanished leaves no damaged record
            self.damaged_records = _count_holes(IntactRows(connection), dict(losses))
        if self.damaged_records:
            log.warning(
                "%s has %d damaged records, so its backup is incomplete. Run `gossamer check`",
                self._directory,
                self.damaged_records,
            )

    def node_name(self) -> str:
        return stored_name(self._folder)

    def lineage(self) -> str:
        return stored_lineage(self._folder)

    def node_id(self) -> str:
        try:
            return str(read_identity(self._folder, checks_access=False).id)  # the copy is only temporary
        except KeyFileUnsafe as error:
            raise StorageFault(f"{self._directory / KEY_FILE} is damaged. Take it from an earlier backup") from error

    def blocks(self, size: int) -> Iterator[bytes]:
        """The content of the files, in the order of ``take``."""

        def read() -> Generator[bytes]:
            for name in self._files:
                with (self._folder / name).open("rb") as file:
                    yield from iter(partial(file.read, size), b"")

        return self._copy.enter_context(closing(read()))

    def close(self) -> None:
        with self._copy:
            self._source.close()

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.Error as failed:
            if is_broken(failed):
                raise self._damaged("a database") from failed
            raise OSError(f"{failed}, while copying {self._directory}") from failed

    def _damaged(self, what: str) -> StorageFault:
        """Return the error for a damaged file, and mark the directory so that the next start checks all pages."""
        with suppress(OSError):
            (self._directory / SUSPECT).touch()  # a start does not check a large file by itself
        return StorageFault(f"{what} in {self._directory} is damaged. Run `gossamer check` on its node, and try again")


def _count_holes(disk: IntactRows, losses: lost_data.Losses) -> int:
    """Count the spaces that lack blocks, unless that was accepted."""
    holes = {stream: verify_space(disk, stream, ()).holes for stream in records.streams(disk, (records.BASE,))}
    places = [place_of_holes(records.stream_key(stream), found) for stream, found in holes.items() if found]
    return sum(losses.get(place, lost_data.Loss()).is_open for place in places)


def _begin_reading(connection: sqlite3.Connection) -> int:
    """Begin a read transaction, and return the size of its snapshot in bytes."""
    connection.execute("BEGIN")
    return pragma(connection, "page_count") * pragma(connection, "page_size")


def _copy_snapshot(snapshot: sqlite3.Connection, target: Path, advance: Callable[[int], object]) -> None:
    page_bytes = pragma(snapshot, "page_size")
    left = pragma(snapshot, "page_count")

    def on_step(status: int, remaining: int, total: int) -> None:
        nonlocal left
        advance((left - remaining) * page_bytes)
        left = remaining

    create_private(target).close()
    with closing(sqlite3.connect(target)) as copy:
        copy.execute("PRAGMA synchronous = OFF")
        snapshot.backup(copy, pages=STEP_BYTES // page_bytes, progress=on_step)


def _copy_file(source: Path, target: Path, advance: Callable[[int], object]) -> None:
    with source.open("rb") as original, create_private(target) as copy:
        while block := original.read(STEP_BYTES):
            copy.write(block)
            advance(len(block))
