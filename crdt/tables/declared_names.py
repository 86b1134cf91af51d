"""Tells which tables SQL has declared (``crdt.declared``), without loading SQLite.

Their statements are in the table ``CATALOG``, in one record for each. ``DROP TABLE`` leaves a tombstone there, so the
name stays reserved: the rows that other replicas have added meanwhile are never taken for records of a class.
"""

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.marks import RECORDS, TABLE_MARKS
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.types.register import RegisterStore

OWN_PREFIX = "gossamer:"  # of the names that a program cannot declare
CATALOG = OWN_PREFIX + "schema"

_CATALOG_MARKS = TABLE_MARKS + CATALOG


def has_declarations(doc: DocumentWriter) -> bool:
    """Whether SQL has ever declared a table in ``doc``."""
    return _CATALOG_MARKS in doc._root.children


def was_declared(doc: DocumentWriter, key: str) -> bool:
    """Whether SQL has declared the table ``key``, which may have been dropped since."""
    return has_declarations(doc) and doc.find((_CATALOG_MARKS, RECORDS, key), RegisterStore) is not None


def has_generations(doc: DocumentWriter, key: str) -> bool:
    """Whether the records of ``key`` merge as ``declared_merges`` says."""
    return key == CATALOG or was_declared(doc, key)


def refuse_declared(doc: DocumentWriter, key: str) -> None:
    """Raise ``InvalidValue`` if only SQL may write ``key``. Any other write would bypass the table's constraints."""
    if key == CATALOG or was_declared(doc, key):
        raise InvalidValue(
            f"the table {key!r:.80} was declared with CREATE TABLE, so only SQL can write it: "
            "use `gossamer.dbapi.connect`, or give a table with a class another name"
        )
