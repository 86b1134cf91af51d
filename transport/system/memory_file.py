"""Exposes bytes as a temporary file, for a library that loads keys only from a path."""

import contextlib
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

from gossamer.transport.system.files import remove
from gossamer.transport.system.private_files import create_private_descriptor


@contextlib.contextmanager
def as_file(content: bytes) -> Iterator[str]:
    """A file in memory if possible, or else a private one that is removed afterwards."""
    with contextlib.ExitStack() as cleanup:
        descriptor, path = _memory_file(cleanup) or _temporary_file(cleanup)
        os.write(descriptor, content)
        yield path


def _memory_file(cleanup: contextlib.ExitStack) -> tuple[int, str] | None:
    """Return the descriptor and path of a memfd, or None if the system, Python or a sandbox does not offer one."""
    create = getattr(os, "memfd_create", None)
    if create is None:
        return None
    try:
        descriptor = create("gossamer-tls")
    except OSError:
        return None
    cleanup.callback(os.close, descriptor)
    path = f"/proc/self/fd/{descriptor}"
    return (descriptor, path) if os.access(path, os.R_OK) else None


def _temporary_file(cleanup: contextlib.ExitStack) -> tuple[int, str]:
    path = Path(tempfile.gettempdir(), f"gossamer-{os.urandom(8).hex()}")
    descriptor = create_private_descriptor(path)
    cleanup.callback(remove, path)
    cleanup.callback(os.close, descriptor)
    return descriptor, str(path)
