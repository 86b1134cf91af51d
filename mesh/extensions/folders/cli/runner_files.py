"""The messages and files that the supervisor of ``gossamer run --folder`` shares with its child process, the node."""

import os
import shutil
from collections.abc import Collection
from pathlib import Path

import msgspec
from msgspec import Struct

from gossamer.mesh.extensions.folders.head import Head
from gossamer.transport.system.files import write_atomically
from gossamer.transport.system.paths import quote_reserved

ASSIGNMENT_VARIABLE = "_GOSSAMER_RUNNER"
FOLDERS = "folders"  # in a node's data directory


class Member(Struct, frozen=True):
    """The node of a runner. It is chosen once, so that each restart is the same member."""

    name: str
    mesh: str
    data: str
    is_paired: bool


class Failure(Struct, frozen=True):
    head: Head
    error: str


class Assignment(Struct, frozen=True):
    """The supervisor's order to run ``head``, or no agents without one. The push of ``failure`` is not retried."""

    member: Member
    head: Head | None
    failure: Failure | None

    @staticmethod
    def take() -> Assignment | None:
        """Return this process's assignment, if a supervisor started it. Its child processes do not inherit it."""
        text = os.environ.pop(ASSIGNMENT_VARIABLE, None)
        return None if text is None else msgspec.json.decode(text, type=Assignment)


class Report(Struct, frozen=True):
    """The node's report to its supervisor: a newer version ``fetched`` to disk, or the ``error`` of its start."""

    is_ready: bool = False
    fetched: Head | None = None
    error: str | None = None


class RunnerFiles:
    """A directory for each version of one folder, and the head of the last one that started."""

    def __init__(self, data: Path, folder: str) -> None:
        self.root = data / FOLDERS / quote_reserved(folder)
        self._good = self.root / "good.json"

    def directory(self, head: Head) -> Path:
        return self.root / head.version

    def last_good(self) -> Head | None:
        try:
            head = msgspec.json.decode(self._good.read_bytes(), type=Head)
        except FileNotFoundError, msgspec.DecodeError:
            return None  # the node fetches the latest version again
        return head if self.directory(head).is_dir() else None

    def mark_good(self, head: Head) -> None:
        if head == self.last_good():
            return
        write_atomically(self._good, msgspec.json.encode(head), draft=self._good.with_suffix(".new"))

    def prune(self, but: Collection[Head | None]) -> None:
        """Remove the directories of all other versions than these and the last good one."""
        kept = {self.directory(head) for head in (*but, self.last_good()) if head is not None}
        for directory in self.root.glob("*/"):
            if directory not in kept:
                shutil.rmtree(directory, ignore_errors=True)
