"""Estimates whether a commit will fit on an almost full volume, so that compaction can plan its commits."""

import sys
from typing import NamedTuple

GROWTH_SHARE = 8  # blocks can be larger by this fraction than the frames that they replace
SMALL_BYTES = 8 << 10  # a commit that writes at most this many bytes counts as small
COMMIT_BYTES = 16 << 10  # roughly what even the smallest commit adds to the log


def growth_max(written: int) -> int:
    """Return how much a commit that deletes may still add to a full volume, if it writes that many bytes."""
    return 0 if written <= SMALL_BYTES else written // GROWTH_SHARE + COMMIT_BYTES


class WriteLimits(NamedTuple):
    """What a compaction may write, in bytes. These are estimates of what ``space_budget.py`` will admit."""

    spare: int = sys.maxsize  # beside all that is stored
    in_one_commit: int = sys.maxsize  # if that commit deletes about as much as it writes

    def is_ample_for(self, written: int) -> bool:
        """Whether that much fits without deleting. A commit needs its size twice: in SQLite's log, and in its file."""
        return 2 * written + COMMIT_BYTES <= self.spare

    def admits(self, written: int, freed: int) -> bool:
        """Whether one commit can write and delete that much."""
        # Half of what the disk allows is left for the error of these estimates, which is at least a few pages.
        is_even = written - freed + COMMIT_BYTES <= growth_max(written) - written // GROWTH_SHARE // 2
        return written <= self.in_one_commit and (self.is_ample_for(written) or is_even)
