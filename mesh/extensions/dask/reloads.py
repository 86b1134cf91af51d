"""Finds out when the caller runs newer code of its own modules than the workers, which got them at the start.

An edit changes nothing for a program that runs, so it counts only once the program has loaded the file.
"""

import io
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from types import ModuleType
from zipfile import ZipFile


class Reloads:
    """``archive`` has the files that were sent, by their paths from ``root``."""

    def __init__(self, archive: bytes, root: Path) -> None:
        self._archive = ZipFile(io.BytesIO(archive))
        self._files = {
            member.removesuffix(".py").removesuffix("/__init__").replace("/", "."): (member, root / member)
            for member in self._archive.namelist()
            if member != "__main__.py"  # the functions of that module travel with each item
        }
        self._specs = {name: module.__spec__ for name, module in self._loaded()}  # each load makes a new one
        self._compared: dict[str, tuple[object, bool]] = {}  # the file's time and size, and whether it differed

    def explain(self) -> str:
        """Return why the workers would run other code than the caller, with the remedy, or else ""."""
        for name, module in self._loaded():
            with suppress(OSError):  # a file that is gone cannot have been loaded
                if self._is_newer(name, module):
                    return (
                        f"{self._files[name][0]} was changed and loaded after this cluster had started, so its workers "
                        "would run the earlier code: close the cluster, and create a new one"
                    )
        return ""

    def _loaded(self) -> Iterator[tuple[str, ModuleType]]:
        return ((name, module) for name in self._files if isinstance(module := sys.modules.get(name), ModuleType))

    def _is_newer(self, name: str, module: ModuleType) -> bool:
        member, file = self._files[name]
        status = file.stat()
        stamp = (status.st_mtime_ns, status.st_size)
        if name not in self._compared or self._compared[name][0] != stamp:
            self._compared[name] = (stamp, file.read_bytes() != self._archive.read(member))
        if not self._compared[name][1]:
            self._specs[name] = module.__spec__
            return False
        is_loaded = module.__spec__ is not self._specs.get(name) or _time_of_autoreload(name) == status.st_mtime
        # ``Client.upload_file`` loads a copy, which the workers get too.
        return is_loaded and file.samefile(getattr(module, "__file__", None) or "")


def _time_of_autoreload(name: str) -> float | None:
    """Return the time of the file that IPython has last loaded. It patches functions in place, and keeps the spec."""
    with suppress(AttributeError, KeyError):
        magics = sys.modules["IPython"].get_ipython().magics_manager.registry["AutoreloadMagics"]
        return float(magics._reloader.modules_mtimes[name])
    return None
