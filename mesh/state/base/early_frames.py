"""The reorder buffer: holds frames (signed batches of changes) that arrived before those that they depend on."""

from gossamer.transport.frame import SignedFrame
from gossamer.transport.identity import NodeId, Origin


class BufferBudget:
    """The free bytes of the reorder buffer. All spaces share them, since a member can invent any number of spaces."""

    __slots__ = ("left",)

    def __init__(self, bytes_max: int) -> None:
        self.left = bytes_max


class EarlyFrames:
    """Frames that cannot be applied yet. Beyond the allowance a frame is dropped, and anti-entropy fetches it later.

    Most frames wait for an earlier frame of their log. The frame that follows the head of a log can be blocked
    instead, which means that it waits for an operation of another actor.
    """

    __slots__ = ("_allowance", "_blocked", "frames")

    def __init__(self, allowance: BufferBudget) -> None:
        self._allowance = allowance
        # Each frame with its sender, by origin and first sequence number.
        self.frames: dict[Origin, dict[int, tuple[SignedFrame, NodeId | None]]] = {}
        # For each blocked frame: the actor and sequence number that it waits for, and its own first number.
        self._blocked: dict[Origin, tuple[str, int, int]] = {}

    def get(self, origin: Origin, first: int) -> SignedFrame | None:
        frame, _ = self.frames.get(origin, {}).get(first, (None, None))
        return frame

    def put(self, frame: SignedFrame, peer: NodeId | None) -> bool:
        """Keep ``frame``, unless its position is taken. Returns ``False`` if it exceeds the allowance."""
        if frame.first in self.frames.get(frame.origin, ()):
            return True
        if len(frame.raw) > self._allowance.left:
            return False
        self.frames.setdefault(frame.origin, {})[frame.first] = frame, peer
        self._allowance.left -= len(frame.raw)
        return True

    def take(self, origin: Origin, first: int) -> tuple[SignedFrame, NodeId | None] | None:
        """Remove and return the frame at this position, with its sender."""
        frames = self.frames.get(origin, {})
        found = frames.pop(first, None)
        if found is not None:
            if not frames:
                del self.frames[origin]
            frame, _ = found
            self._allowance.left += len(frame.raw)
            if origin in self._blocked:
                _, _, blocked_first = self._blocked[origin]
                if blocked_first == first:
                    del self._blocked[origin]
        return found

    def block(self, frame: SignedFrame, peer: NodeId | None, actor: str, seq: int) -> bool:
        """Keep ``frame`` until ``actor``'s operation ``seq`` arrives. Returns ``False`` if it exceeds the allowance."""
        if not self.put(frame, peer):
            return False
        self._blocked[frame.origin] = actor, seq, frame.first
        return True

    def needed(self, actor: str) -> int:
        """Return the highest sequence number of ``actor`` that a blocked frame waits for, or 0."""
        return max((seq for other, seq, _ in self._blocked.values() if other == actor), default=0)

    def freed(self, actor: str, seq: int) -> list[Origin]:
        """Unblock the frames that waited for ``actor``'s operations up to ``seq``, and return their origins."""
        if not self._blocked:
            return []
        free = [origin for origin, (other, need, _) in self._blocked.items() if other == actor and need <= seq]
        for origin in free:
            del self._blocked[origin]
        return free

    def unblock(self) -> list[Origin]:
        """Unblock all frames, so that their dependencies are checked again, and return their origins."""
        free = list(self._blocked)
        self._blocked.clear()
        return free

    def drop(self, origin: Origin, up_to: int | None = None, since: int | None = None) -> None:
        """Forget a log's frames that begin at or below ``up_to``, or at or above ``since``."""
        for first in list(self.frames.get(origin, ())):
            if (up_to is not None and first <= up_to) or (since is not None and first >= since):
                self.take(origin, first)

    def __len__(self) -> int:
        return sum(len(frames) for frames in self.frames.values())
