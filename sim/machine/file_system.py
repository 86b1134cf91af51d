"""The simulated file system of a host, which loses unsynced changes in a power cut."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from random import Random

from gossamer.sim.loop.loop import SimLoop
from gossamer.sim.machine.folder import Folder, status_of
from gossamer.sim.machine.page_cache import FATES, PageCache
from gossamer.sim.machine.storage import Fate


class FileSystem:
    """Combines ``folder``, which has the files, and ``cache``, which knows the changes that are not synced."""

    def __init__(self, loop: SimLoop, folder: Folder, rng: Random) -> None:
        self._loop = loop
        self.folder = folder
        self.cache = PageCache(self.folder, rng, lambda: loop.now)
        self._used: set[str] = set()  # the real paths that were used since the last ``restamp``
        self._used_ns = 0  # the machine's time of that use

    def real_path(self, path: str) -> Path:
        """Where code that is not simulated finds the file that the host knows by this absolute path."""
        with self._loop.outside():
            real = self.folder.locate(path)
            if self.folder.owns(real):
                self.folder.fill_all(real)
        return Path(real)

    def note_use(self, now_ns: int, *reals: str) -> None:
        """Record that the host uses these files at its time ``now_ns``.

        If it changes them, the real file system stamps them and their folders with the real time, which differs in each
        run. ``restamp`` corrects that.
        """
        if now_ns != self._used_ns:
            self.restamp()
        self._used_ns = now_ns
        self._used.update(reals, (str(Path(real).parent) for real in reals))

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
        fates: Sequence[Fate] = FATES if fate is None else (fate,)
        with self._loop.outside():
            return self.cache.cut_power(fates)

    def wipe(self) -> None:
        """Discard all that the host has written, so that it sees the project's files again."""
        with self._loop.outside():
            self.cache.clear()
            self.folder.remove()
