"""Runs a short statement in the thread of its caller, who has the record classes. Functions raise ``NotCurrent``."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.mirror.lookup import Lookup
from gossamer.crdt.mirror.mirror_database import Connection
from gossamer.crdt.mirror.sql_results import shaped_rows
from gossamer.crdt.mirror.sql_tables import TableModel
from gossamer.crdt.mirror.statement import Checked
from gossamer.crdt.mirror.statement_run import SqlTable, run_short, sql_table
from gossamer.crdt.tables.audit import Audit
from gossamer.crdt.tables.cells import Cell
from gossamer.crdt.tables.described_model import described
from gossamer.crdt.tables.model import Model
from gossamer.crdt.tables.searches import NotCurrent, Request, run_steps
from gossamer.crdt.tables.table_reader import NOTHING_WRITTEN, TableReader, Written


def table_of(
    key: str,
    model: Model,
    is_strict: bool,
    fields: Sequence[str],
    lookup: Lookup,
    answer: Callable[[Request], Any],
    audit: Audit,
    written: Written = NOTHING_WRITTEN,
) -> SqlTable:
    """Return a table for a statement that reads ``fields``. Raises ``InvalidValue`` if one is unfit."""
    if not written and described(model).audited.isdisjoint(fields) and not lookup.may_have_unfit(fields):
        return sql_table(key, model, lookup, {})
    overlay = run_steps(TableReader(key, model, is_strict).overlay(audit, fields, written), answer)
    return sql_table(key, model, lookup, overlay)


def run_on_node(
    doc: DocumentWriter, checked: Checked, models: Mapping[str, TableModel], cells: Sequence[Cell], returns: Any
) -> list[Any]:
    tables = {}
    sources = []
    for key, fields in checked.fields_read.items():
        index: Any = doc.stale.indexes.get(key)
        model, _, is_strict = models[key]
        if index is None or not isinstance(model, Model):
            raise NotCurrent
        source = index.current_answers(described(model).outlined)
        lookup = source.call(_lookup)
        tables[key] = table_of(key, model, is_strict, fields, lookup, source.answer, index.audit(model))
        sources.append(source)

    def run(_: Lookup, connection: Connection) -> Any:
        for other in sources[1:]:
            other.call(_lookup)  # under the same lock, so that all tables show one state
        return run_short(connection, tables, checked, cells)

    columns, rows = sources[0].call(run)
    return shaped_rows(columns, rows, returns)


def _lookup(lookup: Lookup, _: Connection) -> Lookup:
    return lookup
