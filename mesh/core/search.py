"""Runs a starting node's search for its mesh, and supplies the observations on which ``Joining`` decides.

Usually a node has met its mesh with its first member. But nodes that start together may meet each other first, and must
not take each other for the mesh. So while an address that one of them was given may still answer, they ask their
neighbours, until one answers that it is established.

A node is established once its own search is over, or a neighbour has answered that it is. It is new while it waits
for a first member, and for ``CATCH_UP_S`` after it has met its mesh.
"""

import logging
from collections.abc import Callable

from gossamer.mesh.base.messages import Note
from gossamer.mesh.core.runtime import Runtime
from gossamer.mesh.core.timers import STALL_NS
from gossamer.mesh.protocol.effects import Slot
from gossamer.mesh.protocol.joining import CATCH_UP_S, DISCOVERY_S, JOIN_S, SETTLE_S
from gossamer.mesh.protocol.members import Member
from gossamer.mesh.state.holders.directory import SPACE as DIRECTORY
from gossamer.mesh.trust.policy import request_need
from gossamer.transport.base import SECOND, Timer
from gossamer.transport.errors import WrongSecret
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import next_of

TICK_S = 0.25  # the longest interval at which a new node checks whether to extend its search
TICK_NS = int(TICK_S * SECOND)
ASK_S = 0.1  # between requests to the neighbours
SILENT_S = 1.0  # a neighbour that has not asked for this long no longer waits for an address

NOTE = "mesh/search"
ASKS = b"asks"  # the sender asks whether the receiver is established
WAITS = b"waits"  # it asks the same, and still waits for an address
ESTABLISHED = b"established"  # the answer of a node whose search is over

OTHER_SECRET = (
    "this node acts as a mesh of its own, but it has found a node with the same mesh name and another secret. If that "
    "is its mesh, correct the secret. With alone=False, calls fail instead of answering for this node alone"
)

log = logging.getLogger("gossamer.node")


class Search:
    """Decides when a starting node has found its mesh, or gives up.

    ``discovers``: the node searches the LAN, or has addresses on its disk. ``joins``: it was given addresses of other
    nodes, a way to find them, or ``alone=False``. ``has_discovery`` and ``round_left_s``: see ``Surroundings``.
    """

    def __init__(
        self, runtime: Runtime, *, discovers: bool, joins: bool, has_discovery: bool, round_left_s: Callable[[], float]
    ) -> None:
        self._runtime = runtime
        self.has_discovery = has_discovery
        self.round_left_s = round_left_s
        # Whether discovery has found a node that a firewall blocks. The dialer forgets that after a minute.
        self._has_found_blocked = False
        self._table = runtime.stack.swim.table
        self._joining = runtime.joining
        self.joins = joins
        # A guest is a short-lived node such as a script: it has no disk and ``alone=False``. Other members are hosts.
        self._is_guest = any(member.record.is_guest for member in self._table if member.record.node == self._table.me)
        self._known_hosts: list[NodeId] = []
        self._hosts_version: int | None = None  # of the members, when that list was made
        self._ticker: Timer | None = None  # runs while the node is new
        self._ticked_ns = 0
        self._blocked_ns = 0  # the total time for which the event loop was blocked while the node was new
        self._is_established = False  # a neighbour has answered ``ESTABLISHED``
        self._waiting: dict[NodeId, float] = {}  # when each neighbour last sent ``WAITS``
        self._timer: Timer | None = None  # runs while the node asks its neighbours
        if joins:
            search_s = JOIN_S
        elif discovers:
            search_s = DISCOVERY_S
        else:
            search_s = 0.0
        self.began_at = self.clock()
        self.met_at: float | None = None
        self._gives_up_at = self.began_at + search_s  # when calls stop waiting for a first member
        self._has_given_up = False  # a connection that begins after that is not waited for
        self._joining.begin(self)
        runtime.progress.due_in = self._due_in
        runtime.delivery.listeners[NOTE] = self._on_note
        self._unsubscribe = runtime.on_members.add(self._on_members)
        self._on_members()
        self._tick()

    def close(self) -> None:
        if self._ticker is not None:
            self._warn_of_other_secret()
        self._unsubscribe()
        self._is_established = True
        for timer in filter(None, (self._timer, self._ticker)):
            timer.cancel()
        self._ticker = None
        self._runtime.progress.notify()

    # -- the time limit ----------------------------------------------------------------------------------------------

    def search_left_s(self) -> float:
        """Extend a search that is making progress, and return the time that it has left."""
        if self.met_at is not None:
            return 0.0
        now = self.clock()
        self._extend(now)
        return max(0.0, self._gives_up_at - now)

    def _extend(self, now: float) -> None:
        """Move the end of the search while discovery or a dial may still succeed."""
        if self._has_given_up or self.knows_member():
            return
        if round_left_s := self.round_left_s():
            self._search_until(now + round_left_s)
        if now >= self._gives_up_at - TICK_S and self.is_dialing():
            self._search_until(now + 2 * TICK_S)  # beyond the next tick, which checks again
        self._has_given_up = now >= self._gives_up_at

    def _search_until(self, at: float) -> None:
        """Never shortens the search, and never makes it longer than ``JOIN_S``."""
        self._gives_up_at = max(self._gives_up_at, min(at, self.began_at + JOIN_S))

    def _due_in(self) -> float:
        """Return the seconds until the joining state may change without an event."""
        now = self.clock()
        compare_left_s = (self._runtime.links.compare_until - self._runtime.env.mono()) / SECOND
        return next_of([compare_left_s, *(at - now for at in self._joining.deadlines(self))])

    def has_met_within(self, seconds: float) -> bool:
        return self.met_at is not None and self.clock() < self.met_at + seconds

    # -- the surroundings --------------------------------------------------------------------------------------------

    def clock(self) -> float:
        """Return the time without the stalls of a new node's event loop, since it could meet no member in those."""
        now = self._runtime.env.mono()
        if self._ticker is not None and now - self._ticked_ns >= TICK_NS + STALL_NS:
            # One tick of each stall counts, so the search ends even if one stall follows another.
            self._blocked_ns += now - self._ticked_ns - TICK_NS
            self._ticked_ns = now
        return (now - self._blocked_ns) / SECOND

    def _tick(self) -> None:
        env = self._runtime.env
        is_new = self.search_left_s() > 0 or self.has_met_within(CATCH_UP_S)
        self._ticked_ns = env.mono()
        self._ticker = env.call_at(self._ticked_ns + TICK_NS, self._tick) if is_new else None
        if self.met_at is None:
            self._has_found_blocked |= self._runtime.dialer.has_blocked_node()
            self._runtime.progress.notify()  # neither discovery nor the dial of a given address reports its failure
        if not is_new:
            self._warn_of_other_secret()

    def _warn_of_other_secret(self) -> None:
        # This is not an error, because meshes with one name and different secrets may share a network.
        was_refused = WrongSecret.reason in self._runtime.dialer.refused
        if was_refused and self.met_at is None and self._joining.state == "alone":
            log.warning(OTHER_SECRET)

    def knows_member(self) -> bool:
        """Whether the node has heard of another member, which may have left since."""
        return bool(self._hosts()) if self._is_guest else len(self._table) > 1

    def reaches_member(self) -> bool:
        return any(map(self._table.is_present, self._hosts())) if self._is_guest else bool(self._table.others)

    def _hosts(self) -> list[NodeId]:
        """Return the members that are not guests.

        A guest takes only these for its mesh. Otherwise two scripts that run at the same time would confirm each
        other's writes, which no disk has.
        """
        version = self._runtime.stack.members_version
        if version != self._hosts_version:
            self._hosts_version = version
            self._known_hosts = [member.record.node for member in self._table if not member.record.is_guest]
        return self._known_hosts

    def has_sign_of_mesh(self) -> bool:
        runtime = self._runtime
        spaces = runtime.spaces
        me = runtime.identity.id
        disks = {member.record.node for member in self._table if member.record.durable}
        if me in disks:
            # Given addresses are no sign here, since the first node of a cluster starts alone. Nor are members that
            # have left, since they handed their data over.
            others = [*spaces.quorum.unheard(), *filter(spaces.quorum.counts, disks - {me})]
            if spaces.quorum.votes(me):
                return any(map(spaces.quorum.votes, others))
            # Nothing is handed over to a node with ``keeper=False``.
            return bool(others or spaces.quorum.former.names())
        has_discovered = self.met_at is None and self._has_discovered()
        return self.joins or has_discovered or not all(map(spaces.is_retired, disks))

    def _has_discovered(self) -> bool:
        """Whether a node may run that this one has not reached."""
        dialer = self._runtime.dialer
        is_new = self._ticker is not None
        return self._has_found_blocked or dialer.has_silent_address() or (is_new and dialer.has_blocked_node())

    def is_dialing(self) -> bool:
        dialer = self._runtime.dialer
        if self.knows_member():
            return dialer.awaits(self._table.__contains__, after_timeout=False)
        votes = self._runtime.spaces.quorum.votes
        # A closed laptop must not delay the start of a keeper.
        return dialer.is_trying(votes) if votes(self._table.me) else dialer.is_trying()

    def is_linked(self) -> bool:
        return bool(self._runtime.neighbours)

    def has_unknown_neighbour(self) -> bool:
        return any(peer not in self._table for peer in self._runtime.neighbours)

    def rtt_s(self) -> float:
        return max(map(self._runtime.stack.swim.rtt_ns, self._runtime.neighbours), default=0) / SECOND

    def has_compared(self) -> bool:
        if self._is_guest and not any(map(self._runtime.links.is_compared, self._hosts())):
            # What another guest has listed is not enough, unless that is the only way to the mesh.
            may_reach_host = self.met_at is None or self.has_met_within(CATCH_UP_S)
            if may_reach_host:
                return False
        return self._runtime.links.has_compared() and not self._runtime.lacks(DIRECTORY)

    def announced(self) -> dict[Slot, int]:
        return {slot: max(claims.values()) for slot, claims in self._runtime.stack.logs.lacking.items()}

    def lacks(self, slot: Slot, seq: int) -> bool:
        logs = self._runtime.stack.logs
        return slot in logs.lacking and logs.head(slot).seq < seq

    # -- meeting the mesh --------------------------------------------------------------------------------------------

    def _on_members(self) -> None:
        if self.met_at is None and self.knows_member() and self._timer is None:
            self._ask_or_finish()

    def _ask_or_finish(self) -> None:
        """Ask the neighbours again if this node or one of them still waits for an address. Else the mesh is met."""
        runtime = self._runtime
        now = self.clock()
        was_asking = self._timer is not None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        is_open = now < self._gives_up_at and not self._is_established and all(map(self._takes_part, self._table))
        waits = is_open and runtime.dialer.awaits(self._table.__contains__, after_timeout=True)
        keeps_asking = waits or (is_open and any(now < at + SILENT_S for at in self._waiting.values()))
        if keeps_asking or was_asking:
            for peer in [*runtime.neighbours]:
                if (member := self._table.get(peer)) is not None and self._takes_part(member):
                    self._send(peer, WAITS if waits else ASKS)
        if keeps_asking:
            self.met_at = None
            self._timer = runtime.env.call_at(runtime.env.mono() + int(ASK_S * SECOND), self._ask_or_finish)
        else:
            self.met_at = now
            self._waiting.clear()
            runtime.progress.notify()

    def _takes_part(self, member: Member) -> bool:
        """Whether ``member`` may send ``NOTE``. If not, it cannot answer, and counts as established."""
        guard = self._runtime.guard
        record = member.record
        return guard is None or guard.allows(record.node, request_need(NOTE))

    def _on_note(self, peer: NodeId, body: bytes) -> None:
        """Handle a neighbour's request or answer.

        A node that met its first member only a moment ago does not answer ``ESTABLISHED``, since that member may be new
        too. If the sender still ``WAITS`` for an address, this node resumes its search.
        """
        has_met_in_time = self.met_at is not None and self.met_at < self._gives_up_at
        has_just_met = has_met_in_time and self.has_met_within(SETTLE_S)
        is_settled = self.search_left_s() == 0 and not has_just_met
        if body == ESTABLISHED:
            self._is_established = True
            if self._timer is not None:
                self._ask_or_finish()
        elif self._is_established or is_settled:
            self._send(peer, ESTABLISHED)
        elif body == WAITS:
            self._waiting[peer] = self.clock()
            self._search_until(self.began_at + JOIN_S)
            if self._timer is None and self.knows_member():
                self._ask_or_finish()
        else:
            self._waiting.pop(peer, None)

    def _send(self, peer: NodeId, body: bytes) -> None:
        self._runtime.delivery.out.try_send(peer, Note(NOTE, body))
