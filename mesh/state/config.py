"""Settings of a node's state."""

from __future__ import annotations

from dataclasses import dataclass

from gossamer.moved import with_old_settings

FRAME_OPERATIONS = 10  # to take in a frame costs 0.1 ms, as much as to apply so many operations
OPERATION_BYTES = 4096  # and so many of its bytes count as one more
TURN_NS_MAX = 8_000_000  # no further frame is applied in that turn of the loop: one operation can remove thousands


@with_old_settings(tend_every_s="gc_interval_s", aside_bytes_max="pending_frames_bytes_max")
@dataclass(frozen=True, slots=True, kw_only=True)
class StateConfig:
    """Limits and intervals of spaces. They may differ between nodes."""

    seal_items: int = 256  # items under one signature: 7.4 B an operation, as measured
    seal_after_ms: float = 1.0  # how long an item waits for company
    seal_after_behind_ms: float = 20.0  # the same while the disk is behind: fewer, larger frames
    backlog_bytes_max: int = 64 << 20  # writes that may wait for the disk; beyond that, a write raises BacklogFull
    commit_bytes_max: int = 8 << 20  # in one commit, so that a flush behind a flood is not late (guess)
    pending_frames_bytes_max: int = 16 << 20  # received frames of all spaces that wait for earlier ones
    apply_ops_per_turn: int = 256  # received operations applied in one turn of the loop: 3 ms; see above
    verify_inline_max: int = 2  # frames checked on the loop; a larger group goes off it (40 us each)
    verify_group_max: int = 256
    gather_ms: float = 4.0  # above 32 members: frames that come so soon after others are taken in and relayed together
    fold_frames: int = 1024  # a space's log is folded once its stable part has so many frames,
    fold_bytes: int = 1 << 20  # or so many bytes, and at least as many as the last snapshot has
    join_inline_bytes: int = 128 << 10  # a snapshot and its base; what is larger is joined away from the loop
    snapshot_bytes_max: int = 1 << 30  # the largest that is taken from a peer; the format allows 4 GiB
    durable_every_s: float = 2.0  # how often a member is asked what is on its disk, when folding waits for that …
    durable_slow_s: float = 60.0  # … and how seldom at last, while the answers allow no folding
    lease_s: float = 7 * 86400.0  # a member that is offline for longer no longer delays compaction or confirm()
    diskless_lease_s: float = 60.0  # the same for a member without a disk, which returns empty
    gc_interval_s: float = 300.0  # how often garbage is collected that removals leave behind (guess)
    clock_ahead_max_s: float = 3600.0  # stamps further ahead of our wall clock are reported, never refused
    spaces_max: int = 1024
    origins_max: int = 65_536  # logs of one space
    watch_events_max: int = 1024  # of one watcher; past it the older of one key's events go, the latest stays
    blob_bytes_max: int = 4 << 30  # of blobs that this node keeps for all (guess: a tenth of a small disk)
    retry_min_s: float = 0.5  # first new attempt after the disk refused, doubled up to
    retry_max_s: float = 15.0

    def __post_init__(self) -> None:
        if not 1 <= self.seal_items <= 4096 or not 0 <= self.seal_after_ms <= self.seal_after_behind_ms:
            raise ValueError(f"need 1 <= seal_items <= 4096 and seal_after_ms <= seal_after_behind_ms, got {self}")
        if min(self.backlog_bytes_max, self.pending_frames_bytes_max, self.commit_bytes_max) < 1 << 21:
            raise ValueError(f"need a backlog of at least two frames of 1 MiB, got {self}")
