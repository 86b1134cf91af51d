"""Asks a node on this machine how to connect to it."""

from __future__ import annotations

from pathlib import Path

from mesh.control.client.errors import MeshUnreachable
from mesh.control.client.invited_mesh import InvitedMesh
from mesh.control.connection import connect
from mesh.control.errors import ControlError
from mesh.transport.address import is_loopback
from mesh.transport.identity import Identity, Mesh

ANSWER_S = 2.0


def locate(node: Path | None, mesh: str | None) -> tuple[Mesh, tuple[str, ...]]:
    """Return the local node's mesh keys and addresses. This blocks. Raises ``MeshUnreachable``."""
    try:
        with connect(node, mesh, is_any=True) as control:
            found = control.ask("admission", wait=ANSWER_S)
    except ControlError as failed:
        remedy = failed.remedy.replace("--data ", "data=")
        raise MeshUnreachable(f'{failed.text} ({remedy}; or give join="HOST:PORT" of a member)') from None
    keys = Mesh(**found["mesh"])
    if "charter" in found:
        keys = InvitedMesh(**found["mesh"], identity=Identity(found["seed"]), statements=[found["charter"]])
    return keys, tuple(sorted(found["addresses"], key=lambda each: not is_loopback(each)))
