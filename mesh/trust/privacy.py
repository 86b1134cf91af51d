"""Decides which nodes may read, write and keep the data of a private namespace.

As a namespace, ``None`` stands for all those that are not private.
"""

from gossamer.mesh.trust.trust import Trust
from gossamer.transport.identity import NodeId


def of_space(trust: Trust, title: str) -> str | None:
    """The private namespace in which a space lies."""
    namespace, slash, _ = title.partition("/")
    return namespace if slash and namespace in trust.private else None


def of_topic(trust: Trust, topic: str) -> str | None:
    """The private namespace in which a topic lies."""
    return max((name for name in trust.private if topic.startswith(f"{name}.")), key=len, default=None)


def may_read(trust: Trust, key: NodeId, namespace: str) -> bool:
    """Whether data of ``namespace`` may be sent to ``key``."""
    return trust.allows(key, "namespace", namespace, "read")


def may_write(trust: Trust, key: NodeId, namespace: str | None) -> bool:
    """Whether records, blobs and agents from ``key`` are accepted."""
    if namespace is None and trust.is_mixed:
        return trust.is_member(key)
    return may_keep(trust, key, namespace)


def may_keep(trust: Trust, key: NodeId, namespace: str | None) -> bool:
    """Whether ``key`` may be chosen to store new copies of the data of ``namespace``.

    A reader is not chosen even while the former secret still lets it write. So its copies have already moved to other
    members when that secret stops being valid.
    """
    invitee = trust.invitee(key)
    if invitee is None:
        return namespace is None and trust.is_mixed
    if invitee.is_revoked or invitee.role == "reader":
        return False
    return namespace is None or trust.allows(key, "namespace", namespace)


def was_removed(trust: Trust, key: NodeId, namespace: str) -> bool:
    """Whether ``key`` is known to have lost the right to write. A missing grant may only be late."""
    if trust.allows(key, "namespace", namespace):
        return False
    return trust.is_revoked(key) or trust.was_granted(key, "namespace", namespace)


class Insiders:
    """The nodes in each private namespace, computed once for each version of the statements."""

    def __init__(self, trust: Trust) -> None:
        self._trust = trust
        self._known: dict[str, tuple[int, frozenset[NodeId]]] = {}  # by namespace, with their ``Trust.version``

    def of(self, namespace: str) -> frozenset[NodeId]:
        trust = self._trust
        if namespace in self._known:
            version, insiders = self._known[namespace]
            if version == trust.version:
                return insiders
        nodes = (key for key, invitee in trust.invitees.items() if not invitee.is_client)
        insiders = frozenset(node for node in nodes if may_read(trust, node, namespace))
        self._known[namespace] = (trust.version, insiders)
        return insiders

    def of_space(self, title: str) -> frozenset[NodeId] | None:
        """Return the nodes that may read a space, or ``None`` if it is not private."""
        namespace = of_space(self._trust, title) if self._trust.private else None
        return None if namespace is None else self.of(namespace)
