"""Durable messages that could not be delivered."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from mesh.messaging.config import MessagingConfig
from mesh.messaging.content.drops import Drops
from mesh.messaging.durable.message import DEAD, DeadLetter, Letter, decode_letter, number_bytes, shown
from mesh.protocol.facts import Fact, MessageDeadLettered
from mesh.protocol.reasons import DropReason
from mesh.state.disk.journal import Journal, nothing
from mesh.transport.base import Cut, Storage
from mesh.transport.identity import NodeId

TOGETHER = 256  # of them in one commit


class DeadLetters:
    """Of one node, by id, the oldest first."""

    def __init__(
        self, storage: Storage, journal: Journal, config: MessagingConfig, *, tell: Callable[[Fact], None], drop: Drops
    ) -> None:
        self._storage, self._journal, self._config, self._tell, self._drop = storage, journal, config, tell, drop
        self._letters: dict[str, Letter] = {}
        self._bytes = 0

    def fill(self) -> tuple[int, int]:
        """The number of dead letters, and its limit."""
        return len(self._letters), self._config.dead_max

    def load(self) -> int:
        """Take up what the disk holds; the highest position there. Raises ``StorageFault``."""
        for _, raw in self._storage.scan(DEAD, b""):
            self.keep(decode_letter(raw))
        return max((each.position for each in self._letters.values()), default=0)

    def all(self) -> list[DeadLetter]:
        return [
            DeadLetter(each.id, NodeId(each.to), shown(each.body), each.reason, each.tries, each.made)
            for each in self._letters.values()
        ]

    def bury(self, letters: Sequence[Letter], reason: str) -> None:
        """Take these out of the outbox on disk, keep them here, and say so."""
        for at in range(0, len(letters), TOGETHER):
            buried = letters[at : at + TOGETHER]
            cuts: list[Cut] = []
            for letter in buried:
                letter.reason = reason[:1000]
                cuts += [letter.cut, *self._make_room(letter)]
                self.keep(letter)
            kept = [each for each in buried if each.id in self._letters]
            puts = [(DEAD, number_bytes(each.position), each.encode()) for each in kept]
            self._journal.append(puts, cuts, saved=nothing)
            self._drop(DropReason.DEAD_LETTER, len(buried))
            for letter in buried:
                self._tell(MessageDeadLettered(letter.id, NodeId(letter.to), letter.reason))

    def _make_room(self, letter: Letter) -> list[Cut]:
        bytes_max = self._config.outbox_bytes_max - letter.size
        cuts = []
        while len(self._letters) >= self._config.dead_max or (self._letters and self._bytes > bytes_max):
            oldest = self.take(next(iter(self._letters)))
            assert oldest is not None
            cuts.append(cut_of(oldest))
            self._drop(DropReason.DEAD_LETTER_FORGOTTEN)
        return cuts

    def keep(self, letter: Letter) -> None:
        """It is among them, again."""
        self._letters[letter.id] = letter
        self._bytes += letter.size

    def take(self, letter_id: str) -> Letter | None:
        """Take one out of memory; on disk it stays until ``cut_of`` it is committed."""
        letter = self._letters.pop(letter_id, None)
        self._bytes -= 0 if letter is None else letter.size
        return letter


def cut_of(letter: Letter) -> Cut:
    """Remove a dead letter from the disk."""
    key = number_bytes(letter.position)
    return DEAD, key, key + b"\0"
