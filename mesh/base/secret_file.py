"""Reads the secret of a mesh from a file."""

from os import PathLike
from pathlib import Path

from gossamer.transport.mesh_keys import SECRET_BYTES_MAX, spelled

FILE_BYTES_MAX = 2 * SECRET_BYTES_MAX + 2  # the longest secret in UTF-16, with a byte order mark


def given_secret(secret: str | bytes | None, path: str | PathLike[str] | None) -> str | bytes | None:
    """``secret``, or the one in the file ``path``. Raises ``ValueError``, and ``OSError`` if it cannot be read."""
    if path is None:
        return secret
    if secret is not None:
        raise ValueError("secret=… and secret_file=… cannot be combined")
    try:
        with Path(path).expanduser().open("rb") as file:
            raw = file.read(FILE_BYTES_MAX + 1)
    except OSError as failed:
        remedy = (
            "copy it from another machine of the mesh, or create one with `gossamer secret > FILE`. "
            "On a paired machine, use Node(paired=True) or Client() instead"
        )
        raise type(failed)(failed.errno, f"secret file {path}: {failed.strerror}; {remedy}") from None
    found = spelled(raw)
    if len(raw) > FILE_BYTES_MAX or not 0 < len(found) <= SECRET_BYTES_MAX:
        raise ValueError(f"secret file {path} must hold 1 to {SECRET_BYTES_MAX} bytes; check that it is the right file")
    return found
