"""The most recent topic messages, kept for peers that missed them."""

from collections import deque

from gossamer.mesh.protocol.effects import Slot

FRAME_EXTRA = 256  # bytes of memory a held frame costs beside its own


class Window:
    """The recent frames of all logs. Beyond ``bytes_max`` the oldest frame is dropped, whichever log it belongs to.

    Adding and finding cost O(1); finding across a hole costs a scan of that log's frames.
    """

    __slots__ = ("_bytes", "_bytes_max", "_logs", "_order")

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self._order: deque[tuple[Slot, int]] = deque()
        self._logs: dict[Slot, dict[int, tuple[int, bytes, bool]]] = {}  # first sequence -> last, frame, is direct

    def add(self, slot: Slot, first: int, last: int, raw: bytes, *, is_direct: bool = False) -> None:
        """Keep a frame; it is newer than all others of its log."""
        self._order.append((slot, first))
        self._logs.setdefault(slot, {})[first] = last, raw, is_direct
        self._bytes += len(raw) + FRAME_EXTRA
        while self._bytes > self._bytes_max and len(self._order) > 1:
            oldest, at = self._order.popleft()
            frames = self._logs[oldest]
            _, dropped, _ = frames.pop(at)
            self._bytes -= len(dropped) + FRAME_EXTRA
            if not frames:
                del self._logs[oldest]

    def at(self, slot: Slot, first: int) -> bytes | None:
        """The frame that begins at ``first``, if it is still here."""
        frames = self._logs.get(slot)
        if frames is None or first not in frames:
            return None
        _, raw, _ = frames[first]
        return raw

    def after(self, slot: Slot, seq: int, bytes_max: int, *, shared_only: bool = False) -> tuple[int, list[bytes], int]:
        """Find the first consecutive frames of a log after ``seq``, up to about ``bytes_max``.

        Returns the sequence before them, the frames, and their last sequence. Without frames, both numbers are ``seq``.
        With ``shared_only``, the frames that were sent directly to subscribers count as missing.
        """
        frames = self._logs.get(slot, {})

        def has(first: int) -> bool:
            if first not in frames:
                return False
            _, _, is_direct = frames[first]
            return not (shared_only and is_direct)

        begin = seq
        if not has(begin + 1):
            begin = min((first for first in frames if first > seq and has(first)), default=seq + 1) - 1
        found: list[bytes] = []
        last = begin
        size = 0
        while has(last + 1) and size < bytes_max:
            last, raw, _ = frames[last + 1]
            found.append(raw)
            size += len(raw)
        return begin, found, last
