"""``gossamer pair``. Slow imports are deferred, so that help answers at once."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from gossamer.mesh.cli.commands.admin import administer
from gossamer.mesh.cli.input.options import PathName, client_of, command, node_options
from gossamer.mesh.cli.input.times import now_ms
from gossamer.mesh.cli.output.printer import Output, complain
from gossamer.mesh.control.errors import ControlError

if TYPE_CHECKING:
    from gossamer.mesh.trust.statements import Role

ENDS = {
    "expired": "the code has expired",
    "no-tries": "the code was cancelled after three failed tries",
    "withdrawn": "the node is stopping",
}


@command()
@click.argument("name", required=False)
@click.option(
    "--key", "key_file", type=PathName(dir_okay=False), envvar="GOSSAMER_ADMIN_KEY",
    help="With NAME: the file of the administrator's key.",
)  # fmt: skip
@click.option(
    "--role", type=click.Choice(("reader", "writer", "admin"), case_sensitive=False), default="writer",
    show_default=True, help="With NAME: the role of the new member.",
)  # fmt: skip
@node_options
def pair(
    name: str | None, key_file: Path | None, role: Role, data: Path | None, mesh: str | None, as_json: bool
) -> None:
    """Show a code with which another machine joins: gossamer up --pair CODE

    The code is the last word of the first line. It is good for one machine, three tries and ten minutes, and ends with
    this command. The new machine gets the secret of the running node. In a mesh with invitations, it gets one for NAME.

    In JSON, the key "event" names each line: code (code, expires_s, addresses), failed (cause, host, tries_left), and
    then paired (name, id, host) or ended (cause). Exit 0 if a machine was paired, 1 if the code has ended unused.
    """
    ctx = click.get_current_context()
    out = Output(json=as_json)
    if name is None:
        if ParameterSource.COMMANDLINE in map(ctx.get_parameter_source, ("key_file", "role")):
            raise click.UsageError("an invitation needs a name: gossamer pair NAME --key FILE")
        with client_of(data, mesh, is_any=True) as client:
            _show(client.stream("pair"), out, None if data else client.data)
        return
    if key_file is None:
        raise click.UsageError("NAME is for a mesh with invitations, and needs --key; with a secret, leave it out")
    from gossamer.mesh.base.node_names import NAME_BYTES_MAX, is_name
    from gossamer.mesh.cli.input.key_files import read_key
    from gossamer.transport.system_env import SystemEnv

    if not is_name(name):
        raise click.BadParameter(f"the name must have 1 to {NAME_BYTES_MAX} printable bytes", param_hint="NAME")
    key = read_key(key_file, mesh)
    with administer(key, data) as (client, _, _):
        invite = key.invite(name, role, now_ms(), SystemEnv.entropy)
        _show(client.stream("pair", invite=invite.text), out, None if data else client.data)


def _show(events: Any, out: Output, own: Path | None) -> None:
    """Print the pairing events. On success, record the directory ``own`` as this machine's main node."""
    from gossamer.mesh.base.escaping import escape

    for event in events:
        match event:
            case {"event": "code"}:
                _show_code(event, out)
            case {"event": "failed", "cause": cause, "host": host, "tries_left": left}:
                what = "a wrong code" if cause == "wrong-code" else f"an unfinished try ({cause})"
                out.value(event, f"{what} from {escape(host)}; tries left: {left}")
            case {"event": "paired", "name": name, "id": id, "host": host}:
                if own is not None:
                    _record(own)
                out.value(event, f"paired with {escape(name)} ({id[:8]}) at {escape(host)}")
                return
            case {"event": "ended", "cause": cause}:
                if out.json:
                    out.value(event)
                raise ControlError(f"no machine was paired: {ENDS[cause]}", "for a new code: gossamer pair")


def _record(data: Path) -> None:
    from gossamer.mesh.control.machine.machine_node import record_machine_node

    try:
        record_machine_node(data)
    except OSError as failed:
        complain(f"cannot record this machine's node: {failed}", "give further members --secret-file, not --paired")


def _show_code(event: dict[str, Any], out: Output) -> None:
    code = event["code"]
    address = event["addresses"][0]
    fields = {key: event[key] for key in ("event", "code", "expires_s", "addresses")}
    if event["discovery"]:
        out.value(fields, f"on the new machine, run: gossamer up --pair {code}")
        out.note(f"if it does not find this node, add: --join {address}")
    else:
        out.value(fields, f"on the new machine, run: gossamer up --join {address} --pair {code}")
    out.note("waiting for up to ten minutes; Ctrl-C cancels the code")
    if event["loopback_only"]:
        complain("only this machine can reach the node", "for other machines, restart it with another --listen")
