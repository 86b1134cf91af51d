"""The working directory of a machine's workers, which begins as the copy of the caller's modules.

Whatever items add may be the result of a job. So only what came from the caller is ever removed.
"""

import io
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from zipfile import ZipFile


class WorkingFolder:
    def __init__(self, path: Path, sources: bytes) -> None:
        self.path = path
        self._archive = ZipFile(io.BytesIO(sources))
        self._modules = {path / name for name in self._archive.namelist()}

    def unpack(self) -> None:
        self._archive.extractall(self.path)

    def has_results(self) -> bool:
        return not all(map(self._is_code, self._files()))

    def remove_code(self) -> None:
        """Remove the modules and all empty directories, and so the whole folder unless it has results."""
        for file in filter(self._is_code, self._files()):
            with suppress(OSError):
                file.unlink()
        for directory, _, _ in os.walk(self.path, topdown=False):
            with suppress(OSError):
                Path(directory).rmdir()

    def _files(self) -> Iterator[Path]:
        for directory, _, names in os.walk(self.path):
            yield from (Path(directory, name) for name in names)

    def _is_code(self, file: Path) -> bool:
        return file in self._modules or file.parent.name == "__pycache__"
