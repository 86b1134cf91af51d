"""Signs invitations and revocations with an administrator's key, and replaces such keys with the spare key."""

from collections.abc import Callable, Sequence

from gossamer.mesh.base.node_names import NAME_BYTES_MAX
from gossamer.mesh.trust.invite import Invite
from gossamer.mesh.trust.key_text import from_text, to_text
from gossamer.mesh.trust.notice import Notice
from gossamer.mesh.trust.statements import (
    REPLICAS_MAX,
    Appointment,
    Charter,
    Dismissal,
    Invitation,
    ReplicaInvitation,
    Revocation,
    Role,
    Statement,
    sign,
)
from gossamer.mesh.trust.trust import Trust
from gossamer.transport.identity import ED25519, KEY_BYTES, Identity, NodeId, Suite

type Entropy = Callable[[int], bytes]

PREFIX = "gossamer-admin-"
WEEK_MS = 7 * 86_400_000  # certificates last this long by default, so the only issuer may be down for a long weekend
YEAR_MS = 365 * 86_400_000  # replicas are added and replaced long after their invitation was made
REPLICAS_NAME_BYTES_MAX = NAME_BYTES_MAX - 9  # a dash and a short id follow


class AdminKey:
    """An administrator's key or the spare key, with the ``chain`` of statements that proves its authority.

    The chain begins with the mesh's root statement (charter). Raises ``ValueError`` if it does not appoint this key.
    """

    def __init__(self, seed: bytes, chain: Sequence[bytes], suite: Suite = ED25519) -> None:
        trust = Trust(chain[0], suite)
        trust.add(chain)
        self._identity = Identity(seed, suite)
        self._suite = suite
        self.id = self._identity.id
        self.chain = chain
        self.charter = chain[0]
        self.charter_id = trust.id
        self.mesh = trust.charter.mesh
        self.is_spare = self.id == trust.root.signer
        if not self.is_spare and self.id not in trust.admins:
            raise ValueError("the key is not authorized as an administrator of its mesh")
        self.text = to_text(PREFIX, seed, chain)

    @classmethod
    def create(
        cls, mesh: str, entropy: Entropy, suite: Suite = ED25519, lifetime_ms: int = WEEK_MS
    ) -> tuple[AdminKey, AdminKey]:
        """Create a new mesh, and return its administrator's key and its spare key."""
        seed = entropy(KEY_BYTES)
        spare = entropy(KEY_BYTES)
        chain = [sign(Identity(spare, suite), b"", Charter(mesh, Identity(seed, suite).id, lifetime_ms))]
        return cls(seed, chain, suite), cls(spare, chain, suite)

    @classmethod
    def parse(cls, text: str, suite: Suite = ED25519) -> AdminKey:
        return cls(*from_text(PREFIX, text), suite)

    def sign(self, statement: Statement) -> bytes:
        return sign(self._identity, self.charter_id, statement)

    def announce(self, notice: Notice, trust: Trust) -> bytes:
        return notice.sign(self._identity, trust)

    def invite(
        self,
        name: str,
        role: Role,
        now_ms: int,
        entropy: Entropy,
        valid_ms: int | None = None,
        replicas: int | None = None,
    ) -> Invite:
        """Return an invitation for one key, or for ``replicas`` nodes at a time. Raises ``ValueError``.

        It has to be used within ``valid_ms``. The default is a week, or a year for replicas.
        """
        if valid_ms is None:
            valid_ms = WEEK_MS if replicas is None else YEAR_MS
        seed = entropy(KEY_BYTES)
        ticket = Identity(seed, self._suite).id
        if replicas is None:
            invitation = Invitation(name, role, ticket, now_ms, now_ms + valid_ms)
        elif not 1 <= replicas <= REPLICAS_MAX:
            raise ValueError(f"an invitation must be for 1 to {REPLICAS_MAX} replicas, got {replicas}")
        elif len(name.encode()) > REPLICAS_NAME_BYTES_MAX:
            raise ValueError(f"a name for replicas must be at most {REPLICAS_NAME_BYTES_MAX} bytes, to fit a suffix")
        else:
            invitation = ReplicaInvitation(name, role, ticket, now_ms, now_ms + valid_ms, replicas)
        return Invite(seed, [*self.chain, self.sign(invitation)], self._suite)

    def revoke(self, member: str | NodeId, trust: Trust, now_ms: int, cutoff: Callable[[list[NodeId]], bytes]) -> bytes:
        """Sign the revocation of one invited key, or of a name with all its invitations so far, used or not.

        ``cutoff`` receives the keys that are revoked, and returns the encoded positions up to which their writes count.
        """
        if isinstance(member, str):
            name = member
            before_ms = now_ms
            tickets = sorted(ticket for ticket in trust.invitations if trust.invitation(ticket).name == name)
        elif trust.invitees[member].is_replica:
            return self.sign(Revocation(trust.invitees[member].name, 0, (member,), cutoff([member])))
        else:
            name = trust.invitees[member].name
            before_ms = 0  # other invitations for this name stay valid
            tickets = [trust.invitees[member].ticket]
        keys = sorted({key for ticket in tickets for key in trust.users(ticket)})
        return self.sign(Revocation(name, before_ms, tuple(tickets), cutoff(keys)))

    def revoke_unused(self, name: str, trust: Trust, now_ms: int) -> bytes:
        """Sign the revocation of the invitations for ``name`` so far, except those that ``trust`` knows to be used.

        An invitation for replicas admits no further keys, but those that have used it remain members.
        """
        tickets = sorted(ticket for ticket in trust.invitations if trust.invitation(ticket).name == name)
        shared = [ticket for ticket in tickets if isinstance(trust.invitation(ticket), ReplicaInvitation)]
        replicas = sorted({key for ticket in shared for key in trust.users(ticket)})
        used = [ticket for ticket in tickets if trust.users(ticket) and ticket not in shared]
        unused = tuple(ticket for ticket in tickets if ticket not in used)
        return self.sign(Revocation(name, now_ms, unused, b"", (*used, *replicas), is_for_unused=True))

    def replace_admins(self, trust: Trust, entropy: Entropy) -> tuple[AdminKey, list[bytes]]:
        """Return a new administrator's key, and the statements that appoint it and dismiss all others.

        Call it on the spare key. A statement of a dismissed key stays valid only if ``trust`` holds it now.
        """
        seed = entropy(KEY_BYTES)
        appointment = self.sign(Appointment(Identity(seed, self._suite).id))
        dismissals = [
            self.sign(Dismissal(key, tuple(sorted(id for id, signed in trust.held.items() if signed.signer == key))))
            for key in trust.admins
        ]
        return AdminKey(seed, [self.charter, appointment], self._suite), [appointment, *dismissals]
