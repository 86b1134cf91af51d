"""A node gets its TLS key into ``ssl`` on any system, and leaves no file behind."""

from __future__ import annotations

import errno
import os
import tempfile
from pathlib import Path

import pytest

from mesh import Node


def refuse(name: str) -> int:
    raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))


@pytest.mark.parametrize("memfd_create", ["as it is", "missing", "refused"])
async def test_nodes_meet_with_or_without_files_in_memory(
    memfd_create: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    if memfd_create == "missing":
        monkeypatch.delattr(os, "memfd_create", raising=False)
    elif memfd_create == "refused":
        monkeypatch.setattr(os, "memfd_create", refuse, raising=False)
    async with (
        Node(listen="127.0.0.1:0", discovery=False) as one,
        Node(listen="127.0.0.1:0", discovery=False, bootstrap=one.addresses) as other,
    ):
        await other.wait_for_members(2)
    assert not list(tmp_path.iterdir())  # noqa: ASYNC240
