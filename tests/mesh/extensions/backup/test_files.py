"""Backups of data directories on this machine: what they hold, and what a restore refuses."""

from __future__ import annotations

import asyncio
import hashlib
import io
import itertools
import os
import sqlite3
import tarfile
import zipfile
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from gossamer import BackupError, Node, StorageFault, create_backup, restore_backup, verify_backup
from gossamer.mesh.core import directory_copy
from gossamer.mesh.core.stopped_node import read_space
from gossamer.mesh.extensions.backup.file import TRAILER, BackupWriter
from gossamer.mesh.state.disk.data_format import FORMAT, read_format
from gossamer.mesh.state.disk.sqlite import SqliteStorage
from tests.mesh.cli.nodes import Nodes

RELEASED = Path(__file__).parents[3] / "released"


def node_in(data: Path, **options) -> Node:
    return Node(data.name, **{"data": data, "listen": "127.0.0.1:0", "discovery": False, **options})


def contents(folder: Path) -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in folder.rglob("*")}


@pytest.fixture
async def file(tmp_path: Path) -> Path:
    """A backup of the stopped node in ``a``."""
    async with node_in(tmp_path / "a") as node:
        node.counter("n").increment(7)
    create_backup(tmp_path / "file", tmp_path / "a")
    return tmp_path / "file"


async def test_twenty_backups_under_load_have_all_that_was_flushed(tmp_path: Path, monkeypatch) -> None:
    """The node commits between any two steps of a copy. A backup is one moment, so it has none of those writes."""
    monkeypatch.setattr(directory_copy, "STEP_BYTES", 256 << 10)
    loop = asyncio.get_running_loop()
    flushed = {}
    async with node_in(tmp_path / "a") as node:

        async def write() -> None:
            key, value = str(len(flushed)), os.urandom(4000)
            node.map("orders")[key] = value
            await node.space("main").flush()
            flushed[key] = value

        def write_meanwhile(*_) -> None:
            asyncio.run_coroutine_threadsafe(write(), loop).result()

        await write()
        for number in range(20):
            before = dict(flushed)
            await asyncio.to_thread(create_backup, tmp_path / "file", tmp_path / "a", progress=write_meanwhile)
            restore_backup(tmp_path / "file", tmp_path / str(number))
            stored = read_space(tmp_path / str(number), "main")
            assert stored.is_whole and stored.document.map("orders").value == before != flushed


async def test_state_and_archive_are_of_one_moment(tmp_path: Path, monkeypatch) -> None:
    def connect(path: Path) -> closing[sqlite3.Connection]:
        return closing(sqlite3.connect(path, isolation_level=None))

    def write_both(number: int) -> None:
        for name in directory_copy.DATABASES:
            with connect(tmp_path / "a" / name) as database:
                database.executescript(f"PRAGMA journal_mode = WAL; PRAGMA user_version = {number}")

    def disturbed(connection: sqlite3.Connection, name: str) -> int:
        if (number := next(numbers)) < 20:
            write_both(number)
        return pragma(connection, name)

    numbers, pragma = itertools.count(2), directory_copy.pragma
    monkeypatch.setattr(directory_copy, "pragma", disturbed)
    async with node_in(tmp_path / "a", archive=False):
        write_both(1)
        create_backup(tmp_path / "file", tmp_path / "a")
    restore_backup(tmp_path / "file", tmp_path / "b")
    with connect(tmp_path / "b/state.db") as state, connect(tmp_path / "b/archive.db") as archive:
        assert pragma(state, "user_version") == pragma(archive, "user_version") > 1


def test_any_damage_is_refused_before_anything_is_written(file: Path, tmp_path: Path) -> None:
    whole = file.read_bytes()
    places = [*range(0, 400, 7), *Random(1).sample(range(len(whole)), 40), *range(len(whole) - 1, len(whole) - 600, -5)]
    for at in places:
        flipped = whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :]
        for damaged in (flipped, whole[:at], whole + whole[at:]):
            file.write_bytes(damaged)
            with pytest.raises(BackupError, match="damaged"):
                restore_backup(file, tmp_path / "new" / "b")
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("state.format", "../../outside", "do not match"),
        ('"format": 1', '"format": 2', "newer"),
        ("{", "[", "manifest"),
    ],
)
def test_a_right_checksum_is_not_enough(file: Path, tmp_path: Path, old: str, new: str, error: str) -> None:
    raw = io.BytesIO()
    with zipfile.ZipFile(file) as original, zipfile.ZipFile(raw, "w") as changed:
        for name in original.namelist():
            changed.writestr(name.replace(old, new), original.read(name).replace(old.encode(), new.encode()))
    file.write_bytes(raw.getvalue() + TRAILER + hashlib.sha256(raw.getvalue()).hexdigest().encode() + b"\n")
    with pytest.raises(BackupError, match=error):
        restore_backup(file, tmp_path / "b")


def test_no_data_is_overwritten(file: Path, tmp_path: Path) -> None:
    before = contents(tmp_path)
    with pytest.raises(BackupError, match="not empty"):
        restore_backup(file, tmp_path / "a")
    with pytest.raises(BackupError, match=r"belongs to.*node"):
        create_backup(tmp_path / "a/state.db", tmp_path / "a")
    assert contents(tmp_path) == before


def failing_at(step: int) -> Callable[..., None]:
    steps = itertools.count()

    def progress(*_) -> None:
        if next(steps) == step:
            raise OSError("No space left on device")

    return progress


@pytest.mark.parametrize(("action", "data"), [(create_backup, "a"), (restore_backup, "b"), (restore_backup, "volume")])
def test_a_failure_at_any_step_changes_nothing(file: Path, tmp_path: Path, action, data: str) -> None:
    (tmp_path / "volume/lost+found").mkdir(parents=True)
    before = contents(tmp_path)
    for step in range(4):
        with pytest.raises(BackupError, match="No space"):
            action(file, tmp_path / data, progress=failing_at(step))
        assert contents(tmp_path) == before
    action(file, tmp_path / data)


def test_no_node_starts_on_an_unfinished_restore(file: Path, tmp_path: Path) -> None:
    def start(stage: str, *_) -> None:
        if stage == "restoring":
            with node_in(tmp_path / "b"):
                pass

    with pytest.raises(StorageFault, match="not finished"):
        restore_backup(file, tmp_path / "b", progress=start)


def test_a_damaged_directory_does_not_replace_a_good_backup(file: Path, tmp_path: Path) -> None:
    good = file.read_bytes()
    with (tmp_path / "a/state.db").open("r+b") as database:
        database.seek(8192)
        database.write(b"\xff" * 4096)
    with pytest.raises(StorageFault, match="damaged"):
        create_backup(file, tmp_path / "a")
    (tmp_path / "a/state.db").write_bytes(b"")
    with pytest.raises(StorageFault, match="damaged"):
        create_backup(file, tmp_path / "a")
    assert file.read_bytes() == good


def test_a_damaged_record_is_reported(tmp_path: Path, caplog) -> None:
    with node_in(tmp_path / "a") as node:
        node.store("own").put("key", "precious")
    database = tmp_path / "a/state.db"
    database.write_bytes(database.read_bytes().replace(b"precious", b"previous"))
    create_backup(tmp_path / "file", tmp_path / "a")
    assert "has 1 damaged records" in caplog.text


@pytest.mark.skipif(os.name == "nt", reason="modes")
@pytest.mark.posix
def test_only_the_owner_can_read_it(file: Path, tmp_path: Path) -> None:
    file.chmod(0o644)
    create_backup(file, tmp_path / "a")
    restore_backup(file, tmp_path / "b")
    assert {path.stat().st_mode & 0o77 for path in (file, tmp_path / "b", tmp_path / "b/node.key")} == {0}


@pytest.mark.parametrize("sample", ["data/0.1/killed", "data/0.2/tasks", "data/0.3/tasks"])
def test_a_directory_of_each_release_keeps_its_records_and_its_format(tmp_path: Path, sample: str) -> None:
    with tarfile.open(RELEASED / f"{sample}.tar.gz") as packed:
        packed.extraction_filter = getattr(tarfile, "data_filter", None)
        packed.extractall(tmp_path / "old")
    data = min((tmp_path / "old").rglob("state.db")).parent
    before = contents(data)
    create_backup(tmp_path / "file", data)
    assert contents(data) == before
    restore_backup(tmp_path / "file", tmp_path / "new")
    restore_backup(tmp_path / "file", tmp_path / "copy", as_copy=True)
    assert read_format(tmp_path / "new") == read_format(data) != FORMAT == read_format(tmp_path / "copy")
    for path in data.glob("*.db"):
        with closing(sqlite3.connect(path)) as old, closing(sqlite3.connect(tmp_path / "new" / path.name)) as new:
            assert set(old.iterdump()) <= set(new.iterdump())


def test_the_folder_of_a_crew_gives_all_its_nodes(tmp_path: Path) -> None:
    nodes, file = Nodes(tmp_path), str(tmp_path / "file")
    for name in "ab":
        with node_in(tmp_path / "crew" / name) as node:
            last = str(node.id)
    nodes.json("backup", file, "--data", str(tmp_path / "crew"))
    assert [member.name for member in verify_backup(file).members] == ["a", "b"]
    restore = ("restore", file, "--data", str(tmp_path / "new"))
    for choice in ((), ("--member", "c")):
        refused = nodes.run(*restore, *choice)
        assert refused.returncode == 1 and f"b ({last[:8]})" in refused.stderr
    assert nodes.json(*restore, "--member", "b")["id"] == last


@pytest.mark.parametrize("erases", [False, True])
def test_deleted_records_are_not_backed_up_and_are_erased_where_sqlite_does_so(
    tmp_path: Path, file, erases, monkeypatch
) -> None:
    def connect(*arguments, real=sqlite3.connect, **options) -> sqlite3.Connection:
        connection = real(*arguments, **options)
        connection.execute(f"PRAGMA secure_delete = {'ON' if erases else 'FAST'}")
        return connection

    monkeypatch.setattr(sqlite3, "connect", connect)
    with closing(SqliteStorage(str(tmp_path / "a"))) as storage:
        storage.commit([("t", b"key", b"secret" * 20_000)])
        storage.commit([], [("t", b"a", b"z")])
    assert (b"secretsecret" in (tmp_path / "a/state.db").read_bytes()) != erases
    create_backup(file, tmp_path / "a")
    assert b"secretsecret" not in file.read_bytes()


def test_the_next_backup_names_what_a_killed_one_has_left(file: Path, tmp_path: Path, caplog) -> None:
    create_backup(file, tmp_path / "a")
    assert not caplog.text
    left = BackupWriter(file).scratch
    create_backup(file, tmp_path / "a")
    assert left.name in caplog.text and left.exists()
