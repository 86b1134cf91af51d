"""The public names of ``crdt``."""

from crdt.core.clock import VectorClock
from crdt.core.errors import (
    ActorReused,
    BoundExceeded,
    CausalBufferFull,
    ChangeTooLarge,
    CrdtError,
    HistoryCut,
    InvalidBytes,
    InvalidValue,
    LogClosed,
    ObjectRemoved,
    TransactionOpen,
    TypeClash,
    UnknownOperation,
)
from crdt.core.value import DEPTH_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX, Value
from crdt.document import Document
from crdt.engine.change import CHANGE_BYTES_MAX, Change
from crdt.engine.events import Conflict, Event, fold
from crdt.export.restore import Restored
from crdt.tables.table import Table
from crdt.types.add_wins_set import Set
from crdt.types.bounded import Bounded
from crdt.types.counter import Counter
from crdt.types.cursor import Cursor
from crdt.types.flag import Flag, StrictFlag
from crdt.types.list import List
from crdt.types.objects import Map, Objects
from crdt.types.register import Multi, Register
from crdt.types.remove_wins_set import StrictSet
from crdt.types.text import Text

__all__ = [
    "CHANGE_BYTES_MAX",
    "DEPTH_MAX",
    "KEY_BYTES_MAX",
    "VALUE_BYTES_MAX",
    "ActorReused",
    "BoundExceeded",
    "Bounded",
    "CausalBufferFull",
    "Change",
    "ChangeTooLarge",
    "Conflict",
    "Counter",
    "CrdtError",
    "Cursor",
    "Document",
    "Event",
    "Flag",
    "HistoryCut",
    "InvalidBytes",
    "InvalidValue",
    "List",
    "LogClosed",
    "Map",
    "Multi",
    "ObjectRemoved",
    "Objects",
    "Register",
    "Restored",
    "Set",
    "StrictFlag",
    "StrictSet",
    "Table",
    "Text",
    "TransactionOpen",
    "TypeClash",
    "UnknownOperation",
    "Value",
    "VectorClock",
    "fold",
]
