"""Queues the incoming messages that cannot start because too many handlers are running.

They count against the same bytes as those being handled. A full backlog drops messages instead of slowing their link,
which also carries replies: a handler that waits for one could then never end.
"""

from collections import deque
from contextvars import Context
from typing import NamedTuple

from gossamer.mesh.messaging.calls.capacity import Capacity
from gossamer.mesh.messaging.calls.turns import Rank
from gossamer.mesh.messaging.content.metadata import read_envelope
from gossamer.transport.base import SECOND
from gossamer.transport.identity import NodeId

MESSAGE_EXTRA = 256  # bytes of memory that a waiting message takes beside its body and metadata
LOCAL_MESSAGE_EXTRA = 1024  # the same with its sender's context, which may hold a span


class Waiting(NamedTuple):
    """A message whose handlers have not started."""

    serial: int  # rises with each message or request that the node admits
    arrived_ns: int
    body: bytes
    about: bytes
    variables: Context | None  # context variables of a local sender

    @property
    def size(self) -> int:
        size = len(self.body) + len(self.about)
        if self.variables is None:
            return size + MESSAGE_EXTRA
        # These bytes come straight from msgspec's encoder, which allocates up to half as much again.
        return size * 3 // 2 + LOCAL_MESSAGE_EXTRA

    def is_urgent(self, sender: NodeId) -> bool:
        envelope = read_envelope(self.about, sender)
        return envelope is not None and envelope.priority == "high"

    def has_expired(self, sender: NodeId, now_ns: int) -> bool:
        """Whether the message has waited here for longer than its ``ttl``."""
        envelope = read_envelope(self.about, sender)
        if envelope is None or envelope.ttl_s is None:
            return False
        return now_ns - self.arrived_ns > envelope.ttl_s * SECOND


class Backlog:
    """An urgent and a normal queue for each sender, served round-robin so that one sender cannot starve the others."""

    def __init__(self, capacity: Capacity) -> None:
        self._capacity = capacity
        # Only of senders with messages. The one whose turn it is comes first.
        self.queues: dict[NodeId, tuple[deque[Waiting], deque[Waiting]]] = {}

    def try_add(self, sender: NodeId, message: Waiting) -> bool:
        """Queue ``message``. Returns False if it does not fit into the bytes of its sender."""
        if not self._capacity.held.has_space(sender, message.size):
            return False
        self._capacity.held.take(sender, message.size)
        if sender not in self.queues:
            self.queues[sender] = deque(), deque()
        urgent, normal = self.queues[sender]
        queue = urgent if message.is_urgent(sender) else normal
        queue.append(message)
        return True

    def take_next(self) -> tuple[NodeId, Waiting, Rank] | None:
        """Remove and return a message that may start now, with its sender and its rank."""
        sender = next(filter(self._capacity.may_start, self.queues), None)
        if sender is None:
            return None
        urgent, normal = self.queues.pop(sender)
        message = (urgent or normal).popleft()
        position = message.serial
        if normal:
            position = min(position, normal[0].serial - 1)
        if urgent or normal:
            self.queues[sender] = urgent, normal
        self._capacity.held.take(sender, -message.size)
        return sender, message, (position, message.serial)

    def has_any_until(self, serial: int) -> bool:
        return any(queue[0].serial <= serial for queues in self.queues.values() for queue in queues if queue)

    def clear(self) -> dict[NodeId, int]:
        """Remove all messages, and return their number for each sender."""
        counts = {}
        for sender, (urgent, normal) in self.queues.items():
            queue = urgent + normal
            self._capacity.held.take(sender, -sum(message.size for message in queue))
            counts[sender] = len(queue)
        self.queues.clear()
        return counts
