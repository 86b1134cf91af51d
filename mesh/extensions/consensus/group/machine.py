"""The interface of the state machine that a Raft group replicates."""

from collections.abc import Sequence
from typing import Protocol

VALUE_BYTES_MAX = 240 << 10  # size of one command, query or result, so that it fits into one message
GENERATION_BITS = 31  # a generation is below 2**31
GENERATION_STEP = 256  # and at least this much above all earlier known generations, except after a restore


class StateMachine(Protocol):
    """The state machine of one voter. No method may raise, and no result may exceed ``VALUE_BYTES_MAX``.

    Only ``apply``, ``advance`` and ``restore`` change the replicated state. They must be deterministic, so they get no
    time. ``now`` is the monotonic time of this node in seconds.
    """

    def apply(self, command: bytes) -> bytes:
        """Carry out a committed command, and return its result."""

    def advance(self, generation: int) -> None:
        """A person has recovered the group, or has chosen it over another one. Groups of a lower generation may have
        given out numbers that this state has never seen: from now on, all revisions must be greater than those."""

    def snapshot(self) -> bytes:
        """The replicated state."""

    def restore(self, snapshot: bytes) -> None:
        """Replace the replicated state."""

    def read(self, query: bytes, now: float) -> bytes:
        """Answer ``Group.read``. It runs on the leader, after a majority has confirmed that it still leads, and after
        ``lead``. It may change what only the leader holds, such as the deadline of a lease."""

    def peek(self, query: bytes) -> bytes | None:
        """Answer ``Group.peek`` on any voter, whose state may be old. None: there is nothing to answer yet, and the
        query is repeated after further commands."""

    def lead(self, now: float) -> None:
        """This voter has become the leader, and has applied all entries of earlier terms."""

    def due(self, now: float) -> Sequence[bytes]:
        """Commands that the leader proposes by itself, such as the end of a lease. It is called after ``lead``, at each
        tick, while this voter leads. Each is committed once, or lost when the leader changes."""
