"""Conflict-free replicated data types: a document of typed objects, its changes and its snapshots.

This package depends on neither the transport nor the node. It does no I/O, except that tables log warnings and can keep
an index in an SQLite file. ``core.causal`` is the kernel of all types, and ``types.flag`` has the steps to add a new
one. Programs import from ``gossamer.crdt``.
"""

from importlib import import_module

import crdt.compat  # noqa: F401

# The names, by their module. Type checkers read ``__init__.pyi``, which ``python -m tests.stubs`` generates.
_NAMES = {
    "crdt.core.clock": "VectorClock",
    "crdt.core.errors": (
        "ActorReused BoundExceeded CausalBufferFull ChangeTooLarge CrdtError HistoryCut InvalidBytes InvalidValue "
        "LogClosed ObjectRemoved TransactionOpen TypeClash UnknownOperation"
    ),
    "crdt.core.value": "DEPTH_MAX KEY_BYTES_MAX VALUE_BYTES_MAX Value",
    "crdt.document": "Document",
    "crdt.engine.change": "CHANGE_BYTES_MAX Change",
    "crdt.engine.events": "Conflict Event fold",
    "crdt.export.restore": "Restored",
    "crdt.tables.change": "FieldChange RecordChange",
    "crdt.tables.query": "Range",
    "crdt.tables.table": "Table",
    "crdt.types.add_wins_set": "Set",
    "crdt.types.bounded": "Bounded",
    "crdt.types.counter": "Counter",
    "crdt.types.cursor": "Cursor",
    "crdt.types.flag": "Flag StrictFlag",
    "crdt.types.list": "List",
    "crdt.types.objects": "Map Objects",
    "crdt.types.register": "Multi Register",
    "crdt.types.remove_wins_set": "StrictSet",
    "crdt.types.text": "Text",
}
_HOMES = {name: module for module, names in _NAMES.items() for name in names.split()}
__all__ = sorted(_HOMES)


def __getattr__(name: str) -> object:
    """Import a name at its first use. Every command imports ``core.root_errors``, but few need a document."""
    if name not in _HOMES:
        raise AttributeError(f"module 'crdt' has no attribute {name!r}")
    return globals().setdefault(name, getattr(import_module(_HOMES[name]), name))


def __dir__() -> list[str]:
    return sorted({*globals(), *_HOMES})
