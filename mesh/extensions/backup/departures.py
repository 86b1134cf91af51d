"""Tracks the members that handed over all their data when they left, since a backup may omit those.

Only the member that leaves knows whether its disk keeps something of its own, so it sends a note to the others. A note
can be lost. The member then counts as missing, which is the safe side.

A note describes the moment of the stop. The member may run again without reaching another, so a backup never claims to
have all of its data, and keeps the last file that has the member.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from mesh.base.errors import StorageFault
from mesh.core.extension import Context, Peer
from mesh.extensions.backup.rights import DEPARTURE_NOTE
from mesh.transport.identity import NodeId

TABLE = "departures"
DEPARTURES_MAX = 4096  # as many as a node remembers former members
IS_EMPTY = b"\1"
KEEPS_DATA = b"\0"


class Departure(NamedTuple):
    """A leaving member's note. ``is_empty``: it has handed over all its data. ``incarnation``: when it sent this."""

    is_empty: bool
    incarnation: int


class Departures:
    """The notes that this node has received. They stay on its disk until their member returns or is retired."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._table = context.disk.table(TABLE)
        self._known = {
            NodeId(key): msgspec.msgpack.decode(raw, type=Departure) for key, raw in self._table.scan(b"", b"\xff" * 33)
        }
        context.listen(DEPARTURE_NOTE, self._on_note)
        context.on_members(self._forget_outdated)

    def verdicts(self) -> dict[NodeId, bool]:
        """Whether a backup may omit a member, for those of which this node knows that."""
        verdicts = {member: departure.is_empty for member, departure in self._known.items()}
        # Another node may have a note of an earlier run of a member that this one saw fail.
        return verdicts | dict.fromkeys(self._context.members.absences(), False)

    def announce(self) -> None:
        """Notify the other members whether this node leaves data behind. Call this after the hand-over."""
        context = self._context
        me = context.peers[context.id]
        others = [peer for peer in context.peers.values() if peer.has_disk and peer.is_present and peer is not me]
        has_successor = any(_stays(peer) and peer.keeping == "yes" for peer in others)
        is_empty = has_successor and not self._keeps_data()
        for peer in others:
            context.send(peer.id, DEPARTURE_NOTE, IS_EMPTY if is_empty else KEEPS_DATA)

    def _keeps_data(self) -> bool:
        context = self._context
        voters = {voter["id"] for group in context.dangers.voter_groups() for voter in group}
        if context.left_behind or str(context.id) in voters or context.node.pending_letters():
            return True
        try:
            return context.disk.has_private_records()
        except StorageFault:
            return True

    def _on_note(self, sender: NodeId, body: bytes) -> None:
        peer = self._context.peers.get(sender)
        if peer is None or (sender not in self._known and len(self._known) >= DEPARTURES_MAX):
            return
        departure = Departure(body == IS_EMPTY, peer.incarnation)
        if self._known.get(sender) != departure:
            self._known[sender] = departure
            self._table.write([(bytes(sender), msgspec.msgpack.encode(departure))], [], saved=lambda: None)

    def _forget_outdated(self) -> None:
        for member, departure in [*self._known.items()]:
            peer = self._context.peers.get(member)
            has_returned = peer is not None and peer.is_present and peer.incarnation != departure.incarnation
            if has_returned or self._context.members.is_retired(member):
                del self._known[member]
                self._table.write([], [(bytes(member), bytes(member) + b"\0")], saved=lambda: None)


def _stays(peer: Peer) -> bool:
    """Whether ``peer`` could take data. If all members stop at once, none hands anything over."""
    return peer.state == "alive" and peer.status != "stopping"
