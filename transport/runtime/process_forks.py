"""Releases a node's sockets and files in a forked child, or when its event loop was closed.

A child inherits all descriptors. While it lives, a port that the parent has closed stays in use, the data directory
stays locked, and the links of a killed parent look alive. Closing the descriptors is not safe, because other files
would reuse their numbers while asyncio still uses them. So each number stays open, and is disconnected from its file.
"""

import asyncio
import weakref

from gossamer.transport.system import at_fork
from gossamer.transport.system.descriptors import Open, disconnect, unshare_loop

_HELD: weakref.WeakKeyDictionary[Open, asyncio.AbstractEventLoop | None] = weakref.WeakKeyDictionary()
_KEPT: weakref.WeakSet[object] = weakref.WeakSet()


def hold[OpenT: Open](what: OpenT) -> OpenT:
    """Register a socket or file of a node on the running loop, and return it."""
    _HELD[what] = asyncio._get_running_loop()
    return what


def keep(what: object) -> None:
    """Never free ``what`` in a forked child.

    SQLite forbids closing an inherited connection. It may wait for ever for a thread that does not exist in the child,
    and it would treat the parent's files as its own.
    """
    _KEPT.add(what)


def let_go(loop: asyncio.AbstractEventLoop) -> None:
    """Disconnect all sockets and files that were registered on ``loop``, which is closed."""
    disconnect([file for file, owner in _HELD.items() if owner is loop])


def _in_child() -> None:
    import ctypes  # on first use, because it takes 10 ms

    for kept in _KEPT:
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(kept))
    loops = {loop for loop in _HELD.values() if loop is not None and not loop.is_closed()}
    disconnect(list(_HELD))
    _HELD.clear()
    for loop in loops:
        unshare_loop(loop)


at_fork(_in_child)
