"""Derives the members of a mesh and their rights from signed statements, so that all nodes agree without a server.

Law: names, roles, rights and revocations are a function of the set of statements. They depend on no clock, and not on
the order of arrival, provided that a statement comes with or after those that it depends on.

The limits on the keys of one invitation are an exception: beyond them, a node keeps the keys that arrived first.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, assert_never, cast

from msgspec import Struct

from gossamer.mesh.base.callbacks import Callbacks
from gossamer.mesh.trust.statements import (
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
from gossamer.transport.identity import ED25519, NodeId, Suite, fingerprint, verify

NEVER_MS = 1 << 46  # after every date in a statement
USES_MAX = 8  # keys that are recorded for one invitation; the second is reported, and those beyond are not members
REPLICA_KEYS_MAX = 1000  # the most keys that a replica invitation ever admits; their cutoff must fit into a revocation


class Invitee(Struct, frozen=True):
    """The name and role of an invited key. Replicas share their ``name``."""

    key: NodeId
    name: str
    role: Role
    ticket: bytes  # identifies the invitation that counts
    cutoffs: tuple[bytes, ...]  # the cutoff of each of its revocations
    is_replica: bool = False

    @property
    def label(self) -> str:
        """The name for messages, with its short id if replicas share the name."""
        return f"{self.name} ({self.key.short})" if self.is_replica else self.name

    @property
    def is_revoked(self) -> bool:
        return bool(self.cutoffs)

    @property
    def is_client(self) -> bool:
        """Whether this is a client. It has no disk to store a key, so it uses the ticket of its invitation as one."""
        return self.key == self.ticket


class Right(Struct, frozen=True):
    """A grant. ``cutoffs`` has the cutoff of each of its withdrawals, and ``until_ms`` is the date of the first."""

    id: bytes
    grant: Grant
    cutoffs: tuple[bytes, ...]
    until_ms: int


class Trust:
    """The statements that a node holds, with indexes for queries. Raises ``ValueError`` if ``charter`` is invalid.

    Only an administrator can make the set grow without a limit: an invitation has a bounded number of acceptances,
    an acceptance one witness, and a key one certificate of each issuer.
    """

    def __init__(self, charter: bytes, suite: Suite = ED25519, *, had_secret: bool = False) -> None:
        self.root = root = parse(charter)
        if not isinstance(root.statement, Charter) or not root.is_authentic(suite, b""):
            raise ValueError("the mesh's root of trust is not authentic: it is corrupt, or its signature is invalid")
        self.id = root.id  # every other statement is signed for this id
        self.charter = root.statement
        self.suite = suite
        self.had_secret = had_secret  # the mesh began with a secret
        self.version = 0  # counts the changes, for caches
        self.on_change = Callbacks[Callable[[list[Signed]], object]]()  # receive the statements that were added
        self.on_presumed_revoked = Callbacks[
            Callable[[], object]
        ]()  # members begin or cease to refuse this node as revoked
        self._clear()

    def _clear(self) -> None:
        self.held: dict[bytes, Signed] = {self.id: self.root}  # by id
        self.invitees: dict[NodeId, Invitee] = {}
        self.issuers: set[NodeId] = set()  # the nodes with the role admin, which renew certificates
        self.private: set[str] = set()  # the private namespaces
        self.private_drops: dict[str, int] = {}  # by space: see ``Privacy``
        self.privacy_cutoffs: dict[str, list[bytes]] = {}  # by namespace
        self.closures: list[bytes] = []  # the cutoff of each ``Closure``
        self._admins: dict[bytes, Signed] = {self.charter.admin: self.root}  # the appointment of each key
        # The ids of the statements of each dismissed key that still count.
        self._kept: dict[bytes, frozenset[bytes]] = {}
        self.invitations: dict[bytes, Signed] = {}  # by ticket
        self._uses: dict[bytes, dict[NodeId, Signed]] = {}  # acceptances, by ticket
        self._tickets: dict[NodeId, set[bytes]] = {}  # the invitations that each key has accepted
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

    def invitee(self, key: NodeId) -> Invitee | None:
        """Return the invitee with ``key``, or ``None`` if it is not invited or its statements have not arrived."""
        return self.invitees.get(key)

    def is_revoked(self, key: NodeId) -> bool:
        invitee = self.invitees.get(key)
        return invitee is not None and invitee.is_revoked

    def is_member(self, key: NodeId) -> bool:
        invitee = self.invitees.get(key)
        return self.is_mixed if invitee is None else not invitee.cutoffs

    def may_be_called(self, key: NodeId, name: str) -> bool:
        """Whether the invited node ``key`` may appear as ``name``. A replica cannot take the name of another member."""
        invitation = self.invitation_of(key)
        if name == invitation.name:
            return True
        is_taken = any(other.name == name and not other.is_revoked for other in self.invitees.values())
        return invitation.node_name(name) == name and not is_taken

    def allows(
        self, key: NodeId, kind: Kind, name: str, access: Access = "write", namespace: str | None = None
    ) -> bool:
        """Whether ``key`` now has ``access`` to the resource ``name``, which lies in ``namespace``."""
        return self.permits(self.invitees.get(key), kind, name, access, namespace)

    def named(self, name: str) -> Invitee:
        """Return the invitee for a caller that has no key: the member with this name, or else a reader."""
        valid = (invitee for invitee in self.invitees.values() if invitee.name == name and not invitee.is_revoked)
        cutoffs = tuple(
            revocation.cut for revocation in self._revocations.get(name, ()) if not revocation.is_for_unused
        )
        unknown = Invitee(self.root.signer, name, "reader", b"", cutoffs)
        return max(valid, key=lambda invitee: (ROLES.index(invitee.role), invitee.key), default=unknown)

    def permits(self, invitee: Invitee | None, kind: Kind, name: str, access: Access, namespace: str | None) -> bool:
        """Like ``allows``, for an invitee. None stands for a key that is not invited."""
        is_public = (name if kind == "namespace" else namespace) not in self.private
        if invitee is None:
            return is_public and self.is_mixed
        if invitee.cutoffs:
            return False
        if invitee.role == "admin" or (is_public and (invitee.role == "writer" or access == "read" or self.is_mixed)):
            return True
        if namespace and not is_public and not self.permits(invitee, "namespace", namespace, "read", None):
            return False  # a pattern such as "*" for spaces must not reach into a private namespace
        return any(
            not right.cutoffs and right.grant.covers(kind, name, access, namespace)
            for right in self.rights(invitee.name)
        )

    def grants(self, key: NodeId) -> tuple[Right, ...]:
        """The ``rights`` of the name that ``key`` has."""
        invitee = self.invitees.get(key)
        return () if invitee is None else self.rights(invitee.name)

    def names(self, key: NodeId) -> list[str]:
        """The name that ``key`` has, and those of its other invitations."""
        return sorted({self.invitation(ticket).name for ticket in self._tickets.get(key, ())})

    def keys(self, name: str) -> list[NodeId]:
        """The keys that have or had ``name``."""
        return sorted(key for key in self.invitees if name in self.names(key))

    def grants_so_far(self, key: NodeId) -> list[Right]:
        """Return the grants of all names that ``key`` has had, since its writes stay valid after a change of name."""
        return [right for name in self.names(key) for right in self.rights(name)]

    def was_granted(
        self, key: NodeId, kind: Kind, name: str, access: Access = "write", namespace: str | None = None
    ) -> bool:
        """Whether a grant gives that to ``key``, or did before a withdrawal or a change of name."""
        return any(right.grant.covers(kind, name, access, namespace) for right in self.grants_so_far(key))

    def rights(self, name: str) -> tuple[Right, ...]:
        """The grants for the member ``name``, also the withdrawn ones."""
        if name in self._grants and name not in self._rights:
            given = self._grants[name]
            withdrawals = self._withdrawals_of(name)

            def right(id: bytes) -> Right:
                own = self._withdrawals.get(id, [])
                others = [other for other in withdrawals if other.includes(given[other.grant], given[id])]
                until_ms = min((withdrawal.before_ms for withdrawal in (*own, *others)), default=NEVER_MS)
                # A withdrawal that names this grant takes precedence over those that only include it. Otherwise each
                # later withdrawal could lower the cutoff of an old grant.
                cutoffs = sorted(withdrawal.cut for withdrawal in own or others)
                return Right(id, given[id], tuple(cutoffs), until_ms)

            self._rights[name] = tuple(map(right, sorted(given)))
        return self._rights.get(name, ())

    def next_grant_ms(self, name: str, now_ms: int) -> int:
        """Return the date for a new grant or withdrawal of ``name``, which is later than ``now_ms`` if necessary.

        It is after all known grants, so that a new withdrawal covers them. It is not before any known withdrawal, so
        that none of them ends a new grant.
        """
        given = (right.grant.at_ms + 1 for right in self.rights(name))
        return max([now_ms, *given, *(withdrawal.before_ms for withdrawal in self._withdrawals_of(name))])

    def _withdrawals_of(self, name: str) -> list[Withdrawal]:
        return [withdrawal for id in self._grants.get(name, ()) for withdrawal in self._withdrawals.get(id, ())]

    # -- invitations and certificates --------------------------------------------------------------------------------

    @property
    def admins(self) -> list[NodeId]:
        """The administrator's keys that are not dismissed."""
        return sorted(NodeId(key) for key in self._admins if key not in self._kept)

    def invitation(self, ticket: bytes) -> Invitation:
        """The invitation behind an ``Invitee``."""
        return cast(Invitation, self.invitations[ticket].statement)

    def invitation_of(self, key: NodeId) -> Invitation:
        """The invitation that counts for an invited key."""
        return self.invitation(self.invitees[key].ticket)

    def users(self, ticket: bytes) -> list[NodeId]:
        """Return the keys that have accepted an invitation. Only replicas or a partition make them several."""
        return sorted(self._uses.get(ticket, ()))

    def joined_ms(self, key: NodeId) -> int:
        """Return when an invited key claims to have accepted its invitation, but no time before that was issued."""
        ticket = self.invitees[key].ticket
        return max(cast(Acceptance, self._uses[ticket][key].statement).at_ms, self.invitation(ticket).issued_ms)

    def cutoffs(self, invitation: Invitation, key: NodeId | None = None) -> list[bytes]:
        """The cutoff of each revocation that ends ``invitation`` for ``key``, or for a new key."""
        return [
            revocation.cut
            for revocation in self._revocations.get(invitation.name, ())
            if revocation.ends(invitation, key)
        ]

    def is_void(self, signed: Signed) -> bool:
        """Whether the signer was dismissed, and the dismissal does not keep this statement."""
        return signed.signer in self._kept and signed.id not in self._kept[signed.signer]

    def certificate(self, key: NodeId) -> Signed | None:
        """The certificate of ``key`` that lasts longest, among those of present issuers."""
        valid = (signed for issuer, signed in self._certificates.get(key, {}).items() if issuer in self.issuers)
        return max(valid, key=_by_end, default=None)

    def witness(self, key: NodeId) -> Signed | None:
        """The ``Witness`` for the present invitation of ``key``."""
        invitee = self.invitees.get(key)
        return None if invitee is None else self._witnesses.get(invitee.ticket, {}).get(key)

    def is_certified(self, key: NodeId) -> bool:
        """Whether the ``certificate`` of ``key`` is for its present invitation."""
        certificate = self.certificate(key)
        return certificate is not None and cast(Certificate, certificate.statement).ticket == self.invitees[key].ticket

    def end_ms(self, key: NodeId) -> int | None:
        """When the links of ``key`` end, unless it is renewed. None for an issuer, and in a mesh without one."""
        if not self.issuers or key in self.issuers or key not in self.invitees:
            return None
        certificate = self.certificate(key)
        if certificate is not None:
            return cast(Certificate, certificate.statement).end_ms
        # Without a certificate, a key has one lifetime from the moment at which it could first have got one.
        joined_ms = min(self.joined_ms(key), self.invitation_of(key).expires_ms)
        return max(joined_ms, min(map(self.joined_ms, self.issuers))) + self.charter.lifetime_ms

    def ends_of_issuers(self) -> list[bytes]:
        """The revocations of all issuers, and the appointments of their signers. Empty while an issuer is left."""
        names = {other.name for other in self.invitees.values() if other.role == "admin" and not other.is_client}
        if self.issuers or not names:
            return []
        statements = set()
        for signed in self.held.values():
            if isinstance(signed.statement, Revocation) and signed.statement.name in names:
                appointment = self._admins[signed.signer]
                statements |= {appointment.raw, signed.raw}
        return sorted(statements - {self.root.raw})

    def describe(self, key: NodeId) -> dict[str, Any]:
        """The role of ``key`` and the end of its certificate, as plain values."""
        invitee = self.invitees.get(key)
        role = None if invitee is None else invitee.role
        is_revoked = self.is_revoked(key)
        return {"role": role, "revoked": is_revoked, "ends_ms": None if is_revoked else self.end_ms(key)}

    def chain(self, key: NodeId) -> list[bytes]:
        """The statements that lead from the charter to the membership of ``key``."""
        invitee = self.invitees.get(key)
        if invitee is None:
            return []
        invitation = self.invitations[invitee.ticket]
        links = (self._admins[invitation.signer], invitation, self._uses[invitee.ticket][key])
        return [signed.raw for signed in links if signed is not self.root]

    # -- the set -----------------------------------------------------------------------------------------------------

    def statements(self) -> list[bytes]:
        """Return all statements, each after those that it depends on. The first is the charter."""
        return [signed.raw for signed in sorted(self.held.values(), key=lambda signed: signed.order)]

    def digest(self) -> bytes:
        """Return a hash that is equal on nodes that hold the same statements."""
        return fingerprint(*sorted(self.held))

    def add(self, statements: Iterable[bytes]) -> list[Signed]:
        """Store and return the statements that are new, authentic, and signed by a key that may sign them."""
        parsed = []
        for raw in statements:
            with suppress(ValueError):  # it may be of a newer version
                parsed.append(parse(raw))
        added = []
        for signed in sorted(parsed, key=lambda signed: signed.order):
            is_acceptable = signed.id not in self.held and signed.is_authentic(self.suite, self.id)
            if is_acceptable and self._take(signed):
                added.append(signed)
        if any(isinstance(signed.statement, Dismissal) for signed in added):
            # A dismissal voids statements that were applied before, and all that depend on them. Replaying the set
            # gives the same result as if the dismissal had arrived first.
            before = sorted(self.held.values(), key=lambda signed: signed.order)
            self._clear()
            for signed in before:
                self._take(signed)
        added = [signed for signed in added if signed.id in self.held]
        if added:
            self.version += 1
            self.on_change(added)
        return added

    def _take(self, signed: Signed) -> bool:
        if not self._is_authorized(signed) or not self._apply(signed):
            return False
        self.held[signed.id] = signed
        return True

    def _is_authorized(self, signed: Signed) -> bool:
        """Whether the signer may make this kind of statement. ``statements.py`` has the hierarchy."""
        signer = signed.signer
        match signed.statement:
            case Appointment() | Dismissal():
                return signer == self.root.signer
            case Acceptance(key, _, consent):
                return signer in self.invitations and verify(self.suite, key, CONSENT, self.id, signer, consent)
            case Certificate(key):
                return key in self.invitees and signer in self.invitees and self.invitees[signer].role == "admin"
            case Witness(key, ticket):
                is_node = signer in self.invitees and not self.invitees[signer].is_client
                return is_node and signer != key and key in self._uses.get(ticket, ())
            case _:
                return signer in self._admins and not self.is_void(signed)

    def _apply(self, signed: Signed) -> bool:
        """Add a statement to the indexes. Return False if it adds nothing to what is held."""
        match statement := signed.statement:
            case Charter():
                return False
            case Appointment(key):
                self._admins.setdefault(key, signed)
            case Dismissal(key, keeps):
                # The intersection makes the order of several dismissals irrelevant.
                self._kept[key] = self._kept.get(key, frozenset(keeps)).intersection(keeps)
            case Invitation():
                return self.invitations.setdefault(statement.ticket, signed) is signed
            case Revocation():
                self._revocations.setdefault(statement.name, []).append(statement)
                for member, tickets in self._tickets.items():
                    if any(self.invitation(ticket).name == statement.name for ticket in tickets):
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
            case Privacy(namespace, cutoff, dropped):
                for space, count in dropped:
                    self.private_drops[space] = max(count, self.private_drops.get(space, 0))
                self.privacy_cutoffs.setdefault(namespace, []).append(cutoff)
                self.private.add(namespace)
            case Closure(cutoff):
                self.closures = sorted((*self.closures, cutoff))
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
        """Keep only the statement with the highest ``rank`` for ``key``. Return whether that is ``signed``."""
        former = among.get(key)
        if former is not None:
            if rank(former) >= rank(signed):
                return False
            del self.held[former.id]
        among[key] = signed
        return True

    def _update(self, key: NodeId) -> None:
        """Compute the name and role of ``key`` again."""
        invitations = [self.invitation(ticket) for ticket in self._tickets[key]]
        # The highest role counts, since a lower one would undo writes without a cutoff.
        best = max(invitations, key=lambda invitation: invitation.rank)
        cutoffs = tuple(sorted({cutoff for invitation in invitations for cutoff in self.cutoffs(invitation, key)}))
        is_replica = isinstance(best, ReplicaInvitation)
        self.invitees[key] = invitee = Invitee(key, best.name, best.role, best.ticket, cutoffs, is_replica)
        if invitee.role == "admin" and not invitee.is_revoked and not invitee.is_client:
            self.issuers.add(key)
        else:
            self.issuers.discard(key)


def _by_end(signed: Signed) -> tuple[int, bytes]:
    return cast(Certificate, signed.statement).end_ms, signed.id


def _by_seniority(signed: Signed) -> tuple[int, bytes]:
    return -cast(Witness, signed.statement).since_ms, signed.id


def _by_age(signed: Signed) -> tuple[int, bytes]:
    return -cast(Acceptance, signed.statement).at_ms, signed.id
