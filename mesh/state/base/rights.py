"""Which writes count in a mesh by invitation: a function of the statements, without a clock.

A log is written under one right, which the first bytes of its id name: a grant, the right of every member to its own
entries, or else the role. When a right ends, its logs end at the cut, unless another grant covers the space that is
dated before the withdrawal: then they end with that one. A right that is given again is dated later and has other logs,
so it revives no write. In a private namespace a grant for spaces counts only together with one for the namespace, so
such a log names both, and ends with either. A log from before privacy ends at its cut, unless the author was inside
then: the cut marks those grants, and the log ends with them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from crdt.core.causal import Op
from crdt.core.value import pack
from crdt.engine.retirement import Mark
from crdt.types.add_wins_set import Put
from crdt.types.flag import Turn
from crdt.types.map import Delete
from crdt.types.register import Write
from mesh.base.errors import AccessDenied
from mesh.base.extensions import MANIFESTS
from mesh.protocol.generations import read_stream
from mesh.transport.identity import LOG_BEGINS, LOG_BYTES, NodeId, Origin, fingerprint
from mesh.trust.cut import Position, position
from mesh.trust.policy import space_need
from mesh.trust.trust import Right, Trust

UNLIMITED = 1 << 62
OWN_ENTRIES = b"self"  # how the id of a log begins that only changes the entries of its author
GRANT_BYTES = 4  # of a grant's id, with which the ids of its logs begin
REMEMBERED_MAX = 8192  # limits of logs; beyond that they are computed again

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
    return title in _IS_OWN and (_IS_OWN[title](op, key) or (type(op) is Mark and not op.asks))


class WriteRights:
    """Answers for streams and logs, from the statements in ``trust``."""

    def __init__(self, trust: Trust) -> None:
        self.trust = trust
        self.on_denied: Callable[[str, str], object] = lambda caller, action: None
        self._limits: dict[tuple[str, Origin], int] = {}
        self._version = trust.version

    def limit(self, stream: str, origin: Origin) -> int:
        """The sequence up to which a log counts, or ``UNLIMITED``."""
        if self._version != self.trust.version or len(self._limits) > REMEMBERED_MAX:
            self._limits, self._version = {}, self.trust.version
        if (limit := self._limits.get((stream, origin))) is None:
            limit = self._limit_of_right(stream, origin)
            if (standing := self.trust.standing(origin.node)) is not None and standing.is_revoked:
                limit = min(limit, position(standing.cuts, stream, origin))
            self._limits[stream, origin] = limit
        return limit

    def _limit_of_right(self, stream: str, origin: Origin) -> int:
        trust, key, (title, _) = self.trust, origin.node, read_stream(stream)
        if origin.log.startswith(OWN_ENTRIES):
            return UNLIMITED if title in _IS_OWN and key in trust.standings else 0
        privacy = trust.privacy_cuts.get(_namespace(title) or "", [])
        if rights := self.grants_of(origin):
            if not _covers(rights, title):
                return 0
            public, private = (self._limit_of_grants(rights, stream, origin, cuts) for cuts in ([], privacy))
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
        """How far those of ``rights`` continue a log that were valid when its namespace became private."""
        title, _ = read_stream(stream)
        namespace = _namespace(title) or ""
        privacy = self.trust.privacy_cuts.get(namespace, [])
        marked = [each for each in rights if position(privacy, *_mark(namespace, origin.node, each))]
        inside = (each for each in _choices(marked) if _is_inside(each) and _covers(each, title))
        return max((self._limit_of_grants(each, stream, origin, privacy) for each in inside), default=0)

    def marks(self, namespace: str) -> list[Position]:
        """For the cut of ``Privacy``, which has no date: the present grants of the nodes that will be inside."""
        marks = []
        for key, standing in self.trust.standings.items():
            valid = [it for it in self.trust.grants(key) if not it.cuts and it.grant.kind in ("space", "namespace")]
            if not standing.is_client and any(each.grant.covers("namespace", namespace, "read") for each in valid):
                marks += [(*_mark(namespace, key, each), 1) for each in valid]
        return marks

    def _limit_of_grants(self, rights: Sequence[Right], stream: str, origin: Origin, privacy: Sequence[bytes]) -> int:
        """The highest limit among ``rights`` and the grants that have covered the space since, without a gap."""
        title, _ = read_stream(stream)
        outside = position(privacy, stream, origin) if privacy else UNLIMITED
        limit, until_ms = _end(rights, stream, origin), _until_ms(rights)
        others = (each for each in _choices(self.trust.rights(rights[0].grant.name)) if _covers(each, title))
        for each in sorted(others, key=_since_ms):
            if _since_ms(each) >= until_ms:
                break
            if privacy and _is_inside(rights) and not _is_inside(each):  # privacy has no date, so this bridges no gap
                limit = max(limit, min(_end(each, stream, origin), outside))
            else:
                limit, until_ms = max(limit, _end(each, stream, origin)), max(until_ms, _until_ms(each))
        return limit if _is_inside(rights) else min(limit, outside)

    def grants_of(self, origin: Origin) -> tuple[Right, ...]:
        """The grants under which a log is written."""
        choices = _choices(self.trust.grants_so_far(origin.node))
        return next((each for each in choices if origin.log.startswith(_prefix(each))), ())

    def log_prefixes(self, key: NodeId, title: str) -> list[bytes]:
        """How the id of a log may begin that ``key`` writes to now. It is empty if the key may write nothing.

        While the former secret is still valid, this goes by the role already: such a log outlasts the secret.
        """
        if key not in self.trust.standings or self.trust.is_revoked(key):
            return []
        if self._has_role(key, title):
            return [LOG_BEGINS]
        is_private = _namespace(title) in self.trust.private
        choices = _choices([each for each in self.trust.grants(key) if not each.cuts])
        granted = [_prefix(each) for each in choices if _covers(each, title) and (_is_inside(each) or not is_private)]
        return granted or ([OWN_ENTRIES] if title in _IS_OWN else [])

    def is_current(self, stream: str, origin: Origin) -> bool:
        """Whether a log lasts as long as a right that its author has now, so that it need not begin another."""
        key, (title, _), rights = origin.node, read_stream(stream), self.grants_of(origin)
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
        is_cut = any(_end([each], stream, origin) == end for each in self.trust.grants_so_far(origin.node))
        return is_cut and self.limit(stream, origin) > end

    def writes(self, key: NodeId, title: str) -> bool:
        """Whether the node ``key`` writes to all of a space, and so takes part in its garbage collection."""
        if key not in self.trust.standings:
            return self.vouches(key, title)
        return self.log_prefixes(key, title) not in ([], [OWN_ENTRIES])

    def denial(self, key: NodeId, title: str) -> AccessDenied:
        """The error for a write of ``key`` that it has no right to."""
        denial = space_need(title).denial(key, self.trust.standing(key), self.trust)
        self.on_denied(denial.caller, denial.action)
        return denial

    def vouches(self, key: NodeId, title: str) -> bool:
        """Whether the word of ``key`` counts for the state of a space, as in a snapshot: it could write that anyway."""
        return self.trust.allows(key, "space", title, "write", _namespace(title))

    def may_have_written(self, key: NodeId, title: str) -> bool:
        """Whether a cut of ``key`` has to include this space."""
        return self.vouches(key, title) or self.trust.was_granted(key, "space", title, "write", _namespace(title))

    def reads(self, key: NodeId, title: str) -> bool:
        return self.trust.allows(key, "space", title, "read", _namespace(title))

    def read_denial(self, key: NodeId, title: str) -> AccessDenied | None:
        """The error if the space is in a private namespace that ``key`` is not in."""
        if _namespace(title) not in self.trust.private or self.reads(key, title):
            return None
        return space_need(title, "read").denial(key, self.trust.standing(key), self.trust)

    def is_judged(self, key: NodeId) -> bool:
        """False for a key that can only be unknown because its statements are missing here. Nothing more of it is
        accepted, but nothing is undone."""
        trust = self.trust
        return key in trust.standings or bool(trust.closures) or trust.has_dismissals

    def _has_role(self, key: NodeId, title: str) -> bool:
        role = self._role(key)
        return role == "admin" or (role == "writer" and _namespace(title) not in self.trust.private)

    def _role(self, key: NodeId) -> str | None:
        return None if (standing := self.trust.standing(key)) is None else standing.role


def _namespace(title: str) -> str | None:
    namespace, slash, _ = title.partition("/")
    return namespace if slash else None


def _choices(rights: Sequence[Right]) -> Iterator[tuple[Right, ...]]:
    """What a log may be written under: one grant, or one for spaces with one for namespaces."""
    yield from ((each,) for each in rights)
    namespaces = [each for each in rights if each.grant.kind == "namespace"]
    for space in (each for each in rights if each.grant.kind == "space"):
        yield from ((space, each) for each in namespaces if each.grant.name == space.grant.name)


def _prefix(rights: Sequence[Right]) -> bytes:
    return (rights[0].id if len(rights) == 1 else fingerprint(*(each.id for each in rights)))[:GRANT_BYTES]


def _mark(namespace: str, key: NodeId, right: Right) -> tuple[str, Origin]:
    """What stands for a grant in a cut. No stream in the namespace has this name, since it lacks the slash."""
    return namespace, Origin.of(key, right.id[:LOG_BYTES])


def _end(rights: Sequence[Right], stream: str, origin: Origin) -> int:
    return min((position(each.cuts, stream, origin) for each in rights if each.cuts), default=UNLIMITED)


def _since_ms(rights: Sequence[Right]) -> int:
    return max(each.grant.at_ms for each in rights)


def _until_ms(rights: Sequence[Right]) -> int:
    return min(each.until_ms for each in rights)


def _is_inside(rights: Sequence[Right]) -> bool:
    return rights[-1].grant.kind == "namespace"


def _covers(rights: Sequence[Right], title: str) -> bool:
    namespace = _namespace(title)
    may_read = all(each.grant.covers("space", title, "read", namespace) for each in rights)
    return may_read and rights[0].grant.covers("space", title, "write", namespace)
