"""Reports on both ends the messages that a receiver drops because its backlog is full, or because it stops."""

from collections.abc import Callable
from contextlib import suppress

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.messages import Reply
from gossamer.mesh.messaging.content.drops import Drops, Tally
from gossamer.mesh.messaging.content.failures import BUSY
from gossamer.mesh.messaging.routing.link_losses import NOTICE
from gossamer.mesh.messaging.routing.outgoing import Outgoing
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.transport.base import Env
from gossamer.transport.codec import decode_value, encode_value
from gossamer.transport.errors import ValueRefused
from gossamer.transport.identity import NodeId

log = escaping_logger("gossamer.node")


class Overflow:
    """Sends and logs at most one notice a second for each member."""

    def __init__(self, env: Env, out: Outgoing, drop: Drops, name_of: Callable[[NodeId], str]) -> None:
        self._out = out
        self._drop = drop
        self._name_of = name_of
        self._by_sender = Tally(env, self._notify)
        self._by_receiver = Tally(env, self._log)

    def drop(self, sender: NodeId, count: int = 1) -> None:
        """Report messages of ``sender`` that this node will not handle."""
        self._drop(DropReason.HANDLERS_BUSY, count)
        self._by_sender.add(sender, count)

    def _notify(self, sender: NodeId, count: int) -> None:
        self._out.send_soon(sender, Reply(NOTICE, BUSY, encode_value(count)))

    def on_notice(self, receiver: NodeId, body: bytes) -> None:
        with suppress(ValueRefused):  # no correct member sends that
            count = decode_value(body)
            if type(count) is int and count > 0:
                self._by_receiver.add(receiver, count)

    def _log(self, receiver: NodeId, count: int) -> None:
        log.warning(
            "%r has dropped %d of this node's messages, because its handlers are too far behind or it is stopping. "
            "Send with ack=True or durable=True",
            self._name_of(receiver),
            count,
        )

    def flush(self) -> None:
        self._by_sender.flush()

    def close(self) -> None:
        self._by_sender.close()
        self._by_receiver.close()
