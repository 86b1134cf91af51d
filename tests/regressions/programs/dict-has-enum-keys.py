"""A record has a dict whose keys are members of an ordinary enum with `auto()`. Keys of `int`, `IntEnum` and `StrEnum`
work.

Right: the record is stored, and comes back equal.
"""

import sys
from dataclasses import dataclass
from enum import Enum, auto

from gossamer import InvalidValue, Node


class Plan(Enum):
    FREE = auto()
    PRO = auto()


@dataclass
class Limits:
    requests: dict[Plan, int]


record = Limits({Plan.FREE: 10, Plan.PRO: 1000})
with Node(discovery=False) as node:
    table = node.table("limits", Limits)
    try:
        table["api"] = record
    except InvalidValue as error:
        sys.exit(f"a dict with enum keys was refused: {error}")
    if table["api"] != record:
        sys.exit(f"it came back as {table['api']}")
