"""Warns in ``gossamer admin close`` about members whose private keys were copied by a backup."""

from __future__ import annotations

from typing import Any

from mesh.cli.output.printer import complain
from mesh.control.errors import ControlError

RENEW = (
    "unless you took these backups, renew each key: invite the name again, restart the node with that invitation and "
    "a new data directory, and run `gossamer revoke OLD_ID`"
)


def warn_of_copied_keys(client: Any) -> None:
    """Warn that a key copied under the shared secret stays valid, and now has the rights of its invitation."""
    try:
        answer = client.ask("backup.key-copies")
    except ControlError as failed:
        complain(f"cannot tell whose keys were copied by backups: {failed.text}", "run this command again")
        return
    if answer["copied"]:
        members = [f"{row['name']} ({row['id'][:8]}) by {', '.join(row['by'])}" for row in answer["copied"]]
        complain(f"backups have copied the private keys of: {'; '.join(members)}", RENEW)
    if answer["unknown"]:
        names = ", ".join(answer["unknown"])
        complain(f"it is unknown whether backups have copied the keys of: {names}", "run gossamer doctor on each")
