"""What an interrupted backup or restore leaves behind. The oracle searches the bytes of all files."""

import asyncio
import shutil
import signal
import sys
from contextlib import asynccontextmanager

import pytest

from gossamer import BackupError, create_backup, restore_backup
from tests.mesh.cli.nodes import Nodes
from tests.mesh.state.test_erasure import add_and_delete, marks_in, node_in, problems_of

PAUSING_COMMAND = """
import runpy, signal, sys
from gossamer.mesh.extensions.backup import file, local

def pause(writer, backup, begin=file.BackupWriter.begin):
    print("copied", flush=True)
    sys.stdin.read()
    begin(writer, backup)

file.BackupWriter.begin = pause
{setup}
runpy.run_module("gossamer.mesh.cli", run_name="__main__")
"""


@pytest.fixture(autouse=True)
def own_temporary_folder(tmp_path, monkeypatch) -> None:
    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "tmp"))


def copies_in(folder):
    return [*folder.rglob(".gossamer-*")]


@asynccontextmanager
async def paused_backup(folder, setup=""):
    """Yield the process of an encrypted backup that has made its copy. It continues when the block ends."""
    recipient = str(pytest.importorskip("pyrage").x25519.Identity.generate().to_public())
    words = ["backup", folder / "file", "--data", folder / "shop", "--encrypt-to", recipient]
    command = [sys.executable, "-c", PAUSING_COMMAND.format(setup=setup), *words]
    env = {**Nodes(folder).home, "TMPDIR": str(folder / "tmp")}
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, env=env)
    try:
        assert (await process.stdout.readline()).strip() == b"copied"
        yield process
    finally:
        process.stdin.close()
        await process.communicate()


@pytest.mark.parametrize(("place", "setup"), [("shop", ""), ("tmp", "local.SPARE_BYTES = 1 << 62")])
async def test_compact_names_a_copy_in_use_and_removes_a_stale_one(tmp_path, monkeypatch, place, setup) -> None:
    async with node_in(tmp_path / "shop") as node:
        deleted = await add_and_delete(node)
        async with paused_backup(tmp_path, setup) as process:
            (copy,) = copies_in(tmp_path / place)
            with monkeypatch.context() as patch:
                patch.setattr("gossamer.mesh.state.erasure.READERS_S", 0.0)
                assert copy.name in await problems_of(node)
            process.kill()
        assert deleted & marks_in(copy)
        assert not await problems_of(node)
        assert not deleted & marks_in(tmp_path)


@pytest.mark.parametrize("event", ["start", "backup"])
async def test_the_next_start_or_backup_removes_a_stale_copy(tmp_path, event) -> None:
    async with node_in(tmp_path / "shop") as node:
        async with paused_backup(tmp_path) as process:
            process.kill()
        assert copies_in(tmp_path / "shop")
        if event == "start":
            await node.stop()
            await node.start()
        else:
            await node.backup(tmp_path / "file")
        assert not copies_in(tmp_path / "shop")


def test_a_repeated_restore_names_the_unfinished_one(tmp_path) -> None:
    file = tmp_path / "file"
    with node_in(tmp_path / "shop"):
        create_backup(file, tmp_path / "shop")

    def copy_midway(stage, done, total) -> None:
        if stage == "restoring":
            shutil.copytree(tmp_path / "new", tmp_path / "killed", dirs_exist_ok=True)

    restore_backup(file, tmp_path / "new", progress=copy_midway)
    with pytest.raises(BackupError, match="has not finished"):
        restore_backup(file, tmp_path / "killed")
    with pytest.raises(BackupError, match="overwrites nothing"):
        restore_backup(file, tmp_path / "new")


@pytest.mark.posix
@pytest.mark.parametrize("action", ["SIG_DFL", "SIG_IGN"])
async def test_a_closed_terminal_leaves_no_copy_and_nohup_finishes(tmp_path, action) -> None:
    setup = f"signal.signal(signal.SIGHUP, signal.{action})"
    async with node_in(tmp_path / "shop"), paused_backup(tmp_path, setup) as process:
        process.send_signal(signal.SIGHUP)
    assert (process.returncode == 0) == (action == "SIG_IGN")
    assert not copies_in(tmp_path)
