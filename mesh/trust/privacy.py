"""Who is inside a private namespace, and who keeps data. ``None`` stands for all namespaces that are not private."""

from __future__ import annotations

from mesh.transport.identity import NodeId
from mesh.trust.trust import Trust


def of_space(trust: Trust, title: str) -> str | None:
    """The private namespace in which a space lies."""
    namespace, slash, _ = title.partition("/")
    return namespace if slash and namespace in trust.private else None


def of_topic(trust: Trust, topic: str) -> str | None:
    """The private namespace in which a topic lies."""
    return max((each for each in trust.private if topic.startswith(f"{each}.")), key=len, default=None)


def may_read(trust: Trust, key: NodeId, namespace: str) -> bool:
    """Whether data of ``namespace`` may be sent to ``key``."""
    return trust.allows(key, "namespace", namespace, "read")


def may_write(trust: Trust, key: NodeId, namespace: str | None) -> bool:
    """Whether the word of ``key`` counts for records, blobs and agents."""
    if namespace is None and trust.is_mixed:
        return trust.is_member(key)
    return may_keep(trust, key, namespace)


def may_keep(trust: Trust, key: NodeId, namespace: str | None) -> bool:
    """Whether ``key`` gets new copies. A reader gets none even while the former secret is valid, so that its copies
    have moved when that ends."""
    if (standing := trust.standing(key)) is None:
        return namespace is None and trust.is_mixed
    if standing.is_revoked or standing.role == "reader":
        return False
    return namespace is None or trust.allows(key, "namespace", namespace)


def was_removed(trust: Trust, key: NodeId, namespace: str) -> bool:
    """Whether ``key`` is known to have lost the right to write. A missing grant may only be late."""
    if trust.allows(key, "namespace", namespace):
        return False
    return trust.is_revoked(key) or any(each.grant.covers("namespace", namespace) for each in trust.grants(key))
