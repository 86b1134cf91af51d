"""A spool gives back what was written, like ``b"".join``, whatever its disk does."""

import errno
import io
import mmap
import tempfile
import threading
from unittest.mock import Mock, patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.transport import spool
from gossamer.transport.runtime import file_spool
from gossamer.transport.runtime.file_spool import MEMORY_BYTES_MAX, FileSpool
from tests.transport.sockets import WAIT_S

some_parts = st.lists(st.binary(max_size=40))


@given(some_parts)
def test_memory_is_copied_a_little_at_a_time(parts):
    copied = []

    class Whole(io.BytesIO):
        def write(self, part, /):
            copied.append(len(part))
            return super().write(part)

    with patch.object(spool.io, "BytesIO", Whole), patch.object(spool, "COPY_BYTES", 10):
        assert spool.Spool().finish(parts) == b"".join(parts)
    assert sum(copied) == sum(map(len, parts)) and max(copied, default=0) <= 10


@given(some_parts, st.integers(0, 200))
def test_a_large_value_is_in_a_file_unless_the_disk_fills_up(parts, free):
    class SmallDisk(io.FileIO):
        def write(self, part, /):
            if self.tell() >= free:
                raise OSError(errno.ENOSPC, "No space left on device")
            return super().write(part[: min(7, free - self.tell())])

    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory,  # Windows deletes no mapped file
        patch.object(file_spool, "MEMORY_BYTES_MAX", 20),
        patch.object(tempfile, "TemporaryFile", lambda **_: SmallDisk(f"{directory}/file", "w+")),
    ):
        whole = FileSpool(directory).finish(parts)
    assert whole == b"".join(parts)
    assert isinstance(whole, memoryview) == (20 < len(whole) <= free)


def test_without_a_directory_or_a_mapping_it_is_in_memory(tmp_path):
    parts = [bytes(MEMORY_BYTES_MAX), b"more"]
    assert FileSpool(str(tmp_path / "removed")).finish(parts) == b"".join(parts)
    with patch.object(file_spool, "MappedFile", Mock(side_effect=OSError(errno.ENODEV, "No such device"))):
        assert FileSpool(str(tmp_path)).finish(parts) == b"".join(parts)


@pytest.mark.posix
def test_the_file_has_no_name_and_is_closed_on_another_thread_after_its_last_view(tmp_path):
    closed, threads = threading.Event(), []

    def close(mapped):
        mmap.mmap.close(mapped)
        threads.append(threading.get_ident())
        closed.set()

    with patch.object(file_spool.MappedFile, "close", close):
        end = FileSpool(str(tmp_path)).finish([bytes(MEMORY_BYTES_MAX), b"more"])[-4:]
        assert end == b"more" and not [*tmp_path.iterdir()]
        del end
        assert closed.wait(WAIT_S)
    assert threading.get_ident() not in threads
