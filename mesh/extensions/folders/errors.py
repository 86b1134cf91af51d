"""The error of folders. Only commands meet it, so it is not public."""

from mesh.base.errors import MeshError


class FolderError(MeshError):
    """A push or a pull is not possible, and repeating it unchanged does not help."""
