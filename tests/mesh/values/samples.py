"""Classes for the tests of values, and the values whose bytes are in ``golden.json``."""

import math
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

import msgspec
import pydantic


class Size(Enum):
    SMALL = "small"
    LARGE = "large"


@dataclass
class Order:
    size: Size
    at: datetime


@dataclass
class Box:
    content: Any


class Row(msgspec.Struct, array_like=True, tag="row"):
    count: int


class Bill(pydantic.BaseModel):
    total: Decimal
    id: UUID


ORDER = Order(Size.SMALL, datetime(2026, 1, 2, tzinfo=UTC))
SAMPLES = {
    "scalars": ([None, True, -1, 2**64 - 1, 1.0, -0.0, math.inf, "é", b"\0"], Any),
    "unsorted keys": ({"b": 1, "a": {"é": 2, "z": 3}}, Any),
    "tuple": ((1, "a"), tuple[int, str]),
    "dataclass": (ORDER, Order),
    "nested structs": ({"b": [Row(1)], "a": []}, dict[str, list[Row]]),
    "fields of any type": (Box([{1}, bytearray(b"a"), UUID(int=1), Decimal("1.10"), {Size.LARGE: 1}]), Any),
    "model": (Bill(total=Decimal("1.10"), id=UUID(int=1)), Bill),
    "other keys and NaN": ({2: math.nan, (1, "a"): None}, Any),
}
