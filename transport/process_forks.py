"""Closes sockets and files after ``fork()`` or when the event loop was closed.

A forked process has all descriptors of its parent. As long as it lives a port that the parent closed stays taken, a
data directory locked, and a link of a parent that was killed looks alive. Closing them would not do: their numbers
would soon be other files, while asyncio still takes them for its own. So each number stays, and leads to nowhere.
"""

from __future__ import annotations

import asyncio
import weakref
from typing import TypeVar

from .system import at_fork
from .system.descriptors import Open, disconnect, unshare_loop

OpenT = TypeVar("OpenT", bound=Open)

_HELD: weakref.WeakKeyDictionary[Open, asyncio.AbstractEventLoop | None] = weakref.WeakKeyDictionary()
_KEPT: weakref.WeakSet[object] = weakref.WeakSet()


def hold(what: OpenT) -> OpenT:
    """``what`` was opened for a node on the running loop: it is let go of with the others."""
    _HELD[what] = asyncio._get_running_loop()
    return what


def keep(what: object) -> None:
    """Never free ``what`` in a forked process. SQLite forbids to close a connection there: it may wait for ever for a
    thread that did not come along, and takes the parent's files for its own."""
    _KEPT.add(what)


def let_go(loop: asyncio.AbstractEventLoop) -> None:
    """End whatever nodes on ``loop``, which is closed, still have open."""
    disconnect([each for each, of in _HELD.items() if of is loop])


def _in_child() -> None:
    import ctypes  # here, not above: 10 ms that others need not pay

    for each in _KEPT:
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(each))
    loops = {loop for loop in _HELD.values() if loop is not None and not loop.is_closed()}
    disconnect(list(_HELD))
    _HELD.clear()
    for loop in loops:
        unshare_loop(loop)


at_fork(_in_child)
