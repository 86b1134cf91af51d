"""Remembered hashes, on the real file system."""

from __future__ import annotations

import io
import mmap
import os
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gossamer.mesh.extensions.folders.extension import FoldersExtension
from gossamer.mesh.extensions.folders.hashes import SINGLE_SYNCS_MAX, Hashes, Tracker
from gossamer.mesh.extensions.folders.scan_cache import ScanCache
from gossamer.mesh.extensions.folders.source import scan
from gossamer.mesh.extensions.folders.tree import PIECE_BYTES, fingerprint
from gossamer.sim import World
from gossamer.transport.system.file_systems import open_file_system
from tests.mesh.extensions.folders.support import pull, push
from tests.sim.scenarios.folders import read_files, write_files

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")

DISK = "/var/tmp"  # /tmp is in memory on many systems
MEMORY = "/dev/shm"


def much_later_ms() -> int:
    return 1 << 52


@pytest.fixture
def disk():
    with TemporaryDirectory(dir=DISK) as directory:
        yield Path(directory)


def blob_of(hashes: Hashes, path: Path, index: int = 0, folder: str = "code") -> tuple[str, bool]:
    """The blob of a piece, and whether the file was read for it."""
    with io.FileIO(path) as file:
        return hashes.blob_of(folder, file, index, hashes.new_tracker()), file.tell() > 0


def wait_for_next_timestamp(path: Path) -> None:
    probe = path.with_name("probe")
    probe.touch()
    while probe.stat().st_ctime_ns <= path.stat().st_ctime_ns:
        time.sleep(0.001)
        probe.touch()


@pytest.mark.parametrize("place", [DISK, MEMORY])
@given(edits=st.lists(st.sampled_from(["none", "write", "backdate", "map", "replace"]), max_size=6))
@example(edits=["map", "map", "backdate", "replace"])
def test_no_edit_escapes(place, edits):
    hashes = Hashes(much_later_ms)
    with TemporaryDirectory(dir=place) as directory:
        path = Path(directory, "file")
        path.write_bytes(b"x")
        with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
            for number, edit in enumerate(edits):
                wait_for_next_timestamp(path)
                before = path.stat()
                if edit == "map":
                    mapped[0] = number
                elif edit != "none":
                    if edit == "replace":
                        path.unlink()
                    path.write_bytes(bytes([number]))
                    if edit != "write":
                        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
                assert blob_of(hashes, path)[0] == str(fingerprint("code", path.read_bytes()))


def test_each_piece_is_read_once_for_each_folder(disk):
    pieces = [bytes(PIECE_BYTES), b"end"]
    write_files(disk, {"file": b"".join(pieces)})
    hashes = Hashes(much_later_ms)
    for is_read in (True, False):
        for folder in ("code", "other"):
            for index, data in enumerate(pieces):
                assert blob_of(hashes, disk / "file", index, folder) == (str(fingerprint(folder, data)), is_read)


def test_a_file_that_has_just_changed_is_read_again(disk):
    path = disk / "file"
    path.write_bytes(b"x")
    hashes = Hashes(lambda: path.stat().st_ctime_ns // 1_000_000 + 1000)
    assert [blob_of(hashes, path)[1] for _ in range(2)] == [True, True]


@pytest.mark.parametrize("is_dirty_again", [False, True])
def test_no_mapped_write_escapes_after_a_sync_of_the_file_system(disk, is_dirty_again, monkeypatch):
    if (descriptor := open_file_system(disk)) is None:
        pytest.skip("needs ext4, XFS or Btrfs")
    os.close(descriptor)
    write_files(disk, {"other": b"x", "mapped": b"x"})
    path = disk / "mapped"
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped, (disk / "other").open("rb") as other:
        mapped[0] = 1
        tracker = Tracker(lambda: path.stat().st_ctime_ns // 1_000_000 + 2001)
        for _ in range(SINGLE_SYNCS_MAX):
            assert tracker.track(other, os.fstat(other.fileno()))
        if is_dirty_again:
            time.sleep(0.02)  # longer than a tick of the file system's clock
            mapped[0] = 2
        else:
            monkeypatch.setattr(os, "fsync", lambda _: pytest.fail("the file was synced twice"))
        tracked = path.stat()
        assert tracker.track(file, tracked)
        wait_for_next_timestamp(path)
        mapped[0] = 3
        assert path.stat().st_ctime_ns > tracked.st_ctime_ns


def bytes_read() -> int:
    return int(Path("/proc/self/io").read_text().split()[1])


def test_a_second_scan_searches_only_changed_files_for_secrets(disk):
    def skipped() -> dict[str, str]:
        return scan(source, cache=ScanCache(disk / "cache", source, much_later_ms())).skipped

    source = disk / "source"
    secret = b"abcde-fghij-klmno-pqrst-uvwxy-z"
    write_files(source, {"clean": b"x" * 16_000, "old": secret, "new": bytes(len(secret))})
    with (source / "new").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[0] = 1
        assert skipped() == {"old": "secret"}
        wait_for_next_timestamp(source / "new")
        mapped[:] = secret
        before = bytes_read()
        assert skipped() == {"old": "secret", "new": "secret"}
        assert bytes_read() - before < 16_000


def test_a_push_and_a_pull_do_not_read_an_unchanged_file_again(disk, monkeypatch):
    monkeypatch.setattr(FoldersExtension, "hashes", Hashes(much_later_ms))

    def cached_scan(source):
        return scan(source, cache=ScanCache(disk / "cache", source, much_later_ms()))

    monkeypatch.setattr("tests.mesh.extensions.folders.support.scan", cached_scan)  # as the command scans
    write_files(disk / "source", {"model": bytes(1_000_000)})
    with World(seed=1, share=[disk]) as world:
        (anna,) = world.spawn(1)
        for version in (b"1", b"22", b"333"):
            write_files(disk / "source", {"code": version})
            before = bytes_read()
            push(world, anna, disk / "source")
            pull(world, anna, disk / "target")
        assert bytes_read() - before < 500_000
    assert read_files(disk / "target") == read_files(disk / "source")
