"""The ``gossamer`` command and its list of subcommands."""

import os
from functools import partial
from importlib import import_module

import click

from gossamer.mesh.base.extensions import INSTALLED, load
from gossamer.mesh.base.manifest import CommandEntry
from gossamer.mesh.cli.commands import exports, messages, nodes, state
from gossamer.mesh.cli.commands.admin import admin, invite, revoke
from gossamer.mesh.cli.commands.check import check, compact
from gossamer.mesh.cli.commands.pair import pair
from gossamer.mesh.cli.input.group import Group
from gossamer.mesh.cli.input.options import REACH, SELECT_NODE, add_join_options
from gossamer.mesh.cli.output.printer import Output


def _prepare() -> None:
    if any(map(os.environ.get, ("GOSSAMER_CONFIG", "GOSSAMER_MESH", "GOSSAMER_NAME"))):
        from gossamer.mesh.cli.config.selection import select_node

        click.get_current_context().meta[SELECT_NODE] = select_node


gossamer = Group(
    callback=_prepare,
    name="gossamer",
    help="A peer-to-peer mesh with shared state: no server, no broker, no daemon.",
    epilog="VALUE is JSON; anything else is text. Exit codes: 0 success, 1 failure, 2 wrong usage, 3 no running node.",
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
    no_args_is_help=True,
    sections={
        "Start here": ("up", "pair", "service", "members", "status", "doctor", "leave"),
        "Commands on other machines": (),
        "Agents and tasks": (),
        "Shared state and files": (
            "get", "put", "incr", "decr", "add", "remove", "edit", "delete", "watch", "dump", "digest", "drop-space",
            "export", "import", "table", "sql",
        ),
        "Messages": ("send", "request", "publish", "subscribe", "tap", "pending-letters", "dead-letters"),
        "Locks and consensus": (),
        "Other systems": (),
        "Access": ("secret", "admin", "invite", "revoke", "grant"),
        "Maintenance": ("check", "compact", "retire", "id"),
        "Tools": ("sim", "completion"),
    },
)  # fmt: skip


def _print_version(ctx: click.Context, _: click.Parameter, wanted: bool) -> None:
    if wanted and not ctx.resilient_parsing:
        from gossamer.mesh.base.version import own_version

        Output().value(f"gossamer {own_version()}")
        ctx.exit()


gossamer.params.append(
    click.Option(
        ["-V", "--version"],
        is_flag=True,
        expose_value=False,
        is_eager=True,
        callback=_print_version,
        help="Show the version.",
    )
)


@gossamer.result_callback()
def _result(code: int | None) -> int:
    return code or 0


def _with_reach(command: click.Command) -> click.Command:
    if REACH.get(str(command.name)) == "any member":
        add_join_options(command)
    return command


def _add_core_commands() -> None:
    found = [value for module in (nodes, state, exports, messages) for value in vars(module).values()]
    for command in (*found, admin, invite, revoke, pair, check, compact):
        if isinstance(command, click.Command):
            gossamer.add_command(_with_reach(command))
    summary = "Run this machine's node in the background, also after a reboot."
    gossamer.add_lazy("service", summary, lambda: import_module("gossamer.mesh.cli.commands.service").service)
    summary = "Give, list and withdraw rights beyond a role."
    gossamer.add_lazy("grant", summary, lambda: import_module("gossamer.mesh.cli.commands.grants").grant)
    summary = "Import or export the records of a table, as CSV or JSON."
    gossamer.add_lazy("table", summary, lambda: import_module("gossamer.mesh.cli.commands.tables").table)
    summary = "Run a SELECT over the tables of a space, in the dialect of SQLite."
    gossamer.add_lazy("sql", summary, lambda: import_module("gossamer.mesh.cli.commands.sql").sql)
    summary = "Test nodes and apps in a deterministic simulation with injected faults."
    gossamer.add_lazy("sim", summary, lambda: import_module("gossamer.sim.tools.cli").group)


def _load_command(extension: str, entry: CommandEntry) -> click.Command:
    return _with_reach(load(extension, entry.target))


def _add_extension_commands() -> None:
    for extension, manifest in INSTALLED.items():
        for entry in manifest.commands:
            gossamer.list_in(entry.section, entry.name, entry.before)
            if entry.summary:
                gossamer.add_lazy(entry.name, entry.summary, partial(_load_command, extension, entry))
            else:
                gossamer.add_command(_load_command(extension, entry))


_add_core_commands()
_add_extension_commands()


@gossamer.command()
@click.argument("shell", type=click.Choice(("bash", "zsh", "fish")))
def completion(shell: str) -> None:
    """Set up shell completion: eval "$(gossamer completion bash)"."""
    from click.shell_completion import get_completion_class

    made = get_completion_class(shell)
    if made is None:
        raise click.UsageError(f"shell completion is not available for {shell}")
    click.echo(made(gossamer, {}, "gossamer", "_GOSSAMER_COMPLETE").source())
