"""Stores received frames until the ones before them arrive."""

from __future__ import annotations

from mesh.transport.frame import SignedFrame
from mesh.transport.identity import NodeId, Origin


class Allowance:
    """Bytes that all spaces of a node together may set aside: a member can invent as many spaces as it likes."""

    __slots__ = ("left",)

    def __init__(self, bytes_max: int) -> None:
        self.left = bytes_max


class EarlyFrames:
    """Frames set aside, bounded in bytes; at the bound a frame is not taken, and repair brings it later.

    A log's frames are keyed by their first sequence. At most one frame of a log, the one that follows its head, can
    be *blocked*: it waits until another actor's operations up to a sequence are here.
    """

    __slots__ = ("_allowance", "_blocked", "frames")

    def __init__(self, allowance: Allowance) -> None:
        self._allowance = allowance
        self.frames: dict[Origin, dict[int, tuple[SignedFrame, NodeId | None]]] = {}  # to be read by others
        self._blocked: dict[Origin, tuple[str, int, int]] = {}  # actor and sequence it waits for; its own first one

    def get(self, origin: Origin, first: int) -> SignedFrame | None:
        found = self.frames.get(origin, {}).get(first)
        return None if found is None else found[0]

    def put(self, frame: SignedFrame, peer: NodeId | None) -> bool:
        """Keep ``frame``, which ``peer`` sent. False: no room. A second frame of one place is not taken either."""
        if frame.first in self.frames.get(frame.origin, ()):
            return True
        if len(frame.raw) > self._allowance.left:
            return False
        self.frames.setdefault(frame.origin, {})[frame.first] = frame, peer
        self._allowance.left -= len(frame.raw)
        return True

    def take(self, origin: Origin, first: int) -> tuple[SignedFrame, NodeId | None] | None:
        """Remove and return the frame of this place, and who sent it."""
        frames = self.frames.get(origin, {})
        found = frames.pop(first, None)
        if found is not None:
            if not frames:
                del self.frames[origin]
            self._allowance.left += len(found[0].raw)
            if origin in self._blocked and self._blocked[origin][2] == first:
                del self._blocked[origin]
        return found

    def block(self, frame: SignedFrame, peer: NodeId | None, actor: str, seq: int) -> bool:
        """Keep ``frame`` until ``actor``'s operations up to ``seq`` are here. False: no room."""
        if not self.put(frame, peer):
            return False
        self._blocked[frame.origin] = actor, seq, frame.first
        return True

    def needed(self, actor: str) -> int:
        """Up to where blocked frames wait for ``actor``'s operations; 0: none does."""
        return max((seq for other, seq, _ in self._blocked.values() if other == actor), default=0)

    def freed(self, actor: str, seq: int) -> list[Origin]:
        """Whose blocked frame may go on, now that ``actor``'s operations up to ``seq`` are here."""
        if not self._blocked:
            return []
        free = [origin for origin, (other, need, _) in self._blocked.items() if other == actor and need <= seq]
        for origin in free:
            del self._blocked[origin]
        return free

    def unblock(self) -> list[Origin]:
        """Let every blocked frame be tried again: what counts as a missing cause has changed."""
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
