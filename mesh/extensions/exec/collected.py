"""The directory of ``gossamer exec --to``. It has one directory for each machine, and a record of the files in each.

A run replaces only files that an earlier run has written, and only if they are unchanged. A record that is lost or out
of date therefore makes a run more careful, and needs no lock and no sync.
"""

import filecmp
import json
import os
import stat
from contextlib import suppress
from itertools import count
from pathlib import Path

from gossamer.mesh.extensions.exec.files import FileProblem, Source, list_files, move_into
from gossamer.transport.system.file_modes import make_directories

RECORDS = ".gossamer-exec"


def deliver(arrived: Path, folder: Path, umask: int, *, has_failed: bool) -> None:
    """Move the content of ``arrived`` into ``folder``. This blocks, and raises ``OSError``.

    If something of the user's is in the way, it moves all to a new directory and raises ``FileProblem``. The files must
    not be dropped, since the command cannot be repeated. One that ``has_failed`` replaces no earlier result either.
    """
    sources = list_files([(".", arrived)]).sources
    if not sources:
        return
    record = folder.parent / RECORDS / folder.name
    written = _unchanged(record, folder)
    if obstacle := _find_obstacle(sources, folder, {} if has_failed else written):
        beside = (folder.with_name(f"{folder.name}~{number}") for number in count(1))
        instead = next(path for path in beside if not os.path.lexists(path))
        make_directories(instead, umask)
        move_into(arrived, instead)
        cause = "may be a better result" if has_failed else "is in their way: move that"
        raise FileProblem(f"its files are in {instead}, since {obstacle} {cause}")
    make_directories(folder, umask)
    move_into(arrived, folder)
    written |= {name: _stamp(source.status) for name, source in sources.items() if not source.is_directory}
    make_directories(record.parent, umask)
    record.write_text(json.dumps(written), encoding="ascii")


def _stamp(status: os.stat_result) -> list[int]:
    return [status.st_size, status.st_mtime_ns]


def _unchanged(record: Path, folder: Path) -> dict[str, list[int]]:
    """Return the ``_stamp`` of each file that is still as a run has written it."""
    try:
        stamps = dict(json.loads(record.read_bytes()))
    except FileNotFoundError, ValueError, TypeError:
        return {}
    unchanged = {}
    for name, stamp in stamps.items():
        with suppress(OSError):
            if _stamp((folder / name).lstat()) == stamp:
                unchanged[name] = stamp
    return unchanged


def _find_obstacle(sources: dict[str, Source], folder: Path, written: dict[str, list[int]]) -> Path | None:
    if os.path.lexists(folder) and not folder.is_dir():
        return folder
    for name, source in sources.items():
        path = folder / name
        if not os.path.lexists(path):
            continue
        mode = path.lstat().st_mode
        if source.is_directory:
            is_free = stat.S_ISDIR(mode)
        else:
            is_free = stat.S_ISREG(mode) and (name in written or filecmp.cmp(source.path, path, shallow=False))
        if not is_free:
            return path
    return None
