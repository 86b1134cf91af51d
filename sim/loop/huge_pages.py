"""Asks Linux to keep the heap of a large world in pages of 2 MiB.

Each event is at another node, so with pages of 4 KiB the processor looks up addresses all the time. Only speed changes.
Source: ``MADV_COLLAPSE`` in madvise(2), since Linux 6.1.
"""

from __future__ import annotations

import contextlib
import re
from pathlib import Path

SETTING = Path("/sys/kernel/mm/transparent_hugepage/enabled")
MADV_COLLAPSE = 25
USED_MIN = 0.75  # of a mapping: what it has not used yet would take memory too
_HEAP = re.compile(r"^(\w+)-(\w+) rw-p \w+ 00:00 0 *(?:\[heap\])?\n(?:.*\n)*?Rss: +(\d+) kB", re.MULTILINE)


def use_huge_pages() -> None:
    """For the memory that this process has now. Does nothing unless the system gives huge pages on request."""
    with contextlib.suppress(OSError, ImportError):
        if "[madvise]" in SETTING.read_text():
            import ctypes

            madvise = ctypes.CDLL(None).madvise
            for begin, size in dense_heaps(Path("/proc/self/smaps").read_text("latin-1")):
                madvise(ctypes.c_void_p(begin), ctypes.c_size_t(size), MADV_COLLAPSE)  # refused: it stays as it is


def dense_heaps(smaps: str) -> list[tuple[int, int]]:
    """Address and size of the private mappings without a file that are mostly in use."""
    found = [(int(begin, 16), int(end, 16), int(used) << 10) for begin, end, used in _HEAP.findall(smaps)]
    return [(begin, end - begin) for begin, end, used in found if used >= USED_MIN * (end - begin)]
