"""Opens a space of a stopped node for a command that only reads. That changes no file, and uses no network."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

from gossamer.crdt.core.errors import CrdtError
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.control.errors import ConnectionLost, ControlError, NoNode
from gossamer.mesh.control.machine.data_directories import has_host, stopped_directory
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.core.stopped_node import StoredSpace, read_space
from gossamer.transport.base import StorageInUse


def directory_instead(absent: NoNode, data: Path | None, mesh: str | None) -> Path:
    """Return the directory to read after a command has found no running node. Raises ``NoNode`` if it names none."""
    if click.get_current_context().meta.get("gossamer.join"):
        raise absent
    if data is None:
        raise NoNode(absent.text, f"{absent.remedy}; --data also reads a stopped node") from None
    return stopped_directory(data, mesh, absent)


@contextmanager
def stopped_space(
    directory: Path, space: str, *, in_use: ControlError, may_be_empty: bool = False
) -> Iterator[StoredSpace]:
    """Read a space as ``read_space`` does, or raise ``in_use`` if a node has the directory.

    Missing data raises ``ControlError`` only after the block, so that the command prints what is left.
    """
    try:
        stored = read_space(directory, space, may_be_empty=may_be_empty)
        if stored is None:
            raise NoNode(f"{directory} is not a data directory", "give --data the folder that has state.db")
        yield stored
    except StorageInUse:
        if has_host(directory):
            raise ConnectionLost(f"a node has just started in {directory}", "try again") from None
        raise in_use from None
    except (MeshError, CrdtError, NotSo) as failed:
        raise ControlError(str(failed)) from None
    if stored.is_joining:
        raise ControlError(
            f"{directory} has only a part of the space {space!r}, so this output is incomplete",
            "prefer another copy, or run this node until it has joined",
        )
    if not stored.is_whole:
        raise ControlError(
            f"{directory} has damaged records, so this output may be incomplete",
            "prefer another copy: `gossamer import` deletes what an export lacks",
        )
