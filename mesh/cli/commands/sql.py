"""``gossamer sql``: runs a query. Slow imports are deferred, so that help answers at once."""

from __future__ import annotations

import signal
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from gossamer.mesh.cli.input.options import add_join_options, client_of, command, node_options, space_option
from gossamer.mesh.cli.input.takeovers import across_takeovers
from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.control.errors import NoNode

if TYPE_CHECKING:
    from gossamer.mesh.cli.output.sql_rows import RowPrinter


@command()
@click.argument("statement")
@click.option(
    "--model",
    "models",
    metavar="TABLE=MODULE:CLASS",
    multiple=True,
    help="The class of a table's records, such as sales=app:Sale. Imports that module. May be repeated.",
)
@click.option("--no-strict", is_flag=True, help="Read missing and invalid values as NULL, instead of failing.")
@click.option("--watch", is_flag=True, help="Print the result again whenever it differs, until Ctrl-C.")
@click.option("--csv", "as_csv", is_flag=True, help="Print CSV.")
@space_option
@node_options
@across_takeovers
def sql(
    statement: str,
    models: tuple[str, ...],
    no_strict: bool,
    watch: bool,
    as_csv: bool,
    space: str,
    data: Path | None,
    mesh: str | None,
    as_json: bool,
) -> None:
    """Run a SELECT over the tables of a space, in the dialect of SQLite.

    A table has a column for each field of its model, and the column _id. Without --model, that is the model that the
    node was last given: by its own program, by a client, or by this command. A statement fails if it reads a column
    in which a record has a missing or invalid value, unless the app opens that table with strict=False.

    With --data it also reads the directory of a stopped node, and changes no file there. --watch needs a running node.

    The JSON is an array with an object for each row. With --watch, each result has its own line.

    CSV is as in `gossamer table export`: UTF-8 with a byte-order mark, and with an apostrophe before a text that is
    blank or begins like a formula. NULL is an empty cell, and bytes are Base64.
    """
    from gossamer.mesh.cli.output.sql_rows import RowPrinter
    from gossamer.mesh.control.sql_answer import SqlAnswer

    if as_json and as_csv:
        raise click.UsageError("--json and --csv cannot be combined")
    request = {
        "statement": statement,
        "space": space,
        "tables": [*map(_given_table, models)],
        "is_strict": not no_strict,
    }
    printer = RowPrinter("json" if as_json else "csv" if as_csv else "text")
    warned = set()
    if watch:
        signal.signal(signal.SIGTERM, signal.default_int_handler)  # ends like Ctrl-C: exit 0
    try:
        try:
            connection = client_of(data, mesh)
        except NoNode as absent:
            if watch:
                raise
            _query_stopped(absent, data, mesh, request, printer)
            return
        with connection as client:
            answer = SqlAnswer(seen=["", ""] if watch else None)  # an empty one begins a live query
            while watch or answer.seen is None:
                for item in client.stream("sql", **request, seen=answer.seen):
                    answer.take(item)
                printer.print(answer.columns, answer.rows)
                for cause, text in answer.warnings():
                    if cause not in warned:
                        warned.add(cause)
                        complain(text)
    except KeyboardInterrupt:
        if not watch:
            raise


def _query_stopped(
    absent: NoNode, data: Path | None, mesh: str | None, request: dict[str, Any], printer: RowPrinter
) -> None:
    from gossamer.mesh.cli.input.stopped_space import directory_instead, stopped_space
    from gossamer.mesh.cli.input.stopped_tables import answer_sql

    directory = directory_instead(absent, data, mesh)
    outlines = {table["key"]: table["outline"] for table in request["tables"]}
    with stopped_space(directory, request["space"], in_use=absent, may_be_empty=True) as stored:
        answer = answer_sql(directory, stored, request["statement"], outlines, is_strict=request["is_strict"])
        printer.print(answer.columns, answer.rows)
        for _, text in answer.warnings():
            complain(text)


def _given_table(option: str) -> dict[str, Any]:
    """Load the model that one --model names."""
    from gossamer.crdt.tables.model import model_of
    from gossamer.crdt.tables.outline import outline_of
    from gossamer.mesh.cli.input.models import load_model

    key, _, target = option.partition("=")
    if not key or not target:
        raise click.BadParameter("name the table and its class, such as sales=app:Sale", param_hint="--model")
    return {"key": key, "outline": outline_of(model_of(load_model(target))).encode()}


add_join_options(sql)
