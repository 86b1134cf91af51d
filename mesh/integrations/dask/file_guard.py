"""Finds out when an item would write the caller's output to a worker's own disk.

``to_textfiles``, ``to_csv`` and ``to_parquet`` send absolute paths of the caller, and write them with fsspec. Where a
worker's disk has the same path, they would succeed, and the caller would find nothing, or the files of an earlier run.

Workers load this file by its path, so it imports no part of gossamer.
"""

import os
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from tempfile import mkstemp
from typing import Any


class FileGuard:
    """Calls ``refuse`` with a topic and the problem before an item writes to a folder that is not the caller's."""

    def __init__(
        self, is_guarded: Callable[[], bool], caller_has: Callable[[str], bool], refuse: Callable[[str, str], None]
    ) -> None:
        self._is_guarded = is_guarded
        self._caller_has = caller_has
        self._refuse = refuse
        self._shared: set[Path] = set()
        self._is_installed = False

    def install(self) -> None:
        if self._is_installed:
            return
        self._is_installed = True
        from fsspec import AbstractFileSystem

        open_file = AbstractFileSystem.open

        @wraps(open_file)
        def open_checked(system: Any, path: Any, mode: str = "rb", *arguments: Any, **options: Any) -> Any:
            # pyarrow's local file system comes in a wrapper.
            is_local = "file" in _protocols(system) or getattr(getattr(system, "fs", None), "type_name", "") == "local"
            if is_local and not {*mode} <= {*"rbt"} and self._is_guarded():
                self._check(Path(system._strip_protocol(path)).absolute().parent)
            return open_file(system, path, mode, *arguments, **options)

        AbstractFileSystem.open = open_checked

    def _check(self, folder: Path) -> None:
        if folder in self._shared:
            return
        # fsspec may be about to create the folder.
        if self._is_shared(next(place for place in (folder, *folder.parents) if place.exists())):
            self._shared.add(folder)
        else:
            remedy = "use shared storage, offer the caller's own cores, or call compute() and write the result"
            self._refuse("files", f"cannot write to the caller's {folder}: {remedy}")

    def _is_shared(self, folder: Path) -> bool:
        try:
            descriptor, probe = mkstemp(prefix=".gossamer-", dir=folder)
        except OSError:
            return False
        os.close(descriptor)
        try:
            return self._caller_has(probe)
        finally:
            Path(probe).unlink()


def _protocols(system: Any) -> tuple[str, ...]:
    return (system.protocol,) if isinstance(system.protocol, str) else tuple(system.protocol)
