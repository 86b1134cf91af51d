"""Keeps a long pass through a mapped file from adding the whole file to the memory of the process."""

import mmap
import sys


def drop_pages(content: bytes | memoryview) -> None:
    """Unload what was read of a read-only mapping. It stays valid. Other bytes, and Windows, are left alone."""
    if sys.platform != "win32" and isinstance(content, memoryview) and isinstance(content.obj, mmap.mmap):
        content.obj.madvise(mmap.MADV_DONTNEED)
