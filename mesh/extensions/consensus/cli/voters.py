"""``gossamer voters``: bootstraps and changes the group that decides about locks, leaders and linearizable keys."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from gossamer.mesh.cli.commands.dangers import ask_dangerous, dry_run_option, yes_option
from gossamer.mesh.cli.input.group import Command
from gossamer.mesh.cli.input.options import client_of, node_options
from gossamer.mesh.cli.output.printer import Output

ANSWER_S = 10.0  # beyond the node's own limit, so that its error comes first

voters = click.Group("voters", help="Bootstrap and change the Raft group, which locks, leaders and kv need.")
voters.command_class = Command


def _change[F: Callable[..., Any]](function: F) -> click.Command:
    timeout: Callable[[F], F] = click.option(
        "--timeout", type=click.FloatRange(0.001, 86_400), default=30.0, show_default=True, help="In seconds."
    )
    return voters.command()(timeout(dry_run_option(node_options(function))))


def _ask(what: str, data: Path | None, mesh: str | None, as_json: bool, **fields: Any) -> None:
    """Send a request, and print the voters as they are afterwards."""
    with client_of(data, mesh, is_any=what != "recover") as client:
        if what == "list":
            rows = client.ask("voters.list", wait=ANSWER_S)
        else:
            rows = ask_dangerous(client, f"voters.{what}", wait=fields["timeout"] + ANSWER_S, **fields)
    shown = [{**row, "id": row["id"][:8]} for row in rows]
    problem = ("problem",) if any(row["problem"] for row in rows) else ()
    Output(json=as_json).table(shown, ("name", "id", "role", "term", "lag", *problem), full=rows)


@_change
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@click.option("--force", is_flag=True, help="Start over without the old keys, if all voters are permanently lost.")
def found(names: tuple[str, ...], **options: Any) -> None:
    """Bootstrap the Raft group with these running members, once per mesh.

    Three voters tolerate one failure, and five tolerate two. Each needs a data directory.
    """
    _ask("found", names=[*names], **options)


@voters.command("list")
@node_options
def list_voters(**options: Any) -> None:
    """List the voters, with their roles, terms and lag. This needs no majority.

    Each JSON object has the keys name, id, leader, role, term, lag and problem.
    """
    _ask("list", **options)


@_change
@click.argument("name")
def add(**options: Any) -> None:
    """Make the member NAME a voter, once it has copied the log."""
    _ask("add", **options)


@_change
@click.argument("name")
def remove(**options: Any) -> None:
    """Remove the voter NAME. It stays a member of the mesh."""
    _ask("remove", **options)


@_change
@click.argument("old")
@click.argument("new")
def replace(**options: Any) -> None:
    """Replace the voter OLD by the member NEW.

    Give one name twice for a voter that has lost its data.
    """
    _ask("replace", **options)


@_change
@click.argument("group")
def choose(**options: Any) -> None:
    """Keep GROUP, if several were bootstrapped separately. The keys and locks of the others are discarded.

    GROUP is an id that `gossamer doctor` shows, or the name of one of its voters.
    """
    _ask("choose", **options)


@_change
@click.option("--force", is_flag=True, help="Recover even if a majority responds, when it includes restored voters.")
@yes_option
def recover(**options: Any) -> None:
    """Continue after a majority of the voters is lost for good.

    Writes that only the lost voters had are lost. Make sure that these voters are stopped, and stay so.
    """
    _ask("recover", **options)
