"""Conflict-free replicated data types (CRDTs) without a node: documents, their values, changes and snapshots.

Start with ``Document``. Copies of a document that have applied the same changes are equal, in whatever order the
changes arrived. Everything is in memory, and nothing uses the network.
"""

import logging
import threading
from importlib import import_module

from gossamer.shadowing import require_ours

require_ours("crdt")

from crdt.core.name_table import NameTable  # noqa: E402

import_module("crdt.tables.host").provide(logging.getLogger("gossamer").warning, threading.RLock)

_NAMES = {
    "crdt": " ".join(import_module("crdt").__all__),
    "crdt.core.causal": "Op Store",
    "crdt.engine.change": "Item",
    "crdt.engine.writer": "Transaction",
    "crdt.types.handle": "Handle",
}
_TABLE = NameTable(globals(), _NAMES)
__all__ = sorted(_TABLE.homes)
__getattr__ = _TABLE.load
__dir__ = _TABLE.all_names
