"""Warnings, ``--dry-run`` and ``--yes`` for commands that can lose data. They print the losses before they act.

Only commands with a ``--yes`` option prompt. A terminal does not prove that a person is there: scripts have one too.
"""

import sys
from collections.abc import Sequence
from typing import Any

import click

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.cli.output.printer import Output, complain
from gossamer.mesh.control.errors import Refused


def _remember(ctx: click.Context, option: click.Parameter, value: bool) -> None:
    ctx.meta[f"gossamer.{option.name}"] = value


dry_run_option = click.option(
    "--dry-run", is_flag=True, expose_value=False, callback=_remember, help="Only print what would be lost."
)
yes_option = click.option("--yes", is_flag=True, expose_value=False, callback=_remember, help="Skip the confirmation.")


def is_dry_run() -> bool:
    """Whether ``--dry-run`` was given. The command must have ``dry_run_option``."""
    return bool(click.get_current_context().meta["gossamer.dry_run"])


def announce(losses: Sequence[str], risk: str = "this can lose data") -> None:
    """Print ``losses``. Exit after a dry run, or if the user does not confirm."""
    ctx = click.get_current_context()
    if is_dry_run():
        text = "\n".join(map(escape, losses)) or "no data loss was found"
        Output(json=ctx.params["as_json"]).value({"losses": [*losses]}, text)
        ctx.exit(0)
    for loss in losses:
        complain(f"warning: {loss}")
    if not ctx.meta.get("gossamer.yes", True):
        if not sys.stdin.isatty():
            raise click.UsageError(f"{risk}: confirm it with --yes")
        click.confirm("Continue?", abort=True, err=True)


def ask_dangerous(client: Any, do: str, /, *, wait: float = 30.0, **fields: Any) -> Any:
    """Announce the losses of a ``DangerousRequest``, and then send it."""
    try:
        losses = client.ask("preview", request={"do": do, **fields})
    except Refused:
        if is_dry_run():
            raise
        losses = []  # the request reports its own error
    announce(losses)
    return client.ask(do, wait=wait, **fields)
