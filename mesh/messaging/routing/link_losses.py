"""Reports the unacknowledged messages of ``node.send`` that were in flight when their link closed.

Both ends count the messages of a link. A node that stops sends its count last, so the sender knows how many are lost.
After any other end, the sender knows only that some may be.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import suppress

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.messages import Reply, Send
from gossamer.mesh.base.wire import decode, encode
from gossamer.mesh.messaging.content.drops import Drops
from gossamer.mesh.messaging.content.failures import LOST
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.transport.base import Lane
from gossamer.transport.codec import decode_value, encode_value
from gossamer.transport.errors import ValueRefused
from gossamer.transport.identity import NodeId
from gossamer.transport.link import EstablishedLink

NOTICE = 0  # the number of a ``Reply`` that counts messages. No request has it

log = escaping_logger("gossamer.node")


class LinkLosses:
    """Counts the messages that are sent and received on each peer's current link."""

    def __init__(self, links: Mapping[NodeId, EstablishedLink], drop: Drops, name_of: Callable[[NodeId], str]) -> None:
        self._links = links
        self._drop = drop
        self._name_of = name_of
        self.sent: defaultdict[tuple[NodeId, Lane], int] = defaultdict(int)  # including those that are still queued
        self.received: defaultdict[NodeId, int] = defaultdict(int)
        self._arrived: dict[NodeId, int] = {}  # the final counts of peers that stop

    def on_withdrawn(self, peer: NodeId, lane: Lane, frame: bytes) -> None:
        """Discount a frame that has expired in its lane."""
        if isinstance(decode(peer, frame), Send):
            self.sent[peer, lane] -= 1

    def on_final_count(self, peer: NodeId, body: bytes) -> None:
        with suppress(ValueRefused):  # no correct member sends that
            count = decode_value(body)
            if type(count) is int and count >= 0 and peer in self._links:
                self._arrived[peer] = count

    def on_lost(self, link: EstablishedLink) -> None:
        """Report the losses of a closed link. The messages that never left its lanes have been discounted."""
        peer = link.peer
        self.received.pop(peer, None)
        sent = {lane: self.sent.pop((peer, lane), 0) for lane in Lane}
        arrived = self._arrived.pop(peer, None)
        if arrived is not None:
            lost = sum(sent.values()) - arrived
            if lost > 0:
                self._drop(DropReason.LINK_ENDED, lost)
            return
        is_unconfirmed = any(count > 0 and link.confirmed[lane] < link.sent[lane] for lane, count in sent.items())
        if is_unconfirmed and link.end_cause != "evicted":  # both ends agree on that, when nothing is under way
            log.warning(
                "the link to %r has ended, and this node's last messages on it may not have arrived. "
                "Send with ack=True or durable=True",
                self._name_of(peer),
            )

    def close(self) -> None:
        """Send the final counts. The node must accept no later message."""
        for peer, link in self._links.items():
            link.try_send(Lane.CONTROL, encode(Reply(NOTICE, LOST, encode_value(self.received[peer]))))
        self.sent.clear()  # the warning of the stop covers these
