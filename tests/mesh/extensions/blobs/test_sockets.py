"""Blobs on a real node, from the blocking form and from the shell."""

from __future__ import annotations

import asyncio
import json
import os
from pathlib import Path

import pytest

from gossamer import Node
from gossamer.mesh.cli.__main__ import run
from tests.mesh.cli.fake_node import served


def test_blobs_without_asyncio(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"tea " * 100_000)
    with Node("a", secret="s", listen="127.0.0.1:0", discovery=False, data=tmp_path / "a") as node:
        ref = node.blobs.put(tmp_path / "file")
        assert node.blobs.get(str(ref)) == b"".join(node.blobs.read(ref)) == b"tea " * 100_000
        assert [str(each) for each in node.blobs] == [str(ref)]
        assert [node.blobs.delete(ref), node.blobs.delete(ref), list(node.blobs)] == [True, False, []]


@pytest.mark.posix
async def test_blobs_from_the_shell(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    async def blob(*words: str) -> tuple[int, str]:
        code = await asyncio.to_thread(run, ["blob", *words, "--data", str(tmp_path / "a")])
        return code, "".join(capsys.readouterr()).strip()

    (tmp_path / "file").write_bytes(b"tea " * 100_000)
    node = Node("a", secret="s", listen="127.0.0.1:0", discovery=False, data=tmp_path / "a")
    async with node, served(tmp_path / "a", node):
        _, ref = await blob("put", str(tmp_path / "file"), "--copies", "1")
        (tmp_path / "copy").touch(0o600)
        (tmp_path / "link").symlink_to("copy")
        assert await blob("get", ref, "-o", str(tmp_path / "link")) == (0, "")
        assert (tmp_path / "link").is_symlink() and (tmp_path / "copy").stat().st_mode & 0o777 == 0o600
        code, printed = await blob("delete", ref)
        assert code == 0 and printed.startswith("deleted\ngossamer: warning: this reference ends")
        reader, writer = os.pipe()  # as for `blob put <(command)`
        os.write(writer, b"piped"), os.close(writer)
        _, piped = await blob("put", f"/dev/fd/{reader}", "--copies", "1")
        os.close(reader)
        assert await node.blobs.get(piped) == b"piped"
        assert json.loads((await blob("delete", ref, "--json"))[1].splitlines()[0]) == {"ref": ref, "deleted": False}
        code, printed = await blob("get", ref, "-o", str(tmp_path / "copy"))
        assert code == 1 and "it was deleted" in printed
        assert (await blob("delete", "nonsense"))[0] != 0
    assert (tmp_path / "copy").read_bytes() == b"tea " * 100_000
    assert {*await asyncio.to_thread(os.listdir, tmp_path)} == {"a", "file", "copy", "link"}
