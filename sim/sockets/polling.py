"""``select``, ``poll`` and ``epoll``, which wait for simulated sockets in virtual time."""

from __future__ import annotations

import errno
import math
import os
import select
import stat
from collections.abc import Collection, Iterable
from typing import Any, Final, Self

from sim.base.errors import NotSimulated
from sim.base.occurrence import OWNER
from sim.loop.redirect import copy_of
from sim.machine.machine import Process
from sim.sockets.connection import os_error
from sim.sockets.kernel import FIRST_DESCRIPTOR, Waitable
from sim.sockets.loop import KernelLoop, descriptor_of

IN: Final = 1  # the values of Linux, for ``poll`` and ``epoll`` alike
OUT: Final = 4
ERROR: Final = 8 | 16  # POLLERR and POLLHUP
INVALID: Final = 32  # POLLNVAL: the descriptor is closed
EDGE_TRIGGERED: Final = 1 << 31 | 1 << 30  # EPOLLET and EPOLLONESHOT
REAL_POLL_S: Final = 0.01  # between two polls of a real descriptor that is watched together with sockets

_real_select = copy_of(select.select)
_real_poll = copy_of(select.poll) if hasattr(select, "poll") else None


class _Poller(Waitable):
    """Descriptors, each with the events that are wanted of it."""

    def __init__(self, loop: KernelLoop) -> None:
        super().__init__()
        self._loop = loop
        self._masks: dict[int, int] = {}  # by descriptor
        self._changes = 0  # counts registrations, so that a waiting thread notices new descriptors

    def register(self, fd: Any, eventmask: int = IN | OUT) -> None:
        if eventmask & EDGE_TRIGGERED:
            raise NotSimulated("edge-triggered epoll is not simulated: let the library use poll or select")
        self._masks[descriptor_of(fd)] = eventmask
        self._changes += 1
        self.wake_waiting()

    modify = register

    def unregister(self, fd: Any) -> None:
        del self._masks[descriptor_of(fd)]

    def wait(self, seconds: float | None) -> list[tuple[int, int]]:
        """Return the descriptors that are ready, with their events, as soon as there are any."""
        if _are_real(self._masks):
            return _poll_real(self._masks, seconds)
        loop = self._loop
        if loop.on_poll is not None:
            loop.on_poll()
        deadline = math.inf if seconds is None else loop.now + self._timeout_ns(seconds)
        ready = self._ready()
        while not ready and loop.now < deadline:
            left_s = (deadline - loop.now) / 1e9
            has_real = any(descriptor < FIRST_DESCRIPTOR for descriptor in self._masks)
            self._block(min(left_s, REAL_POLL_S) if has_real else left_s)
            ready = self._ready()
        return sorted(ready, key=lambda found: self._peer_of(found[0]))

    def _timeout_ns(self, seconds: float) -> int:
        if not _is_isolated():
            return math.ceil(seconds * 1e9)  # seeds of 0.5 depend on this
        # A timeout is often the difference of two floats. Rounding up would turn their noise into a nanosecond.
        return max(1, round(seconds * 1e9)) if seconds > 0 else 0

    def _peer_of(self, descriptor: int) -> str:
        """Return a sort key that is the same in each run. Descriptors are not, if a program connects in set order."""
        sock = self._loop.kernels.sockets.get(descriptor)
        return "" if sock is None or sock.peer is None else sock.peer.host

    def _block(self, seconds: float) -> None:
        kernels = self._loop.kernels
        changes = self._changes
        sockets = [kernels.sockets[descriptor] for descriptor in self._masks if descriptor in kernels.sockets]
        kernels.wait([self, *sockets], lambda: self._changes != changes or self._ready(), seconds)

    def _ready(self) -> list[tuple[int, int]]:
        found = [(descriptor, self._events(descriptor, mask)) for descriptor, mask in self._masks.items()]
        return [(descriptor, events) for descriptor, events in found if events]

    def _events(self, descriptor: int, mask: int) -> int:
        if descriptor < FIRST_DESCRIPTOR:
            return sum(events for _, events in _poll_real({descriptor: mask}, 0))
        if (sock := self._loop.kernels.sockets.get(descriptor)) is None:
            return INVALID
        events = IN if sock.is_readable() else 0
        if sock.is_writable():
            events |= OUT
        events &= mask
        if sock.has_error():
            events |= ERROR  # reported even if it was not asked for
        return events


class Poll(_Poller):
    """``select.poll``."""

    def poll(self, timeout: float | None = None) -> list[tuple[int, int]]:
        return self.wait(None if timeout is None or timeout < 0 else timeout / 1000)


class Epoll(_Poller):
    """``select.epoll``, level-triggered."""

    def __init__(self, loop: KernelLoop, sizehint: int = -1, flags: int = 0) -> None:
        super().__init__(loop)
        self.closed = False

    def poll(self, timeout: float | None = None, maxevents: int = -1) -> list[tuple[int, int]]:
        ready = self.wait(None if timeout is None or timeout < 0 else timeout)
        return ready[:maxevents] if maxevents > 0 else ready

    def _events(self, descriptor: int, mask: int) -> int:
        return super()._events(descriptor, mask) & ~INVALID  # a socket leaves the set when it is closed

    def close(self) -> None:
        self.closed = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def wait_for_any(
    loop: KernelLoop,
    readers: Iterable[Any],
    writers: Iterable[Any],
    others: Iterable[Any],
    timeout: float | None = None,
) -> Any:
    """``select.select``."""
    readers = list(readers)
    writers = list(writers)
    others = list(others)
    descriptors = [*map(descriptor_of, (*readers, *writers, *others))]
    if _are_real(descriptors):
        return _real_select(readers, writers, others, timeout)
    if min(descriptors, default=0) < 0:
        raise ValueError("file descriptor cannot be a negative integer (-1)")
    masks = dict.fromkeys(map(descriptor_of, readers), IN)
    for descriptor in map(descriptor_of, writers):
        masks[descriptor] = masks.get(descriptor, 0) | OUT
    poller = _Poller(loop)
    for descriptor, mask in masks.items():
        poller.register(descriptor, mask)
    ready = dict(poller.wait(timeout))
    if INVALID in ready.values():
        raise os_error(errno.EBADF)
    readable = [file for file in readers if ready.get(descriptor_of(file), 0) & ~OUT]
    writable = [file for file in writers if ready.get(descriptor_of(file), 0) & OUT]
    return readable, writable, []


def _are_real(descriptors: Collection[int]) -> bool:
    """Whether all descriptors are real, as for a C driver or a debugger. A wait for none is a simulated sleep."""
    if max(descriptors, default=FIRST_DESCRIPTOR) >= FIRST_DESCRIPTOR:
        return False
    # An isolated process has no children. So it writes to its pipes itself, and could not during a real wait.
    return not (_is_isolated() and all(map(_is_pipe, descriptors)))


def _is_isolated() -> bool:
    owner = OWNER.get()
    return isinstance(owner, Process) and bool(owner.leader.pid)


def _is_pipe(descriptor: int) -> bool:
    try:
        return stat.S_ISFIFO(os.fstat(descriptor).st_mode)
    except OSError:
        return False


def _poll_real(masks: dict[int, int], seconds: float | None) -> list[tuple[int, int]]:
    if _real_poll is None:
        raise NotSimulated("real and simulated sockets cannot be watched together: create them inside the program")
    poller = _real_poll()
    for descriptor, mask in masks.items():
        poller.register(descriptor, mask)
    return [*poller.poll(None if seconds is None else seconds * 1000)]
