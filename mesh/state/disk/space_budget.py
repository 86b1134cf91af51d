"""Decides which commits still fit on the volume, so that a node can always start and delete.

In SQLite a delete needs space too, for the write-ahead log. So a node stops writing before the volume is full:

    free space                  what is committed
    above the headroom          everything
    above half of the headroom  small commits, such as the change that deletes a key or drops a space
    less                        commits that delete about as much as they write, and the first small ones after a start

The headroom is the space that large writes must leave free. The reserve is a file that occupies space, and is
emptied for the duration of a commit that needs it (``volume.py``). The last kind of commit may use the reserve.

All of this runs on the disk's thread, except for ``measure``.
"""

import shutil
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from pathlib import Path

from gossamer.mesh.base.sizes import show_size
from gossamer.mesh.state.disk.volume import BLOCK_BYTES, LOW_BYTES_MAX, RESERVE, DiskSpace, Reserve, VolumeFull
from gossamer.mesh.state.disk.write_limits import COMMIT_BYTES, SMALL_BYTES, growth_max

UNMEASURED_BYTES = 8 << 20  # written between two measurements, while the volume is far from full
NEAR_BYTES = 4 * UNMEASURED_BYTES  # with less than this above the headroom, every commit is measured
START_COMMITS = 32  # small commits that may use the reserve after a start
SHRINK_PAGES = 64  # pages that one step of vacuuming frees; its log has to fit into the reserve
SHRINK_STEPS = 128  # at most this many steps follow a commit, since the next commit has to wait for them
AMPLE_UNUSED_PAGES = 4096  # 16 MiB; with ample space, vacuuming begins only at this many unused pages
AMPLE_SHRINK_PAGES = 512  # replaces ``SHRINK_PAGES`` on a volume with ample space
INCREMENTAL = 2  # a value of ``PRAGMA auto_vacuum``
REMEDY = "Free space there, enlarge the volume, or remove blobs, spaces or finished tasks: `gossamer doctor` shows how"


class SpaceBudget:
    """Tracks the free space for the database at ``path``."""

    def __init__(self, path: Callable[[], Path]) -> None:
        self._path = path
        self._reserve = Reserve(lambda: path().with_name(RESERVE))
        self._unmeasured = 0  # bytes that may still be written without a measurement
        self._start_commits = 0
        self._erases: bool | None = None  # whether this build of SQLite overwrites what is deleted
        self._unused_max: int | None = None  # bytes of free pages that the database may keep; None with ample space

    def opening(self) -> AbstractContextManager[None]:
        """Return a context in which to open the database, which needs space for its log and the log's index."""
        total, free = self._volume()
        if free < DiskSpace(total, free, 0).headroom:
            self._start_commits = START_COMMITS
        return self._reserve.released() if free < BLOCK_BYTES else nullcontext()

    def close(self) -> None:
        """Reserve the space that the closed database's log has freed, since the next start needs it."""
        self._reserve.refill()

    def measure(self, connection: sqlite3.Connection) -> DiskSpace | None:
        """Return the present figures, or ``None`` if the volume does not report its size."""
        total, free = self._volume()
        used, unused = _pages_bytes(connection)
        return DiskSpace(total, free + unused, used) if total else None

    def take_unchecked(self, size: int, *, has_deletes: bool) -> bool:
        """Count a commit that surely fits, as most do. If this returns False, it needs ``committing``."""
        left = self._unmeasured - _needed(size)
        if left < 0 or (has_deletes and self._unused_max is not None):
            return False
        self._unmeasured = left
        return True

    def after_deletes(self, writer: sqlite3.Connection) -> None:
        """On a volume with ample space, return the unused pages once they are most of the file."""
        if self._unused_max is not None:
            return
        with suppress(sqlite3.Error):  # the commit is durable, and the next one tries again
            if pragma(writer, "freelist_count") >= AMPLE_UNUSED_PAGES:
                used, _ = _pages_bytes(writer)
                _shrink(writer, used, AMPLE_SHRINK_PAGES)

    def require_space_for_rewrite(self, writer: sqlite3.Connection) -> None:
        """Raise ``VolumeFull`` unless two copies of all records fit, beside the headroom."""
        total, free = self._volume()
        used, _ = _pages_bytes(writer)
        needed = _needed(used) + DiskSpace(total, free, 0).headroom
        if total and free < needed:
            sizes = f"that needs {show_size(needed)} of free space, and {show_size(free)} are left"
            raise VolumeFull(f"cannot rewrite {self._path()}: {sizes}. {REMEDY}")

    def on_failure(self, error: Exception) -> None:
        """A commit has failed, so measure before the next one. Raises ``VolumeFull`` if that was the cause."""
        self._unmeasured = 0
        if getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL:
            raise self._full() from error

    @contextmanager
    def committing(self, writer: sqlite3.Connection, size: int, *, has_deletes: bool) -> Iterator[Callable[[], None]]:
        """Enclose a transaction that puts ``size`` bytes. Call the yielded function just before the commit.

        Raises ``VolumeFull``.
        """
        needed = _needed(size)
        self._unmeasured -= needed
        space = self._survey(writer, needed) if self._unmeasured < 0 else None
        used_max: int | None = None
        uses_reserve = False
        if space is not None:
            is_small = size <= SMALL_BYTES
            if space.free - needed >= (space.headroom // 2 if is_small else space.headroom):
                # The log cannot use the free pages of the database.
                _, free = self._volume()
                uses_reserve = free - needed < space.headroom // 2
            elif is_small and self._start_commits:
                self._start_commits -= 1
                uses_reserve = True
            elif has_deletes:
                # A compaction may add a little before it frees anything. Most of the reserve must remain.
                lendable = space.free + self._reserve.size() - space.reserve * 3 // 4
                used_max = space.state + max(0, min(growth_max(size), lendable))
                uses_reserve = True
            else:
                raise self._full()

        def check() -> None:
            if used_max is not None:
                used, _ = _pages_bytes(writer)
                if used > used_max:
                    raise self._full()

        with self._reserve.released() if uses_reserve else nullcontext():
            yield check
            if self._unused_max is not None and (has_deletes or space is not None):
                with suppress(sqlite3.Error):  # the commit is durable, and the next one tries again
                    _shrink(writer, self._unused_max)

    def _survey(self, writer: sqlite3.Connection, needed: int) -> DiskSpace | None:
        """Measure the space before a commit, decide when to do so again, and fill the reserve."""
        total, free = self._volume()
        spare = free - needed - DiskSpace(total, free, 0).headroom
        if not total or spare > NEAR_BYTES:
            self._unmeasured = UNMEASURED_BYTES
        else:
            # What is only in the log has yet to take its space in the database.
            with suppress(sqlite3.OperationalError):
                writer.execute("PRAGMA wal_checkpoint(PASSIVE)")
        space = self.measure(writer)
        if space is None:
            return None
        if self._erases is None:
            self._erases = pragma(writer, "secure_delete") == 1
        if self._erases:
            # Such a delete logs all that it frees, which may be the whole state.
            has_space = spare > space.state + NEAR_BYTES
            writer.execute(f"PRAGMA secure_delete = {'ON' if has_space else 'FAST'}")
        if spare > 0:
            self._start_commits = 0
            self._reserve.grow_to(min(space.reserve, spare))
        # Later writes use free pages again, so returning a few pays only where the space is scarce.
        if free >= LOW_BYTES_MAX:
            self._unused_max = None
        else:
            self._unused_max = 0 if space.is_low else space.headroom
        return space

    def _volume(self) -> tuple[int, int]:
        """Return the size and the free bytes of the volume, or zeros if they are unknown."""
        try:
            total, _, free = shutil.disk_usage(self._path().parent)
        except OSError:
            return 0, 0
        return total, free

    def _full(self) -> VolumeFull:
        _, free_bytes = self._volume()
        free = show_size(free_bytes)
        return VolumeFull(f"cannot write {self._path()}: the disk is full ({free} left); nothing was written. {REMEDY}")


def _needed(size: int) -> int:
    return 2 * size + COMMIT_BYTES  # in the log, and then in the database


def pragma(connection: sqlite3.Connection, name: str) -> int:
    return int(connection.execute(f"PRAGMA {name}").fetchone()[0])


def _pages_bytes(connection: sqlite3.Connection) -> tuple[int, int]:
    """Return the bytes in used pages, and in unused ones."""
    page_bytes = pragma(connection, "page_size")
    unused = pragma(connection, "freelist_count")
    return (pragma(connection, "page_count") - unused) * page_bytes, unused * page_bytes


def _shrink(writer: sqlite3.Connection, unused_max: int, step_pages: int = SHRINK_PAGES) -> None:
    """Return unused pages to the volume. A file that was created before format 4 can only use them again."""
    _, unused = _pages_bytes(writer)
    if unused <= unused_max or pragma(writer, "auto_vacuum") != INCREMENTAL:
        return
    for _ in range(SHRINK_STEPS):
        if pragma(writer, "freelist_count") < step_pages:
            return
        writer.executescript(f"PRAGMA incremental_vacuum({step_pages})")
        _, logged, moved = writer.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
        if moved < logged:  # a reader holds the log, which would grow with each step
            return
