"""Write authorisation in a mesh with invitations: decides up to which position each writer's log is valid.

The answer depends only on the signed statements, and not on a clock, so all members with the same statements agree.

1. A log is written under one right, which the first bytes of its id name. That is a grant, the right of every member
   to its own entries, or else the writer's role.
2. When a right is withdrawn, its logs end at the cutoff in the withdrawal. If another grant covers the space and is
   dated before the withdrawal, they end with that grant instead.
3. A right that is granted again has a later date and new logs, so it revives no write.
4. In a private namespace, a grant for spaces counts only together with a grant for the namespace. Such a log names
   both, and ends with either.
5. When a namespace becomes private, its logs end at that statement's cutoff, unless their writer was inside, which
   means that it had a grant for the namespace. The cutoff lists those grants, and the log ends with them.

A cutoff is a set of log positions, signed by an administrator (``mesh/trust/cutoff.py``). A member's own entries are
the keys that describe it in the mesh's internal spaces, such as its groups. Even a reader may write those.
"""

from collections.abc import Callable, Iterator, Sequence

from gossamer.crdt.core.causal import Op
from gossamer.crdt.core.value import pack
from gossamer.crdt.engine.retirement import Barrier
from gossamer.crdt.types.add_wins_set import Put
from gossamer.crdt.types.flag import Turn
from gossamer.crdt.types.map import Delete
from gossamer.crdt.types.register import Write
from gossamer.mesh.base.errors import AccessDenied
from gossamer.mesh.base.extensions import MANIFESTS
from gossamer.mesh.protocol.generations import read_stream
from gossamer.mesh.trust.cutoff import Position, position
from gossamer.mesh.trust.policy import namespace_of_space, space_need
from gossamer.mesh.trust.trust import Right, Trust
from gossamer.transport.identity import LOG_BEGINS, LOG_BYTES, NodeId, Origin, fingerprint

UNLIMITED = 1 << 62
OWN_ENTRIES = b"self"  # the prefix of the id of a log that changes only its writer's own entries
GRANT_BYTES = 4  # the id of a log begins with this many bytes of the id of its grant
CACHED_LIMITS_MAX = 8192  # the size of the cache of limits

# The spaces in which a member without the right to write has entries, and the operations that change only these.
_IS_OWN: dict[str, Callable[[Op, NodeId], bool]] = {
    "groups": lambda op, key: type(op) is Put and type(op.path) is str and op.element == pack(bytes(key)),
    "gossamer.decisions": lambda op, key: type(op) is Turn and op.path == f"member {key}" and not op.on,
    "mesh.audiences": lambda op, key: type(op) in (Write, Delete) and str(op.path).startswith(f"{key} "),
    **dict.fromkeys(
        (space for manifest in MANIFESTS for space in manifest.member_spaces),
        lambda op, key: type(op) in (Write, Delete) and op.path == str(key),
    ),
}


def is_own_entry(title: str, op: Op, key: NodeId) -> bool:
    """Whether ``op`` may be in a log of own entries."""
    return title in _IS_OWN and (_IS_OWN[title](op, key) or (type(op) is Barrier and not op.asks))


class WriteRights:
    """Computes rights to streams and logs from the statements in ``trust``.

    ``on_denied`` receives the caller and the action of each denial.
    """

    def __init__(self, trust: Trust, on_denied: Callable[[str, str], object]) -> None:
        self.trust = trust
        self._on_denied = on_denied
        self._limits: dict[tuple[str, Origin], int] = {}  # caches ``limit``
        self._version = trust.version  # for which that cache is valid

    def limit(self, stream: str, origin: Origin) -> int:
        """Return the sequence number up to which a log counts, or ``UNLIMITED``."""
        if self._version != self.trust.version or len(self._limits) > CACHED_LIMITS_MAX:
            self._limits = {}
            self._version = self.trust.version
        limit = self._limits.get((stream, origin))
        if limit is None:
            limit = self._limit_of_right(stream, origin)
            invitee = self.trust.invitee(origin.node)
            if invitee is not None and invitee.is_revoked:
                limit = min(limit, position(invitee.cutoffs, stream, origin))
            self._limits[stream, origin] = limit
        return limit

    def _limit_of_right(self, stream: str, origin: Origin) -> int:
        """Return how far a log counts by the right that its id names, ignoring any revocation of its writer."""
        trust = self.trust
        key = origin.node
        title, _ = read_stream(stream)
        if origin.log.startswith(OWN_ENTRIES):
            return UNLIMITED if title in _IS_OWN and key in trust.invitees else 0
        # ``public`` is the limit that the log would have in a public namespace. ``private`` applies the cutoffs at
        # which its namespace became private.
        privacy = trust.privacy_cutoffs.get(namespace_of_space(title) or "", [])
        if rights := self.grants_of(origin):
            if not _covers(rights, title):
                return 0
            public = self._limit_of_grants(rights, stream, origin, [])
            private = self._limit_of_grants(rights, stream, origin, privacy)
        elif self._has_role(key, title):
            return UNLIMITED
        else:
            is_writer = trust.is_mixed or self._role(key) == "writer"
            public = UNLIMITED if is_writer else position(trust.closures, stream, origin)
            private = position(privacy, stream, origin)
        if not privacy:
            return public
        return min(public, max(private, self._limit_inside(trust.grants_so_far(key), stream, origin)))

    def _limit_inside(self, rights: Sequence[Right], stream: str, origin: Origin) -> int:
        """Return how far a log counts by those ``rights`` that were valid when its namespace became private."""
        title, _ = read_stream(stream)
        namespace = namespace_of_space(title) or ""
        privacy = self.trust.privacy_cutoffs.get(namespace, [])
        marked = [right for right in rights if position(privacy, *_grant_slot(namespace, origin.node, right))]
        inside = (choice for choice in _choices(marked) if _is_inside(choice) and _covers(choice, title))
        return max((self._limit_of_grants(choice, stream, origin, privacy) for choice in inside), default=0)

    def grant_entries(self, namespace: str) -> list[Position]:
        """Return the entries by which the cutoff of a ``Privacy`` records the present grants of the nodes inside.

        That statement has no date, so dates cannot show which grants were valid when it was signed. Each such grant is
        therefore listed in the cutoff as if it were a log, at position 1.
        """
        marks = []
        for key, invitee in self.trust.invitees.items():
            unwithdrawn = (right for right in self.trust.grants(key) if not right.cutoffs)
            valid = [right for right in unwithdrawn if right.grant.kind in ("space", "namespace")]
            if not invitee.is_client and any(right.grant.covers("namespace", namespace, "read") for right in valid):
                marks += [(*_grant_slot(namespace, key, right), 1) for right in valid]
        return marks

    def _limit_of_grants(self, rights: Sequence[Right], stream: str, origin: Origin, privacy: Sequence[bytes]) -> int:
        """Return the highest limit among ``rights`` and the grants that have covered the space since, without a gap."""
        title, _ = read_stream(stream)
        outside = position(privacy, stream, origin) if privacy else UNLIMITED
        limit = _end(rights, stream, origin)
        until_ms = _until_ms(rights)
        others = (choice for choice in _choices(self.trust.rights(rights[0].grant.name)) if _covers(choice, title))
        for choice in sorted(others, key=_since_ms):
            if _since_ms(choice) >= until_ms:
                break
            if privacy and _is_inside(rights) and not _is_inside(choice):
                # This grant ended when the namespace became private. That has no date, so it closes no gap.
                limit = max(limit, min(_end(choice, stream, origin), outside))
            else:
                limit = max(limit, _end(choice, stream, origin))
                until_ms = max(until_ms, _until_ms(choice))
        return limit if _is_inside(rights) else min(limit, outside)

    def grants_of(self, origin: Origin) -> tuple[Right, ...]:
        """Return the grants under which a log is written."""
        choices = _choices(self.trust.grants_so_far(origin.node))
        return next((choice for choice in choices if origin.log.startswith(_prefix(choice))), ())

    def log_prefixes(self, key: NodeId, title: str) -> list[bytes]:
        """Return the prefixes that the id of a new log of ``key`` may have. There are none if it may write nothing.

        The role decides even while the former secret is still valid, so that the log stays valid after that.
        """
        if key not in self.trust.invitees or self.trust.is_revoked(key):
            return []
        if self._has_role(key, title):
            return [LOG_BEGINS]
        is_private = namespace_of_space(title) in self.trust.private
        choices = _choices([right for right in self.trust.grants(key) if not right.cutoffs])
        covering = (choice for choice in choices if _covers(choice, title))
        granted = [_prefix(choice) for choice in covering if _is_inside(choice) or not is_private]
        return granted or ([OWN_ENTRIES] if title in _IS_OWN else [])

    def is_current(self, stream: str, origin: Origin) -> bool:
        """Whether a log is covered by a right that its author has now. If not, the author has to begin a new log."""
        key = origin.node
        title, _ = read_stream(stream)
        rights = self.grants_of(origin)
        prefixes = self.log_prefixes(key, title)
        if origin.log.startswith(OWN_ENTRIES) or prefixes in ([], [OWN_ENTRIES]):
            return origin.log.startswith(tuple(prefixes))
        if prefixes == [LOG_BEGINS]:
            return not rights
        present = self.trust.grants(key)
        is_granted = rights[0] in present if rights else self._limit_inside(present, stream, origin) == UNLIMITED
        return is_granted and self.limit(stream, origin) == UNLIMITED

    def outlasts(self, stream: str, origin: Origin, end: int) -> bool:
        """Whether a withdrawal would end a log at ``end``, were it not for another grant."""
        is_cut = any(_end([right], stream, origin) == end for right in self.trust.grants_so_far(origin.node))
        return is_cut and self.limit(stream, origin) > end

    def writes(self, key: NodeId, title: str) -> bool:
        """Whether the node ``key`` writes to all of a space, and so may close logs and collect garbage there."""
        if key not in self.trust.invitees:
            return self.vouches(key, title)
        return self.log_prefixes(key, title) not in ([], [OWN_ENTRIES])

    def denial(self, key: NodeId, title: str) -> AccessDenied:
        """Report a denied write of ``key``, and return its error."""
        denial = space_need(title).denial(key, self.trust.invitee(key), self.trust)
        self._on_denied(denial.caller, denial.action)
        return denial

    def vouches(self, key: NodeId, title: str) -> bool:
        """Whether a snapshot from ``key`` is trusted. A writer's is, since it could write any state anyway."""
        return self.trust.allows(key, "space", title, "write", namespace_of_space(title))

    def may_have_written(self, key: NodeId, title: str) -> bool:
        """Whether a cutoff of ``key`` has to include this space."""
        namespace = namespace_of_space(title)
        return self.vouches(key, title) or self.trust.was_granted(key, "space", title, "write", namespace)

    def reads(self, key: NodeId, title: str) -> bool:
        return self.trust.allows(key, "space", title, "read", namespace_of_space(title))

    def read_denial(self, key: NodeId, title: str) -> AccessDenied | None:
        """Return an error if the space is in a private namespace that ``key`` is not in."""
        if namespace_of_space(title) not in self.trust.private or self.reads(key, title):
            return None
        return space_need(title, "read").denial(key, self.trust.invitee(key), self.trust)

    def knows_rights(self, key: NodeId) -> bool:
        """Whether the rights of ``key`` are known.

        If its statements may only be missing here, no more of its writes are accepted, but none are undone.
        """
        trust = self.trust
        return key in trust.invitees or bool(trust.closures) or trust.has_dismissals

    def _has_role(self, key: NodeId, title: str) -> bool:
        role = self._role(key)
        return role == "admin" or (role == "writer" and namespace_of_space(title) not in self.trust.private)

    def _role(self, key: NodeId) -> str | None:
        invitee = self.trust.invitee(key)
        return None if invitee is None else invitee.role


def _choices(rights: Sequence[Right]) -> Iterator[tuple[Right, ...]]:
    """Yield what a log may be written under: one grant, or a grant for spaces together with one for namespaces."""
    yield from ((right,) for right in rights)
    namespaces = [right for right in rights if right.grant.kind == "namespace"]
    for space in (right for right in rights if right.grant.kind == "space"):
        yield from ((space, right) for right in namespaces if right.grant.name == space.grant.name)


def _prefix(rights: Sequence[Right]) -> bytes:
    """Return the bytes with which the id of a log begins that is written under ``rights``."""
    return (rights[0].id if len(rights) == 1 else fingerprint(*(right.id for right in rights)))[:GRANT_BYTES]


def _grant_slot(namespace: str, key: NodeId, right: Right) -> tuple[str, Origin]:
    """Return the slot that stands for a grant in a cutoff. It has no slash, so it names no stream in the namespace."""
    return namespace, Origin.of(key, right.id[:LOG_BYTES])


def _end(rights: Sequence[Right], stream: str, origin: Origin) -> int:
    return min((position(right.cutoffs, stream, origin) for right in rights if right.cutoffs), default=UNLIMITED)


def _since_ms(rights: Sequence[Right]) -> int:
    return max(right.grant.at_ms for right in rights)


def _until_ms(rights: Sequence[Right]) -> int:
    return min(right.until_ms for right in rights)


def _is_inside(rights: Sequence[Right]) -> bool:
    """Whether a result of ``_choices`` includes a grant for a namespace, which always comes last."""
    return rights[-1].grant.kind == "namespace"


def _covers(rights: Sequence[Right], title: str) -> bool:
    namespace = namespace_of_space(title)
    may_read = all(right.grant.covers("space", title, "read", namespace) for right in rights)
    return may_read and rights[0].grant.covers("space", title, "write", namespace)
