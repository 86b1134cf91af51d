"""``Trust``: the statements that a node holds, and what follows from them.

Law: names, roles, rights and revocations are a function of the set of statements. They depend on no clock, and not on
the order of arrival, provided that a statement comes with or after those that it depends on.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, assert_never, cast

from msgspec import Struct

from mesh.base.callbacks import Callbacks
from mesh.transport.identity import ED25519, NodeId, Suite, fingerprint, verify
from mesh.trust.statements import (
    CONSENT,
    REPLICAS_MAX,
    ROLES,
    Acceptance,
    Access,
    Appointment,
    Certificate,
    Charter,
    Closure,
    Dismissal,
    Grant,
    Invitation,
    Kind,
    Privacy,
    ReplicaInvitation,
    Revocation,
    Role,
    Signed,
    Withdrawal,
    Witness,
    parse,
)

NEVER_MS = 1 << 46  # after every date in a statement
USES_MAX = 8  # keys that are recorded for one invitation; the second is reported, and those beyond are not members
REPLICA_KEYS_MAX = 1000  # that one invitation for replicas admits in its life: their cut has to fit into a revocation


class Standing(Struct, frozen=True):
    """What an invited key is. ``cuts`` has the cut of each of its revocations. Replicas share their ``name``."""

    key: NodeId
    name: str
    role: Role
    ticket: bytes
    cuts: tuple[bytes, ...]
    is_replica: bool = False

    @property
    def label(self) -> str:
        """Names it in a message."""
        return f"{self.name} ({self.key.short})" if self.is_replica else self.name

    @property
    def is_revoked(self) -> bool:
        return bool(self.cuts)

    @property
    def is_client(self) -> bool:
        """A client has no disk, so its key is the ticket of its invitation."""
        return self.key == self.ticket


class Right(Struct, frozen=True):
    """A grant. ``cuts`` has the cut of each of its withdrawals, and ``until_ms`` is the date of the first."""

    id: bytes
    grant: Grant
    cuts: tuple[bytes, ...]
    until_ms: int


class Trust:
    """See the module. ``had_secret``: the mesh began with a secret. Raises ``ValueError`` if ``charter`` is none.

    Only an administrator can make the set grow without a limit: an invitation has a bounded number of acceptances,
    an acceptance one witness, and a key one certificate of each issuer.
    """

    def __init__(self, charter: bytes, suite: Suite = ED25519, *, had_secret: bool = False) -> None:
        self.root = root = parse(charter)
        if not isinstance(root.statement, Charter) or not root.is_authentic(suite, b""):
            raise ValueError("the charter of the mesh is not authentic")
        self.id, self.charter, self.suite, self.had_secret = root.id, root.statement, suite, had_secret
        self.version = 0
        self.on_change = Callbacks[Callable[[list[Signed]], object]]()
        self.on_shut_out = Callbacks[Callable[[], object]]()  # members begin or cease to refuse this node as revoked
        self._clear()

    def _clear(self) -> None:
        self.held: dict[bytes, Signed] = {self.id: self.root}  # by id
        self.standings: dict[NodeId, Standing] = {}
        self.issuers: set[NodeId] = set()
        self.private: set[str] = set()
        self.private_drops: dict[str, int] = {}  # by space: see ``Privacy``
        self.privacy_cuts: dict[str, list[bytes]] = {}  # by namespace
        self.closures: list[bytes] = []
        self._admins: dict[bytes, Signed] = {self.charter.admin: self.root}
        self._kept: dict[bytes, frozenset[bytes]] = {}  # by dismissed key
        self.invitations: dict[bytes, Signed] = {}  # by ticket
        self._uses: dict[bytes, dict[NodeId, Signed]] = {}  # acceptances, by ticket
        self._tickets: dict[NodeId, set[bytes]] = {}
        self._certificates: dict[bytes, dict[NodeId, Signed]] = {}  # by key and issuer
        self._witnesses: dict[bytes, dict[NodeId, Signed]] = {}  # by ticket and key
        self._revocations: dict[str, list[Revocation]] = {}  # by name
        self._grants: dict[str, dict[bytes, Grant]] = {}  # by name and id
        self._withdrawals: dict[bytes, list[Withdrawal]] = {}  # by grant
        self._rights: dict[str, tuple[Right, ...]] = {}  # by name: what ``rights`` has computed from these two

    # -- members and rights ------------------------------------------------------------------------------------------

    @property
    def is_mixed(self) -> bool:
        """Whether the former secret still makes a member. Any key is then a writer, unless it is revoked."""
        return self.had_secret and not self.closures

    @property
    def has_dismissals(self) -> bool:
        return bool(self._kept)

    def standing(self, key: NodeId) -> Standing | None:
        """None if ``key`` is not invited, or its statements have not arrived yet."""
        return self.standings.get(key)

    def is_revoked(self, key: NodeId) -> bool:
        return (found := self.standings.get(key)) is not None and found.is_revoked

    def is_member(self, key: NodeId) -> bool:
        found = self.standings.get(key)
        return self.is_mixed if found is None else not found.cuts

    def may_be_called(self, key: NodeId, name: str) -> bool:
        """Whether the invited node ``key`` may appear as ``name``. A replica cannot take the name of another member."""
        invitation = self.invitation_of(key)
        if name == invitation.name:
            return True
        is_taken = any(each.name == name and not each.is_revoked for each in self.standings.values())
        return invitation.node_name(name) == name and not is_taken

    def allows(
        self, key: NodeId, kind: Kind, name: str, access: Access = "write", namespace: str | None = None
    ) -> bool:
        """Whether ``key`` now has ``access`` to the thing ``name``, which lies in ``namespace``."""
        return self.permits(self.standings.get(key), kind, name, access, namespace)

    def named(self, name: str) -> Standing:
        """The standing of a caller that has only a name: that of the member so called, or else that of a reader."""
        valid = (each for each in self.standings.values() if each.name == name and not each.is_revoked)
        cuts = tuple(each.cut for each in self._revocations.get(name, ()) if not each.is_for_unused)
        unknown = Standing(self.root.signer, name, "reader", b"", cuts)
        return max(valid, key=lambda each: (ROLES.index(each.role), each.key), default=unknown)

    def permits(self, found: Standing | None, kind: Kind, name: str, access: Access, namespace: str | None) -> bool:
        """``allows``, for a standing."""
        is_public = (name if kind == "namespace" else namespace) not in self.private
        if found is None:
            return is_public and self.is_mixed
        if found.cuts:
            return False
        if found.role == "admin" or (is_public and (found.role == "writer" or access == "read" or self.is_mixed)):
            return True
        if namespace and not is_public and not self.permits(found, "namespace", namespace, "read", None):
            return False  # a pattern such as "*" for spaces must not reach into a private namespace
        return any(not it.cuts and it.grant.covers(kind, name, access, namespace) for it in self.rights(found.name))

    def grants(self, key: NodeId) -> tuple[Right, ...]:
        """The ``rights`` of the name that ``key`` has."""
        return () if (found := self.standings.get(key)) is None else self.rights(found.name)

    def names(self, key: NodeId) -> list[str]:
        """The name that ``key`` has, and those of its other invitations."""
        return sorted({self.invitation(each).name for each in self._tickets.get(key, ())})

    def keys(self, name: str) -> list[NodeId]:
        """The keys that have or had ``name``."""
        return sorted(each for each in self.standings if name in self.names(each))

    def grants_so_far(self, key: NodeId) -> list[Right]:
        """The ``rights`` of all its ``names``: what it wrote under them outlasts a change of name."""
        return [each for name in self.names(key) for each in self.rights(name)]

    def was_granted(
        self, key: NodeId, kind: Kind, name: str, access: Access = "write", namespace: str | None = None
    ) -> bool:
        """Whether a grant gives that to ``key``, or did before a withdrawal or a change of name."""
        return any(each.grant.covers(kind, name, access, namespace) for each in self.grants_so_far(key))

    def rights(self, name: str) -> tuple[Right, ...]:
        """The grants for the member ``name``, also the withdrawn ones."""
        if name in self._grants and name not in self._rights:
            given, ends = self._grants[name], self._withdrawals_of(name)

            def right(id: bytes) -> Right:
                """Its own withdrawals go first, or each later one could lower the cut of an old grant."""
                own = self._withdrawals.get(id, [])
                others = [it for it in ends if it.includes(given[it.grant], given[id])]
                until_ms = min((each.before_ms for each in (*own, *others)), default=NEVER_MS)
                return Right(id, given[id], tuple(sorted(each.cut for each in own or others)), until_ms)

            self._rights[name] = tuple(map(right, sorted(given)))
        return self._rights.get(name, ())

    def next_grant_ms(self, name: str, now_ms: int) -> int:
        """The date for a new grant or withdrawal of ``name``: after all its grants, and before no withdrawal."""
        given = (each.grant.at_ms + 1 for each in self.rights(name))
        return max([now_ms, *given, *(each.before_ms for each in self._withdrawals_of(name))])

    def _withdrawals_of(self, name: str) -> list[Withdrawal]:
        return [each for id in self._grants.get(name, ()) for each in self._withdrawals.get(id, ())]

    # -- invitations and certificates --------------------------------------------------------------------------------

    @property
    def admins(self) -> list[NodeId]:
        """The administrator's keys that are not dismissed."""
        return sorted(NodeId(each) for each in self._admins if each not in self._kept)

    def invitation(self, ticket: bytes) -> Invitation:
        """The invitation behind a ``Standing``."""
        return cast(Invitation, self.invitations[ticket].statement)

    def invitation_of(self, key: NodeId) -> Invitation:
        """The invitation that counts for an invited key."""
        return self.invitation(self.standings[key].ticket)

    def users(self, ticket: bytes) -> list[NodeId]:
        """The keys that have accepted an invitation: its replicas, or those that used it on both sides of a cut."""
        return sorted(self._uses.get(ticket, ()))

    def joined_ms(self, key: NodeId) -> int:
        """When an invited key accepted its invitation, by its own word."""
        ticket = self.standings[key].ticket
        return max(cast(Acceptance, self._uses[ticket][key].statement).at_ms, self.invitation(ticket).issued_ms)

    def cuts(self, invitation: Invitation, key: NodeId | None = None) -> list[bytes]:
        """The cut of each revocation that ends ``invitation`` for ``key``, or for a new key."""
        return [each.cut for each in self._revocations.get(invitation.name, ()) if each.ends(invitation, key)]

    def is_void(self, signed: Signed) -> bool:
        """Whether it has ended with the administrator's key that signed it."""
        return signed.signer in self._kept and signed.id not in self._kept[signed.signer]

    def certificate(self, key: NodeId) -> Signed | None:
        """The certificate of ``key`` that lasts longest, among those of present issuers."""
        valid = (each for issuer, each in self._certificates.get(key, {}).items() if issuer in self.issuers)
        return max(valid, key=_by_end, default=None)

    def witness(self, key: NodeId) -> Signed | None:
        """The ``Witness`` for the present invitation of ``key``."""
        found = self.standings.get(key)
        return None if found is None else self._witnesses.get(found.ticket, {}).get(key)

    def is_certified(self, key: NodeId) -> bool:
        """Whether the ``certificate`` of ``key`` is for its present invitation."""
        found = self.certificate(key)
        return found is not None and cast(Certificate, found.statement).ticket == self.standings[key].ticket

    def end_ms(self, key: NodeId) -> int | None:
        """When the links of ``key`` end, unless it is renewed. None for an issuer, and in a mesh without one."""
        if not self.issuers or key in self.issuers or key not in self.standings:
            return None
        if (certificate := self.certificate(key)) is not None:
            return _by_end(certificate)[0]
        joined_ms = min(self.joined_ms(key), self.invitation_of(key).expires_ms)
        return max(joined_ms, min(map(self.joined_ms, self.issuers))) + self.charter.lifetime_ms

    def ends_of_issuers(self) -> list[bytes]:
        """The revocations of all issuers, and the appointments of their signers. Empty while an issuer is left."""
        names = {each.name for each in self.standings.values() if each.role == "admin" and not each.is_client}
        if self.issuers or not names:
            return []
        ends = [it for it in self.held.values() if isinstance(it.statement, Revocation) and it.statement.name in names]
        return sorted({it.raw for each in ends for it in (self._admins[each.signer], each) if it is not self.root})

    def describe(self, key: NodeId) -> dict[str, Any]:
        """The role of ``key`` and the end of its certificate, as plain values."""
        role, is_revoked = found.role if (found := self.standings.get(key)) else None, self.is_revoked(key)
        return {"role": role, "revoked": is_revoked, "ends_ms": None if is_revoked else self.end_ms(key)}

    def chain(self, key: NodeId) -> list[bytes]:
        """The statements that lead from the charter to the standing of ``key``."""
        if (found := self.standings.get(key)) is None:
            return []
        invitation = self.invitations[found.ticket]
        links = (self._admins[invitation.signer], invitation, self._uses[found.ticket][key])
        return [each.raw for each in links if each is not self.root]

    # -- the set -----------------------------------------------------------------------------------------------------

    def statements(self) -> list[bytes]:
        """All of them, each behind those that it depends on. The first is the charter."""
        return [each.raw for each in sorted(self.held.values(), key=lambda each: each.order)]

    def digest(self) -> bytes:
        """Equal on nodes that hold the same statements."""
        return fingerprint(*sorted(self.held))

    def add(self, statements: Iterable[bytes]) -> list[Signed]:
        """Take those that are new, authentic, and signed by a key that may do so. Returns them."""
        parsed = []
        for raw in statements:
            with suppress(ValueError):  # it may be of a newer version
                parsed.append(parse(raw))
        added = [
            each
            for each in sorted(parsed, key=lambda each: each.order)
            if each.id not in self.held and each.is_authentic(self.suite, self.id) and self._take(each)
        ]
        if any(isinstance(each.statement, Dismissal) for each in added):
            before = sorted(self.held.values(), key=lambda each: each.order)
            self._clear()
            for each in before:
                self._take(each)
        if added := [each for each in added if each.id in self.held]:
            self.version += 1
            self.on_change(added)
        return added

    def _take(self, signed: Signed) -> bool:
        if is_taken := self._is_authorized(signed) and self._apply(signed):
            self.held[signed.id] = signed
        return is_taken

    def _is_authorized(self, signed: Signed) -> bool:
        signer = signed.signer
        match signed.statement:
            case Appointment() | Dismissal():
                return signer == self.root.signer
            case Acceptance(key, _, consent):
                return signer in self.invitations and verify(self.suite, key, CONSENT, self.id, signer, consent)
            case Certificate(key):
                return key in self.standings and signer in self.standings and self.standings[signer].role == "admin"
            case Witness(key, ticket):
                is_node = signer in self.standings and not self.standings[signer].is_client
                return is_node and signer != key and key in self._uses.get(ticket, ())
            case _:
                return signer in self._admins and not self.is_void(signed)

    def _apply(self, signed: Signed) -> bool:
        """False if it adds nothing to what is held."""
        match statement := signed.statement:
            case Charter():
                return False
            case Appointment(key):
                self._admins.setdefault(key, signed)
            case Dismissal(key, keeps):
                self._kept[key] = self._kept.get(key, frozenset(keeps)).intersection(keeps)
            case Invitation():
                return self.invitations.setdefault(statement.ticket, signed) is signed
            case Revocation():
                self._revocations.setdefault(statement.name, []).append(statement)
                for member, tickets in self._tickets.items():
                    if any(self.invitation(each).name == statement.name for each in tickets):
                        self._update(member)
            case Acceptance(key):
                return self._accept(NodeId(key), signed)
            case Certificate(key):
                return self._replace(self._certificates.setdefault(key, {}), signed.signer, signed, _by_end)
            case Witness(key, ticket):
                return self._replace(self._witnesses.setdefault(ticket, {}), NodeId(key), signed, _by_seniority)
            case Grant():
                self._grants.setdefault(statement.name, {})[signed.id] = statement
                self._rights.clear()
            case Withdrawal(grant):
                self._withdrawals.setdefault(grant, []).append(statement)
                self._rights.clear()
            case Privacy(namespace, cut, dropped):
                for space, count in dropped:
                    self.private_drops[space] = max(count, self.private_drops.get(space, 0))
                self.privacy_cuts.setdefault(namespace, []).append(cut)
                self.private.add(namespace)
            case Closure(cut):
                self.closures = sorted((*self.closures, cut))
            case _:
                assert_never(statement)
        return True

    def _accept(self, key: NodeId, signed: Signed) -> bool:
        uses = self._uses.setdefault(signed.signer, {})
        uses_max = USES_MAX
        if isinstance(self.invitation(signed.signer), ReplicaInvitation):
            if key == signed.signer:
                return False  # a client, which could not be revoked without all replicas
            uses_max = REPLICA_KEYS_MAX + REPLICAS_MAX  # the last ones may join through several members at once
        if (key not in uses and len(uses) >= uses_max) or not self._replace(uses, key, signed, _by_age):
            return False
        self._tickets.setdefault(key, set()).add(bytes(signed.signer))
        self._update(key)
        return True

    def _replace(
        self, among: dict[NodeId, Signed], key: NodeId, signed: Signed, rank: Callable[[Signed], tuple[int, bytes]]
    ) -> bool:
        if (former := among.get(key)) is not None:
            if rank(former) >= rank(signed):
                return False
            del self.held[former.id]
        among[key] = signed
        return True

    def _update(self, key: NodeId) -> None:
        """Of several invitations the highest role counts, since a lower one would undo writes without a cut."""
        invitations = [self.invitation(each) for each in self._tickets[key]]
        best = max(invitations, key=lambda each: each.rank)
        cuts = tuple(sorted({cut for each in invitations for cut in self.cuts(each, key)}))
        is_replica = isinstance(best, ReplicaInvitation)
        self.standings[key] = found = Standing(key, best.name, best.role, best.ticket, cuts, is_replica)
        if found.role == "admin" and not found.is_revoked and not found.is_client:
            self.issuers.add(key)
        else:
            self.issuers.discard(key)


def _by_end(signed: Signed) -> tuple[int, bytes]:
    return cast(Certificate, signed.statement).end_ms, signed.id


def _by_seniority(signed: Signed) -> tuple[int, bytes]:
    return -cast(Witness, signed.statement).since_ms, signed.id


def _by_age(signed: Signed) -> tuple[int, bytes]:
    return -cast(Acceptance, signed.statement).at_ms, signed.id
