"""Conflict-free replicated data types (CRDTs) without a node: documents, their values, changes and snapshots.

Start with ``Document``. Copies of a document that have applied the same changes are equal, in whatever order the
changes arrived. Everything is in memory, and nothing uses the network.
"""

from gossamer.shadowing import require_ours

require_ours("crdt")

from crdt import *
from crdt.core.causal import Op, Store
from crdt.engine.change import Item
from crdt.engine.transaction import Transaction
from crdt.types.handle import Handle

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
    "Handle",
    "HistoryCut",
    "InvalidBytes",
    "InvalidValue",
    "Item",
    "List",
    "LogClosed",
    "Map",
    "Multi",
    "ObjectRemoved",
    "Objects",
    "Op",
    "Register",
    "Restored",
    "Set",
    "Store",
    "StrictFlag",
    "StrictSet",
    "Table",
    "Text",
    "Transaction",
    "TransactionOpen",
    "TypeClash",
    "UnknownOperation",
    "Value",
    "VectorClock",
    "fold",
]
