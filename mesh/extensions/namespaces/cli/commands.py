"""``gossamer namespace``: makes a namespace private, and lists who is in each."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING

import click

from gossamer.mesh.base.own_names import RESERVED_NAMESPACES
from gossamer.mesh.cli.commands.admin import Revoker, administer, key_option, read_trust
from gossamer.mesh.cli.input.group import Command
from gossamer.mesh.cli.input.options import join_options, node_options
from gossamer.mesh.cli.output.printer import Output, complain
from gossamer.mesh.control.errors import ControlError

if TYPE_CHECKING:
    from gossamer.mesh.trust.trust import Trust


NAME_BYTES_MAX = 64  # so that the names of its own spaces and stores fit

namespace = click.Group("namespace", help="Make a namespace private, and list who is in it.")
namespace.command_class = Command


def _show(trust: Trust, names: list[str], as_json: bool) -> None:
    from gossamer.mesh.trust.statements import Grant

    granted = {each.statement.name for each in trust.held.values() if isinstance(each.statement, Grant)}
    known = [*map(trust.named, sorted(granted | {each.name for each in trust.invitees.values()}))]
    rows = []
    for name in names:
        writers = [each.name for each in known if trust.permits(each, "namespace", name, "write", None)]
        readers = [each.name for each in known if trust.permits(each, "namespace", name, "read", None)]
        members = {"write": writers, "read": [each for each in readers if each not in writers]}
        rows.append({"namespace": name, **{key: each if as_json else ", ".join(each) for key, each in members.items()}})
    Output(json=as_json).table(rows, ("namespace", "write", "read"))


@namespace.command()
@click.argument("name")
@key_option
@click.option("--force", is_flag=True, help="Proceed even if members are unreachable or the namespace has open tasks.")
@node_options
def private(name: str, key_file: Path, force: bool, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Make the namespace NAME private, for good. Prints who is in it.

    Only nodes with the role admin, and those with `gossamer grant give MEMBER --namespace NAME`, receive its data from
    now on. What members have received before stays on their disks.
    """
    from gossamer.mesh.cli.input.key_files import read_key
    from gossamer.mesh.trust.statements import Privacy

    if name in RESERVED_NAMESPACES:
        raise click.BadParameter(f"all members need access to {name!r}: choose another name", param_hint="NAME")
    if not re.fullmatch(r"[\w-]+", name) or len(name.encode()) > NAME_BYTES_MAX:
        raise click.BadParameter(f"use letters, digits, - and _, at most {NAME_BYTES_MAX} bytes", param_hint="NAME")
    key = read_key(key_file, mesh)
    with administer(key, data) as (client, trust, held):
        if trust.is_mixed:
            why = "members that have only the secret would not be notified"
            raise ControlError(why, f"first run: gossamer admin close --key {key_file}")
        if name not in trust.private:
            if (absent := sorted({*held["absent"], *held["left"]})) and not force:  # one that left may start offline
                why = f"unreachable: {', '.join(absent)}. They treat {name} as public until they reconnect"
                raise ControlError(why, "reconnect them, or add --force")
            if not force and client.ask("task-list", namespace=name, is_open=True, limit=1)["tasks"]:
                raise ControlError(f"{name} has open tasks, which would fail", "wait for them to end, or add --force")
            revoker = Revoker(client, key, trust, force)
            signed = key.sign(Privacy(name, *revoker.cut(namespace=name)))
            revoker.publish(signed)
            trust.add([signed])
    _show(trust, [name], as_json)
    if not any(trust.allows(each, "namespace", name) for each in trust.invitees.keys() - trust.issuers):
        give = f"gossamer grant give MEMBER --namespace {name} --key {key_file}"
        complain("no member with a grant for it has joined yet", f"start one, or run: {give}")


@namespace.command("list")
@node_options
def list_private(data: Path | None, mesh: str | None, as_json: bool) -> None:
    """List the private namespaces. Each has those who may write and those who may only read."""
    trust = read_trust(data, mesh)
    _show(trust, sorted(trust.private), as_json)


for _each in namespace.commands.values():
    _each.params += join_options()
