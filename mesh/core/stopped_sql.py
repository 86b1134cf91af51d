"""Runs SQL on the space of a stopped node, without a node or an event loop. All functions block."""

import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from gossamer.crdt import Document, InvalidValue
from gossamer.crdt.mirror.index import Index
from gossamer.crdt.mirror.mirror import Mirror
from gossamer.crdt.mirror.mirror_database import Failure, Snapshot
from gossamer.crdt.mirror.sql_results import SqlResult
from gossamer.crdt.mirror.sql_tables import TableModel
from gossamer.crdt.mirror.statement import Checked, check
from gossamer.crdt.mirror.statement_run import Result, SqlTable, run, snapshot_of
from gossamer.crdt.tables.api.rows import Rows
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.stopped_node import StoredSpace
from gossamer.mesh.state.disk.index_files import IndexFiles
from gossamer.mesh.state.disk.temporary_space import CHECK_NS_MIN, TemporarySpace
from gossamer.mesh.state.replica.statements import fields_of
from gossamer.mesh.state.replica.table_models import stored_models, with_declared
from gossamer.transport.base import SECOND, StorageFault

CACHE_BYTES = 16 << 20  # guess; for the temporary mirror
TIMEOUT_S = StateConfig().sql_timeout_s
CHECK_EVERY_S = CHECK_NS_MIN / SECOND  # for the limits of a statement


def read_models(directory: Path, stored: StoredSpace) -> dict[str, TableModel]:
    """Return the model that the node was last given for each table of the space."""
    return with_declared(stored.document, stored_models(IndexFiles(directory, stored.stream)))


def run_statement(doc: Document, statement: str, models: Mapping[str, TableModel]) -> SqlResult:
    """Run a statement without parameters. Raises ``InvalidValue`` and ``StorageFault``."""
    checked = check(statement, 0, fields_of(models))
    indexes = [Rows(doc, key, models[key].model, models[key].index).index() for key in checked.tables]
    with ExitStack() as cleanup:
        try:
            if indexes:
                _use_temporary_file(indexes[0].mirror, cleanup)
            snapshot, views, unfit = snapshot_of(doc, indexes, models, checked.fields_read, {})
        except (Failure, OSError) as failed:
            remedy = "check the free space for temporary files (TMPDIR)"
            raise StorageFault(f"cannot copy the tables for SQL ({failed}); {remedy}") from None
        cleanup.callback(snapshot.connection.close)
        columns, rows = _run(snapshot, views, checked)
        return SqlResult(columns, rows, unfit, checked.fields_read)


def _use_temporary_file(mirror: Mirror[Index], cleanup: ExitStack) -> None:
    """Opening the node's own mirror would change its files."""

    def fail(failure: Exception) -> None:
        raise failure

    scratch = cleanup.enter_context(TemporaryDirectory(prefix="gossamer-"))
    files = IndexFiles(Path(scratch), "")
    cleanup.callback(mirror.close)
    mirror.move_to(files.connect(CACHE_BYTES), files.connect_again, fail)


def _run(snapshot: Snapshot, views: Mapping[str, SqlTable], checked: Checked) -> Result:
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
