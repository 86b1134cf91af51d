"""Explains why a private namespace may look empty: all other members that could have its data are offline.

No directory lists private spaces, so a node cannot tell a new one from one that it has not fetched. It must not wait,
since the others may never return. It warns instead.

It also names the offline writers of a space that only a writer can send.
"""

from collections.abc import Collection, Iterable

from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.members.quorum import Quorum
from gossamer.mesh.state.replica.replica import Replica
from gossamer.mesh.trust.privacy import Insiders, of_space
from gossamer.mesh.trust.statements import is_own_space

NAMES_SHOWN = 8


class OfflineSources:
    """Finds the private spaces and namespaces of which this node has nothing, and can fetch nothing at present."""

    def __init__(self, services: Services, quorum: Quorum) -> None:
        self._services = services
        self._quorum = quorum

    def warning_for(self, replica: Replica) -> str | None:
        """Return a warning if this is such a space."""
        trust = self._services.trust
        namespace = None if trust is None else of_space(trust, replica.title)
        if namespace is None or is_own_space(replica.title) or replica.doc.clock:
            return None
        names = self._names(namespace)
        if not names:
            return None
        return (
            f"the private space {replica.title!r} is empty on this node, and the members that may have its data are "
            f"offline: {names}. Unless the space is new, start one of them while this node runs"
        )

    def explain(self, private: Iterable[Replica]) -> list[dict[str, str]]:
        """Return a row of ``node.explain()`` for each such namespace. It names no space, since those are private."""
        trust = self._services.trust
        if trust is None:
            return []
        with_data = {of_space(trust, replica.title) for replica in private if replica.doc.clock}
        rows = []
        for namespace in sorted(trust.private):
            if namespace not in with_data and (names := self._names(namespace)):
                rows.append({"kind": "empty-namespace", "namespace": namespace, "offline": names})
        return rows

    def writers_of(self, title: str) -> str:
        """List the offline members that may have a disk, and whose snapshot of that space is trusted."""
        rights = self._services.rights
        assert rights is not None
        table = self._services.network.table
        names = set()
        for node, invitee in rights.trust.invitees.items():
            member = table.get(node)
            is_offline_disk = member is None or (member.record.durable and not member.state.is_present)
            if is_offline_disk and rights.vouches(node, title) and not self._quorum.is_retired(node):
                names.add(invitee.label)
        return _shown(names)

    def _names(self, namespace: str) -> str:
        """List the other authorized members that may have a disk, if all of them are offline."""
        trust = self._services.trust
        assert trust is not None
        me = self._services.identity.id
        table = self._services.network.table
        insiders = Insiders(trust).of(namespace)
        if me not in insiders:
            return ""
        names = []
        for node in insiders - {me}:
            member = table.get(node)
            if member is not None and not member.record.durable:
                continue
            if table.is_present(node):
                return ""
            if not self._quorum.is_retired(node):
                # A node that joined after this member had stopped knows it only by its invitation.
                names.append(trust.invitees[node].label)
        return _shown(names)


def _shown(names: Collection[str]) -> str:
    return ", ".join(sorted(names)[:NAMES_SHOWN]) + (" …" if len(names) > NAMES_SHOWN else "")
