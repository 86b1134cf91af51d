"""The format number of a data directory."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import Any

import pytest

from gossamer import DataOfAnotherMesh, Node, StorageFault, UnknownDataFormat
from gossamer.mesh.state.disk.data_format import FILE, FORMAT

LOCAL: dict[str, Any] = {"listen": "127.0.0.1:0", "discovery": False}


@pytest.fixture
async def data(tmp_path: Path) -> Path:
    """The directory of a node that has stopped."""
    async with Node("a", data=tmp_path, **LOCAL) as node:
        node.counter("n").increment()
    assert (tmp_path / FILE).read_text() == f"{FORMAT}\n"
    return tmp_path


def files(data: Path) -> dict[str, tuple[bytes, int, int]]:
    found = (each for each in data.iterdir() if each.is_file())
    return {each.name: (each.read_bytes(), each.stat().st_mtime_ns, each.stat().st_mode) for each in found}


async def refusal(data: Path) -> UnknownDataFormat:
    before = files(data)
    with pytest.raises(UnknownDataFormat, match="nothing was changed") as refused:
        await Node("a", data=data, **LOCAL).start()
    assert files(data) == before
    return refused.value


async def opens(data: Path) -> None:
    async with Node("a", data=data, **LOCAL) as node:
        assert node.counter("n").value == 1
        assert (data / FILE).read_text() == f"{FORMAT}\n"


@pytest.mark.parametrize("text", [None, "1\n", " 2\r\n"])
async def test_older_data_opens_and_gets_the_number(data: Path, text: str | None) -> None:
    if text is None:
        (data / FILE).unlink()
    else:
        (data / FILE).write_text(text)
    await opens(data)


async def test_a_newer_format_is_refused_before_its_files_are_opened(data: Path) -> None:
    """It may have no lock file, and a database that this version would take for broken."""
    (data / FILE).write_text(f"{FORMAT + 1}\n")
    (data / "lock").unlink()
    (data / "node.key").unlink()
    (data / "state.db").write_bytes((data / "state.db").read_bytes()[:5000])
    refused = await refusal(data)
    assert (refused.found, refused.supported) == (FORMAT + 1, FORMAT)
    assert all(each in str(refused) for each in (f"format {FORMAT + 1}", f"up to {FORMAT}", "Upgrade gossamer"))


@pytest.mark.parametrize(
    "raw",
    [b"", b"\0\0", b"0", b"-3", b"3.0", b"3 4", b"three", b"\xff\xfe3\0", "٣".encode(), b"9" * 5000,
     pytest.param(None, marks=pytest.mark.posix)],
    ids=lambda raw: repr(raw)[:12],
)  # fmt: skip
async def test_a_damaged_number_is_refused_and_the_remedy_works(data: Path, raw: bytes | None) -> None:
    (data / FILE).unlink()
    if raw is None:
        os.mkfifo(data / FILE)
    else:
        (data / FILE).write_bytes(raw)
    refused = await refusal(data)
    assert refused.found is None and "Delete" in str(refused)
    (data / FILE).unlink()
    await opens(data)


async def test_a_start_that_is_refused_leaves_the_older_number(data: Path) -> None:
    (data / FILE).write_text("2\n")
    with pytest.raises(DataOfAnotherMesh):
        await Node("a", mesh="other", data=data, **LOCAL).start()
    assert (data / FILE).read_text() == "2\n"


async def test_nothing_is_stored_unless_the_number_is(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(_: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    (data / FILE).write_text("2\n")
    before = {name: each[0] for name, each in files(data).items()}
    with monkeypatch.context() as patch, pytest.raises(StorageFault, match="No space left"):
        patch.setattr(os, "fsync", full)
        await Node("a", data=data, **LOCAL).start()
    assert {name: each[0] for name, each in files(data).items()} == before
    await opens(data)
