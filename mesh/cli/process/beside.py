"""Lets a further member, such as a gateway, join through a local node, using that node's response to "invite"."""

import asyncio
from pathlib import Path
from typing import Any

from gossamer.mesh.control.errors import Misused, SecretChanged
from gossamer.mesh.control.machine.secret_watch import CHANGED, REMEDY, SecretSource, SecretWatch
from gossamer.mesh.node import Node
from gossamer.transport.address import host_of


def check_invited(invitation: dict[str, Any], invite: str | None, what: str) -> None:
    """Raise ``Misused`` if the running node's settings are not enough to join, because an invitation is needed."""
    if invitation.get("needs_invite") and invite is None:
        raise Misused(
            f"a {what} joins as a member, and this mesh is invitation-only", "give it its own invitation with --invite"
        )


def secret_source(invitation: dict[str, Any], data: str | Path | None, given: Path | None) -> SecretSource | None:
    """Return the node in ``data`` as the source of a member's secret, unless the member was ``given`` its own file."""
    if given is not None or data is None or not invitation["secret_file"]:
        return None
    return SecretSource(Path(data), Path(invitation["secret_file"]))


def watch_secret(node: Node, source: SecretSource | None, over: asyncio.Event) -> None:
    """Set ``over`` when the secret of ``source`` changes. Call ``check_secret_kept`` when the node has stopped."""
    if source is not None:
        watch = SecretWatch.of(node)
        watch.on_change = over.set
        watch.follow(source)


def check_secret_kept(node: Node) -> None:
    """Raise ``SecretChanged`` if that has stopped the node."""
    if SecretWatch.of(node).has_changed:
        raise SecretChanged(CHANGED, REMEDY)


def listen_address(invitation: dict[str, Any]) -> str | None:
    """Return the address to listen on: the other node's interface, if it has only one."""
    hosts = {host_of(each) for each in invitation["addresses"]}
    return f"{hosts.pop()}:0" if len(hosts) == 1 else None
