"""The simulated file system of a machine, which loses unsynced changes in a power cut."""

import errno
import os
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from random import Random

from gossamer.sim.base.errors import SimError
from gossamer.sim.loop.loop import SimLoop
from gossamer.sim.machine.folder import Folder, is_data, status_of
from gossamer.sim.machine.page_cache import FATES, PageCache
from gossamer.sim.machine.storage import Fate

_WRITTEN: dict[FileSystem, None] = {}  # those of all open worlds that have written a file


class FileSystem:
    """Combines ``folder``, which has the files, and ``cache``, which knows the changes that are not synced.

    It touches no file and draws no number until its machine uses it.
    """

    def __init__(self, name: str, loop: SimLoop, folder: Folder, rng: Callable[[], Random]) -> None:
        self._name = name
        self._loop = loop
        self.folder = folder
        self.cache = PageCache(self.folder, rng, lambda: loop.now)
        self.written: dict[str, None] = {}  # the absolute paths at which the machine has changed a file
        self.written_code: set[str] = set()  # the real paths of the Python files that it has changed
        self._used: set[str] = set()  # the real paths that were used since the last ``restamp``
        self._used_ns = 0  # the machine's time of that use

    def real_path(self, path: str) -> Path:
        """Where code that is not simulated can read and change what the machine knows by this absolute path."""
        with self._loop.outside():
            real = self.folder.locate(path, claim=True)
            if self.folder.owns(real):
                self.folder.fill_all(real)
        return Path(real)

    def note_write(self, *reals: str) -> None:
        """Record that these files now differ from the real ones of the same path."""
        for real in reals:
            path = self.folder.path_of(real)
            if path != real and path.endswith(".py"):
                self.written_code.add(real)
            elif path != real and is_data(path):
                self.written[path] = None
                _WRITTEN[self] = None

    def advice_on(self, path: str) -> str:
        """Tell a test how to reach a file that this machine has written."""
        name = self.folder.name_of(path)
        return (
            f"{self._name} has written {name} on its own disk, and not the real file. Open host.path({name!r}) inside "
            "`with World()`, or name the real file in World(share=[Path(…)])"
        )

    def note_use(self, now_ns: int, *reals: str) -> None:
        """Record that the host uses these files at its time ``now_ns``.

        If it changes them, the real file system stamps them and their folders with the real time, which differs in each
        run. ``restamp`` corrects that.
        """
        if now_ns != self._used_ns:
            self.restamp()
        self._used_ns = now_ns
        self._used.update(reals, (os.path.split(real.rstrip(os.sep))[0] for real in reals))

    def restamp(self) -> None:
        """Replace the real modification times of the recorded files with the host's time of their use.

        A file that the real file system has stamped has equal ``mtime`` and ``ctime``. After ``utime`` they differ,
        since that cannot set ``ctime``. So a time that the program or the simulator has set is left alone.
        """
        with self._loop.outside():
            for real in filter(self.folder.owns, self._used):
                status = status_of(real)
                if status is not None and status.st_mtime_ns == status.st_ctime_ns:
                    with suppress(OSError, NotImplementedError):
                        os.utime(real, ns=(self._used_ns, self._used_ns), follow_symlinks=False)
        self._used.clear()

    def cut_power(self, fate: Fate | None) -> list[str]:
        """Apply ``fate`` to all unsynced changes. With None, the seed decides. Returns a line for each loss."""
        if self.cache.is_clean:
            return []
        fates: Sequence[Fate] = FATES if fate is None else (fate,)
        with self._loop.outside():
            return self.cache.cut_power(fates)

    def wipe(self) -> None:
        """Discard all that the machine has written, so that it sees the real files again."""
        self.written.clear()
        self.written_code.clear()
        _WRITTEN.pop(self, None)
        with self._loop.outside():
            self.cache.clear()
            self.folder.remove()


def refuse_if_private(file: object, *, only_reads: bool = False) -> None:
    """Raise an error if the test opens, by its real path, a file that a machine of an open world has written."""
    __tracebackhide__ = True
    disks = [disk for disk in [*_WRITTEN] if disk._loop.thread == threading.get_ident()]
    if not disks or not isinstance(file, str | bytes | os.PathLike):
        return
    path = Path(os.path.realpath(os.fsdecode(file)))
    names = [str(name) for name in (path, *path.parents)]  # a machine may have renamed a folder
    for disk in disks:
        if any(name in disk.written for name in names) and not path.is_dir():
            advice = disk.advice_on(str(path))
            if only_reads and not path.exists():
                raise FileNotFoundError(errno.ENOENT, advice, os.fspath(file))
            raise SimError(f"{advice}. To check that the real file is unchanged, open it after the world has ended")
