"""The machine's node: the data directory with which this user has paired last, on either side."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from mesh.control.data_directories import is_default_directory, state_folder, used_directories
from mesh.control.errors import ControlError
from mesh.control.remembered import FILE, PAIRED_SECRET, recall, write_private
from mesh.transport.keyfile import KEY_FILE

RECORD = ".machine"  # in the state folder, where no mesh's folder begins with a dot: "MESH/NAME"


def record_machine_node(data: Path) -> None:
    """Make ``data`` the machine's node, unless it is outside the state folder. Raises ``OSError``."""
    if is_default_directory(data):
        write_private(state_folder() / RECORD, f"{data.parent.name}/{data.name}")


def machine_node() -> Path | None:
    """Its directory, or None if this machine is not paired."""
    with suppress(OSError, ValueError, ControlError):
        recorded = state_folder() / (state_folder() / RECORD).read_text("ascii").strip()
        if (recorded / KEY_FILE).exists():
            return recorded
    # Release 0.5 has left no record.
    return next(iter(paired_directories()), None)


def paired_directories(mesh: str | None = None) -> list[Path]:
    """The directories in the state folder that have joined with a code, the latest first."""
    paired = [directory for directory in used_directories(mesh) if recall(directory).is_paired]
    return sorted(paired, key=_paired_at_ns, reverse=True)


def _paired_at_ns(data: Path) -> int:
    for name in (PAIRED_SECRET, FILE):  # an invitation leaves no secret
        with suppress(OSError):
            return (data / name).stat().st_mtime_ns
    return 0
