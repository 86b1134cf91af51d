"""What failure detection remembers about one link."""

from __future__ import annotations

import enum
from typing import NamedTuple

from mesh.transport.identity import NodeId

SENT_MAX = 8  # probes remembered for their round trip; older answers only count as a sign of life


class Stage(enum.Enum):
    """How far doubt about a linked peer has come."""

    QUIET = 0  # heard lately
    PROBED = 1  # asked directly
    ASKED = 2  # asked again, and through others
    SUSPECTED = 3  # told everybody; still probed


QUIET, PROBED, ASKED, SUSPECTED = Stage  # by these names they are found ten times as fast, some thousand times a second


class Pace(NamedTuple):
    """How often one end wants its link probed, as in ``Probe``. The default asks for the usual rate."""

    is_spare: bool = False
    interval_min_ms: int = 0


class Watch:
    """One linked peer: when it was heard, how long its answers take (RFC 6298), who else waits to know."""

    __slots__ = (
        "_deviation", "_sent", "askers", "asks_first", "due", "heard", "is_doubted", "nudged", "number", "own_pace",
        "peer", "peer_pace", "probed_at", "rtt_ns", "stage", "unanswered_since", "verdicts",
    )  # fmt: skip

    def __init__(self, peer: NodeId, rtt_ns: int, now: int, *, asks_first: bool) -> None:
        self.peer = peer
        self.asks_first = asks_first  # when both ends fall quiet, they take turns: the other one waits a little longer
        self.heard = self.due = now
        self.nudged = now - (1 << 62)  # when it was last told that others doubt it
        self.stage = QUIET
        self.number = 0
        self.probed_at = now  # of our last own question
        self.unanswered_since = now  # the first of our questions since it was heard
        self.own_pace = Pace()  # as last sent
        self.peer_pace = Pace()
        self.is_doubted = False  # something has failed since it was heard, so it is probed soon whatever the pace
        self.rtt_ns = rtt_ns
        self._deviation = rtt_ns // 2
        self._sent: dict[int, int] = {}
        self.askers: dict[tuple[NodeId, int], None] = {}
        self.verdicts: dict[NodeId, str | None] = {}

    @property
    def timeout_ns(self) -> int:
        """Nearly every answer came within that: mean and four deviations."""
        return self.rtt_ns + 4 * self._deviation

    def is_silent(self, for_ns: int, now: int) -> bool:
        """Whether nothing was heard for so long. A peer that is not asked has no reason to speak, so a probe must have
        been unanswered for half of that time."""
        return self.stage is not QUIET and now - self.heard > for_ns and now - self.unanswered_since > for_ns // 2

    def probed(self, number: int, now: int) -> None:
        """Our own question left."""
        if self.stage is QUIET:
            self.unanswered_since = now
        self.stage, self.number, self.probed_at, self.verdicts = PROBED, number, now, {}
        self.probed_for(number, now)

    def probed_for(self, number: int, now: int) -> None:
        """A question left, perhaps another's."""
        self._sent[number] = now
        if len(self._sent) > SENT_MAX:
            del self._sent[next(iter(self._sent))]

    def answered(self, number: int, now: int) -> bool:
        """An answer came. False: to no question we remember."""
        sent = self._sent.pop(number, None)
        if sent is None:
            return False
        error = now - sent - self.rtt_ns
        self.rtt_ns += error // 8
        self._deviation += (abs(error) - self._deviation) // 4
        return True
