"""Removes messages from send queues when their time to live (``ttl``) is over.

A link queues plain bytes and knows no deadlines. So the deadline is an attribute of the bytes, and a timer searches the
queues while any such frame may be in them. Messages without a ``ttl`` cost nothing.
"""

from collections.abc import Callable, Mapping

from gossamer.mesh.messaging.content.drops import Drops
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.transport.base import MILLISECOND, Env, Lane, Link, Timer
from gossamer.transport.identity import NodeId

SWEEP_NS = 100 * MILLISECOND  # between searches
LANES = (Lane.DIRECT, Lane.SYNC)  # the lanes that carry messages to one node


class ExpiringFrame(bytes):
    """A frame that expires at ``until``, in monotonic nanoseconds."""

    until: int


class ExpiryQueue:
    """Creates expiring frames, and withdraws them from the lanes of ``links`` when they have expired."""

    def __init__(
        self, env: Env, links: Mapping[NodeId, Link], drop: Drops, on_withdrawn: Callable[[NodeId, Lane, bytes], None]
    ) -> None:
        self._env = env
        self._links = links
        self._drop = drop
        self._on_withdrawn = on_withdrawn
        self._timer: Timer | None = None

    def frame(self, raw: bytes, ttl_ns: int) -> bytes:
        """Return ``raw`` as a frame that expires in ``ttl_ns``, or never with 0. The caller must queue it now."""
        if not ttl_ns:
            return raw
        frame = ExpiringFrame(raw)
        frame.until = self._env.mono() + ttl_ns
        self._sweep_later()
        return frame

    def left_ns(self, frame: bytes) -> int:
        """Return the remaining time to live of ``frame``. It is at least 1, because 0 means that it never expires."""
        return max(1, frame.until - self._env.mono()) if isinstance(frame, ExpiringFrame) else 0

    def _sweep_later(self) -> None:
        if self._timer is None:
            self._timer = self._env.call_at(self._env.mono() + SWEEP_NS, self._sweep)

    def _sweep(self) -> None:
        self._timer = None
        now = self._env.mono()
        for link in list(self._links.values()):
            for lane in LANES:
                for frame in link.unsent(lane):
                    if not isinstance(frame, ExpiringFrame):
                        continue
                    if frame.until > now:
                        self._sweep_later()
                    elif link.withdraw(lane, frame):
                        self._drop(DropReason.EXPIRED)
                        self._on_withdrawn(link.peer, lane, frame)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
