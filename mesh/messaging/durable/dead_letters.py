"""Keeps the durable messages that could not be delivered, so that the application can inspect or redeliver them."""

from collections.abc import Callable, Sequence

from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.mesh.messaging.content.drops import Drops
from gossamer.mesh.messaging.durable.message import (
    DEAD,
    DeadLetter,
    DurableMessage,
    decode_body,
    decode_message,
    number_bytes,
)
from gossamer.mesh.protocol.facts import Fact, MessageDeadLettered
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.mesh.state.disk.journal import Journal, nothing
from gossamer.transport.base import KeyRange, Storage
from gossamer.transport.identity import NodeId

BATCH_MAX = 256  # dead letters in one commit


class DeadLetterQueue:
    """A node's dead letters, in memory and on disk. At the limit of their number or size, the oldest are dropped."""

    def __init__(
        self, storage: Storage, journal: Journal, config: MessagingConfig, *, emit: Callable[[Fact], None], drop: Drops
    ) -> None:
        self._storage = storage
        self._journal = journal
        self._config = config
        self._emit = emit
        self._drop = drop
        self._messages: dict[str, DurableMessage] = {}  # by id, the oldest first
        self._bytes = 0

    def fill(self) -> tuple[int, int]:
        """The number of dead letters, and its limit."""
        return len(self._messages), self._config.dead_max

    def load(self) -> int:
        """Load the dead letters from disk, and return their highest position. Raises ``StorageFault``."""
        for _, raw in self._storage.scan(DEAD, b""):
            self.keep(decode_message(raw))
        return max((message.position for message in self._messages.values()), default=0)

    def all(self) -> list[DeadLetter]:
        return [
            DeadLetter(dead.id, NodeId(dead.to), decode_body(dead.body), dead.reason, dead.tries, dead.made)
            for dead in self._messages.values()
        ]

    def add(self, messages: Sequence[DurableMessage], reason: str) -> None:
        """Move ``messages`` here from the outbox on disk, and report each of them."""
        for start in range(0, len(messages), BATCH_MAX):
            batch = messages[start : start + BATCH_MAX]
            deletes: list[KeyRange] = []
            for message in batch:
                message.reason = reason[:1000]
                deletes += [message.key_range, *self._evict_for(message)]
                self.keep(message)
            # A commit applies its deletes first, so a message that this batch has evicted must not be among its puts.
            kept = [message for message in batch if message.id in self._messages]
            puts = [(DEAD, number_bytes(message.position), message.encode()) for message in kept]
            self._journal.append(puts, deletes, saved=nothing)
            self._drop(DropReason.DEAD_LETTER, len(batch))
            for message in batch:
                self._emit(MessageDeadLettered(message.id, NodeId(message.to), message.reason))

    def _evict_for(self, message: DurableMessage) -> list[KeyRange]:
        """Drop the oldest dead letters until ``message`` fits, and return the ranges that delete them from disk."""
        bytes_max = self._config.outbox_bytes_max - message.size
        deletes = []
        while len(self._messages) >= self._config.dead_max or (self._messages and self._bytes > bytes_max):
            oldest = self.take(next(iter(self._messages)))
            assert oldest is not None
            deletes.append(dead_range(oldest))
            self._drop(DropReason.DEAD_LETTER_FORGOTTEN)
        return deletes

    def keep(self, message: DurableMessage) -> None:
        """Insert ``message`` in memory only. This undoes ``take``."""
        self._messages[message.id] = message
        self._bytes += message.size

    def take(self, message_id: str) -> DurableMessage | None:
        """Remove a dead letter from memory, and return it. It stays on disk until its ``dead_range`` is committed."""
        message = self._messages.pop(message_id, None)
        if message is not None:
            self._bytes -= message.size
        return message


def dead_range(message: DurableMessage) -> KeyRange:
    """Return the range that deletes a dead letter from disk."""
    key = number_bytes(message.position)
    return DEAD, key, key + b"\0"
