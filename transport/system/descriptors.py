"""Takes open files and sockets away from a process, while asyncio still uses their numbers."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from typing import Any, Protocol


class Open(Protocol):
    """A socket, or a file."""

    def fileno(self) -> int: ...

    def close(self) -> None: ...


def disconnect(things: list[Open]) -> None:
    if os.name != "posix":  # there a socket is no file
        for each in things:
            each.close()
        return
    nowhere = os.open(os.devnull, os.O_RDWR)
    try:
        for each in things:
            with contextlib.suppress(ValueError):  # a closed file has no number; a closed socket has -1
                if (number := each.fileno()) >= 0:
                    os.dup2(nowhere, number, inheritable=False)
    finally:
        os.close(nowhere)


def unshare_loop(loop: asyncio.AbstractEventLoop) -> None:
    """Give this process an epoll set and a wake-up of its own for ``loop``, which still runs in the parent.

    They are one kernel object for both processes (epoll(7)): a child that ends by ``sys.exit`` closes its loop, and
    then the parent's no longer heard when a thread was done. All three names are private in asyncio; where they are
    not there, only that is as before.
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
            with contextlib.suppress(OSError):  # nowhere is nothing one can wait for
                own.register(key.fd, key.events)
        os.dup2(own.fileno(), selector.fileno(), inheritable=False)
