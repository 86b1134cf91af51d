"""A later model adds a field with `default_factory=uuid4`, so an old record shows another value at each read.

0.5 says nothing. A warning must name the field.
"""

import logging
import sys
from dataclasses import dataclass, field
from uuid import UUID, uuid4

from gossamer.crdt import Document

warnings = []
handler = logging.Handler(logging.WARNING)
handler.emit = lambda record: warnings.append(record.getMessage())
logging.getLogger("gossamer").addHandler(handler)


@dataclass
class OldNote:
    title: str


@dataclass
class Note(OldNote):
    link_token: UUID = field(default_factory=uuid4)


desk = Document("desk")
desk.table("notes", OldNote)["n1"] = OldNote("plans")
notes = desk.table("notes", Note)
if notes["n1"] != notes["n1"] and not any("link_token" in text for text in warnings):
    sys.exit("two reads of one record differ, and nothing was logged")
