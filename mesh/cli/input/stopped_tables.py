"""Reads the tables of a stopped node in the command's own process, and gives the answers of a running node."""

from collections.abc import Callable, Collection, Iterator, Mapping
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec

from gossamer.crdt import Document, InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.export.capture import estimate_entries
from gossamer.crdt.mirror.sql_tables import TableModel, stored_tables
from gossamer.crdt.table_files.items import exported_records, whole_records
from gossamer.crdt.tables.flat import plain_records
from gossamer.crdt.tables.item_marks import watch_defaults
from gossamer.crdt.tables.outlined_model import OutlinedModel, outlined_model
from gossamer.crdt.tables.reading import ABSENT, ids_in
from gossamer.crdt.tables.shape import ItemDefault
from gossamer.crdt.tables.unfit import COMMAND_REMEDY, with_remedy
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.control.requests.table_file_requests import (
    BATCH_RECORDS_MAX,
    TABLES_SHOWN,
    declared_columns,
    require_table,
)
from gossamer.mesh.control.sql_answer import SqlAnswer
from gossamer.mesh.core.stopped_node import StoredSpace
from gossamer.mesh.core.stopped_sql import read_models, run_statement


def export_items(
    doc: Document, space: str, table: str, *, list_fields: bool, item_defaults: Collection[ItemDefault]
) -> Iterator[Any]:
    """Yield the items of the request ``ExportTable``. Raises ``NotSo``."""
    require_table(doc, space, table)
    watch_defaults(doc, table, item_defaults)
    fields: set[str] = set()
    if list_fields:
        for batch in _batches(doc, table, whole_records):
            fields.update(*[plain for _, plain in batch if type(plain) is dict])
        fields = fields or {*declared_columns(doc, table)}
    yield {"ids": estimate_entries(doc, table), "fields": sorted(fields)}
    for batch in _batches(doc, table, exported_records if list_fields else plain_records):
        yield [*map(msgspec.msgpack.encode, batch)]


def _batches(
    doc: Document, table: str, read: Callable[[Document, str, list[str]], list[Value]]
) -> Iterator[list[tuple[str, Value]]]:
    walk = ids_in(doc, table)
    while ids := [*islice(walk, BATCH_RECORDS_MAX)]:
        pairs = zip(ids, read(doc, table, ids), strict=True)
        yield [(id, plain) for id, plain in pairs if plain is not ABSENT]


def answer_sql(
    directory: Path, stored: StoredSpace, statement: str, outlines: Mapping[str, bytes], *, is_strict: bool
) -> SqlAnswer:
    """Run a statement. ``outlines`` replace the models that the node has stored. Raises ``InvalidValue``."""
    doc = stored.document
    models = read_models(directory, stored)
    for key, outline in outlines.items():
        models[key] = TableModel(outlined_model(outline), is_strict=key not in models or models[key].is_strict)
    if not is_strict:
        models = {key: given._replace(is_strict=False) for key, given in models.items()}
    try:
        result = run_statement(doc, statement, models)
    except InvalidValue as failure:
        wrong = with_remedy(failure, COMMAND_REMEDY)
        options = [f"--model {key}=MODULE:CLASS" for key in stored_tables(doc) if key not in models]
        if not options:
            raise wrong from None
        remedy = f"for the tables whose model this node lacks, give {' '.join(options[:TABLES_SHOWN])}"
        raise ControlError(str(wrong), remedy) from None
    answer = SqlAnswer(list(result.columns), result.rows)
    for key, count in result.unfit.items():
        if count:
            answer.unfit[key] = count
        model = models[key].model
        if isinstance(model, OutlinedModel) and not model.outline.is_complete:
            answer.unchecked.append(key)
    return answer
