"""The ``gossamer`` command and its list of subcommands."""

from __future__ import annotations

import os

import click

from mesh.cli.commands import exports, messages, nodes, state
from mesh.cli.commands.admin import admin, invite, revoke
from mesh.cli.input.group import Group, Lazy
from mesh.cli.input.options import ANY_MEMBER, SELECT_NODE, join_options
from mesh.cli.output.printer import Output
from mesh.extensions.agents.cli import commands as agents
from mesh.extensions.archive.cli.history import history
from mesh.extensions.audit.cli.commands import audit
from mesh.extensions.backup.cli import commands as backups
from mesh.extensions.blobs.cli import commands as blobs
from mesh.extensions.consensus.cli.kv import kv
from mesh.extensions.consensus.cli.locks import leader, lock
from mesh.extensions.consensus.cli.use import consensus
from mesh.extensions.consensus.cli.voters import voters
from mesh.extensions.observe.cli.traces import trace
from mesh.extensions.tasks.cli import commands as tasks
from mesh.extensions.tasks.cli import schedules as overviews


def _prepare() -> None:
    if any(map(os.environ.get, ("GOSSAMER_CONFIG", "GOSSAMER_MESH", "GOSSAMER_NAME"))):
        from mesh.cli.config.selection import select_node

        click.get_current_context().meta[SELECT_NODE] = select_node


gossamer = Group(
    callback=_prepare,
    name="gossamer",
    help="A peer-to-peer mesh with shared state: no server, no broker, no daemon.",
    epilog="VALUE is JSON; anything else is text. Exit codes: 0 success, 1 failure, 2 wrong usage, 3 no running node.",
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
    no_args_is_help=True,
    lazy={
        "demo": Lazy("mesh.extensions.demo.command", "demo", "Three real nodes here: cut, healed, killed, recovered."),
        "web": Lazy("mesh.extensions.observe.cli.web", "web", "Serve a live page of the mesh, beside a running node."),
        "top": Lazy("mesh.extensions.observe.cli.top", "top", "Show nodes, agents and tasks, live."),
        "bench": Lazy("gossamer.bench.cli", "command", "Measure this machine: each figure beside its reference."),
        "gateway": Lazy(
            "mesh.extensions.gateway.cli.commands", "gateway", "Offer all agents to A2A and MCP clients, beside a running node."
        ),
        "bridge": Lazy("mesh.extensions.brokers.cli.commands", "bridge", "Forward messages between a broker and the mesh."),
        "mcp": Lazy("mesh.extensions.gateway.cli.commands", "mcp", "Offer all agents as tools to an editor or assistant."),
        "grant": Lazy("mesh.cli.commands.grants", "grant", "Give, list and withdraw rights beyond a role."),
        "namespace": Lazy("mesh.extensions.namespaces.cli.commands", "namespace", "Make namespaces private, and list them."),
        "sim": Lazy("sim.tools.cli", "group", "Run the same nodes in a simulated world that obeys a seed."),
    },
    sections={
        "Start here": ("demo", "up", "run", "members", "status", "web", "doctor", "leave"),
        "Agents and tasks": ("agents", "call", "task", "schedules", "top", "history", "trace", "pool"),
        "Shared state and files": (
            "get", "put", "incr", "decr", "add", "remove", "edit", "delete", "watch", "dump", "digest", "drop-space",
            "export", "import", "blob",
        ),
        "Messages": ("send", "request", "publish", "subscribe", "tap", "pending-letters", "dead-letters"),
        "Locks and consensus": ("voters", "consensus", "lock", "locks", "leader", "kv"),
        "Other systems": ("mcp", "gateway", "bridge", "routes"),
        "Access": ("secret", "admin", "invite", "revoke", "grant", "namespace", "audit"),
        "Maintenance": ("backup", "restore", "drain", "retire", "id"),
        "Tools": ("sim", "bench", "completion"),
    },
)  # fmt: skip


def _print_version(ctx: click.Context, _: click.Parameter, wanted: bool) -> None:
    if wanted and not ctx.resilient_parsing:
        from mesh.base.version import own_version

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


for _module in (nodes, state, exports, backups, messages, agents, overviews):
    for _each in vars(_module).values():
        if isinstance(_each, click.Command):
            gossamer.add_command(_each)
gossamer.add_command(tasks.task)  # groups: their commands are below them
gossamer.add_command(blobs.blob)
for _each in (audit, history, trace, voters, consensus, lock, leader, kv, admin, invite, revoke):
    gossamer.add_command(_each)
for _name in ANY_MEMBER & gossamer.commands.keys():
    _each = gossamer.commands[_name]
    for _leaf in _each.commands.values() if isinstance(_each, click.Group) else (_each,):
        _leaf.params += join_options()


@gossamer.command()
@click.argument("shell", type=click.Choice(("bash", "zsh", "fish")))
def completion(shell: str) -> None:
    """Complete in your shell: eval "$(gossamer completion bash)"."""
    from click.shell_completion import get_completion_class

    made = get_completion_class(shell)
    if made is None:
        raise click.UsageError(f"click knows no completion for {shell}")
    click.echo(made(gossamer, {}, "gossamer", "_GOSSAMER_COMPLETE").source())
