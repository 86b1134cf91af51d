"""Runs SQL on the space of a stopped node, without a node or an event loop. All functions block."""

from __future__ import annotations

import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from gossamer.crdt import Document, InvalidValue
from gossamer.crdt.tables.cells import Cell
from gossamer.crdt.tables.index import Index
from gossamer.crdt.tables.mirror_database import Connection, Failure, Snapshot
from gossamer.crdt.tables.rows import Rows
from gossamer.crdt.tables.sql_results import SqlResult
from gossamer.crdt.tables.sql_tables import TableModel
from gossamer.crdt.tables.statement import Checked, Fields, check, run, view
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.stopped_node import StoredSpace
from gossamer.mesh.state.disk.index_files import IndexFiles
from gossamer.mesh.state.disk.temporary_space import CHECK_NS_MIN, TemporarySpace
from gossamer.mesh.state.replica.statements import fields_of
from gossamer.mesh.state.replica.table_models import stored_models
from gossamer.transport.base import SECOND, StorageFault

CACHE_BYTES = 16 << 20  # guess; for the temporary mirror
TIMEOUT_S = StateConfig().sql_timeout_s
CHECK_EVERY_S = CHECK_NS_MIN / SECOND  # for the limits of a statement


def read_models(directory: Path, stored: StoredSpace) -> dict[str, TableModel]:
    """Return the model that the node was last given for each table of the space."""
    return stored_models(IndexFiles(directory, stored.stream))


def run_statement(doc: Document, statement: str, models: Mapping[str, TableModel]) -> SqlResult:
    """Run a statement without parameters. Raises ``InvalidValue`` and ``StorageFault``."""
    fields = fields_of(models)
    checked = check(statement, 0, fields)
    indexes = [Rows(doc, key, models[key].model, models[key].index).index() for key in checked.tables]
    with ExitStack() as cleanup:
        try:
            snapshot, views = _snapshot(doc, indexes, fields, cleanup)
        except (Failure, OSError) as failed:
            remedy = "check the free space for temporary files (TMPDIR)"
            raise StorageFault(f"cannot copy the tables for SQL ({failed}); {remedy}") from None
        cleanup.callback(snapshot.connection.close)
        columns, rows = _run(snapshot, views, checked)
        return SqlResult(columns, rows, {index.key: index.count_invalid(doc) for index in indexes}, checked.fields_read)


def _snapshot(
    doc: Document, indexes: list[Index], fields: Fields, cleanup: ExitStack
) -> tuple[Snapshot, dict[str, str]]:
    """Copy the tables to a temporary mirror, since opening that of the node would change its files."""
    if not indexes:
        return Snapshot(Connection(), None), {}
    scratch = cleanup.enter_context(TemporaryDirectory(prefix="gossamer-"))
    files = IndexFiles(Path(scratch), "")
    mirror = indexes[0].mirror
    cleanup.callback(mirror.close)
    mirror.move_to(files.connect(CACHE_BYTES), files.connect_again, lambda failure: None)
    views = {}
    for index in indexes:
        index.require_all_columns()
        views[index.key] = view(index.key, fields[index.key], index.complete(doc).select_all())
    return mirror.snapshot(doc), views


def _run(snapshot: Snapshot, views: dict[str, str], checked: Checked) -> tuple[tuple[str, ...], list[tuple[Cell, ...]]]:
    """Run the statement on a thread, since SQLite would swallow a Ctrl-C in its callback."""
    deadline = time.monotonic() + TIMEOUT_S
    is_ended = False
    with ThreadPoolExecutor(1) as thread:
        temporary = thread.submit(TemporarySpace, time.monotonic_ns()).result()  # it watches the thread that creates it
        try:
            running = thread.submit(run, snapshot, views, checked, (), lambda: is_ended)
            while wait([running], CHECK_EVERY_S).not_done:
                if temporary.is_running_out(time.monotonic_ns()):
                    raise temporary.error()
                if time.monotonic() >= deadline:
                    raise InvalidValue(
                        f"the statement was interrupted after {TIMEOUT_S:g} s: "
                        "join an id with a number as `_id = CAST(number AS TEXT)`, if the ids have no leading zeros, "
                        "or start the node with a higher `sql_timeout_s`"
                    )
        finally:
            is_ended = True  # for a statement that has not begun, on which SQLite's call has no effect
            snapshot.connection.interrupt()
    return running.result()
