"""A model has `datetime | date`, and other fields that are a text or something else.

Right: those texts come back as they were written."""

import sys
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from uuid import UUID

from pydantic import BaseModel

from gossamer import Node


class Entry(BaseModel):
    when: datetime | date
    code: Decimal | str
    link: Path | str
    customer: UUID | str


entry = Entry(when=datetime(2026, 1, 2, 3), code="007", link="https://example.org/", customer=str(UUID(int=5)))
with Node(discovery=False) as node:
    entries = node.table("entries", Entry)
    entries["a"] = entry
    if entries["a"] != entry:
        sys.exit(f"it came back as {entries['a']!r}")
