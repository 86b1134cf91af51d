"""The access policy: maps each action to the right that it needs. The role reader is denied what is not listed."""

import shlex
from collections.abc import Collection
from functools import lru_cache
from typing import NamedTuple

from gossamer.mesh.base.errors import ON_MESSAGE, AccessDenied
from gossamer.mesh.base.extensions import MANIFESTS
from gossamer.mesh.trust.statements import Access, Kind, Role, is_own_space
from gossamer.mesh.trust.trust import Invitee, Trust

# The mesh's own requests that a reader may send. All others need the role writer, or admin.
OPEN_TO_READERS = frozenset({
    # They change nothing.
    "mesh/trust/positions", "mesh/heads", "mesh/lag",
    # They concern only the sender.
    "mesh/search", "mesh/boot", "mesh/boot/ask", "mesh/restore/positions", "mesh/restore/time",
    *(name for manifest in MANIFESTS for name in manifest.reader_requests),
})  # fmt: skip
COMPACT_REQUEST = "mesh/compact"
FOR_ADMINS = {
    COMPACT_REQUEST: "compact other members",  # a revocation cannot undo writes that are compacted
    **{name: action for manifest in MANIFESTS for name, action in manifest.admin_requests.items()},
}

PRESUMED_REVOKED = "Members refuse it as revoked: ask for a new invitation, and use a new data directory"


class Need(NamedTuple):
    """The right that an action needs.

    With a ``kind``, it is ``access`` to the resource ``name``, such as a space or a topic, which a grant can give.
    Without one, ``name`` describes the action, and the caller needs at least ``role``.
    """

    kind: Kind | None
    name: str
    namespace: str | None = None
    access: Access = "write"
    role: Role = "writer"

    @property
    def action(self) -> str:
        """Completes "X may not …"."""
        if self.kind is None:
            return self.name
        if self == MESSAGE:
            return "send messages"
        verbs = {"topic": "publish on", "capability": "call", "task": "submit or control", "space": "write"}
        verb = "read" if self.access == "read" else verbs.get(self.kind, "use")
        is_inside = self.kind in ("capability", "task") and self.namespace not in (None, "default")
        return f"{verb} the {self.kind} {self.name!r}" + (f" of the namespace {self.namespace!r}" if is_inside else "")

    def denial(self, who: object, invitee: Invitee | None, trust: Trust) -> AccessDenied:
        """The error for a caller that lacks this right."""
        if invitee is None:
            return AccessDenied(str(who), self.action, "The caller's invitation is not known to this node")
        revoked = "It was revoked: ask for a new invitation, and use a new data directory"
        return AccessDenied(invitee.name, self.action, revoked if invitee.is_revoked else self._remedy(invitee, trust))

    def _remedy(self, invitee: Invitee, trust: Trust) -> str:
        """Return the command that gives the caller the smallest sufficient right."""
        caller = invitee.name
        is_own = self.kind == "space" and is_own_space(self.name)
        if self.kind is None or (is_own and self.namespace not in trust.private):
            return f"It needs the role {self.role}: gossamer invite {shlex.quote(caller)} --role {self.role} --key FILE"
        kind = self.kind
        name = self.name
        if self.namespace and (is_own or not trust.permits(invitee, "namespace", self.namespace, "read", None)):
            kind = "namespace"
            name = self.namespace
        # A grant takes a pattern, so wildcards in the name are escaped.
        exact = "".join(f"[{character}]" if character in "*?[" else character for character in name)
        words = [caller, f"--{kind}", exact, *(["--read-only"] if self.access == "read" else [])]
        return f"It needs a grant: gossamer grant give {shlex.join(words)} --key FILE"


MESSAGE = Need("capability", ON_MESSAGE)


def private_name(request: str, namespace: str) -> str:
    """The name of one of the mesh's own requests within a private namespace."""
    return f"{request}@{namespace}"


@lru_cache(4096)
def request_need(name: str) -> Need:
    """Return the right that the request or stream ``name`` needs. An empty name stands for a message."""
    if name in FOR_ADMINS:
        return Need(None, FOR_ADMINS[name], role="admin")
    if name.startswith("mesh/"):
        request, _, namespace = name.partition("@")
        if namespace:
            return Need("namespace", namespace, access="read" if request in OPEN_TO_READERS else "write")
        return Need(None, f"send the request {name!r}", role="reader" if name in OPEN_TO_READERS else "writer")
    match name.split("/"):
        case [namespace, _agent, function]:
            return Need("capability", function, namespace)
    return Need("capability", name or ON_MESSAGE)


def namespace_of_space(name: str) -> str | None:
    namespace, slash, _ = name.partition("/")
    return namespace if slash else None


def space_need(title: str, access: Access = "write") -> Need:
    return Need("space", title, namespace_of_space(title), access)


def topic_need(topic: str, private: Collection[str]) -> Need:
    """Return the right that publishing on ``topic`` needs. An empty topic stands for a broadcast."""
    if not topic:
        return MESSAGE
    first, dot, _ = topic.partition(".")
    # The name of a namespace may contain dots, so the longest private one that matches counts.
    inside = (namespace for namespace in private if topic.startswith(f"{namespace}."))
    return Need("topic", topic, max(inside, key=len, default=first if dot else None))
