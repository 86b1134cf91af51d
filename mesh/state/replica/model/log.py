"""The log of one writer: a chain of signed frames.

Old frames are compacted: a snapshot, called the *base*, replaces them (``compactor.py``). The log keeps the *stub* of
the last compacted frame, which is that frame with a hash in place of its body. The next frame refers to the hash of
this stub, so the chain can continue.
"""

from __future__ import annotations

from collections.abc import Iterator

from gossamer.crdt.core.actors import shared
from gossamer.mesh.protocol.effects import Head, Slot, slot_of
from gossamer.mesh.state.base import records
from gossamer.mesh.state.replica.model.provenance import Provenance
from gossamer.transport.base import Records, Storage
from gossamer.transport.frame import GENESIS, SignedFrame, parse, span_of

BOTTOM = Head(0, GENESIS)  # the head of an empty log
UNKNOWN_HASH = b"\xff" * len(GENESIS)  # stands for the last hash of a pruned log, which has no stub


def follows(frame: SignedFrame, head: Head) -> bool:
    """Whether ``frame`` continues a log at ``head``."""
    return frame.first == head.seq + 1 and head.hash in (frame.previous, UNKNOWN_HASH)


def read_frames(disk: Records, slot: Slot, after: int, up_to: int) -> Iterator[bytes]:
    """Yield the stored frames that end in (``after``, ``up_to``], up to the first gap. Raises ``StorageFault``."""
    for _, raw in disk.scan(records.FRAMES, records.frame_key(slot, after + 1), records.frame_key(slot, up_to + 1)):
        first, last = span_of(raw)
        if first > after + 1:
            return
        after = last
        yield raw


class Log:
    """The positions in one log. The frames themselves are on disk, or in ``unsaved`` until they are committed.

    Invariant: ``floor <= saved <= head``, and each of them is the end of a frame. Only a base that is not on disk yet
    can put the floor above ``saved``.
    """

    __slots__ = (
        "actor", "bytes", "floor", "fork", "frames", "head", "key", "queued", "saved", "slot", "stub",
        "tip", "unchecked", "unsaved",
    )  # fmt: skip

    def __init__(self, slot: Slot, floor: Head = BOTTOM, stub: bytes = b"", fork: int = 0) -> None:
        self.slot = slot_of(*slot)
        self.actor = shared(str(slot.origin))
        self.key = records.log_key(slot)  # the prefix of its keys on disk
        self.floor = floor  # compacted up to here
        self.saved = floor  # on disk up to here
        self.queued = BOTTOM  # of an own log: a commit that is retried until it succeeds has it up to here
        self.head = floor  # applied up to here
        self.stub = stub  # the signed header of the frame that ends at the floor
        self.tip = b""  # the stub of the last applied frame, kept in case its record is damaged later
        self.unchecked: Provenance | None = None  # set for an own log until a peer agrees with it (``backup.py``)
        self.fork = fork  # the first sequence number with two histories, or 0
        self.unsaved: dict[int, SignedFrame] = {}  # by first sequence number, in order
        self.frames = 0  # an estimate of the number of frames above the floor
        self.bytes = 0  # an estimate of their size

    def place_of(self, frame: SignedFrame) -> tuple[Head, bytes]:
        """Return the head after ``frame`` and the key of its record, and cache both in the frame."""
        place: tuple[Head, bytes] | None = frame.place
        if place is None:
            place = (Head(frame.last, frame.digest), records.key_of(self.key, frame.last))
            frame.place = place
        return place

    def grow(self, frame: SignedFrame) -> Head:
        """Append an applied frame that is not on disk yet, and return the new head. Sets ``frame.place``."""
        self.unsaved[frame.first] = frame
        self.head, _ = frame.place or self.place_of(frame)
        self.tip = frame.stub()
        self.frames += 1
        self.bytes += len(frame.raw)
        return self.head

    def share_above(self, position: Head) -> float:
        """Return the fraction of the operations above the floor that lie above ``position``."""
        return min(1.0, max(0, self.head.seq - position.seq) / max(1, self.head.seq - self.floor.seq))

    def frames_after(self, storage: Storage, after: int, up_to: int) -> Iterator[bytes]:
        """Yield the frames that end in (``after``, ``up_to``], up to the first gap. Raises ``StorageFault``."""
        seq = after
        # Above ``saved`` the disk may still have a history that was just withdrawn. Sending it would prove a fork
        # against an honest node (``apart-backup``, seed 40005).
        for raw in read_frames(storage, self.slot, after, min(up_to, self.saved.seq)):
            _, seq = span_of(raw)
            yield raw
        for frame in tuple(self.unsaved.values()):
            if seq < frame.last <= up_to:
                if frame.first > seq + 1:
                    return
                seq = frame.last
                yield frame.raw

    def frame_over(self, storage: Storage, seq: int) -> SignedFrame | None:
        """Return the frame that contains ``seq``, or ``None`` if it is compacted, damaged or not received yet."""
        if not self.floor.seq < seq <= self.head.seq:
            return None
        raw = next(self.frames_after(storage, seq - 1, self.head.seq), None)
        frame = None if raw is None else parse(raw)
        return frame if frame is not None and frame.first <= seq <= frame.last else None

    def frames_beyond(self, storage: Storage, seq: int) -> list[SignedFrame]:
        """Return all frames after ``seq`` in order, including those behind a gap. Raises ``StorageFault``."""
        first_key = records.frame_key(self.slot, seq + 1)
        end_key = records.frame_key(self.slot, self.saved.seq + 1)
        stored = (parse(raw) for _, raw in storage.scan(records.FRAMES, first_key, end_key))
        frames = {frame.first: frame for frame in stored}
        frames.update((first, frame) for first, frame in self.unsaved.items() if seq < frame.last <= self.head.seq)
        return [frames[first] for first in sorted(frames)]

    def truncate(self, head: Head) -> None:
        """Move the head back to ``head``. This changes neither the disk nor the document."""
        self.head = head
        self.saved = min(self.saved, head)
        self.queued = min(self.queued, head)
        if head < self.floor:
            self.floor = head
            self.stub = b""
        self.unsaved = {first: frame for first, frame in self.unsaved.items() if frame.last <= head.seq}

    def head_before(self, storage: Storage, seq: int) -> Head:
        """Return the last frame boundary below ``seq``."""
        head = self.floor
        for raw in self.frames_after(storage, self.floor.seq, seq - 1):
            frame = parse(raw)
            head = Head(frame.last, frame.digest)
        return head

    def __repr__(self) -> str:
        return f"Log({self.slot.stream!r}, {self.slot.origin!r}, {self.floor.seq}..{self.saved.seq}..{self.head.seq})"
