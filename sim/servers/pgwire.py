"""A minimal codec for PostgreSQL's wire protocol, for ``Postgres.query`` and the HTML report.

The formats are in the chapter "Frontend/Backend Protocol" of its manual.
"""

import json
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from io import BytesIO
from typing import Any
from uuid import UUID

VERSION = 3 << 16

# By the OID of the type.
_FROM_TEXT: dict[int, Callable[[str], Any]] = {
    16: lambda text: text == "t",
    17: lambda text: bytes.fromhex(text[2:]),
    **dict.fromkeys((20, 21, 23, 26), int),
    **dict.fromkeys((114, 3802), json.loads),
    **dict.fromkeys((700, 701), float),
    1082: date.fromisoformat,
    **dict.fromkeys((1114, 1184), datetime.fromisoformat),
    1700: Decimal,
    2950: UUID,
}


class Body(BytesIO):
    """The fields of a message."""

    def integer(self, size: int) -> int:
        return int.from_bytes(self.read(size), signed=True)

    def items(self) -> range:
        """Read the length of a list. The report also decodes messages that are cut off, or malformed."""
        return range(min(self.integer(2), len(self.getvalue())))

    def integers(self, size: int) -> list[int]:
        return [self.integer(size) for _ in self.items()]

    def text(self) -> str:
        text, _, _ = self.getvalue()[self.tell() :].partition(b"\0")
        self.read(len(text) + 1)
        return text.decode(errors="replace")

    def values(self) -> list[bytes | None]:
        """The values of a DataRow, or the parameters of a Bind."""
        sizes = (self.integer(4) for _ in self.items())
        return [None if size < 0 else self.read(size) for size in sizes]

    def column_types(self) -> list[int]:
        """The OIDs in a RowDescription."""
        types = []
        for _ in self.items():
            self.text()
            self.read(6)
            types.append(self.integer(4))
            self.read(8)
        return types

    def error(self) -> str:
        """The severity and the text of an ErrorResponse or NoticeResponse."""
        fields = {field[0]: field[1:] for field in iter(self.text, "")}
        return f"{fields.get('S')}: {fields.get('M')}"


def message(kind: str, body: bytes) -> bytes:
    return kind.encode() + (len(body) + 4).to_bytes(4) + body


def startup(user: str, database: str) -> bytes:
    return message("", VERSION.to_bytes(4) + f"user\0{user}\0database\0{database}\0\0".encode())


def messages(data: bytes) -> Iterator[tuple[str, Body]]:
    at = 0
    while at + 5 <= len(data):
        kind, size = struct.unpack_from("!BI", data, at)
        yield chr(kind), Body(data[at + 5 : at + 1 + size])
        at += 1 + size


def from_text(value: bytes | None, oid: int) -> Any:
    """Convert a value of a common type. Any other stays text, and so does a date such as "infinity"."""
    if value is None:
        return None
    text = value.decode(errors="replace")
    with suppress(KeyError, ValueError, ArithmeticError):
        return _FROM_TEXT[oid](text)
    return text
