"""``gossamer bench``: the measurements as a command."""

from __future__ import annotations

import click

from gossamer.bench.__main__ import BENCHES, run
from gossamer.mesh.cli.input.group import Command
from gossamer.mesh.control.errors import Misused
from gossamer.transport.system.processes import HAS_UNIX_SIGNALS


@click.command("bench", cls=Command)
@click.argument("names", nargs=-1, metavar="[NAME]...")
@click.option("--json", "as_json", is_flag=True, help="Print each figure as JSON, one per line.")
@click.option("--large", is_flag=True, help="Let `tables` measure a million records, beside Loro and SQLite.")
def command(names: tuple[str, ...], as_json: bool, large: bool) -> int:
    """Measure this machine: each figure beside its reference, as a ratio, in one run. NAME chooses some of them.

    References that are not installed are named, with how to install them. Exit 1 if one of them failed.
    """
    if unknown := [name for name in names if name not in BENCHES]:
        raise click.UsageError(f"unknown benchmark {unknown[0]!r}; choose from {', '.join(BENCHES)}")
    if not HAS_UNIX_SIGNALS:
        raise Misused("`gossamer bench` cannot measure processes on Windows", "run it on Linux, or in WSL")
    return run(names or tuple(BENCHES), as_json=as_json, is_large=large)


def _list_benches() -> str:
    width = max(map(len, BENCHES))
    return "\b\n" + "\n".join(f"{name:<{width}}  {what}" for name, what in BENCHES.items())


command.epilog = _list_benches()
