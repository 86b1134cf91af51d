"""The exception for a failed folder push or pull. Only commands see it, so it is not public."""

from gossamer.mesh.base.errors import MeshError


class FolderError(MeshError):
    """A push or a pull is not possible, and repeating it unchanged does not help."""
