"""``gossamer routes``: lists the broker routes of all members, and dismisses stopped ones."""

from pathlib import Path

import click

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.cli.input.options import client_of, command, node_options
from gossamer.mesh.cli.output.printer import Output, complain


@command()
@click.option("--dismiss", metavar="ROUTE", default=None, help="Forget this stopped route. A part of its name will do.")
@node_options
def routes(dismiss: str | None, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """List the routes of all bridges, also failed ones.

    A route is running, blocked or stopped. A blocked one continues by itself. One that has failed, or whose node has
    crashed, is listed as stopped until it runs again or is dismissed. Its figures are up to 10 s old.

    Each JSON object has the keys route, node, state, problem, remedy, failed_ms, lag and counts.
    """
    out = Output(json=as_json)
    with client_of(data, mesh) as client:
        if dismiss is not None:
            name = client.ask("route-dismiss", route=dismiss)
            out.value({"dismissed": name}, f"dismissed: {escape(name)}")
            return
        rows = client.ask("routes")
    cells = [{**row["counts"], **row} for row in rows]
    out.table(cells, ("route", "state", "node", "lag", "delivered", "rejected", "lost"), full=rows)
    for row in rows:
        if row["problem"] and not as_json:
            complain(f"{row['route']}: {row['problem']}", row["remedy"])
