"""Lets a further member, such as a gateway, join through a local node, using that node's response to "invite"."""

from __future__ import annotations

from typing import Any

from gossamer.mesh.control.errors import Misused
from gossamer.transport.address import host_of


def check_invited(invitation: dict[str, Any], invite: str | None, what: str) -> None:
    """Raise ``Misused`` if the running node's settings are not enough to join, because an invitation is needed."""
    if invitation.get("needs_invite") and invite is None:
        raise Misused(
            f"a {what} joins as a member, and this mesh is invitation-only", "give it its own invitation with --invite"
        )


def listen_address(invitation: dict[str, Any]) -> str | None:
    """Return the address to listen on: the other node's interface, if it has only one."""
    hosts = {host_of(each) for each in invitation["addresses"]}
    return f"{hosts.pop()}:0" if len(hosts) == 1 else None
