"""Decides whether a node that has just started knows enough of its mesh to answer a call.

Such a node cannot distinguish an empty mesh from one that it has not reached yet. If it answered at once, it would
confirm a write that no other node has, or report that a task does not exist. So a call takes two steps:

    await context.wait_for("writes", space)  # or, without waiting: context.joining.awaits("writes", space)
    if context.joining.misses_mesh():
        ...  # the answer would be that of this node only: raise, or warn

The first step names what the call needs to know (``Awaited``). The second is needed because a wait also ends when the
node gives up.

Users see a summary of the same facts, ``node.join_state``:

    searching ──▶ syncing ──▶ joined
        │            ▲
        └──▶ alone or unreached

A node is ``searching`` while it looks for a first member, ``syncing`` while it fetches what its neighbours have
announced, and then ``joined``. Whenever it reaches no member, it is ``unreached`` if it has ``alone=False`` or evidence
that a mesh exists. Otherwise it is ``alone``, and acts as a mesh of one.

A node has met its mesh when it knows a member, and has no reason to think that both still wait for the real one
(``mesh/core/search.py``). The directory is the internal space that lists which members hold which partial spaces. A
neighbour announces how far it holds each log when its link opens.

The answers are computed on demand from the ``Surroundings``, since they depend on time as much as on events.
"""

from collections.abc import Callable
from typing import Literal, Protocol, assert_never

from gossamer.mesh.base.errors import UNREACHED as UNREACHED
from gossamer.mesh.protocol.effects import Slot

JoinState = Literal["searching", "syncing", "joined", "alone", "unreached"]

# What a call may need. These are not the steps of one sequence: each ends under its own condition, and some have no
# time limit unless the caller sets one. A call that waited for more than it needs would delay every script and every
# node that starts offline.
Awaited = Literal[
    # The usual course of a join, in the order of arrival.
    #
    # A member of its mesh. This ends after ``JOIN_S`` at most. Needed to choose the members that keep new data.
    "first member",
    # The list of members and the directory. This has no time limit. It ends without them only if the node may be alone,
    # and has neither a present member nor a neighbour. Needed to know where a space is.
    "directory",
    # The directory, and the announced writes of one stream. This ends ``CATCH_UP_S`` after the node has met its mesh,
    # and at once if it is no longer ``searching`` and reaches no member. Needed to report that a value does not exist.
    "writes",
    # Those writes, for a node that has most of them on its disk. After ``DISCOVERY_S`` this waits only for a neighbour
    # that has answered, so that a site whose hub is silent can read its own data.
    "latest writes",
    # The "writes", and what members that start together with this node are about to write. Needed to report that no
    # member has some agent or route.
    "announcements",
    #
    # Members that are missing although the node may have joined.
    #
    # Any present member, on a node with ``alone=False``. This has no time limit, and begins again when all are lost.
    "required member",
    # The members that this node knows only from its disk, for ``JOIN_S``. Needed to report one of them as down.
    "known members",
    #
    # Signs that a member is about to appear, so that a node with an empty member table must not answer alone.
    #
    # The node has not met its mesh, and dials an address that has not failed. This can outlast the search.
    "connection",
    # A neighbour is not in the member table yet, though it may already count this node as a member.
    "member record",
]


DISCOVERY_S = 1.0  # the shortest search by discovery: multicast asks four times, and an answer takes 12 ms
JOIN_S = 10.0  # the longest search, for a node that was given addresses or whose first connection is under way
# The next three are fixed waits, because no message marks the end of the list of members or of their announcements.
SETTLE_S = 0.25  # the time that the first member gets to list the others (guess)
SETTLE_RTTS = 3  # round trips that are added to ``SETTLE_S``, for slow links
TOGETHER_S = 2.0  # members that start together with this node have announced their agents and routes by then (guess)
RECORD_S = 2.0  # a new neighbour has sent its record by then, which takes one round trip
CATCH_UP_S = 15.0  # a call without a timeout waits this long for the logs that it needs

UNKNOWN_MEMBERS = "the members of the unreached mesh"  # replaces the names in a list of members that did not answer
CHECK_MEMBERS = "Check that a member runs and can be reached"


class Surroundings(Protocol):
    """The observations of the node on which ``Joining`` decides. ``mesh/core/search.py`` implements them."""

    began_at: float  # when the search began, by ``clock``
    met_at: float | None  # when the node met its mesh
    has_discovery: bool  # it may still learn of addresses

    def clock(self) -> float:
        """Return monotonic seconds."""

    def search_left_s(self) -> float:
        """Return how long the node still searches. It is 0 once it has met its mesh, or has given up."""

    def has_met_within(self, seconds: float) -> bool:
        """Whether the node met its mesh less than ``seconds`` ago."""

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
    """Computes the join state of a running node. The state is ``searching`` until ``begin``."""

    def __init__(self, *, may_be_alone: bool) -> None:
        self.may_be_alone = may_be_alone  # the argument ``alone`` of the node
        # A node with an invitation replaces these two attributes. ``describe_expiry`` then names the expired
        # certificates that isolate the node, if any.
        self.usual_advice = f"{CHECK_MEMBERS}, and that the secret is the same"
        self.describe_expiry: Callable[[], str] = lambda: ""
        self._node: Surroundings | None = None  # links open, and ask this object, before the search begins
        self._announced: dict[Slot, int] | None = None  # what is left to fetch; None until the directory has arrived

    def begin(self, node: Surroundings) -> None:
        self._node = node

    # -- whether to wait ---------------------------------------------------------------------------------------------

    def awaits(self, what: Awaited, stream: str | None = "") -> bool:
        """Whether ``what`` may still arrive. ``stream`` matters for writes and announcements; None stands for all."""
        node = self._node
        if node is None:
            # Before the search, all of the join is still to come. The other three need an observation to hold.
            return what not in ("required member", "connection", "member record")
        match what:
            case "first member":
                return node.search_left_s() > 0
            case "directory":
                return self._awaits_directory(node)
            case "writes":
                return self._awaits_writes(node, stream)
            case "latest writes":
                return self._awaits_writes(node, stream) and self._may_get_writes_soon(node, stream)
            case "announcements":
                is_early = self.awaits("first member") or node.has_met_within(TOGETHER_S)
                return is_early or self._awaits_writes(node, stream)
            case "required member":
                return not self.may_be_alone and not node.reaches_member()
            case "known members":
                return self.known_members_left_s() > 0
            case "connection":
                return not self.has_met and node.is_dialing()
            case "member record":
                return node.has_unknown_neighbour()
            case _:
                assert_never(what)

    def is_mesh_silent(self) -> bool:
        """Whether no member has answered within ``DISCOVERY_S``. The search may still continue."""
        node = self._node
        if node is None or node.is_linked() or node.reaches_member():
            return False
        return node.clock() >= node.began_at + DISCOVERY_S

    def known_members_left_s(self) -> float:
        """Return how long the node still awaits its "known members", for a caller that sets a timer."""
        node = self._node
        if node is None:
            return JOIN_S
        # This outlasts ``syncing``: after a power cut, the members that were met may not know the others either.
        return max(0.0, node.began_at + JOIN_S - node.clock())

    def deadlines(self, node: Surroundings) -> list[float]:
        """Return the times at which an answer of ``awaits`` may change without an event."""
        times = [node.began_at + DISCOVERY_S, node.began_at + JOIN_S]
        if node.met_at is None:
            return times + [node.clock() + left_s for left_s in (node.search_left_s(), node.round_left_s()) if left_s]
        waits_s = (SETTLE_S, SETTLE_S + SETTLE_RTTS * node.rtt_s(), TOGETHER_S, CATCH_UP_S)
        return times + [node.met_at + wait_s for wait_s in waits_s]

    def _awaits_directory(self, node: Surroundings) -> bool:
        """The first call that finds the directory complete also fixes the writes that the node has to fetch."""
        if self._announced is not None:
            return False
        if self.awaits("first member") or node.has_met_within(SETTLE_S):
            return True
        if node.has_compared():
            # Later announcements do not count. Otherwise ``syncing`` would never end in a busy mesh.
            self._announced = node.announced()
            return False
        # A node that is alone stops waiting, and waits again when a member appears.
        return not self.may_be_alone or node.reaches_member() or node.is_linked()

    def _awaits_writes(self, node: Surroundings, stream: str | None) -> bool:
        if self._is_searching(node):
            return True
        if not (node.has_met_within(CATCH_UP_S) and node.reaches_member()):
            return False
        may_lack_members = node.has_met_within(SETTLE_S + SETTLE_RTTS * node.rtt_s())
        return may_lack_members or not self._has_fetched(node, stream)

    def _may_get_writes_soon(self, node: Surroundings, stream: str | None) -> bool:
        is_early = node.clock() < node.began_at + DISCOVERY_S
        if not node.is_linked():
            return is_early and (node.has_discovery or node.is_dialing())
        if is_early:
            return True
        return not node.has_compared() or any(stream in (None, slot.stream) for slot in node.announced())

    def _is_searching(self, node: Surroundings) -> bool:
        """Whether the node awaits a "first member" and has a reason to expect one.

        If a given address refuses, the node still awaits it, since the member there may be starting. But it is no
        longer ``searching``, so that a device that starts offline can read its own data.
        """
        if not self.awaits("first member"):
            return False
        is_discovering = node.clock() < node.began_at + DISCOVERY_S or node.round_left_s() > 0
        return is_discovering or node.reaches_member() or node.is_dialing()

    def _has_fetched(self, node: Surroundings, stream: str | None) -> bool:
        """Whether the directory and the announced writes of ``stream`` have arrived. None stands for all streams."""
        if self._awaits_directory(node) or self._announced is None:
            return False
        self._announced = {slot: seq for slot, seq in self._announced.items() if node.lacks(slot, seq)}
        return not any(stream in (None, slot.stream) for slot in self._announced)

    # -- what came of it ---------------------------------------------------------------------------------------------

    @property
    def state(self) -> JoinState:
        """The value of ``node.join_state``."""
        node = self._node
        if node is None or self._is_searching(node):
            return "searching"
        if node.reaches_member():
            return "joined" if self._has_fetched(node, None) else "syncing"
        return "unreached" if self.misses_mesh() else "alone"

    @property
    def has_met(self) -> bool:
        """Whether the node has met its mesh, which it may have lost since."""
        return self._node is not None and self._node.met_at is not None

    def reaches_member(self) -> bool:
        """Whether another member is present."""
        return self._node is not None and self._node.reaches_member()

    def misses_mesh(self) -> bool:
        """Whether the node is ``unreached``, or would be if the search ended now."""
        node = self._node
        if node is None or node.reaches_member():
            return False
        return not self.may_be_alone or node.has_sign_of_mesh()

    def explained[E: Exception](self, error: E) -> E:
        """Return ``error``, which now names the unreached mesh if that may be its cause."""
        if (expiry := self.describe_expiry()) or self.misses_mesh():
            error.args = (f"{error}. The likely cause is that {UNREACHED}. {expiry or self.usual_advice}",)
        return error
