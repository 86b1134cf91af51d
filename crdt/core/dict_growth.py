"""Shortens the pause in which a large dict grows.

Python makes the new table in one step, and no other thread runs meanwhile. In a virtual machine most of that step can
be the host's work of supplying fresh memory: 55 ms instead of 20 at 350,000 keys. Memory that was used a moment ago is
supplied already. So as much is taken in small pieces while the last keys are added, and freed right before it grows.

Only speed changes. If a dict stops within these last keys, the pieces stay until another large one grows.
"""

from __future__ import annotations

import gc
from mmap import mmap
from typing import Any

KEYS_MIN = 1 << 16  # a smaller dict grows in a few milliseconds anyway
KEY_BYTES = 64  # of the new table, for each key of the old one; and some more
PIECE_BYTES = 256 << 10
STEP_KEYS = 1024  # who adds single keys calls once for so many
LAST_KEYS = 8 * STEP_KEYS

_pieces: list[mmap] = []  # mapped, since ``malloc`` may keep what is freed, and map the table anew
_ready: list[int] = []  # for which dict and size that was done last: keys may come and go at that very size


def before_growth(table: dict[Any, Any], more: int = STEP_KEYS) -> None:
    """``table`` is about to get ``more`` keys. CPython's dicts grow when two thirds of a power of two are used."""
    size = len(table)
    if _ready == [id(table), size]:
        return
    if size < KEYS_MIN // 2 <= size + more:
        _ready[:] = id(table), size
        _prepare(table)
    left = (2 << (size * 3 // 2).bit_length()) // 3 - size  # keys that fit
    if size < KEYS_MIN or left >= LAST_KEYS + more:
        return
    _ready[:] = id(table), size
    share = min(1.0, 1 - (left - more) / LAST_KEYS)
    for _ in range(int(share * size * KEY_BYTES) // PIECE_BYTES - len(_pieces)):
        try:
            piece = mmap(-1, PIECE_BYTES)
        except OSError:  # it grows without
            break
        piece.write(bytes(PIECE_BYTES))
        _pieces.append(piece)
    if left < more:
        _pieces.clear()


def _prepare(table: dict[Any, Any]) -> None:
    """While it is small. From now on it keeps hashes: one of texts alone reads each key to grow. And it counts as an
    old object: the garbage collector would else look through it twice, when it first holds a container."""
    table[0] = table
    del table[0]
    if gc.isenabled():
        gc.collect(1)
