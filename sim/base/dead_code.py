"""Keeps the code of a crashed process from ever running again.

Python unwinds a coroutine or a greenlet when it frees it. That would run the app's ``except`` and ``finally`` blocks
without a world, where each wait fails at once, so a loop that catches errors would spin for ever. Such code is
therefore never freed, and keeps its world in memory. The code of gossamer and asyncio is always unwound, and that of an
app only if it was still running when the world was closed (``sim/process/unwinding.py``).
"""

import ctypes
from collections.abc import Iterable
from types import FrameType

from gossamer.mesh.base.own_code import is_own_code

# The suspended calls of these packages may be unwound at any time, like those of gossamer.
_UNWOUND = ("asyncio", "concurrent", "queue", "threading")


def may_unwind(frames: Iterable[FrameType]) -> bool:
    """Whether none of these calls belongs to an app or to its libraries."""
    return all(
        is_own_code(frame) or str(frame.f_globals.get("__name__")).partition(".")[0] in _UNWOUND for frame in frames
    )


def keep_forever(suspended: object) -> None:
    """Add a reference that is never dropped. A global list would be cleared when Python exits."""
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(suspended))
