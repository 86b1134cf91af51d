"""Answers the requests for parts of large frames. ``mesh/state/intake/large_frames.py`` has the design."""

from collections.abc import Iterator
from typing import NamedTuple

from gossamer.mesh.base.messages import BLOCK_DATA_BYTES, FRAME_RANGE_BYTES, FramePart
from gossamer.mesh.base.wire import encode
from gossamer.mesh.protocol.effects import slot_of
from gossamer.mesh.state.replica.held_logs import HeldLogs
from gossamer.transport.base import LARGE_FRAME_BYTES_MAX, SECOND, Env, Timer
from gossamer.transport.frame import SignedFrame, is_large

CACHED_BYTES_MAX = LARGE_FRAME_BYTES_MAX  # no further frame is read beyond this, so the cache has less than twice that
BUSY_NS = 2 * SECOND  # a frame that was requested within this time is not evicted for another
KEPT_NS = 30 * SECOND  # without a request; a range takes 8 s at 256 kbit/s


class _Cached(NamedTuple):
    raw: bytes
    used_at: int  # in monotonic ns


class FrameParts:
    """Keeps the frames that peers are fetching in memory, since the disk can only read a frame whole.

    A transfer therefore also outlasts the compaction of its frame.
    """

    def __init__(self, env: Env, logs: HeldLogs) -> None:
        self._env = env
        self._logs = logs
        self._cache: dict[bytes, _Cached] = {}  # by stub, the least recently used first
        self._timer: Timer | None = None

    def answer(self, stub: SignedFrame, offset: int) -> Iterator[bytes]:
        """Yield the encoded parts of one range. Without an answer, the peer asks for the log again."""
        end = offset + FRAME_RANGE_BYTES
        data = self._frame_of(stub)[offset:end]
        for at in range(0, len(data), BLOCK_DATA_BYTES):
            yield encode(FramePart(stub.digest, offset + at, data[at : at + BLOCK_DATA_BYTES]))

    def close(self) -> None:
        self._cache.clear()
        if self._timer is not None:
            self._timer.cancel()

    def _frame_of(self, stub: SignedFrame) -> bytes:
        """Return the frame, or no bytes if this node lacks it or has no memory for it now."""
        cached = self._cache.pop(stub.stub(), None)
        raw = self._read(stub) if cached is None else cached.raw
        if raw:
            self._cache[stub.stub()] = _Cached(raw, self._env.mono())
            self._set_timer()
        return raw

    def _read(self, stub: SignedFrame) -> bytes:
        if not self._make_room():
            return b""
        # Beyond a fork, several frames may end at the same position.
        frames = self._logs.frames_after(slot_of(stub.stream, stub.origin), stub.last - 1, 1) or ()
        return next((raw for raw in frames if is_large(raw) and raw.endswith(stub.signature)), b"")

    def _make_room(self) -> bool:
        """Evicting a busy frame would make each request of two transfers read its whole frame again."""
        while sum(len(cached.raw) for cached in self._cache.values()) >= CACHED_BYTES_MAX:
            key, oldest = next(iter(self._cache.items()))
            if self._env.mono() - oldest.used_at < BUSY_NS:
                return False
            del self._cache[key]
        return True

    def _set_timer(self) -> None:
        if self._timer is None and self._cache:
            oldest = next(iter(self._cache.values()))
            self._timer = self._env.call_at(oldest.used_at + KEPT_NS, self._expire)

    def _expire(self) -> None:
        self._timer = None
        now = self._env.mono()
        self._cache = {key: cached for key, cached in self._cache.items() if now - cached.used_at < KEPT_NS}
        self._set_timer()
