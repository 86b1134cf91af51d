"""Finds the mesh of a data directory of format 1, by the hash of the mesh's name that each frame has."""

from collections.abc import Iterable, Sequence

from gossamer.mesh.base.errors import DataOfAnotherMesh
from gossamer.transport.frame import SignedFrame
from gossamer.transport.identity import Mesh, Suite
from gossamer.transport.mesh_keys import admission


def check_tags(frames: Iterable[SignedFrame], mesh: Mesh, data: str) -> None:
    """Raise ``DataOfAnotherMesh`` if the directory ``data`` has ``frames``, and none is of ``mesh``."""
    tags = set()
    for frame in frames:
        if frame.mesh_tag == mesh.tag:
            return
        tags.add(frame.mesh_tag)
    if tags:
        default = admission("default", secret=None, open=True)
        raise DataOfAnotherMesh(data, default.name if default.tag in tags else "", mesh.name)


def has_other_secret(frames: Iterable[SignedFrame], mesh: Mesh, ids: Sequence[bytes], suite: Suite) -> bool:
    """Whether there are ``frames`` with the name of ``mesh``, and none of them is signed under one of ``ids``."""
    has_frames = False
    for frame in frames:
        if frame.mesh_tag == mesh.tag:
            if any(frame.is_signed_under(mesh_id, suite) for mesh_id in ids):
                return False
            has_frames = True
    return has_frames
