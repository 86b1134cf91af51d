"""Says what a member must show: the plain merge of exactly the edits that it has.

Each edit of a member is made again in a ``Document`` with the same actor and the same earlier edits. These documents
exchange only changes, know no members and no leases, and never collect garbage. Comparing the members only with each
other would miss the losses on which they agree.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from gossamer.crdt import Change, Document

FIRST_MS = 1_800_000_000_000


class Edit(NamedTuple):
    actor: str
    count: int  # of the actor's operations in the space after the edit, which include those of its upkeep
    changes: Sequence[Change]  # of the plain document


class Oracle:
    def __init__(self) -> None:
        self.edits: list[Edit] = []
        self._documents: dict[str, tuple[Document, set[int]]] = {}  # by actor, with the numbers of the edits in it

    def included(self, clock: Mapping[str, int]) -> set[int]:
        """Return the numbers of the edits that a space with this clock has."""
        return {number for number, edit in enumerate(self.edits) if edit.count <= clock.get(edit.actor, 0)}

    def document(self, actor: str, clock: Mapping[str, int]) -> Document:
        """Return the document of ``actor``, with the edits that a space with this clock has."""
        wanted = self.included(clock)
        document, applied = self._documents.get(actor, (None, set()))
        if document is None or not applied <= wanted:  # a crash may lose the edits of others
            document = Document(actor, self._now_ms)
            applied = set()
        for number in sorted(wanted - applied):
            document.apply(self.edits[number].changes, events=False)
        self._documents[actor] = document, wanted
        return document

    def record(self, actor: str, count: int, before: Mapping[str, int]) -> None:
        """Record what the document of ``actor`` has written since its clock was ``before``."""
        document, applied = self._documents[actor]
        applied.add(len(self.edits))
        self.edits.append(Edit(actor, count, document.changes_since(before)))

    def _now_ms(self) -> int:
        # Time passes between any two edits of the members, so in both places the later write wins.
        return FIRST_MS + 1000 * len(self.edits)
