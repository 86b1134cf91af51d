"""Detaches a process from open files and sockets while asyncio still uses their descriptors, for ``process_forks``."""

import asyncio
import contextlib
import os
import socket
from typing import Any, Protocol


class Open(Protocol):
    """A socket, or a file."""

    def fileno(self) -> int: ...

    def close(self) -> None: ...


def disconnect(files: list[Open]) -> None:
    """Point the descriptors of ``files`` at the null device. That releases the files, but reserves their numbers."""
    if os.name != "posix":  # on Windows, ``dup2`` does not work for sockets
        for file in files:
            file.close()
        return
    null = os.open(os.devnull, os.O_RDWR)
    try:
        for file in files:
            with contextlib.suppress(ValueError):  # a closed file raises this, and a closed socket returns -1
                descriptor = file.fileno()
                if descriptor >= 0:
                    os.dup2(null, descriptor, inheritable=False)
    finally:
        os.close(null)


def unshare_loop(loop: asyncio.AbstractEventLoop) -> None:
    """Give a forked child its own epoll set and wake-up socket for ``loop``, which still runs in the parent.

    After a fork, both processes share these kernel objects (epoll(7)). A child that closes its loop at exit would
    unregister the parent's wake-up socket, and threads could no longer wake the parent's loop. This uses private
    attributes of asyncio, and does nothing for a loop without them.
    """
    selector: Any = getattr(loop, "_selector", None)
    ends: tuple[Any, ...] = getattr(loop, "_ssock", None), getattr(loop, "_csock", None)
    if type(selector).__name__ != "EpollSelector" or None in ends:
        return
    for mine, fresh in zip(ends, socket.socketpair(), strict=True):
        fresh.setblocking(False)
        os.dup2(fresh.fileno(), mine.fileno(), inheritable=False)
        fresh.close()
    with type(selector)() as own:
        for key in selector.get_map().values():
            with contextlib.suppress(OSError):  # epoll refuses the descriptors that now point at the null device
                own.register(key.fd, key.events)
        os.dup2(own.fileno(), selector.fileno(), inheritable=False)
