"""Decides when local changes are signed: at once on an idle node, and in batches under load.

A signature costs the same for one change as for hundreds, here and on each receiver. But a wait for further changes
only pays if they come.
"""

from collections.abc import Callable

from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.state.disk.journal import Journal
from gossamer.transport.base import FRAME_BYTES_MAX, MILLISECOND, Env, Timer

BODY_BYTES_MAX = FRAME_BYTES_MAX - 1024  # the rest is for header, stream name, signature and the array's own header
BODY_BYTES_GOOD = 64 << 10  # enough to spread the signature's cost; a larger frame would delay other traffic


class FrameBatcher:
    """Collects the changes of one log, and calls ``close`` when they fill a frame or are due.

    A change is due in the loop's next turn, so that the writes of one step share a frame. One that closely follows a
    frame waits until ``seal_after_ms`` after it, and longer while the disk is behind. So load makes frames larger.
    """

    def __init__(self, env: Env, journal: Journal, config: StateConfig, close: Callable[[], None]) -> None:
        self._env = env
        self._journal = journal
        self._close = close
        self._items_max = config.seal_items
        self._wait_ns = int(config.seal_after_ms * MILLISECOND)
        self._behind_ns = int(config.seal_after_behind_ms * MILLISECOND)
        # After this pause the writer counts as idle. The loop would round the rest of the wait up to a millisecond.
        self._idle_ns = self._wait_ns - min(self._wait_ns, MILLISECOND) * 3 // 4
        self._timer: Timer | None = None
        self._taken_ns = -self._wait_ns  # when the last frame was closed
        self.items: list[bytes] = []
        self.bytes = self.count = self.first = self.hlc = 0

    def add(self, item: bytes, first: int, count: int, hlc: int) -> None:
        """Queue one encoded change, which must fit into a frame of its own.

        It has ``count`` operations from the sequence number ``first``, and the hybrid logical timestamp ``hlc``.
        """
        size = len(item)
        self._journal.before_write()
        if self.items and self.bytes + size > BODY_BYTES_MAX:
            self._close()
        if not self.items:
            self.first = first
            self.hlc = hlc
            if self._timer is None:
                self._wake_at(self._due_ns())
        self.items.append(item)
        self.count += count
        self.bytes += size
        if len(self.items) >= self._items_max or self.bytes >= BODY_BYTES_GOOD:
            self._close()

    def _due_ns(self) -> int:
        now = self._env.mono()
        return now if now - self._taken_ns >= self._idle_ns else self._taken_ns + self._wait_ns

    def _wake_at(self, due_ns: int) -> None:
        self._timer = self._env.call_at(due_ns, self._on_time)

    def _on_time(self) -> None:
        self._timer = None
        self._journal.on_loop_turn()
        if not self.items:
            return
        due = self._taken_ns + self._behind_ns if self._journal.is_behind else self._due_ns()
        if due > self._env.mono():
            self._wake_at(due)
        else:
            self._close()

    def take(self) -> tuple[list[bytes], int, int, int]:
        """Remove the waiting changes, and return ``(items, first, count, hlc)`` for the frame that will hold them."""
        taken = self.items, self.first, self.count, self.hlc
        self._taken_ns = self._env.mono()
        self.items = []
        self.bytes = self.count = 0
        return taken
