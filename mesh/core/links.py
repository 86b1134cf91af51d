"""Follows the links of a node as they open, change their role and close, and notifies the parts that use them.

A link has one of two roles. The link to a neighbour belongs to the overlay, and carries gossip, probes and repair.
A link on demand carries only direct messages. There is at most one link to a peer, so a link changes its role
instead of being replaced:

    on demand ──the overlay wants the peer, and ``Neighbour`` is exchanged──▶ neighbour
    on demand ◀─────────────────the overlay evicts the peer────────────────── neighbour
"""

import asyncio
from collections.abc import Callable
from functools import partial

from gossamer.mesh.base.messages import Disconnect, LinkMessage, Neighbour, Probe, ProbeAck
from gossamer.mesh.core.node_parts import NodeParts
from gossamer.mesh.core.second_process import SecondProcesses
from gossamer.mesh.protocol import effects as do
from gossamer.mesh.protocol.facts import MemberDown, PeerMisbehaved, PeerRefused
from gossamer.transport.base import SECOND, Env, Lane
from gossamer.transport.dialing.dialer import Dialer
from gossamer.transport.errors import KeyCopied, WrongVersion
from gossamer.transport.identity import NodeId
from gossamer.transport.link import EstablishedLink
from gossamer.transport.opening import Refusal

COPIES_MAX = 8  # addresses of other processes with this node's key that are remembered
COMPARE_NS = 2 * SECOND  # after the first neighbour has listed its logs, a new node waits this long for the others
RECEIPT = ProbeAck(0)  # it answers no probe, so it only shows that its sender is alive


class Links:
    """The role of each link, when each neighbour was last heard, and which neighbours have listed their logs."""

    def __init__(
        self,
        env: Env,
        dialer: Dialer,
        neighbours: dict[NodeId, EstablishedLink],
        parts: NodeParts,
        second_processes: SecondProcesses,
        *,
        quiet_ns: Callable[[int], int],
        send: Callable[[NodeId, LinkMessage], bool],
        on_refusing: Callable[[], object],
        on_neighbour_lost: Callable[[str, int], None],
    ) -> None:
        self._env = env
        self._dialer = dialer
        self._neighbours = neighbours  # only this class changes it
        self._parts = parts
        self._send = send
        self._on_refusing = on_refusing  # ``refusing`` has gained a member
        self._on_neighbour_lost = on_neighbour_lost  # gets the cause, and when the neighbour was last heard
        self.on_demand = parts.delivery.out.link_soon
        self.second_processes = second_processes

        self._quiet_ns = quiet_ns  # the silence after which a neighbour is probed, by the size of the mesh
        self._heard_interval_ns = quiet_ns(1) // 2
        self._heard_due: dict[NodeId, int] = {}  # by neighbour: from when its next frame is reported to the stack

        self.compared = asyncio.Event()  # a peer has listed its logs, and so also how much it has of this node's log
        self._uncompared: set[NodeId] = set()  # the neighbours that have not listed their logs yet
        self.compare_until = 0  # when ``has_compared`` stops waiting for them

        self.copies: tuple[str, ...] = ()  # the addresses of other processes with this node's key
        self.refusing: set[NodeId] = set()  # members whose host refused the last dial; bounded by the member table
        self.closed: set[NodeId] = set()  # members whose last link was closed without a goodbye; bounded likewise

    # -- opening and closing -----------------------------------------------------------------------------------------

    def add(self, link: EstablishedLink) -> None:
        """Put a new link to use."""
        peer = link.peer
        link.on_receipt_due = partial(self._send, peer, RECEIPT)
        link.on_part = partial(self._on_part, peer)
        self.refusing.discard(peer)
        self.closed.discard(peer)
        if not link.is_on_demand:
            self._enter_overlay(link)
        else:
            self.on_demand.add(peer)
            self._parts.feed(do.Reached(peer))
            if self._dialer.is_wanted(peer):
                self.promote(peer)
        self._parts.delivery.linked(peer)

    def close_link(self, peer: NodeId, cause: str) -> None:
        """Close the link to ``peer``. An evicted link stays open on demand, so that no message on it is lost."""
        link = self._dialer.links.get(peer)
        if link is None:
            return
        if cause == WrongVersion.reason:
            self._dialer.refuse_version(link)
        elif cause != "evicted" or peer not in self._parts.stack.swim.table:
            link.close(cause)
        elif not link.is_on_demand:
            self._demote(link, cause)

    def on_down(self, down: MemberDown) -> None:
        self._parts.delivery.gone(down.member)
        # A member that leaves gracefully may still be answering.
        if down.cause != "left" and down.member not in self._neighbours:
            self.close_link(down.member, "timeout")

    def on_lost(self, link: EstablishedLink, cause: str) -> None:
        parts = self._parts
        parts.progress.notify()
        if link.fault is not None:
            parts.emit(PeerMisbehaved(link.peer, link.fault.rule))
        self.second_processes.review()
        parts.serving.lost(link.peer)
        parts.spaces.fetches.lost(link.peer)
        parts.spaces.holders.lost(link.peer)
        if link.is_on_demand:
            # The peer that closed a released link may have sent a request over relays, which has overtaken the close.
            was_released = cause == "closed" and self.on_demand.cache.is_releasing(link.peer)
            parts.delivery.lost(link, was_evicted=was_released)
            return
        self._leave_overlay(link.peer, cause)
        # After an eviction the peer still runs, so other members can relay to it.
        known_cause = parts.stack.overlay.cause(link.peer, cause)
        if known_cause == "closed":
            self.closed = {node for node in (*self.closed, link.peer) if node in parts.stack.swim.table}
        parts.delivery.lost(link, was_evicted=known_cause == "evicted")
        parts.feed(do.LinkClosed(link.peer, cause))

    def on_refused(self, refusal: Refusal) -> None:
        """Report a handshake that has failed."""
        if refusal.reason == KeyCopied.reason:
            self.copies = (*self.copies, refusal.address)[-COPIES_MAX:]
        self._parts.emit(PeerRefused(refusal.address, refusal.reason, refusal.peer))

    def on_unreached(self, member: NodeId, refused: bool) -> None:
        """Note that all addresses of ``member`` have failed. If they ``refused``, no process listens there."""
        self.on_demand.unreached(member)
        if not refused:
            self.refusing.discard(member)
        elif member not in self.refusing:
            table = self._parts.stack.swim.table
            self.refusing = {node for node in (*self.refusing, member) if node in table}
            self._on_refusing()
        self._parts.feed(do.DialRefused(member, refused))

    # -- changing roles ----------------------------------------------------------------------------------------------

    def promote(self, peer: NodeId) -> None:
        """Ask to make a link on demand part of the overlay. That happens once the answer shows that it still works."""
        link = self._dialer.links.get(peer)
        if link is not None and link.is_on_demand:
            self._parts.delivery.out.try_send(peer, Neighbour(answer=False))

    def on_neighbour(self, peer: NodeId, message: Neighbour) -> None:
        link = self._dialer.links.get(peer)
        if link is not None and link.is_on_demand:
            if not message.answer:
                self._send(peer, Neighbour(answer=True))
            self._enter_overlay(link)

    def _demote(self, link: EstablishedLink, cause: str) -> None:
        """Turn an evicted neighbour's link into a link on demand. To the stack, it looks as if the link had closed."""
        parts = self._parts
        peer = link.peer
        if parts.stack.overlay.cause(peer, "closed") == "evicted":
            self._send(peer, Disconnect(cause))  # both ends then agree, even if a ``Neighbour`` has crossed it
        link.is_on_demand = True
        parts.serving.lost(peer)
        parts.spaces.holders.lost(peer)
        self._leave_overlay(peer, cause)
        self.on_demand.add(peer, is_spare=True)
        parts.feed(do.LinkClosed(peer, cause))

    def _enter_overlay(self, link: EstablishedLink) -> None:
        peer = link.peer
        link.is_on_demand = False
        self._neighbours[peer] = link
        self._uncompared.add(peer)
        self._heard_due[peer] = self._env.mono() + self._heard_interval_ns
        self._parts.feed(do.LinkUp(peer, link.rtt_ns))
        self._parts.spaces.linked(peer, True)
        self._parts.topics.linked(peer)
        self.on_demand.remove(peer)

    def _leave_overlay(self, peer: NodeId, cause: str) -> None:
        del self._neighbours[peer]
        self._uncompared.discard(peer)
        heard_at = self._heard_due.pop(peer) - self._heard_interval_ns
        self._on_neighbour_lost(cause, heard_at)
        self._parts.spaces.linked(peer, False)

    # -- liveness ----------------------------------------------------------------------------------------------------

    def on_mesh_size(self, size: int) -> None:
        # An event for each frame would be slow. Two in each quiet period are enough to prevent a probe.
        self._heard_interval_ns = self._quiet_ns(size) // 2

    def on_heard(self, peer: NodeId) -> None:
        """Report that ``peer`` is alive, unless the stack has learned that a moment ago."""
        due = self._heard_due.get(peer)
        if due is None:
            self.on_demand.heard(peer)
            return
        now = self._env.mono()
        if now >= due:
            self._heard_due[peer] = now + self._heard_interval_ns
            self._parts.feed(do.Heard(peer))

    def _on_part(self, peer: NodeId) -> None:
        self.on_demand.heard(peer, is_use=True)  # a link on demand must not be released in the middle of a message
        self.on_heard(peer)

    def to_stack(self, peer: NodeId, message: LinkMessage) -> None:
        """Pass a message to the stack. That knows only neighbours, so the probes of other peers are answered here."""
        if peer in self._neighbours:
            self._heard_due[peer] = self._env.mono() + self._heard_interval_ns
            self._parts.feed(do.Received(peer, message))
        elif isinstance(message, Probe):
            self._send(peer, ProbeAck(message.number))

    def on_probing(self, peer: NodeId, probe: Probe) -> None:
        """Note a probe that the stack is about to send. Its answer spares a stop from asking about older frames."""
        if (link := self._dialer.links.get(peer)) is not None:
            link.note_probe(probe.number)

    def on_probe_ack(self, peer: NodeId, message: ProbeAck) -> None:
        if (link := self._dialer.links.get(peer)) is not None:
            link.note_answer(message.number)
        self.second_processes.on_ack(peer, message.number)
        self.to_stack(peer, message)

    def on_writable(self, peer: NodeId, lane: Lane) -> None:
        if lane is Lane.SYNC:
            self._parts.serving.go(peer)
        self._parts.delivery.writable(peer, lane)

    # -- the first comparison of logs --------------------------------------------------------------------------------

    def on_compared(self, peer: NodeId) -> None:
        """Note that ``peer`` has listed its logs, or has shown that they equal this node's."""
        self._uncompared.discard(peer)
        if not self.compared.is_set():
            self.compare_until = self._env.mono() + COMPARE_NS
            self.compared.set()

    def is_compared(self, peer: NodeId) -> bool:
        """Whether ``peer`` is a neighbour, and has listed its logs."""
        return peer in self._neighbours and peer not in self._uncompared

    def has_compared(self) -> bool:
        """Whether one neighbour has listed its logs, and the others have done so too or ``COMPARE_NS`` has passed."""
        # One list is not enough, since the neighbour that answers first may be new itself.
        awaits_others = self._env.mono() < self.compare_until and (self._uncompared or self._dialer.is_connecting())
        return self.compared.is_set() and not awaits_others
