"""Decodes the response to the request "sql", for clients and commands. It imports little, so commands start fast.

The first item is None. The second is a dict with the fields of ``SqlAnswer`` except ``rows``. Each further one is a
part of the rows: MessagePack arrays, one after the other.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from io import BytesIO
from typing import Any

import msgpack

from gossamer.mesh.control.session import MESSAGE_BYTES_MAX


@dataclass
class SqlAnswer:
    """One result of a statement."""

    columns: list[str] = field(default_factory=list)
    rows: list[tuple[Any, ...]] = field(default_factory=list)
    seen: list[str] | None = None  # a request with this waits for the next result
    unfit: dict[str, int] = field(default_factory=dict)  # the rows with a NULL for an unfit cell, by table
    unchecked: list[str] = field(default_factory=list)  # the tables whose model has rules that the member lacks
    fields_read: dict[str, list[str]] = field(default_factory=dict)  # by table
    why_empty: str | None = None  # a warning about a private space whose other members are offline

    def take(self, item: dict[str, Any] | bytes | None) -> None:
        """Add the next item. The items may begin again, at another member."""
        if isinstance(item, bytes):
            self.rows += msgpack.Unpacker(BytesIO(item), use_list=False, max_buffer_size=MESSAGE_BYTES_MAX)
        elif item is not None:
            self.columns = item["columns"]
            self.rows = []
            self.seen = item["seen"]
            self.unfit = item["left_out"]
            self.unchecked = item["unchecked"]
            self.fields_read = item["fields_read"]
            self.why_empty = item.get("why_empty")

    def warnings(self) -> Iterator[tuple[tuple[str, str], str]]:
        """Yield the ways in which the rows may differ from the model's records: each cause, and a text for it."""
        if self.why_empty is not None:
            yield ("", "empty"), self.why_empty
        for key in self.unchecked:
            text = (
                f"SQL sees the stored values of the table {key!r}. The member cannot run your model's validators or "
                "convert types such as unions, in which decimals and times stay strings. Use `fill` to store a "
                "computed field"
            )
            yield (key, "unchecked"), text
        for key, count in self.unfit.items():
            text = (
                f"{count:,} of the records in the table {key!r} have a missing or invalid value, which this result "
                "lacks. `invalid()` lists them, and `fill` can store a missing field"
            )
            yield (key, "unfit"), text
