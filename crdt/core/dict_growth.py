"""Shortens the pause in which a large dict grows.

Python makes the new table in one step, and no other thread runs meanwhile. In a virtual machine most of that step can
be the host's work of supplying fresh memory: 70 ms instead of 20 at 350,000 keys. Memory that was used a moment ago is
supplied already.
"""

from __future__ import annotations

KEYS_MIN = 1 << 16  # a smaller dict grows in a few milliseconds anyway
KEY_BYTES = 64  # of the new table, for each key of the old one; and some more
PIECE_BYTES = 64 << 10


def before_growth(size: int, more: int) -> None:
    """If a dict of ``size`` keys has to grow for ``more``, use as much memory, in pieces between which other threads
    can run. Only speed changes. CPython's dicts grow when two thirds of a power of two are used."""
    if size >= KEYS_MIN and (size * 3 // 2).bit_length() < ((size + more) * 3 // 2).bit_length():
        _ = [bytearray(PIECE_BYTES) for _ in range(size * KEY_BYTES // PIECE_BYTES)]
