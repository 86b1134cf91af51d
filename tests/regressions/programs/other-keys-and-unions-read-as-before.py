"""Right: texts that look like numbers stay texts as keys, and a datetime in a union stays a datetime, also in SQL."""

import sys
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Literal

from pydantic import BaseModel

from gossamer import Node


class Code(Enum):
    ONE = "1"


class Day(IntEnum):
    MONDAY = 0


class Row(BaseModel):
    codes: dict[Code, int]
    days: dict[Day, str]
    sizes: dict[Literal["1", "2"], int]
    start: datetime | date
    price: Decimal
    raw: bytes | None


with Node(discovery=False) as node:
    table = node.table("rows", Row)
    for raw in None, b"\xff":
        row = Row(
            codes={Code.ONE: 1},
            days={Day.MONDAY: "x"},
            sizes={"1": 2},
            start=datetime(2027, 1, 4, 9, tzinfo=UTC),
            price=Decimal("1.5"),
            raw=raw,
        )
        table["1"] = row
        if table["1"] != row or node.sql("SELECT * FROM rows", returns=Row) != [row]:
            sys.exit(f"{row} came back as {table['1']}")
