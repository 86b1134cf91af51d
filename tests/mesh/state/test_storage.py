"""Both storages keep the same promise: the laws run on the two of them, beside a plain dict."""

from __future__ import annotations

import errno
import os
import shutil
import sqlite3
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.mesh.state.disk.memory import MemoryStorage, open_storage
from gossamer.mesh.state.disk.sqlite import FILE, SqliteStorage
from gossamer.transport.base import KeyRange, Put, Storage, StorageFault, StorageInUse
from tests import inside

KEYS = st.binary(min_size=1, max_size=3)
TABLES = st.sampled_from(["frames", "base"])
PUTS = st.lists(st.tuples(TABLES, KEYS, st.binary(max_size=20)), max_size=8)
CUTS = st.lists(st.tuples(TABLES, KEYS, KEYS), max_size=2)


@pytest.fixture
def directory(tmp_path: Path) -> str:
    return str(tmp_path / "data")


def rows(storage: Storage, table: str) -> list[tuple[bytes, bytes]]:
    return list(storage.scan(table, b""))


@pytest.mark.parametrize("make", [lambda path: MemoryStorage(), SqliteStorage], ids=["memory", "sqlite"])
@settings(max_examples=25, deadline=None)
@given(batches=st.lists(st.tuples(PUTS, CUTS), max_size=5), bound=st.tuples(KEYS, KEYS))
def test_a_storage_is_a_sorted_dict(
    make: Callable[[str], Storage], batches: list[tuple[list[Put], list[KeyRange]]], bound: tuple[bytes, bytes]
) -> None:
    oracle: dict[tuple[str, bytes], bytes] = {}
    with tempfile.TemporaryDirectory() as path:
        storage = make(path)
        for puts, deletes in batches:
            storage.commit(puts, deletes)
            for table, first, after in deletes:
                oracle = {at: v for at, v in oracle.items() if at[0] != table or not first <= at[1] < after}
            oracle.update({(table, key): value for table, key, value in puts})
        low, high = sorted(bound)
        for table in ("frames", "base"):
            expected = sorted((key, value) for (its, key), value in oracle.items() if its == table)
            assert rows(storage, table) == expected
            assert list(storage.scan(table, low, high)) == [row for row in expected if low <= row[0] < high]
            for key, value in expected:
                assert storage.get(table, key) == value
            assert storage.get(table, b"absent key") is None
        storage.close()


@pytest.mark.parametrize("count", [3, 255, 256, 599])
def test_a_commit_of_many_has_all_and_of_each_key_the_last(directory: str, count: int) -> None:
    puts = [("frames", (number * 7 % 400).to_bytes(2), b"%d" % number) for number in range(count)]
    puts.insert(1, ("frames", puts[0][1], b"right behind"))
    storage = SqliteStorage(directory)
    storage.commit(puts)
    assert rows(storage, "frames") == sorted({key: value for _, key, value in puts}.items())
    storage.close()


def test_commits_of_two_threads_take_turns(directory: str) -> None:
    """A start commits from the thread that loads the spaces, while the disk's thread is already at work."""
    keys = [b"%03d" % number for number in range(100)]
    storage = SqliteStorage(directory)
    try:
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda key: storage.commit([("meta", key, key)]), keys))
        assert list(storage.scan("meta", b"")) == [(key, key) for key in keys]
    finally:
        storage.close()


def test_what_was_committed_is_there_after_a_restart(directory: str) -> None:
    storage = SqliteStorage(directory)
    storage.commit([("frames", b"k", b"v")])
    storage.close()
    again = SqliteStorage(directory)
    assert again.get("frames", b"k") == b"v"
    again.close()


def test_a_file_is_as_large_as_what_is_left_in_it_at_the_next_start(
    directory: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossamer.mesh.state.disk.sqlite.FREE_BYTES", 1 << 20)
    storage, file = SqliteStorage(directory), Path(directory, "state.db")
    storage.commit([("t", bytes([key]), os.urandom(64 << 10)) for key in range(64)])
    kept = list(storage.scan("t", b"", b"\x10"))
    storage.commit([], [("t", b"\x10", b"\xff")])
    storage.close()
    assert file.stat().st_size > 4 << 20
    for _ in range(2):
        again = SqliteStorage(directory)
        assert list(again.scan("t", b"")) == kept
        again.close()
        assert len(kept) << 16 < file.stat().st_size < 2 << 20


@pytest.mark.posix
def test_the_directory_and_the_file_are_nobody_elses(directory: str) -> None:
    SqliteStorage(directory).close()
    assert Path(directory).stat().st_mode & 0o777 == 0o700
    assert (Path(directory) / FILE).stat().st_mode & 0o777 == 0o600


def test_a_second_node_on_the_directory_is_refused_at_once(directory: str) -> None:
    first = SqliteStorage(directory)
    with pytest.raises(StorageInUse, match="another node is using"):
        SqliteStorage(directory)
    first.close()
    SqliteStorage(directory).close()


@pytest.mark.posix
def test_a_lock_that_cannot_be_had_is_no_other_node(directory: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """On a network disk ``flock`` may fail in other ways: ``gossamer up`` took 999 directories for taken."""

    def refuse(*_: object) -> None:
        raise OSError(errno.ENOLCK, "No locks available")

    with monkeypatch.context() as patch:
        patch.setattr("fcntl.flock", refuse)
        with pytest.raises(StorageFault, match="No locks available") as refused:
            SqliteStorage(directory)
    assert not isinstance(refused.value, StorageInUse)
    SqliteStorage(directory).close()


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")  # the child takes no lock
@pytest.mark.posix
def test_a_forked_child_holds_nothing(directory: str) -> None:
    """It has copies of all open files; one of the lock kept the directory taken until the child ended."""
    storage = SqliteStorage(directory)
    hear, say = os.pipe()
    if not (child := os.fork()):
        os.close(say)
        os.read(hear, 1)  # until the parent is done
        os._exit(0)
    storage.close()
    SqliteStorage(directory).close()
    os.close(say)
    os.waitpid(child, 0)
    os.close(hear)


# -- the files are moved, removed or replaced under a running node -----------------------------------------------------


def remove(path: Path) -> None:
    shutil.rmtree(path)


def rename(path: Path) -> None:
    path.rename(path.with_name("elsewhere"))


def unmount(path: Path) -> None:
    """What is seen then: the empty folder below."""
    rename(path)
    path.mkdir()


def restore(path: Path) -> None:
    """Somebody puts an older copy back."""
    shutil.copytree(path, path.with_name("backup"))
    rename(path)
    path.with_name("backup").rename(path)


def restore_the_file(path: Path) -> None:
    shutil.copy(path / FILE, path / "copy")
    (path / "copy").rename(path / FILE)


def remove_the_log(path: Path) -> None:
    (path / f"{FILE}-wal").unlink()


def remove_the_lock(path: Path) -> None:
    """Another node would take the directory."""
    (path / "lock").unlink()


@pytest.mark.parametrize(
    "what",
    [remove, rename, unmount, restore, restore_the_file, remove_the_log, remove_the_lock],
    ids=lambda f: f.__name__,
)
@pytest.mark.posix
def test_what_no_start_would_find_is_not_taken_for_written(directory: str, what: Callable[[Path], None]) -> None:
    storage = SqliteStorage(directory)
    storage.commit([("frames", b"a", b"kept")])
    what(Path(directory))
    for _ in range(2):
        with pytest.raises(StorageFault, match=r"(disappeared|replaced).*nothing was written.*restart the node"):
            storage.commit([("frames", b"b", b"lost")])
    assert rows(storage, "frames") == [(b"a", b"kept")]
    if what in (rename, unmount, restore):
        shutil.rmtree(directory, ignore_errors=True)
        Path(directory).with_name("elsewhere").rename(directory)
        storage.commit([("frames", b"c", b"back")])
        assert rows(storage, "frames") == [(b"a", b"kept"), (b"c", b"back")]
    storage.close()


# -- what is damage, and what is not -----------------------------------------------------------------------------------


def test_a_value_too_large_and_a_closed_storage_are_no_damage(directory: str) -> None:
    """Both were called a broken file, to be moved aside: who did so lost what no peer had."""
    storage = SqliteStorage(directory)
    storage.commit([("frames", b"a", b"kept")])
    inside.writer(storage).setlimit(sqlite3.SQLITE_LIMIT_LENGTH, 1000)
    with pytest.raises(StorageFault, match="too big") as large:
        storage.commit([("frames", b"b", bytes(2000))])
    storage.close()
    with pytest.raises(StorageFault, match=r"node.*stopped") as closed:
        storage.get("frames", b"a")
    with pytest.raises(StorageFault, match=r"node.*stopped"), storage.reader():
        pass
    assert "corrupt" not in str(large.value) + str(closed.value)


def flip(path: Path, needle: bytes) -> None:
    """Turn one bit of the first place where ``needle`` is in the file."""
    raw = bytearray(path.read_bytes())
    at = raw.index(needle)
    raw[at] ^= 1
    path.write_bytes(raw)


def test_a_flipped_bit_costs_its_own_record_and_is_named(directory: str) -> None:
    storage = SqliteStorage(directory)
    storage.commit([("frames", b"a", b"first value"), ("frames", b"b", b"second value"), ("frames", b"c", b"third")])
    storage.close()
    flip(Path(directory) / FILE, b"second value")
    again = SqliteStorage(directory)
    assert rows(again, "frames") == [(b"a", b"first value"), (b"c", b"third")]
    assert again.get("frames", b"b") is None
    assert list(again.damaged()) == [("frames", b"b")]
    again.close()


def test_a_record_that_moved_to_another_key_is_not_believed(directory: str) -> None:
    storage = SqliteStorage(directory)
    storage.commit([("frames", b"a", b"value")])
    storage.close()
    with sqlite3.connect(Path(directory) / FILE) as raw:
        raw.execute("UPDATE frames SET key = ?", (b"z",))
    raw.close()
    again = SqliteStorage(directory)
    assert rows(again, "frames") == []
    assert list(again.damaged()) == [("frames", b"z")]
    again.close()


def test_a_file_that_is_no_database_names_itself_and_the_remedy(directory: str) -> None:
    Path(directory).mkdir()
    (Path(directory) / FILE).write_bytes(b"not a database, by any means" * 100)
    with pytest.raises(StorageFault, match=r"state\.db.*corrupt.*aside"):
        SqliteStorage(directory)
    (Path(directory) / FILE).unlink()
    SqliteStorage(directory).close()  # the refused attempt did not keep the lock


def test_a_broken_file_that_cannot_be_moved_aside_is_a_storage_fault_and_lets_go(
    directory: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    storage = SqliteStorage(directory)
    storage.commit([("frames", b"k", b"v")])
    storage.close()

    def refuse(*_: object) -> None:
        raise PermissionError("read-only file system")

    with monkeypatch.context() as patch:
        patch.setattr("gossamer.mesh.state.disk.sqlite.is_whole", lambda connection, table: False)
        patch.setattr(Path, "rename", refuse)
        with pytest.raises(StorageFault, match=r"state\.db.*read-only"):
            SqliteStorage(directory)
    SqliteStorage(directory).close()  # and the directory is free again


def test_a_file_with_broken_pages_is_salvaged_and_kept_aside(directory: str) -> None:
    storage = SqliteStorage(directory)
    everything = {bytes((number >> 8, number & 255)): bytes((number & 255,)) * 200 for number in range(2000)}
    storage.commit([("frames", key, value) for key, value in everything.items()])
    storage.close()
    path = Path(directory) / FILE
    with path.open("r+b") as file:
        file.seek(path.stat().st_size // 2)
        file.write(bytes(3 * 4096))
    again = SqliteStorage(directory)
    found = dict(again.scan("frames", b""))
    assert 500 < len(found) < 2000
    assert all(everything[key] == value for key, value in found.items())
    assert set(again.damaged()) == {("frames", key) for key in everything.keys() - found.keys()}
    assert (Path(directory) / f"{FILE}.broken-1").exists()
    again.commit([("frames", b"new", b"works")])
    again.close()
    third = SqliteStorage(directory)
    assert third.get("frames", b"new") == b"works"
    assert set(third.damaged()) == set(again.damaged())
    third.close()


def test_a_full_disk_is_a_fault_and_nothing_of_the_batch_is_there(directory: str) -> None:
    storage = SqliteStorage(directory)
    storage.commit([("frames", b"a", b"kept")])
    inside.writer(storage).execute("PRAGMA max_page_count = 10")
    with pytest.raises(StorageFault, match=r"cannot write .*full"):
        storage.commit([("frames", b"b", b"small"), ("frames", b"c", bytes(1 << 20))])
    assert rows(storage, "frames") == [(b"a", b"kept")]
    inside.writer(storage).execute("PRAGMA max_page_count = 100000")
    storage.commit([("frames", b"b", b"later ones may work")])
    assert storage.get("frames", b"b") == b"later ones may work"
    storage.close()


@pytest.mark.skipif(not hasattr(os, "geteuid") or os.geteuid() == 0, reason="root may write anywhere")
def test_a_directory_nobody_may_write_is_a_fault(tmp_path: Path) -> None:
    tmp_path.chmod(0o500)
    try:
        with pytest.raises(StorageFault, match="cannot be used"):
            SqliteStorage(str(tmp_path / "data"))
    finally:
        tmp_path.chmod(0o700)


def test_a_file_in_the_place_of_the_directory_is_a_fault(tmp_path: Path) -> None:
    (tmp_path / "data").write_text("a file")
    with pytest.raises(StorageFault, match="cannot be used"):
        open_storage(str(tmp_path / "data"))


def test_no_directory_means_memory() -> None:
    assert isinstance(open_storage(None), MemoryStorage)


def test_a_scan_goes_on_when_a_commit_comes_between() -> None:
    storage = MemoryStorage()
    storage.commit([("frames", bytes((each,)), b"") for each in range(0, 10, 2)])
    scan: Iterator[tuple[bytes, bytes]] = storage.scan("frames", b"")
    assert next(scan)[0] == b"\0"
    storage.commit([("frames", b"\1", b"")], [("frames", b"\0", b"\3")])
    assert [key[0] for key, _ in scan] == [1, 4, 6, 8]


def test_a_start_that_cannot_compact_its_file_logs_why(
    directory: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def refuse(path: Path) -> None:
        assert path.parent == Path(directory)
        raise OSError("No space left on device")

    monkeypatch.setattr("gossamer.mesh.state.disk.sqlite.FREE_BYTES", 1 << 16)
    monkeypatch.setattr("gossamer.mesh.state.disk.sqlite.create_private", refuse)
    storage = SqliteStorage(directory)
    storage.commit([("t", b"large", bytes(1 << 18)), ("t", b"small", b"kept")])
    storage.commit([], [("t", b"large", b"m")])
    storage.close()
    again = SqliteStorage(directory)
    assert again.get("t", b"small") == b"kept" and "No space left" in caplog.text
    again.close()


def test_a_value_whose_type_has_flipped_is_still_read(directory: str) -> None:
    storage = SqliteStorage(directory)
    storage.commit([("t", b"key", b"\xff\xfe")])
    inside.writer(storage).execute("UPDATE t SET value = CAST(value AS TEXT)")
    assert storage.get("t", b"key") == b"\xff\xfe" and rows(storage, "t") == [(b"key", b"\xff\xfe")]
    storage.close()
