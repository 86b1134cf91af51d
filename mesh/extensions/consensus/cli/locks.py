"""``gossamer lock``, ``leader`` and ``locks``. Slow imports are deferred, so that help answers at once."""

from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from gossamer.mesh.cli.commands.dangers import announce, dry_run_option, is_dry_run
from gossamer.mesh.cli.input.group import Command
from gossamer.mesh.cli.input.options import Seconds, client_of, command, node_options
from gossamer.mesh.cli.output.printer import Output, complain
from gossamer.mesh.control.errors import Misused

LIST_WAIT_S = 30.0  # the node asks other members

_HELP = """{first}

COMMAND gets the fencing token in GOSSAMER_TOKEN, and the signals of this process. It and its children are ended before
another one can get NAME. Without COMMAND, this lists who holds NAME and who waits.

If the lease is not renewed, they get SIGTERM, and a fifth of the ttl later SIGKILL. So do processes that COMMAND leaves
in the background. Those of another user (sudo) cannot be ended, nor can orphans outside Linux, and a paused machine may
outlast its lease. So let the resource check the token.

COMMAND keeps the terminal, and finds NAME in GOSSAMER_LOCK. Signal only this process: a signal to its whole group
reaches COMMAND twice. In JSON, each holder and waiter has the keys name, state and token.

Exits with the code of COMMAND; 1 if NAME was not acquired, and 75 if it was lost while COMMAND ran. As in a shell, the
code is 128 + N after signal N, and 126 or 127 if COMMAND cannot be started.
"""


class _Runs(Command):
    """Its options end at ``--``, or at the first word after NAME. All later words belong to COMMAND."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        options = [each for each in self.get_params(ctx) if isinstance(each, click.Option)]
        with_value = {name for each in options if not each.is_flag for name in each.opts}
        at = 0
        has_name = False
        while at < len(args) and args[at] != "--":
            if not args[at].startswith("-"):
                if has_name:
                    args = [*args[:at], "--", *args[at:]]
                    break
                has_name = True
            at += 2 if args[at] in with_value else 1
        is_for_command = at < len(args)
        rest = super().parse_args(ctx, args)
        is_for_command |= any(
            ctx.get_parameter_source(each) is ParameterSource.COMMANDLINE
            for each in ("no_wait", "timeout", "conflict_exit_code", "ttl")
        )
        if is_for_command and not ctx.params.get("words") and not ctx.resilient_parsing:
            raise click.UsageError(
                "COMMAND is missing. To list who holds NAME, leave out --, -n, -w, -E and --ttl", ctx
            )
        return rest


def _break(lock: Any, token: int) -> bool:
    from gossamer.mesh.base.dangers import broken_lock

    for caller in lock.queue():
        if caller.token == token:
            announce(broken_lock(lock.name, caller.name, token).losses)
            return bool(lock.evict(token))
    return False


def _holding(kind: str, ttl_s: float, first: str) -> click.Command:
    @click.command(kind, cls=_Runs, help=_HELP.format(first=first))
    @click.argument("name")
    @click.argument("words", nargs=-1, metavar="[-- COMMAND...]")
    @click.option("-n", "--no-wait", is_flag=True, help="Fail if NAME is already held.")
    @click.option("-w", "--timeout", type=Seconds(), default=None, help="Fail if NAME is not free within this time.")
    @click.option(
        "-E", "--conflict-exit-code", type=click.IntRange(0, 255), default=1, show_default=True,
        help="The exit code if --no-wait or --timeout fails.",
    )  # fmt: skip
    @click.option(
        "--ttl", type=Seconds(0.1), default=ttl_s, show_default=True,
        help="How long others wait for a holder that has crashed or is unreachable.",
    )  # fmt: skip
    @click.option(
        "--break", "token", type=int, default=None, metavar="TOKEN",
        help="Take NAME from the holder with this token, which must have stopped.",
    )  # fmt: skip
    @dry_run_option
    @node_options
    def hold(
        name: str, words: tuple[str, ...], no_wait: bool, timeout: float | None, conflict_exit_code: int, ttl: float,
        token: int | None, data: Path | None, mesh: str | None, as_json: bool,
    ) -> int:  # fmt: skip
        import asyncio
        from functools import partial

        from gossamer.mesh.cli.input.own_client import own_client
        from gossamer.mesh.extensions.consensus.base.errors import LockTimeout
        from gossamer.transport.system.processes import HAS_UNIX_SIGNALS

        if no_wait and timeout is not None:
            raise click.UsageError("--no-wait and --timeout cannot be combined")
        if words and token is not None:
            raise click.UsageError("--break and COMMAND cannot be combined")
        if words and not HAS_UNIX_SIGNALS:
            raise Misused(
                f"`gossamer {kind}` runs no COMMAND on Windows, where it cannot stop one safely if the lease is lost",
                f"use client.{kind}(NAME) in a Python program",
            )
        if is_dry_run() and token is None:
            raise click.UsageError("--dry-run is only for --break")
        with own_client(data, mesh) as client:
            if not words:
                with client as blocking:
                    if token is not None and not _break(getattr(blocking, kind)(name), token):
                        complain(
                            f"no holder or waiter of {name!r} has the token {token}. `gossamer {kind} NAME` lists them"
                        )
                        return 1
                    queue = getattr(blocking, kind)(name).queue()
                rows = [
                    {"name": each.name, "token": each.token, "state": "waits" if at else "holds"}
                    for at, each in enumerate(queue)
                ]
                Output(json=as_json).table(rows, ("name", "state", "token"))
                return 0
            from gossamer.mesh.extensions.consensus.cli.held_command import HeldCommand

            lock = partial(getattr(client, kind), name, ttl=ttl, timeout=0 if no_wait else timeout)
            try:
                return asyncio.run(HeldCommand(name, words, ttl).run(client, lock))
            except LockTimeout as held:
                complain(str(held))
                return conflict_exit_code

    made: click.Command = hold
    return made


lock = _holding("lock", 30.0, "Run COMMAND while holding the lock NAME, like flock.")
leader = _holding("leader", 10.0, "Wait to become the leader of NAME, and run COMMAND.")


@command()
@click.argument("prefix", default="")
@node_options
def locks(prefix: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """List the locks and leaders that are held.

    PREFIX selects by the beginning of the name. Each JSON object has the keys kind, name, holder, token and waiters.
    """
    with client_of(data, mesh) as client:
        found = client.ask("locks", wait=LIST_WAIT_S, prefix=prefix)
    cells = [{**row, "waiters": ", ".join(row["waiters"])} for row in found["locks"]]
    Output(json=as_json).table(cells, ("kind", "name", "holder", "token", "waiters"), full=found["locks"])
    if found["has_more"]:
        complain("the list is incomplete", "give a name prefix")
