"""Options that several commands share."""

import math
import os
from collections.abc import Callable
from functools import partial, wraps
from pathlib import Path
from typing import Any, cast

import click

from gossamer.mesh.base.extensions import MANIFESTS
from gossamer.mesh.base.manifest import Reach
from gossamer.mesh.cli.input.group import Command

GRACE_S = 10.0  # as ``NodeConfig.grace_s``, which help must not import
GRACE_VARIABLE = "GOSSAMER_GRACE"
SELECT_NODE = "gossamer.select_node"  # in ``ctx.meta``: what completes --data and --mesh from the configuration

# See ``Reach``. All other commands need the node that the user means.
REACH: dict[str, Reach] = {
    **dict.fromkeys(("members", "get", "dump", "watch", "subscribe", "export", "sql"), "any member"),
    **dict.fromkeys(("put", "incr", "decr", "add", "remove", "edit", "delete", "drop-space", "import"), "any node"),
    **dict.fromkeys(("publish", "request", "table"), "any node"),
    **{entry.name: entry.reach for manifest in MANIFESTS for entry in manifest.commands},
}

command = partial(click.command, cls=Command)


class PathName(click.Path):
    """A path in which ``~`` is expanded. No shell does that in ``--data=~/node``, or in an environment variable."""

    def __init__(self, **named: Any) -> None:
        super().__init__(path_type=Path, **named)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if value == "":  # a variable of the shell that is not set; it would be the current folder
            self.fail("the path is empty", param, ctx)
        return super().convert(os.path.expanduser(value), param, ctx)  # noqa: PTH111 - stays as it is without a home


class Seconds(click.FloatRange):
    """A number of seconds, from ``least`` up to one day."""

    name = "seconds"

    def __init__(self, least: float = 0) -> None:
        super().__init__(min=least, max=86_400)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        seconds = super().convert(value, param, ctx)
        if math.isnan(seconds):
            self.fail(f"{value!r} is not a number", param, ctx)
        return seconds


class ServerOption(click.Option):
    """An option that only has an effect together with one of ``servers``, the options that enable a server."""

    def __init__(self, *positional: Any, servers: tuple[str, ...], **named: Any) -> None:
        super().__init__(*positional, **named)
        self.servers = servers


def _with_configured_node[F: Callable[..., Any]](function: F) -> F:
    @wraps(function)
    def run(*positional: Any, **options: Any) -> Any:
        ctx = click.get_current_context()
        if select := ctx.meta.get(SELECT_NODE):
            options["data"], options["mesh"] = select(ctx, options["data"], options["mesh"])
        return function(*positional, **options)

    return cast("F", run)


def node_options[F: Callable[..., Any]](function: F) -> F:
    """Add the options that select a running node and the output format."""
    function = _with_configured_node(function)
    function = click.option("--json", "as_json", is_flag=True, help="Print JSON.")(function)
    function = click.option("--mesh", default=None, help="Consider only the nodes of this mesh.")(function)
    return click.option(
        "--data",
        type=PathName(),
        metavar="NODE",
        default=None,
        envvar="GOSSAMER_DATA",
        help="Name or data directory of the node, if several run here.",
    )(function)


def invite_option[F: Callable[..., Any]](function: F) -> F:
    return click.option(
        "--invite",
        metavar="TEXT|FILE",
        default=None,
        envvar="GOSSAMER_INVITE",
        help="The line that `gossamer invite` printed, or a file with it.",
    )(function)


def log_format_option[F: Callable[..., Any]](function: F) -> F:
    return click.option(
        "--log-format",
        type=click.Choice(("text", "json"), case_sensitive=False),
        default="text",
        envvar="GOSSAMER_LOG_FORMAT",
        help="json: one object per line, with the field names of the Elastic Common Schema.",
    )(function)


def space_option[F: Callable[..., Any]](function: F) -> F:
    return click.option("--space", default="main", show_default=True, help="Name of the space.")(function)


def write_options[F: Callable[..., Any]](function: F) -> F:
    """Add the options of a write: the node, the space, and the confirmation to wait for."""
    function = click.option(
        "--timeout", type=click.FloatRange(min=0.001, max=86_400), default=10.0, show_default=True,
        help="Seconds to wait for --confirm.",
    )(function)  # fmt: skip
    function = click.option(
        "--disks", type=click.IntRange(min=1, max=1000), default=None, metavar="N",
        help="Wait until N machines have the write on disk. Implies --confirm quorum, unless that names a level.",
    )(function)  # fmt: skip
    function = click.option(
        "--confirm", type=click.Choice(("one", "quorum", "all")), default=None,
        help="Wait until other members also have the write on disk.",
    )(function)  # fmt: skip
    return space_option(node_options(function))


def join_options() -> list[click.Option]:
    """The options with which a command uses a member on another machine. ``client_of`` reads them."""

    def keep(ctx: click.Context, option: click.Parameter, value: Any) -> None:
        ctx.meta[f"gossamer.{option.name}"] = value

    return [
        click.Option(
            ["--join"], metavar="HOST[:PORT]|URL", multiple=True, expose_value=False, callback=keep,
            help="Connect through this member or registry instead of a local node. May be repeated.",
        ),
        click.Option(
            ["--secret-file"], type=PathName(dir_okay=False), envvar="GOSSAMER_SECRET_FILE", expose_value=False,
            callback=keep, help="With --join: the file with the secret of the mesh.",
        ),
        click.Option(
            ["--invite"], metavar="TEXT|FILE", envvar="GOSSAMER_INVITE", expose_value=False, callback=keep,
            help="With --join: the invitation of this client, or a file with it.",
        ),
    ]  # fmt: skip


def add_join_options(command: click.Command) -> None:
    """Give these options to ``command``, or to each command of a group."""
    for leaf in command.commands.values() if isinstance(command, click.Group) else (command,):
        leaf.params += join_options()


def join_arguments() -> list[str]:
    """These options as they were given, without passwords."""
    from gossamer.mesh.base.urls.url import without_passwords

    meta = click.get_current_context().meta
    words = [word for each in meta.get("gossamer.join", ()) for word in ("--join", without_passwords(each, {}))]
    if words and (invite := meta["gossamer.invite"]):
        words += ["--invite", invite if os.path.exists(invite) else "INVITATION"]  # noqa: PTH110 - any length
    return [*words, "--secret-file", str(file)] if words and (file := meta["gossamer.secret_file"]) else words


def client_of(data: Path | None, mesh: str | None, *, is_any: bool = False) -> Any:
    """The connection of the current command: to the member of ``--join``, or to a node on this machine.

    ``is_any``: any member of the mesh will do, as it does for the commands that have such a ``REACH``.
    """
    from gossamer.mesh.cli.output.printer import complain

    ctx = click.get_current_context(silent=True)
    if ctx is not None and ctx.meta.get("gossamer.join"):
        from gossamer.mesh.cli.input.own_client import RemoteControl, new_client

        return RemoteControl(new_client(data, mesh))
    from gossamer.mesh.control.machine.connection import connect

    if ctx is not None and REACH.get(str(ctx.find_root().invoked_subcommand)) in ("any node", "any member"):
        return connect(data, mesh, is_any=True, warn=complain)
    return connect(data, mesh, is_any=is_any)


def complete_key(ctx: click.Context, _: click.Parameter, incomplete: str) -> list[str]:
    """Return keys of the running node for shell completion, or none if no node runs."""
    from gossamer.mesh.control.errors import ControlError

    try:
        with client_of(ctx.params.get("data"), ctx.params.get("mesh")) as client:
            keys = client.ask("keys", wait=2.0, prefix=incomplete, space=ctx.params.get("space") or "main")
    except ControlError:
        return []
    return [key for key in keys if key.isprintable()]
