"""Temporary files that replace their target when they are complete."""

from __future__ import annotations

import os
from itertools import count
from pathlib import Path
from typing import BinaryIO

NAME_CHARS = 40  # of the target's name: with the rest at most 255 bytes
TRIES = 1000

_numbers = count()


def open_beside(target: Path) -> BinaryIO:
    """A new file in the folder of ``target`` that no other caller or process has. Raises ``OSError``.

    Unlike one of ``tempfile``, it has the permissions of any new file.
    """
    for _ in range(TRIES):
        try:
            return target.with_name(f".{target.name[:NAME_CHARS]}.{os.getpid()}-{next(_numbers)}.part").open("xb")
        except FileExistsError:  # left by a crash, or of a process with the same id in another container
            continue
    raise FileExistsError(f"cannot create a temporary file for {target}: remove the .part files beside it")
