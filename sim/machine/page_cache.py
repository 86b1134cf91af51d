"""Tracks what a host has written to its files but not synced, so that a power cut can lose it.

The files always have their newest content, as a program sees it. This module remembers what is on the disk instead:
the synced content of each file, and how to undo each change of a name. The rules are those that a program may rely on
with the usual file systems of Linux (Pillai et al. 2014, "All File Systems Are Not Created Equal"):

- ``fsync`` of a file stores its content, and its name if the file is new.
- A rename or removal is stored by ``fsync`` of its folder. Until then, such changes are lost from the newest backwards.
- New and removed folders are stored at once.
- A change is also stored once it is ``WRITE_BACK_NS`` old, with all later writes to the same file.

SQLite writes and syncs in C, so ``sim/process/sqlite.py`` reports which of its files a commit leaves unsynced.
"""

import os
import stat
from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random

from gossamer.sim.machine.folder import Folder, is_below, status_of
from gossamer.sim.machine.storage import Fate
from gossamer.sim.machine.write_ahead_log import LogState, cut_log, read_state
from gossamer.transport.base import SECOND

WRITE_BACK_NS = 60 * SECOND  # Linux begins after 30 s (``vm.dirty_expire_centisecs``)
CHANGES_MAX = 256  # unsynced creations, renames and removals that can be undone; older ones count as stored
FATES = (*[Fate.LOST] * 2, *[Fate.TORN] * 3, Fate.KEPT)  # ``KEPT`` is rare, since a kill already tests it
EMPTY_CHANCE = 0.3  # the chance that a torn file has none of its new bytes, which is the usual result on ext4


@dataclass(eq=False, slots=True)
class _Inode:
    """A file or folder. Inode numbers are used again, so changes refer to these objects."""

    real: str  # where it was last seen
    synced: bytes | None = None  # its content on the disk; None for a folder, or a file that a power cut leaves alone
    untruncated: int = 0  # its smallest size since the sync
    dirty_since: int | None = None  # the time of its first change since the sync, in ns
    is_database: bool = False  # whether its unsynced changes are commits of SQLite


@dataclass(eq=False, slots=True)
class _NameChange:
    """A creation, rename or removal that a power cut may still undo."""

    text: str
    paths: Sequence[str]
    stored_by: Sequence[_Inode]  # a sync of any of these makes the change durable
    undo: Callable[[Sequence[Fate]], object]
    at: int  # ns


@dataclass(slots=True)
class _Log:
    """The write-ahead log of a database."""

    state: LogState  # when it was last seen
    dirty_since: int  # ns


class PageCache:
    """The unsynced changes of one host.

    All paths are real ones, as ``Folder.locate`` returns them. Call its methods inside ``SimLoop.outside``.
    """

    def __init__(self, folder: Folder, rng: Callable[[], Random], now: Callable[[], int]) -> None:
        self._now = now
        self._folder = folder
        self._rng = rng
        self.is_used = False  # whether the host has ever opened a file or a database for writing
        self._inodes: dict[int, _Inode] = {}  # by inode number
        self._changes: list[_NameChange] = []  # oldest first
        self._databases: set[str] = set()  # SQLite's files, which a power cut leaves alone
        self._logs: dict[str, _Log] = {}  # those with commits that may not be synced, by their database

    @property
    def is_clean(self) -> bool:
        """Whether a power cut has nothing to lose."""
        return not (self._inodes or self._changes or self._logs)

    # -- what programs do --------------------------------------------------------------------------------------------

    def before_write(self, real: str) -> None:
        """Remember the synced content of a file that is about to be opened for writing."""
        self.is_used = True
        status = status_of(real)
        if status is not None and stat.S_ISREG(status.st_mode):
            if self._inode(real).synced is None:
                self._remember(self._inode(real))
            self.before_change(status.st_ino)

    def before_change(self, number: int) -> None:
        """Note that the file with this inode number is about to change. Write-back is applied here, without a timer."""
        if (inode := self._inodes.get(number)) is None:
            return
        if self._is_written_back(inode.dirty_since) and self._find(number, inode):
            self._remember(inode)
        if inode.dirty_since is None:
            inode.dirty_since = self._now()

    def _is_written_back(self, changed_at: int | None) -> bool:
        return changed_at is not None and self._now() - changed_at >= WRITE_BACK_NS

    def created(self, real: str) -> None:
        """Record the creation of a file, or of a hard link."""
        if os.lstat(real).st_nlink == 1:
            self._inodes.pop(os.lstat(real).st_ino, None)
            self._remember(self._inode(real))
        stored_by = [self._inode(real), self._parent(real)]
        self._add(f"the creation of {self._name(real)}", [real], stored_by, lambda _: self._unlink(real))

    def truncated(self, number: int, size: int) -> None:
        """Record that the file with this inode number was truncated to ``size``."""
        if (inode := self._inodes.get(number)) is not None:
            inode.untruncated = min(inode.untruncated, size)

    def remove(self, real: str, call: Callable[[], object]) -> None:
        """Remove a file by ``call``."""
        restore = self._replacing(real, call)
        self._add(f"the removal of {self._name(real)}", [real], [self._parent(real)], restore)

    def rename(self, source: str, target: str, call: Callable[[], object]) -> None:
        """Rename a file or folder by ``call``."""
        restore = self._replacing(target, call)
        if os.path.lexists(source):
            return  # both were names of one file, so nothing has changed

        def undo(fates: Sequence[Fate]) -> None:
            Path(target).rename(source)
            restore(fates)

        text = f"the renaming of {self._name(source)} to {self._name(target)}"
        self._add(text, [source, target], [self._parent(source), self._parent(target)], undo)

    def move_across(self, real: str, call: Callable[[], object]) -> None:
        """Move a file between ``real`` and a place outside of the disk, by ``call``. That is stored at once."""
        self._folder.fill_all(real)
        self._replacing(real, call)
        self.store_name(real)

    def _replacing(self, real: str, call: Callable[[], object]) -> Callable[[Sequence[Fate]], object]:
        """Make a call that removes or replaces the file ``real``. Returns a function that restores the file."""
        self._folder.fill(real)
        self._folder.detach(real)
        status = status_of(real)
        restore: Callable[[Sequence[Fate]], object] = lambda _: None  # noqa: E731
        if status is not None and stat.S_ISLNK(status.st_mode):
            restore = partial(_restore_link, real, os.readlink(real))
        elif status is not None and stat.S_ISREG(status.st_mode):
            restore = partial(self._restore, real, status, self._inode(real), Path(real).read_bytes())
        call()
        if status is not None and (status.st_nlink == 1 or stat.S_ISDIR(status.st_mode)):
            self._inodes.pop(status.st_ino, None)
        return restore

    def sync(self, number: int) -> None:
        """``fsync`` of the file or folder with this inode number."""
        if (inode := self._inodes.get(number)) is None:
            return
        if inode.synced is not None and self._find(number, inode):
            self._remember(inode)
        self._store(lambda change: inode in change.stored_by)

    def sync_all(self) -> None:
        self._inodes = {number: inode for number, inode in self._inodes.items() if self._find(number, inode)}
        for number in self._inodes:
            self.sync(number)
        self._changes.clear()
        self._logs.clear()

    def store_name(self, *paths: str) -> None:
        """These names change in a way that is stored at once. So their earlier changes cannot be undone any more."""
        self._store(lambda change: _overlap(change.paths, paths))

    # -- what SQLite does --------------------------------------------------------------------------------------------

    def open_database(self, real: str) -> None:
        """From now on, a power cut takes only commits that SQLite has not synced from this file."""
        self.is_used = True
        self.store_name(real, f"{real}-journal", f"{real}-wal", f"{real}-shm")
        if status_of(real) is None or not self._inode(real).is_database:
            self.sync_database(real)

    def before_unsynced_commit(self, real: str, *, may_skip_all_syncs: bool) -> None:
        """Remember what is on the disk, before a statement whose commit may leave the log or all files unsynced."""
        log = self._logs.get(real)
        if log is None or self._is_written_back(log.dirty_since):
            state = read_state(real)
            self._logs[real] = _Log(state._replace(synced=state.frames), self._now())
        if may_skip_all_syncs and status_of(real) is not None:
            self._databases.discard(real)
            self._inode(real).is_database = True
            self.before_write(real)

    def sync_database(self, real: str) -> None:
        """Record that SQLite has synced the main file of a database."""
        self._databases.add(real)
        if status_of(real) is not None:
            inode = self._inode(real)
            inode.synced = None
            inode.is_database = False

    def sync_log(self, real: str) -> None:
        """Record that SQLite has synced the log of a database."""
        self._logs.pop(real, None)

    def has_unsynced_log(self, real: str) -> bool:
        """Whether the log of a database has commits to lose. Call this before its process loses its connections."""
        if (log := self._logs.get(real)) is None:
            return False
        log.state = read_state(real).after(log.state)
        return log.state.synced < log.state.frames and not self._is_written_back(log.dirty_since)

    # -- the power cut -----------------------------------------------------------------------------------------------

    def cut_power(self, fates: Sequence[Fate]) -> list[str]:
        """Revert the files to what has reached the disk. Returns a line for each loss.

        One of ``fates`` is drawn for the content of each file, and one for all changes of names together.
        """
        self._store(lambda change: self._is_written_back(change.at))
        losses = []
        paths = {os.lstat(real).st_ino: real for real in self._folder.files()}
        for number, inode in self._inodes.items():
            if inode.synced is not None and number in paths:
                loss = self._damage(paths[number], inode, fates)
                if loss:
                    losses.append(loss)
        for real, log in self._logs.items():
            if self.has_unsynced_log(real) and status_of(f"{real}-wal") is not None:
                frames = self._draw_kept(log.state.synced, log.state.frames, fates)
                if frames < log.state.frames:
                    cut_log(real, log.state, frames)
                    losses.append(f"{self._name(real)} has lost its last commits, because its log was not synced")
        kept = self._draw_kept(0, len(self._changes), fates)
        for change in reversed(self._changes[kept:]):
            change.undo(fates)
            losses.append(f"{change.text} is undone, because its folder was not synced")
        self.clear()
        return losses

    def _draw_kept(self, least: int, most: int, fates: Sequence[Fate]) -> int:
        """Draw how many of a sequence of changes have reached the disk."""
        kept_by_fate = {Fate.LOST: least, Fate.TORN: self._rng().randint(least, most), Fate.KEPT: most}
        return kept_by_fate[self._rng().choice(fates)]

    def clear(self) -> None:
        self._logs.clear()
        self._inodes.clear()
        self._changes.clear()
        self._databases.clear()

    def _damage(self, real: str, inode: _Inode, fates: Sequence[Fate]) -> str:
        written = Path(real).read_bytes()
        left = self._surviving(inode, written, fates)
        if left == written:
            return ""
        _overwrite(real, left, os.lstat(real))
        what = "its old content" if left == inode.synced else f"{len(left)} bytes, a part of its new content"
        return f"{self._name(real)} has {what}, because it was not synced"

    def _surviving(self, inode: _Inode, written: bytes, fates: Sequence[Fate]) -> bytes:
        """Draw the content that a file has after the power cut. A torn file has a prefix of its new bytes."""
        if inode.synced is None or inode.synced == written or self._is_written_back(inode.dirty_since):
            return written
        fate = self._rng().choice(fates)
        if fate is not Fate.TORN:
            return inode.synced if fate is Fate.LOST else written
        # A truncation has reached the disk. The new bytes have overwritten what it left, up to a random position.
        old = inode.synced[: inode.untruncated]
        same = bisect_left(range(len(old)), True, key=lambda last: not written.startswith(old[: last + 1]))
        share = 0.0 if self._rng().random() < EMPTY_CHANCE else self._rng().random()
        end = same + int(share * (len(written) - same))
        return written[:end] + old[end:]

    def _restore(self, real: str, status: os.stat_result, inode: _Inode, written: bytes, fates: Sequence[Fate]) -> None:
        _overwrite(real, self._surviving(inode, written, fates), status)

    def _unlink(self, real: str) -> None:
        Path(real).unlink(missing_ok=True)

    # -- bookkeeping -------------------------------------------------------------------------------------------------

    def _inode(self, real: str) -> _Inode:
        inode = self._inodes.setdefault(os.lstat(real).st_ino, _Inode(real))
        inode.real = real
        return inode

    def _parent(self, real: str) -> _Inode:
        return self._inode(os.path.dirname(real.rstrip(os.sep)))

    def _name(self, real: str) -> str:
        return self._folder.name_of(real)

    def _find(self, number: int, inode: _Inode) -> bool:
        """Update the path of ``inode``, which may have been renamed while open. Returns false if it was removed."""
        status = status_of(inode.real)
        if status is not None and status.st_ino == number:
            return True
        for real in self._folder.files():
            if os.lstat(real).st_ino == number:
                inode.real = real
                return True
        return False

    def _remember(self, inode: _Inode) -> None:
        """Record the file's current content as synced."""
        if inode.real not in self._databases:
            inode.synced = Path(inode.real).read_bytes()
            inode.untruncated = len(inode.synced)
            inode.dirty_since = None

    def _add(
        self, text: str, paths: Sequence[str], stored_by: Sequence[_Inode], undo: Callable[[Sequence[Fate]], object]
    ) -> None:
        self._changes.append(_NameChange(text, [path.rstrip(os.sep) for path in paths], stored_by, undo, self._now()))
        del self._changes[:-CHANGES_MAX]

    def _store(self, is_stored: Callable[[_NameChange], bool]) -> None:
        """Forget how to undo these changes, and the earlier ones of the same names, on which they build."""
        paths: set[str] = set()
        for change in self._changes[::-1]:
            if is_stored(change) or _overlap(change.paths, paths):
                paths.update(change.paths)
                self._changes.remove(change)


def _overlap(paths: Iterable[str], others: Iterable[str]) -> bool:
    return any(is_below(path, other) or is_below(other, path) for path in paths for other in others)


def _overwrite(real: str, content: bytes, status: os.stat_result) -> None:
    """Give a file this content, and the mode and times of ``status``."""
    file = Path(real)
    if file.exists():
        file.chmod(stat.S_IWUSR)
    file.write_bytes(content)
    file.chmod(status.st_mode)
    os.utime(real, ns=(status.st_atime_ns, status.st_mtime_ns))


def _restore_link(real: str, target: str, _: Sequence[Fate]) -> None:
    Path(real).symlink_to(target)
