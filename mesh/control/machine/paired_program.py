"""Supports ``Node(paired=True)``, and warns about a ``Node`` that stays local on a paired machine."""

from __future__ import annotations

from functools import cache
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.control.errors import Misused
from gossamer.mesh.control.machine.machine_node import machine_node

if TYPE_CHECKING:
    from gossamer.mesh.control.machine.paired_mesh import PairedMesh

log = escaping_logger("gossamer.node")


def mesh_for_program(mesh: str | None, data: str | PathLike[str] | None) -> PairedMesh:
    """Return the mesh that ``Node(paired=True)`` joins. Raises ``ValueError``."""
    from gossamer.mesh.control.machine.paired_mesh import paired_mesh

    try:
        found = paired_mesh(mesh)
        if data:
            found.check_directory(Path(data).expanduser())
    except Misused as refused:
        raise ValueError(f"paired=True: {refused.text}; {refused.remedy}") from None
    return found


def warn_if_paired() -> None:
    """Suggest ``paired=True`` if this machine is paired. Call this when a node without a secret starts."""
    if (data := machine_node()) is not None:
        _warn_once(data)


@cache
def _warn_once(data: Path) -> None:
    log.warning("this node stays local; to join the mesh of this machine's node %s, use Node(paired=True)", data.name)
