"""The table of descriptors that each process has, and the open files that they refer to.

As on Linux, duplicates and inherited descriptors share one open file, which ends with the last of them. A socket gets
a number that no real descriptor has. A pipe keeps its real number, so that C code can use it.
"""

import errno
import gc
import itertools
from collections.abc import Callable, Iterator
from typing import Any, Final, Protocol

from gossamer.sim.sockets.connection import os_error
from gossamer.sim.sockets.watcher import Watcher

FIRST_DESCRIPTOR: Final = 1 << 30  # above all real ones, so a system call that gets one fails

# The events of Linux, for ``poll`` and ``epoll`` alike.
IN: Final = 1
URGENT: Final = 2
OUT: Final = 4
ERROR: Final = 8
HANG_UP: Final = 16
INVALID: Final = 32  # the descriptor is closed


class _Collector:
    """Knows whether the garbage collector is running."""

    is_running = False

    @classmethod
    def on_phase(cls, phase: str, _: object) -> None:
        cls.is_running = phase == "start"


gc.callbacks.append(_Collector.on_phase)


class Thread(Protocol):
    """The interface through which an open file blocks and wakes a simulated thread."""

    def wake(self) -> None: ...

    def wait(self, is_ready: Callable[[], object], seconds: float | None) -> bool: ...


class Waitable:
    """Something at which threads block, each until its own condition is true."""

    def __init__(self) -> None:
        self.waiting: dict[Thread, Callable[[], object]] = {}

    def wake_waiting(self) -> None:
        for thread, is_ready in self.waiting.items():
            if is_ready():
                thread.wake()


class OpenFile(Waitable):
    """What POSIX calls an open file description: a socket, an end of a pipe, a file or an epoll object."""

    is_blocking = True  # false with ``O_NONBLOCK``

    def __init__(self) -> None:
        super().__init__()
        self.is_open = True
        self.inode = 0  # for ``fstat``: its first number
        self.descriptors: dict[Descriptor, None] = {}
        self.before_close: list[Callable[[], None]] = []  # one for each blocked call
        self.blocked_calls = 0  # as on Linux, each keeps the file open after its last descriptor is closed

    def events(self) -> int:
        """What ``poll`` would report if it were asked for all events."""
        raise NotImplementedError

    def is_readable(self) -> bool:
        return bool(self.events() & (IN | ERROR | HANG_UP))

    def is_writable(self) -> bool:
        return bool(self.events() & (OUT | ERROR))

    def is_stale(self) -> bool:
        """Whether C code has closed it without the simulator's knowledge."""
        return False

    def read(self, size: int) -> bytes:
        raise os_error(errno.EINVAL)

    def write(self, data: Any) -> int:
        raise os_error(errno.EINVAL)

    def on_change(self) -> None:
        """Notify the event loops and threads that wait for it."""
        for descriptor in self.descriptors if len(self.descriptors) <= 1 else self._in_order_of_waking():
            if descriptor.reader is not None:
                descriptor.reader.poll()
            if descriptor.writer is not None:
                descriptor.writer.poll()
        if self.waiting:
            self.wake_waiting()

    def _in_order_of_waking(self) -> list[Descriptor]:
        return [*self.descriptors]

    def release_if_unused(self) -> None:
        if not self.descriptors and not self.blocked_calls:
            self.release()

    def release(self) -> None:
        """End the file, since its last descriptor is closed."""
        self.is_open = False
        self.wake_waiting()


class Descriptor:
    """One reference to an open file. Without a table, it is on its way through a Unix socket."""

    __slots__ = ("file", "is_garbage", "is_inheritable", "is_open", "number", "reader", "table", "writer")

    def __init__(self, file: OpenFile, table: DescriptorTable | None = None, number: int = -1) -> None:
        self.file = file
        self.table = table
        self.number = number
        self.is_open = True
        self.is_inheritable = False
        self.reader: Watcher | None = None
        self.writer: Watcher | None = None
        self.is_garbage = False  # whether the garbage collector has freed its object
        file.descriptors[self] = None

    def close(self) -> None:
        """Close it for the running program."""
        if self.is_open and len(self.file.descriptors) == 1:
            for callback in self.file.before_close:
                callback()
        self.discard()

    def close_for_finalizer(self) -> None:
        """Close it because its object has lost its last reference. That may happen in any turn, and after the world.

        An object that only the garbage collector frees stays open until its process ends. A close wakes other threads,
        so the run would depend on the time of the collection.
        """
        if _Collector.is_running:
            self.is_garbage = True
        elif self.table is not None and not self.table.is_closed:
            self.close()

    def discard(self) -> None:
        """Close it without running any code of a program."""
        if not self.is_open:
            return
        self.is_open = False
        if self.table is not None:
            self.table.forget(self)
        for watcher in (self.reader, self.writer):
            if watcher is not None:
                watcher.handle.cancel()
        self.reader = None
        self.writer = None
        del self.file.descriptors[self]
        self.file.release_if_unused()


class Numbers:
    """The numbers of one world's descriptors."""

    def __init__(self) -> None:
        self.unused = itertools.count(FIRST_DESCRIPTOR)  # they are never reused
        # The descriptor that each number was first given to, while that is open. A test and its programs share
        # objects, so one may use a socket that another has opened.
        self.originals: dict[int, Descriptor] = {}
        # The pipes by their real numbers. One stays here while any process has it, even if its creator has closed it.
        self.reserved: dict[int, OpenFile] = {}


class DescriptorTable:
    """The descriptors of one process. A real descriptor that is not listed here is left to the real system."""

    def __init__(self, numbers: Numbers) -> None:
        self.is_of_child = False  # a child process sees only what it has inherited or opened
        self.has_children = False
        self.is_closed = False
        self.transports: dict[int, Any] = {}  # by number; asyncio's transports add themselves
        self._numbers = numbers
        self._descriptors: dict[int, Descriptor] = {}
        self._blocked_at: list[OpenFile] = []  # for each blocked call of the process

    def __iter__(self) -> Iterator[Descriptor]:
        return iter([*self._descriptors.values()])

    def add(self, file: OpenFile, number: int | None = None) -> Descriptor:
        """Give ``file`` a new number, or else ``number``, whose previous descriptor is closed."""
        if number is None:
            number = next(self._numbers.unused)
        descriptor = Descriptor(file, self, number)
        file.inode = file.inode or number
        if (previous := self._descriptors.get(number)) is not None:
            previous.close()
        self._descriptors[number] = descriptor
        if not self.is_of_child and (number >= FIRST_DESCRIPTOR or self._numbers.reserved.get(number) is file):
            self._numbers.originals[number] = descriptor
        return descriptor

    def find(self, number: int) -> Descriptor | None:
        """Return the open descriptor with this number, if it is simulated."""
        descriptor = self._descriptors.get(number)
        if descriptor is None and not self.is_of_child:
            descriptor = self._numbers.originals.get(number)
        if number < FIRST_DESCRIPTOR and descriptor is not None and descriptor.file.is_stale():
            return None
        return descriptor

    def lookup(self, number: int) -> Descriptor | None:
        """Like ``find``, but return ``None`` only for a real descriptor. Raises ``EBADF`` for a closed one."""
        descriptor = self.find(number)
        if descriptor is None and self.is_hidden(number):
            raise os_error(errno.EBADF)
        return descriptor

    def is_hidden(self, number: int) -> bool:
        """Whether a number that ``find`` does not know must not reach the real system."""
        if FIRST_DESCRIPTOR <= number < 1 << 31 or (self.is_of_child and 0 <= number <= 2):
            return True
        reserved = self._numbers.reserved.get(number)
        return reserved is not None and not reserved.is_stale()

    @property
    def is_alone(self) -> bool:
        """Whether the process has no parent or child."""
        return not (self.is_of_child or self.has_children)

    def begin_call(self, file: OpenFile) -> None:
        """Keep ``file`` open until ``end_call``, or until the process ends."""
        self._blocked_at.append(file)
        file.blocked_calls += 1

    def end_call(self, file: OpenFile) -> None:
        if file in self._blocked_at:  # a thread may be unwound after the end of its process
            self._blocked_at.remove(file)
            file.blocked_calls -= 1
            file.release_if_unused()

    def end_all_calls(self) -> None:
        for file in [*self._blocked_at]:
            self.end_call(file)

    def move_to_end(self, descriptor: Descriptor) -> None:
        """Let it be the last one to be closed when the process ends."""
        self._descriptors[descriptor.number] = self._descriptors.pop(descriptor.number)

    def forget(self, descriptor: Descriptor) -> None:
        number = descriptor.number
        del self._descriptors[number]
        self.transports.pop(number, None)
        if self._numbers.originals.get(number) is descriptor:
            del self._numbers.originals[number]
