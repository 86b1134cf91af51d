"""The messages that wait because too many handlers are running.

They count against the same bytes as the running handlers. A full backlog drops messages instead of slowing their link,
which also carries replies: a handler that waits for one could then never end.
"""

from __future__ import annotations

from collections import deque
from contextvars import Context
from typing import NamedTuple

from mesh.messaging.calls.capacity import Capacity
from mesh.messaging.content.metadata import read_about
from mesh.transport.base import SECOND
from mesh.transport.errors import ValueRefused
from mesh.transport.identity import NodeId

MESSAGE_EXTRA = 256  # bytes of memory that a waiting message takes beside its body and metadata
LOCAL_MESSAGE_EXTRA = 1024  # the same with its sender's context, which may hold a span


class Waiting(NamedTuple):
    """A message whose handlers have not started."""

    serial: int  # rises with each message or request that the node admits
    arrived_ns: int
    body: bytes
    about: bytes
    variables: Context | None  # of a local sender

    @property
    def size(self) -> int:
        size = len(self.body) + len(self.about)
        if self.variables is None:
            return size + MESSAGE_EXTRA
        # These bytes come straight from msgspec's encoder, which allocates up to half as much again.
        return size * 3 // 2 + LOCAL_MESSAGE_EXTRA

    def has_expired(self, sender: NodeId, now_ns: int) -> bool:
        """Whether it has waited here for longer than its ``ttl``."""
        try:
            envelope = read_about(self.about).envelope
        except ValueRefused:
            return False  # its handling reports that
        if envelope is None or envelope.ttl_s is None or not sender.startswith(envelope.sender):
            return False
        return now_ns - self.arrived_ns > envelope.ttl_s * SECOND


class Backlog:
    """One queue for each sender. The senders take turns, so a flood of one delays the others little."""

    def __init__(self, capacity: Capacity) -> None:
        self._capacity = capacity
        self.queues: dict[NodeId, deque[Waiting]] = {}  # none is empty; the sender whose turn it is comes first

    def try_add(self, sender: NodeId, message: Waiting) -> bool:
        """Queue ``message``. Returns False if it does not fit into the bytes of its sender."""
        if not self._capacity.held.has_space(sender, message.size):
            return False
        self._capacity.held.take(sender, message.size)
        if sender not in self.queues:
            self.queues[sender] = deque()
        self.queues[sender].append(message)
        return True

    def take_next(self) -> tuple[NodeId, Waiting] | None:
        """Remove and return a message that may start now, with its sender."""
        sender = next(filter(self._capacity.may_start, self.queues), None)
        if sender is None:
            return None
        queue = self.queues.pop(sender)
        message = queue.popleft()
        if queue:
            self.queues[sender] = queue
        self._capacity.held.take(sender, -message.size)
        return sender, message

    def has_any_until(self, serial: int) -> bool:
        return any(queue[0].serial <= serial for queue in self.queues.values())

    def clear(self) -> dict[NodeId, int]:
        """Remove all messages, and return their number for each sender."""
        counts = {}
        for sender, queue in self.queues.items():
            self._capacity.held.take(sender, -sum(message.size for message in queue))
            counts[sender] = len(queue)
        self.queues.clear()
        return counts
