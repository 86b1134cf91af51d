"""Finds and packs the caller's own modules, which the workers must import to unpickle its functions."""

import io
import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from zipfile import ZIP_DEFLATED, ZipFile

from gossamer.mesh.base.lazy_imports import is_pending

SOURCES_BYTES_MAX = 256 << 20  # before compression; a guess, far above any project that is not installed


def program_folder() -> Path:
    """Return the folder of the script, or the working directory for a notebook, a command or ``python -m``."""
    main = sys.modules["__main__"]
    script = Path(getattr(main, "__file__", None) or "")
    if script.suffix == ".py" and getattr(main, "__spec__", None) is None:
        return script.resolve().parent
    return Path.cwd()


def modules_in(folder: Path) -> Iterator[Path]:
    """Yield the ``.py`` files of ``folder``, and of the packages in it."""
    yield from folder.glob("*.py")
    for path in folder.iterdir():
        if _is_package(path):
            yield from path.rglob("*.py")


def _is_package(path: Path) -> bool:
    """A folder without ``__init__.py`` counts once it is imported, also lazily. Others may be data sets."""
    with suppress(PermissionError):
        if (path / "__init__.py").is_file():
            return True
    if is_pending(path.name) and path.is_dir():
        return True
    imported_from = getattr(sys.modules.get(path.name), "__path__", ())
    return any(Path(location).resolve() == path.resolve() for location in imported_from)


def pack(files: Iterable[Path], root: Path) -> bytes:
    """Return a ZIP archive of the readable ``files``, by their paths from ``root``."""
    readable = sorted({file for file in files if os.access(file, os.R_OK) and file.is_file()})
    if sum(file.stat().st_size for file in readable) > SOURCES_BYTES_MAX:
        raise RuntimeError(
            f"the Python files in {root} exceed {SOURCES_BYTES_MAX >> 20} MiB, which is too much to send to workers: "
            "move the program to a folder of its own"
        )
    packed = io.BytesIO()
    with ZipFile(packed, "w", ZIP_DEFLATED, strict_timestamps=False) as archive:
        for file in readable:
            archive.write(file, file.relative_to(root))
    return packed.getvalue()
