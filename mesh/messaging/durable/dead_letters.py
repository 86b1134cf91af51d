"""Keeps the durable messages that could not be delivered, so that the application can inspect or redeliver them."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from mesh.messaging.config import MessagingConfig
from mesh.messaging.content.drops import Drops
from mesh.messaging.durable.message import DEAD, DeadLetter, Letter, decode_body, decode_letter, number_bytes
from mesh.protocol.facts import Fact, MessageDeadLettered
from mesh.protocol.reasons import DropReason
from mesh.state.disk.journal import Journal, nothing
from mesh.transport.base import KeyRange, Storage
from mesh.transport.identity import NodeId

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
        self._letters: dict[str, Letter] = {}  # by id, the oldest first
        self._bytes = 0

    def fill(self) -> tuple[int, int]:
        """The number of dead letters, and its limit."""
        return len(self._letters), self._config.dead_max

    def load(self) -> int:
        """Load the dead letters from disk, and return their highest position. Raises ``StorageFault``."""
        for _, raw in self._storage.scan(DEAD, b""):
            self.keep(decode_letter(raw))
        return max((letter.position for letter in self._letters.values()), default=0)

    def all(self) -> list[DeadLetter]:
        return [
            DeadLetter(letter.id, NodeId(letter.to), decode_body(letter.body), letter.reason, letter.tries, letter.made)
            for letter in self._letters.values()
        ]

    def add(self, letters: Sequence[Letter], reason: str) -> None:
        """Move ``letters`` here from the outbox on disk, and report each of them."""
        for start in range(0, len(letters), BATCH_MAX):
            batch = letters[start : start + BATCH_MAX]
            deletes: list[KeyRange] = []
            for letter in batch:
                letter.reason = reason[:1000]
                deletes += [letter.key_range, *self._evict_for(letter)]
                self.keep(letter)
            # A commit applies its deletes first, so a letter that this batch has evicted must not be among its puts.
            kept = [letter for letter in batch if letter.id in self._letters]
            puts = [(DEAD, number_bytes(letter.position), letter.encode()) for letter in kept]
            self._journal.append(puts, deletes, saved=nothing)
            self._drop(DropReason.DEAD_LETTER, len(batch))
            for letter in batch:
                self._emit(MessageDeadLettered(letter.id, NodeId(letter.to), letter.reason))

    def _evict_for(self, letter: Letter) -> list[KeyRange]:
        """Drop the oldest dead letters until ``letter`` fits, and return the ranges that delete them from disk."""
        bytes_max = self._config.outbox_bytes_max - letter.size
        deletes = []
        while len(self._letters) >= self._config.dead_max or (self._letters and self._bytes > bytes_max):
            oldest = self.take(next(iter(self._letters)))
            assert oldest is not None
            deletes.append(dead_range(oldest))
            self._drop(DropReason.DEAD_LETTER_FORGOTTEN)
        return deletes

    def keep(self, letter: Letter) -> None:
        """Insert ``letter`` in memory only. This undoes ``take``."""
        self._letters[letter.id] = letter
        self._bytes += letter.size

    def take(self, letter_id: str) -> Letter | None:
        """Remove a dead letter from memory, and return it. It stays on disk until its ``dead_range`` is committed."""
        letter = self._letters.pop(letter_id, None)
        if letter is not None:
            self._bytes -= letter.size
        return letter


def dead_range(letter: Letter) -> KeyRange:
    """Return the range that deletes a dead letter from disk."""
    key = number_bytes(letter.position)
    return DEAD, key, key + b"\0"
