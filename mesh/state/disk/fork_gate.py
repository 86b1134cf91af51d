"""Makes ``os.fork()`` wait until no other thread is using a node's database.

A child inherits SQLite's mutexes, and its table of file locks. What a thread of the parent held at that moment stays
held for ever, and the child's own connection would wait for it.
"""

import threading
from collections import Counter

from gossamer.transport.system import at_fork

WAIT_S = 5.0  # after this long the fork happens anyway, since a thread may be joining a large space


class ForkGate:
    """A context for the use of a database. Any number of threads may be inside, also recursively."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._changed = threading.Condition(threading.Lock())
        self._depths: Counter[int] = Counter()  # the nesting depth of each thread that is inside
        self._forking: set[int] = set()

    def __enter__(self) -> None:
        thread = threading.get_ident()
        with self._changed:
            while self._forking and thread not in self._forking and thread not in self._depths:
                self._changed.wait()
            self._depths[thread] += 1

    def __exit__(self, *_: object) -> None:
        thread = threading.get_ident()
        with self._changed:
            self._depths[thread] -= 1
            if self._depths[thread] <= 0:
                del self._depths[thread]
                if self._forking:
                    self._changed.notify_all()

    def let_fork(self) -> None:
        """Let a fork that is waiting for this thread happen now. Call it inside, during long work."""
        if self._forking:
            self.__exit__()
            self.__enter__()

    def close(self) -> None:
        """Admit no further thread, and wait for those that are inside."""
        with self._changed:
            self._forking.add(threading.get_ident())
            self._changed.wait_for(lambda: self._depths.keys() <= self._forking, WAIT_S)

    def open(self) -> None:
        with self._changed:
            self._forking.discard(threading.get_ident())
            self._changed.notify_all()


GATE = ForkGate()
at_fork(GATE.reset, before=GATE.close, in_parent=GATE.open)
