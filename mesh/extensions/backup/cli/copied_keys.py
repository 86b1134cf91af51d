"""Warns in ``gossamer admin close`` and ``revoke`` about members whose private keys were copied by a backup."""

from collections.abc import Sequence
from typing import Any

from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.extensions.backup.rights import OTHERS
from gossamer.mesh.trust.trust import Trust
from gossamer.transport.identity import NodeId

RENEW = (
    "renew each key: invite the name again, restart the node with that invitation and a new data directory, "
    "and run `gossamer revoke OLD_ID`"
)
CHECK_EACH = "run gossamer doctor on each member"


def warn_of_copied_keys(client: Any) -> None:
    """Warn that a key copied under the shared secret stays valid, and now has the rights of its invitation."""
    try:
        answer = client.ask("backup.key-copies")
    except ControlError as failed:
        complain(f"cannot tell whose keys were copied by backups: {failed.text}", "run this command again")
        return
    if answer["copied"]:
        members = [f"{row['name']} ({row['id'][:8]}) by {', '.join(row['by'])}" for row in answer["copied"]]
        complain(
            f"backups have copied the private keys of: {'; '.join(members)}", f"unless you took these backups, {RENEW}"
        )
    if answer["unknown"]:
        names = ", ".join(answer["unknown"])
        complain(f"it is unknown whether backups have copied the keys of: {names}", "run gossamer doctor on each")


def warn_of_taken_keys(client: Any, trust: Trust, revoked: Sequence[NodeId]) -> None:
    """Warn that the keys in the backups that a revoked member has taken stay valid."""
    invitees = [trust.invitees[key] for key in revoked]
    takers = [
        invitee for invitee in invitees if not invitee.is_client and (invitee.role == "admin" or trust.had_secret)
    ]
    if not takers:
        return
    name = takers[0].name
    try:
        answer = client.ask("backup.key-copies")
    except ControlError:
        complain(f"if {name} has taken backups, they hold private keys that stay valid", CHECK_EACH)
        return
    labels = {OTHERS, *(taker.name for taker in takers), *(str(taker.key) for taker in takers)}
    copied = [row for row in answer["copied"] if labels.intersection([*row["by"], *row.get("by_ids", ())])]
    if copied:
        members = ", ".join(f"{row['name']} ({row['id'][:8]})" for row in copied)
        complain(
            f"{name} has taken backups with the private keys of these members, which stay valid: {members}",
            f"unless those backups are safe, or encrypted to a key that is safe, {RENEW}",
        )
    if answer["unknown"]:
        names = ", ".join(answer["unknown"])
        complain(f"it is unknown whether {name} has backups with the private keys of: {names}", CHECK_EACH)
