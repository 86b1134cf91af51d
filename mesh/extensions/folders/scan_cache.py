"""Remembers which files have no credentials, so that the next push does not search them again.

The command scans, and not the node, so this cache is a file. It follows the rules of ``hashes``. It holds only digests,
so a damaged or missing cache merely makes the scan read more.
"""

import os
from contextlib import suppress
from pathlib import Path

from gossamer.mesh.base.credentials import RULES_VERSION, Finding, find_credentials
from gossamer.mesh.extensions.folders.hashes import Tracker, stat_key
from gossamer.mesh.extensions.folders.tree import digest
from gossamer.transport.system.files import open_without_waiting

NAME_DIGITS = 2  # so there are at most 256 caches; directories that share one replace each other's entries


class ScanCache:
    """The cache in ``directory`` for one scan of ``root``, which begins after ``now_ms``."""

    def __init__(self, directory: Path, root: Path, now_ms: int) -> None:
        self._file = directory / digest(ascii(root.resolve()))[:NAME_DIGITS]
        self._tracker = Tracker(lambda: now_ms)
        self._earlier: set[bytes] = set()
        self._clean: list[bytes] = []
        with suppress(OSError):
            self._earlier = {*self._file.read_bytes().split()}

    def find_credentials(self, path: Path, status: os.stat_result) -> Finding | None:
        """Classify a file, which is read unless it was clean and is unchanged. Raises ``OSError``."""
        key = digest(str(RULES_VERSION), stat_key(status)).encode()
        if key not in self._earlier:
            with open_without_waiting(path) as file:
                is_tracked = self._tracker.track(file, status)
                finding = find_credentials(file, status.st_size)
            if finding is not None or not is_tracked:
                return finding
        self._clean.append(key)
        return None

    def save(self) -> None:
        if {*self._clean} != self._earlier:
            with suppress(OSError):
                self._file.parent.parent.mkdir(0o700, parents=True, exist_ok=True)  # nodes keep their keys there
                self._file.parent.mkdir(0o700, exist_ok=True)
                self._file.write_bytes(b"\n".join(self._clean))
