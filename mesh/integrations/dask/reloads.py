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
        # The last load of each module that is known to match the workers. Each load makes a new spec.
        self._loads = {name: (module.__spec__, _time_of_autoreload(name)) for name, module in self._loaded()}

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
        """This runs at each submission, so it reads the file only after a load."""
        autoreloaded = _time_of_autoreload(name)
        spec, earlier = self._loads.get(name, (None, None))
        if module.__spec__ is spec and autoreloaded == earlier:
            return False
        member, file = self._files[name]
        # ``Client.upload_file`` loads a copy, which the workers get too.
        is_from_file = file.samefile(getattr(module, "__file__", None) or "")
        if is_from_file and file.read_bytes() != self._archive.read(member):
            return True
        self._loads[name] = (module.__spec__, autoreloaded)
        return False


def _time_of_autoreload(name: str) -> float | None:
    """Return the time of the file that IPython has last loaded. It patches functions in place, and keeps the spec."""
    with suppress(AttributeError, KeyError):
        magics = sys.modules["IPython"].get_ipython().magics_manager.registry["AutoreloadMagics"]
        return float(magics._reloader.modules_mtimes[name])
    return None
