"""Looks up a node's id and generates mesh secrets, for ``gossamer id`` and ``gossamer secret``."""

from pathlib import Path

from gossamer.mesh.control.errors import ControlError, NoNode
from gossamer.mesh.control.machine import data_directories
from gossamer.mesh.control.machine.connection import connect, running


def new_secret() -> str:
    """A secret of 128 random bits, as text."""
    from gossamer.transport.mesh_keys import new_secret as fresh
    from gossamer.transport.system_env import SystemEnv

    return fresh(SystemEnv.entropy)


def node_id(name: str | None, data: Path | None, mesh: str | None) -> str:
    """The id of the node ``name``, of the one with this data directory, of the one that runs, or of the only one there
    is. Raises ``NoNode``."""
    if name is None and data is None:
        if running(mesh):
            with connect(None, mesh) as client:
                return str(client.ask("status")["id"])
        there = data_directories.used_directories(mesh)
        if not there:
            data_directories.state_folder()  # raises if there is none
            raise NoNode("no node has run here", "start one: gossamer up")
        if len(there) > 1:
            names = ", ".join(each.name for each in there)
            raise NoNode(f"no node runs, and {len(there)} have run here: {names}", f"choose one: --data {there[0]}")
        data = there[0]
    from gossamer.transport.errors import KeyFileUnsafe
    from gossamer.transport.keyfile import read_identity

    is_path = data is not None and (data.exists() or data.is_absolute())
    folder = data if data and is_path else data_directories.data_directory(mesh or "default", name or str(data))
    try:
        return str(read_identity(folder).id)
    except KeyFileUnsafe as unsafe:
        raise ControlError(f"{unsafe.path}: {unsafe.trouble}", unsafe.remedy) from None
    except FileNotFoundError:
        raise NoNode(f"no node has run in {folder}", "start one: gossamer up") from None
