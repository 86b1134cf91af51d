"""Decides whether a node has joined its mesh.

A node that has just started cannot distinguish an empty mesh from one that it has not reached yet. If it answered at
once, it would confirm a write that no other node has, or report that a task does not exist. So such calls first ask
``Joining.awaits`` whether the knowledge that they need may still arrive, or wait for it with ``Context.wait_for``.

    searching ──▶ syncing ──▶ joined
        │            ▲
        └──▶ alone or unreached

A node is ``searching`` while it looks for a first member, ``syncing`` while it fetches what its neighbours have
announced, and then ``joined``. If it reaches no member, it is ``unreached`` if it has ``alone=False`` or evidence that
a mesh exists. Otherwise it is ``alone``, and acts as a mesh of one.

The state is computed on demand from the ``Surroundings``, since it depends on time as much as on events.
"""

from __future__ import annotations

from typing import Literal, Protocol, TypeVar, assert_never

from mesh.protocol.effects import Slot

JoinState = Literal["searching", "syncing", "joined", "alone", "unreached"]

# What a joining node may still be waiting for, in the order in which it usually arrives. The order is not strict,
# because each has its own time limit: a call should not wait for more than it needs.
Awaited = Literal[
    "connection",  # The node has not met the mesh, and knows an address that has not failed.
    "member record",  # A neighbour is not in the member table yet, though it may already count this node as a member.
    "first member",  # The node has not met the mesh, and has not given up.
    "required member",  # The node has ``alone=False``, and no member is present. This has no time limit.
    "directory",  # The list of members and the directory of spaces, unless there is no member to ask.
    "writes",  # The directory, and the writes that the neighbours had of one stream when they listed their logs.
    "announcements",  # Those writes, and what members that start together with this node are about to add.
    "known members",  # The members that this node knows only from its disk.
]

E = TypeVar("E", bound=Exception)

DISCOVERY_S = 1.0  # the shortest search by discovery: multicast asks four times, and an answer takes 12 ms
JOIN_S = 10.0  # the longest search, for a node that was given addresses or whose first connection is under way
TICK_S = 0.25  # the longest interval at which a new node checks whether to extend its search
# The next three are fixed waits, because no message marks the end of the list of members or of their announcements.
SETTLE_S = 0.25  # the time that the first member gets to list the others (guess)
SETTLE_RTTS = 3  # round trips that are added to ``SETTLE_S``, for slow links
TOGETHER_S = 2.0  # members that start together with this node have announced their agents and routes by then (guess)
RECORD_S = 2.0  # a new neighbour has sent its record by then, which takes one round trip
CATCH_UP_S = 15.0  # a call without a timeout waits this long for the logs that it needs

UNREACHED = "this node reaches no member of its mesh"
UNKNOWN_MEMBERS = "the members of the unreached mesh"  # replaces the names in a list of members that did not answer
CHECK_MESH = "Check that a member runs and can be reached, and that the secret is the same"


class Surroundings(Protocol):
    """What the node observes at present. ``mesh/core/search.py`` implements it."""

    def clock(self) -> float:
        """Return monotonic seconds."""

    def knows_member(self) -> bool:
        """Whether the node has heard of another member, which may have left since."""

    def reaches_member(self) -> bool:
        """Whether another member is present."""

    def has_sign_of_mesh(self) -> bool:
        """Whether there is reason to think that a mesh has data that this node lacks."""

    def is_dialing(self) -> bool:
        """Whether the node has an address of an unknown member, and that address has not failed."""

    def round_left_s(self) -> float:
        """Return how long the slowest source of discovery may still get an answer to its first queries."""

    def is_linked(self) -> bool:
        """Whether the node has a neighbour."""

    def has_unknown_neighbour(self) -> bool:
        """Whether the node lacks the member record of a neighbour."""

    def rtt_s(self) -> float:
        """Return the longest round trip to a neighbour."""

    def has_compared(self) -> bool:
        """Whether the neighbours have listed their logs, and the node has fetched the directory of spaces."""

    def announced(self) -> dict[Slot, int]:
        """Return the logs of which a neighbour has more, each with the highest announced position."""

    def lacks(self, slot: Slot, seq: int) -> bool:
        """Whether the node still has to fetch that position, and a neighbour offers more of the log."""


class Joining:
    """The joining state of one run of a node. It is ``searching`` until ``begin``."""

    def __init__(self, *, may_be_alone: bool) -> None:
        self.may_be_alone = may_be_alone  # the argument ``alone`` of the node
        self.met_at: float | None = None  # when the node met its mesh
        self._node: Surroundings | None = None
        self._began = 0.0
        self._gives_up_at = 0.0  # when calls stop waiting for a first member
        self._has_given_up = False  # a connection that begins after that is not waited for
        self._announced: dict[Slot, int] | None = None  # what is left to fetch, once the neighbours have listed it

    # -- for features ------------------------------------------------------------------------------------------------

    @property
    def state(self) -> JoinState:
        """The value of ``node.join_state``."""
        node = self._node
        if node is None or self._is_searching(node):
            return "searching"
        if node.reaches_member():
            return "joined" if self._has_fetched(node, None) else "syncing"
        return "unreached" if self.misses_mesh() else "alone"

    def awaits(self, what: Awaited, stream: str = "") -> bool:
        """Whether ``what`` may still arrive. ``stream`` matters for "writes" and "announcements"."""
        node = self._node
        if node is None:
            return what not in ("connection", "member record", "required member")
        match what:
            case "directory":
                return self._announced is None and not self._check_directory(node)
            case "required member":
                return not self.may_be_alone and not node.reaches_member()
            case "writes":
                if self._is_searching(node):
                    return True
                if not (self.has_met_within(CATCH_UP_S) and node.reaches_member()):
                    return False
                may_lack_members = self.has_met_within(SETTLE_S + SETTLE_RTTS * node.rtt_s())
                return may_lack_members or not self._has_fetched(node, stream)
            case "announcements":
                is_early = self.left_s("first member") > 0 or self.has_met_within(TOGETHER_S)
                return is_early or self.awaits("writes", stream)
            case "first member" | "known members":
                return self.left_s(what) > 0
            case "connection":
                return self.met_at is None and node.is_dialing()
            case "member record":
                return node.has_unknown_neighbour()
            case _:
                assert_never(what)

    def left_s(self, what: Literal["first member", "known members"]) -> float:
        """Return how long the node still ``awaits`` this. It first extends a search that is making progress."""
        node = self._node
        if what == "known members":
            # This outlasts ``syncing``: after a power cut, the members that were met may not know the others either.
            return JOIN_S if node is None else max(0.0, self._began + JOIN_S - node.clock())
        if node is None:
            return TICK_S
        if self.met_at is not None:
            return 0.0
        # This outlasts ``searching`` if a given address refuses, since the member there may be starting.
        now = node.clock()
        self._extend_search(node, now)
        return max(0.0, self._gives_up_at - now)

    def misses_mesh(self) -> bool:
        """Whether the node is ``unreached``, or would be if the search ended now."""
        node = self._node
        if node is None or node.reaches_member():
            return False
        return not self.may_be_alone or node.has_sign_of_mesh()

    def explained(self, error: E) -> E:
        """Return ``error``, which now names the unreached mesh if that may be its cause."""
        if self.misses_mesh():
            error.args = (f"{error}. The likely cause is that {UNREACHED}. {CHECK_MESH}",)
        return error

    # -- for the search ----------------------------------------------------------------------------------------------

    def begin(self, node: Surroundings, search_s: float) -> None:
        """Start the search. Calls wait ``search_s`` for a first member, unless the search is extended."""
        self._node = node
        self._began = node.clock()
        self._gives_up_at = self._began + search_s

    def prolong(self) -> None:
        """Search for the longest time, because a neighbour that is also new still waits for an address."""
        self._gives_up_at = self._began + JOIN_S

    def is_in_time(self, at: float) -> bool:
        """Whether ``at`` is before the end of the search."""
        return at < self._gives_up_at

    def has_met_within(self, seconds: float) -> bool:
        """Whether the node met its mesh less than ``seconds`` ago."""
        return self._node is not None and self.met_at is not None and self._node.clock() < self.met_at + seconds

    # -- transitions -------------------------------------------------------------------------------------------------

    def _extend_search(self, node: Surroundings, now: float) -> None:
        """Move the end of the search while discovery or a dial may still succeed, up to ``JOIN_S`` in all."""
        if self._has_given_up or node.knows_member():
            return
        if round_left_s := node.round_left_s():
            self._search_until(now + round_left_s)
        if now >= self._gives_up_at - TICK_S and node.is_dialing():
            self._search_until(now + 2 * TICK_S)  # beyond the next tick, which checks again
        self._has_given_up = now >= self._gives_up_at

    def _search_until(self, at: float) -> None:
        self._gives_up_at = max(self._gives_up_at, min(at, self._began + JOIN_S))

    def _is_searching(self, node: Surroundings) -> bool:
        if not self.left_s("first member"):
            return False
        is_discovering = node.clock() < self._began + DISCOVERY_S or node.round_left_s() > 0
        return is_discovering or node.reaches_member() or node.is_dialing()

    def _check_directory(self, node: Surroundings) -> bool:
        """Return whether the directory has arrived or cannot be asked for. On its arrival, note what to fetch."""
        if self.left_s("first member") or self.has_met_within(SETTLE_S):
            return False
        if node.has_compared():
            # Only what is announced now has to be fetched. Otherwise ``syncing`` would never end in a busy mesh.
            self._announced = node.announced()
            return True
        return self.may_be_alone and not (node.reaches_member() or node.is_linked())

    def _has_fetched(self, node: Surroundings, stream: str | None) -> bool:
        """Whether the announced writes of ``stream`` have arrived. None stands for all streams."""
        if self.awaits("directory") or self._announced is None:
            return False
        self._announced = {slot: seq for slot, seq in self._announced.items() if node.lacks(slot, seq)}
        return not any(stream in (None, slot.stream) for slot in self._announced)
