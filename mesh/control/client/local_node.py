"""Asks a node on this machine how to connect to it."""

from __future__ import annotations

from pathlib import Path

from mesh.base.own_mesh import own_mesh
from mesh.base.pinned_path import PinnedPath
from mesh.control.client.errors import MeshUnreachable
from mesh.control.client.invited_mesh import InvitedMesh
from mesh.control.connection import connect, is_running
from mesh.control.errors import ControlError
from mesh.transport.address import is_loopback
from mesh.transport.identity import Identity, Mesh

ANSWER_S = 2.0


class LocalNode:
    """The ``Locate`` for the node with the directory or name ``data``, or else for any local node of ``mesh``."""

    def __init__(self, data: Path | None, mesh: str | None) -> None:
        self._data = data
        self._mesh = mesh
        self._directory: PinnedPath | None = None  # once a node was found there, so that it is found after os.chdir

    def __call__(self) -> tuple[Mesh, tuple[str, ...]]:
        node = self._data if self._directory is None else self._directory()
        mesh = self._mesh or (own_mesh() if node is None else None)
        try:
            with connect(node, mesh, is_any=True) as control:
                found = control.ask("admission", wait=ANSWER_S)
        except ControlError as failed:
            remedy = failed.remedy.replace("--data ", "data=")
            raise MeshUnreachable(f'{failed.text} ({remedy}; or give join="HOST:PORT" of a member)') from None
        if node is not None and self._directory is None and is_running(node):
            self._directory = PinnedPath(node)
        keys = Mesh(**found["mesh"])
        if "charter" in found:
            keys = InvitedMesh(**found["mesh"], identity=Identity(found["seed"]), statements=[found["charter"]])
        return keys, tuple(sorted(found["addresses"], key=lambda each: not is_loopback(each)))
