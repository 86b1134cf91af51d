"""Decides whether a node has joined its mesh. Every call that confirms a write, or says that something does not
exist, asks here: silence is not the same as being alone."""

from __future__ import annotations

from typing import Literal, Protocol, TypeVar

from mesh.protocol.effects import Slot

JoinState = Literal["searching", "syncing", "joined", "alone", "unreached"]
E = TypeVar("E", bound=Exception)

DISCOVERY_S = 1.0  # a new node searches at least this long: the scout asks four times, and is answered in 12 ms
JOIN_S = 10.0  # and this long for an address that it was given, or a first connection that is under way
TICK_S = 0.25  # so often a new node is asked, at least
# The next three are times, since no message marks the end of a list of members, or says that no agent will be added.
SETTLE_S = 0.25  # after the first member was met: by then it has listed the others (guess)
SETTLE_RTTS = 3  # and on a slow link
TOGETHER_S = 2.0  # members that start together with this node have announced their agents and routes by then (guess)
RECORD_S = 2.0  # a new neighbour has sent its record by then, which takes one round trip
CATCH_UP_S = 15.0  # a call without a timeout waits this long for the logs that it needs

UNREACHED = "this node reaches no member of its mesh"
UNKNOWN_MEMBERS = "the members of the unreached mesh"  # where a list names those that did not answer
CHECK_MESH = "Check that a member runs and can be reached, and that the secret is the same"


class Surroundings(Protocol):
    """What the node sees now."""

    def clock(self) -> float:
        """Monotonic seconds."""

    def knows_member(self) -> bool:
        """Whether it has heard of another member, which may have gone since."""

    def reaches_member(self) -> bool:
        """Whether another member is present."""

    def has_sign_of_mesh(self) -> bool:
        """Whether there is reason to think that a mesh has data that this node lacks."""

    def is_dialing(self) -> bool:
        """Whether it knows an address of an unknown member that has not failed."""

    def round_left_s(self) -> float:
        """For how long the slowest way of discovery may still get an answer to its first questions."""

    def is_linked(self) -> bool:
        """Whether it has a neighbour."""

    def has_unknown_neighbour(self) -> bool:
        """Whether it lacks the record of a neighbour."""

    def rtt_s(self) -> float:
        """The longest round trip to a neighbour."""

    def has_compared(self) -> bool:
        """Whether its neighbours have listed their logs, and it has fetched the directory of spaces."""

    def announced(self) -> dict[Slot, int]:
        """The logs of which a neighbour has more, and how much."""

    def lacks(self, slot: Slot, seq: int) -> bool:
        """Whether it still has to fetch that position, and a neighbour offers more of the log."""


class Joining:
    """The joining state of one run of a node. It is ``searching`` until ``begin``."""

    def __init__(self, *, may_be_alone: bool) -> None:
        self.may_be_alone = may_be_alone
        self.met_at: float | None = None
        self._sees: Surroundings | None = None
        self._began = 0.0
        self._gives_up_at = 0.0
        self._has_given_up = False  # a connection that begins after that is not waited for
        self._announced: dict[Slot, int] | None = None  # what is left to fetch, once the neighbours have listed it

    # -- inputs ------------------------------------------------------------------------------------------------------

    def begin(self, sees: Surroundings, patience_s: float) -> None:
        """``patience_s``: how long calls wait for a first member."""
        self._sees = sees
        self._began = sees.clock()
        self._gives_up_at = self._began + patience_s

    def prolong(self) -> None:
        """A neighbour that is new too waits for an address. This node waits with it."""
        self._gives_up_at = self._began + JOIN_S

    # -- the state ---------------------------------------------------------------------------------------------------

    @property
    def state(self) -> JoinState:
        sees = self._sees
        if sees is None or self._is_searching(sees):
            return "searching"
        if sees.reaches_member():
            return "joined" if self._has_fetched(sees, None) else "syncing"
        return "unreached" if self.misses_mesh() else "alone"

    def misses_mesh(self) -> bool:
        """Whether it is ``unreached``, or would be if the search ended now."""
        sees = self._sees
        return sees is not None and not sees.reaches_member() and (not self.may_be_alone or sees.has_sign_of_mesh())

    @property
    def patience_s(self) -> float:
        """For how long calls still wait for a first member. This outlasts ``searching`` at a given address that
        refuses, since the member there may be starting."""
        sees = self._sees
        if sees is None:
            return TICK_S
        if self.met_at is not None:
            return 0.0
        now = sees.clock()
        if not self._has_given_up and not sees.knows_member():
            if round_left_s := sees.round_left_s():
                self._wait_until(now + round_left_s)
            if now >= self._gives_up_at - TICK_S and sees.is_dialing():
                self._wait_until(now + 2 * TICK_S)
            self._has_given_up = now >= self._gives_up_at
        return max(0.0, self._gives_up_at - now)

    def _wait_until(self, at: float) -> None:
        self._gives_up_at = max(self._gives_up_at, min(at, self._began + JOIN_S))

    def is_in_time(self, at: float) -> bool:
        """Whether a member that is met then is met before this node gives up."""
        return at < self._gives_up_at

    def has_met_within(self, seconds: float) -> bool:
        return self._sees is not None and self.met_at is not None and self._sees.clock() < self.met_at + seconds

    def _is_searching(self, sees: Surroundings) -> bool:
        if not self.patience_s:
            return False
        is_discovering = sees.clock() < self._began + DISCOVERY_S or sees.round_left_s() > 0
        return is_discovering or sees.reaches_member() or sees.is_dialing()

    def _has_fetched(self, sees: Surroundings, stream: str | None) -> bool:
        """Later writes do not count, so this becomes true also in a busy mesh. None stands for all streams."""
        if not self.is_informed() or self._announced is None:
            return False
        self._announced = {slot: seq for slot, seq in self._announced.items() if sees.lacks(slot, seq)}
        return not any(stream in (None, slot.stream) for slot in self._announced)

    # -- what calls ask ----------------------------------------------------------------------------------------------

    def is_informed(self) -> bool:
        """Whether this node has learned the members and the directory of spaces, or has found no member to ask."""
        if self._announced is not None:
            return True
        sees = self._sees
        if sees is None or self.patience_s or self.has_met_within(SETTLE_S):
            return False
        if sees.has_compared():
            self._announced = sees.announced()
            return True
        return self.may_be_alone and not (sees.reaches_member() or sees.is_linked())

    def is_new(self, stream: str = "") -> bool:
        """Whether this node is ``searching``, or ``syncing`` the members, the directory or ``stream``."""
        sees = self._sees
        if sees is None or self._is_searching(sees):
            return True
        if not (self.has_met_within(CATCH_UP_S) and sees.reaches_member()):
            return False
        return self.has_met_within(SETTLE_S + SETTLE_RTTS * sees.rtt_s()) or not self._has_fetched(sees, stream)

    def is_meeting(self) -> bool:
        """Whether a node has linked that is no member here yet. It may already list this node as one."""
        return self._sees is not None and self._sees.has_unknown_neighbour()

    def expects_members(self) -> bool:
        """Whether it is too early to say that the mesh has no member of some name."""
        return self.is_new() or self.insists()

    @property
    def unheard_wait_s(self) -> float:
        """For how long a member that this node knows only from its disk is still waited for.

        This outlasts ``syncing``: after a power cut, the members that were met may not have heard of it yet either.
        """
        if self._sees is None:
            return JOIN_S
        return max(0.0, self._began + JOIN_S - self._sees.clock())

    def may_appear(self, stream: str) -> bool:
        """Whether it is too early to say that ``stream`` lacks something."""
        return bool(self.patience_s) or self.has_met_within(TOGETHER_S) or self.is_new(stream)

    def insists(self) -> bool:
        """Whether calls wait for a member until their timeout, because of ``alone=False``."""
        return not self.may_be_alone and self.misses_mesh()

    def is_dialing(self) -> bool:
        """Whether it has not met the mesh, and knows an address that has not failed."""
        return self._sees is not None and self.met_at is None and self._sees.is_dialing()

    def explained(self, error: E) -> E:
        """``error``, which now names the unreached mesh if that may be its cause."""
        if self.misses_mesh():
            error.args = (f"{error}. The likely cause is that {UNREACHED}. {CHECK_MESH}",)
        return error
