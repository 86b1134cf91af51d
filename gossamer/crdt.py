"""Conflict-free replicated data types (CRDTs) without a node: documents, their values, changes and snapshots.

Start with ``Document``. Copies of a document that have applied the same changes are equal, in whatever order the
changes arrived. Everything is in memory, and nothing uses the network.
"""

from gossamer.name_table import NameTable
from gossamer.shadowing import require_ours

require_ours("crdt")

_NAMES = {
    "crdt": (
        "CHANGE_BYTES_MAX DEPTH_MAX KEY_BYTES_MAX VALUE_BYTES_MAX ActorReused BoundExceeded Bounded "
        "CausalBufferFull Change ChangeTooLarge Conflict Counter CrdtError Cursor Document Event Flag HistoryCut "
        "InvalidBytes InvalidValue List LogClosed Map Multi ObjectRemoved Objects Register Restored Set "
        "StrictFlag StrictSet Table Text TransactionOpen TypeClash UnknownOperation Value VectorClock fold"
    ),
    "crdt.core.causal": "Op Store",
    "crdt.engine.change": "Item",
    "crdt.engine.transaction": "Transaction",
    "crdt.types.handle": "Handle",
}
_TABLE = NameTable(globals(), _NAMES)
__all__ = sorted(_TABLE.homes)
__getattr__ = _TABLE.load
__dir__ = _TABLE.all_names
