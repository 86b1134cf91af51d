"""The log of one writer: a chain of signed frames."""

from __future__ import annotations

from collections.abc import Iterator

from crdt.core.actors import shared
from mesh.protocol.effects import Head, Slot, slot_of
from mesh.state.base import records
from mesh.state.replica.provenance import Provenance
from mesh.transport.base import Records, Storage
from mesh.transport.frame import GENESIS, SignedFrame, parse, span_of

BOTTOM = Head(0, GENESIS)
UNKNOWN_HASH = b"\xff" * len(GENESIS)  # of the last frame of a pruned log


def follows(frame: SignedFrame, head: Head) -> bool:
    """Whether ``frame`` continues a log at ``head``."""
    return frame.first == head.seq + 1 and head.hash in (frame.previous, UNKNOWN_HASH)


def read_frames(there: Records, slot: Slot, after: int, up_to: int) -> Iterator[bytes]:
    """The frames on disk that end in (``after``, ``up_to``], in order, up to the first one that is missing. Raises
    ``StorageFault``."""
    for _, raw in there.scan(records.FRAMES, records.frame_key(slot, after + 1), records.frame_key(slot, up_to + 1)):
        first, last = span_of(raw)
        if first > after + 1:
            return
        after = last
        yield raw


class Log:
    """Positions in one log. The frames themselves are in storage, and in ``unsaved`` until they are there.

    floor <= saved <= head. Up to ``floor`` frames were folded into the space's base; ``stub`` proves that one. What is
    at or below ``saved`` is on disk. ``head`` is what was applied. Frame boundaries, all three.
    ``tip`` proves the head, while it is known without the disk. ``fork``: from this sequence on the origin equivocated
    and nothing is kept; 0: it did not. ``unchecked``: of a log of our own that this disk may have been written to
    apart from the others, until a peer's history agreed with what it had at the start.
    """

    __slots__ = (
        "actor", "bytes", "floor", "fork", "frames", "head", "key", "saved", "slot", "stub", "tip",
        "unchecked", "unsaved",
    )  # fmt: skip

    def __init__(self, slot: Slot, floor: Head = BOTTOM, stub: bytes = b"", fork: int = 0) -> None:
        self.slot = slot_of(*slot)
        self.actor = shared(str(slot.origin))
        self.key = records.log_key(slot)  # what its records' keys begin with
        self.floor = self.saved = self.head = floor
        self.stub = stub
        self.tip = b""
        self.unchecked: Provenance | None = None
        self.fork = fork
        self.unsaved: dict[int, SignedFrame] = {}  # by first sequence, in order
        self.frames = self.bytes = 0  # above the floor, about: what folding could gain

    def place_of(self, frame: SignedFrame) -> tuple[Head, bytes]:
        """The head after ``frame``, and the key of its record. Nodes that share the frame share these too."""
        place: tuple[Head, bytes] | None = frame.place
        if place is None:
            place = frame.place = Head(frame.last, frame.digest), records.key_of(self.key, frame.last)
        return place

    def grow(self, frame: SignedFrame) -> Head:
        """``frame`` follows the head and was applied; it is not on disk yet. It has its ``place`` from now on."""
        self.unsaved[frame.first] = frame
        self.head, self.tip = (frame.place or self.place_of(frame))[0], frame.stub()
        self.frames += 1
        self.bytes += len(frame.raw)
        return self.head

    def frames_after(self, storage: Storage, after: int, up_to: int) -> Iterator[bytes]:
        """The held frames that end in (``after``, ``up_to``], in order, up to the first one that is missing: a record
        may have rotted. Raises ``StorageFault``.

        Above ``saved`` the disk may still have another history, which was withdrawn a moment ago. (Found by
        ``apart-backup``, seed 40005: it was served, and with it the proof that an honest node had signed two.)
        """
        seq = after
        for raw in read_frames(storage, self.slot, after, min(up_to, self.saved.seq)):
            seq = span_of(raw)[1]
            yield raw
        for frame in tuple(self.unsaved.values()):
            if seq < frame.last <= up_to:
                if frame.first > seq + 1:
                    return
                seq = frame.last
                yield frame.raw

    def frame_over(self, storage: Storage, seq: int) -> SignedFrame | None:
        """The held frame that covers ``seq``, or ``None`` when it was folded away or never held."""
        if not self.floor.seq < seq <= self.head.seq:
            return None
        raw = next(self.frames_after(storage, seq - 1, self.head.seq), None)
        frame = None if raw is None else parse(raw)
        return frame if frame is not None and frame.first <= seq <= frame.last else None

    def frames_beyond(self, storage: Storage, seq: int) -> list[SignedFrame]:
        """All that is held after ``seq``, in order, also past a missing one. Raises ``StorageFault``."""
        first, end = records.frame_key(self.slot, seq + 1), records.frame_key(self.slot, self.saved.seq + 1)
        frames = {frame.first: frame for _, raw in storage.scan(records.FRAMES, first, end) for frame in (parse(raw),)}
        frames.update((first, frame) for first, frame in self.unsaved.items() if seq < frame.last <= self.head.seq)
        return [frames[first] for first in sorted(frames)]

    def fall(self, head: Head) -> None:
        """Only what ends at or below ``head`` counts as held: a record above it broke, or is another history."""
        self.head, self.saved = head, min(self.saved, head)
        if head < self.floor:
            self.floor, self.stub = head, b""
        self.unsaved = {first: frame for first, frame in self.unsaved.items() if frame.last <= head.seq}

    def head_before(self, storage: Storage, seq: int) -> Head:
        """The last frame boundary below ``seq``: where the log is cut when it forks there."""
        head = self.floor
        for raw in self.frames_after(storage, self.floor.seq, seq - 1):
            frame = parse(raw)
            head = Head(frame.last, frame.digest)
        return head

    def __repr__(self) -> str:
        return f"Log({self.slot.stream!r}, {self.slot.origin!r}, {self.floor.seq}..{self.saved.seq}..{self.head.seq})"
