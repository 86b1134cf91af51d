"""Records this machine's main node, "the machine's node": the one with which this user last paired, on either side.

The node that is installed as a service is recorded here too. It is usually the same.
"""

from contextlib import suppress
from pathlib import Path

from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.control.machine.data_directories import is_default_directory, state_folder, used_directories
from gossamer.mesh.control.machine.remembered import FILE, PAIRED_SECRET, recall, write_private
from gossamer.transport.keyfile import KEY_FILE
from gossamer.transport.system.files import remove
from gossamer.transport.system.private_files import make_private_folder

RECORD = ".machine"  # in the state folder, where no mesh's folder begins with a dot: "MESH/NAME"


def record_machine_node(data: Path) -> None:
    """Make ``data`` the machine's node, unless it is outside the state folder. Raises ``OSError``."""
    if is_default_directory(data):
        write_private(state_folder() / RECORD, f"{data.parent.name}/{data.name}")


def machine_node() -> Path | None:
    """Return the data directory of this machine's main node, or None if this machine is not paired."""
    with suppress(OSError, ValueError, ControlError):
        recorded = state_folder() / (state_folder() / RECORD).read_text("ascii").strip()
        if (recorded / KEY_FILE).exists():
            return recorded
    # A stored state folder may lack the record, or it may name a directory that was deleted.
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


def service_folder() -> Path:
    """The folder for the files of ``gossamer service``."""
    return state_folder() / ".service"


def service_node() -> Path | None:
    """The resolved directory of the node that is installed as a service."""
    with suppress(OSError, ValueError, ControlError):
        return Path((service_folder() / "node").read_text("utf-8").removesuffix("\n"))
    return None


def record_service_node(data: Path | None) -> None:
    """Record which node is installed as a service. Raises ``OSError``."""
    if data is None:
        remove(service_folder() / "node")
    else:
        make_private_folder(service_folder())
        write_private(service_folder() / "node", str(data.resolve()))
