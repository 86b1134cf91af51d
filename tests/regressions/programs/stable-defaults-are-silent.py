"""One factory makes a token for each new record, and a later one a constant. Neither deserves a warning."""

import logging
from dataclasses import dataclass, field
from uuid import UUID, uuid4

from gossamer.crdt import Document

warnings = []
handler = logging.Handler(logging.WARNING)
handler.emit = lambda record: warnings.append(record.getMessage())
logging.getLogger("gossamer").addHandler(handler)


@dataclass
class OldNote:
    link_token: UUID = field(default_factory=uuid4)


@dataclass
class Note(OldNote):
    folders: list[str] = field(default_factory=lambda: ["inbox"])


desk = Document("desk")
desk.table("notes", OldNote).update({id: OldNote() for id in "ab"})
notes = desk.table("notes", Note)
notes["a"].folders.append("a copy")
assert notes["a"].folders == ["inbox"]
assert dict(notes) == dict(notes)
assert not warnings, warnings
