"""The signed statements that define a mesh with invitations. Each is signer (32 bytes), signature (64), MessagePack.

    spare key ── Charter, Appointment, Dismissal
      administrator's key ── Invitation, ReplicaInvitation, Revocation, Grant, Withdrawal, Privacy, Closure
        ticket of an invitation ── Acceptance
          issuer, a node with the role admin ── Certificate
          any invited node ── Witness

Each line names a key and what it may sign. The spare key creates the mesh, and is then needed only to replace an
administrator's key. A ticket is a key pair that is made for one invitation, and given to the invited user.

A statement depends only on statements with a lower ``Signed.order``. A statement that ends a right has a cutoff: the
positions in logs up to which writes still count (``cutoff.py``).
"""

from fnmatch import fnmatchcase
from typing import Annotated, Literal, TypeAlias, cast, get_args

import msgspec
from msgspec import Meta, Struct

from gossamer.transport.identity import KEY_BYTES, SIGNATURE_BYTES, Identity, NodeId, Suite, fingerprint, verify

Role: TypeAlias = Literal["reader", "writer", "admin"]
Kind: TypeAlias = Literal["namespace", "space", "topic", "capability", "task"]
Access: TypeAlias = Literal["read", "write"]

ROLES: tuple[Role, ...] = get_args(Role)  # each has the rights of those before it
PURPOSE = b"statement"
CONSENT = b"consent"  # the purpose under which a node signs the ticket that it accepts
STATEMENT_BYTES_MAX = 200 << 10  # one fits into a message
CREDENTIAL_BYTES_MAX = 512  # the size limit of each statement that proves membership in a handshake
REPLICAS_MAX = 256  # the most nodes that may run with one invitation at a time
_BODY_AT = KEY_BYTES + SIGNATURE_BYTES

KEY = Annotated[bytes, Meta(min_length=KEY_BYTES, max_length=KEY_BYTES)]
HASH = Annotated[bytes, Meta(min_length=16, max_length=16)]
_NAME = Annotated[str, Meta(min_length=1, max_length=256)]
_MS = Annotated[int, Meta(ge=0, lt=1 << 46)]  # until the year 4199


def is_own_space(title: str) -> bool:
    """Whether the mesh keeps this space for itself, perhaps within a namespace. No grant for spaces covers it."""
    return title == "groups" or title.startswith("gossamer.") or title.split("/", 1)[-1].startswith("mesh.")


class _Statement(msgspec.Struct, frozen=True, array_like=True):
    pass


class Charter(_Statement, frozen=True, tag=1):
    """Creates a mesh, and names its first administrator's key. Its signer is the spare key.

    ``lifetime_ms`` is how long the certificates of this mesh last.
    """

    mesh: _NAME
    admin: KEY
    lifetime_ms: _MS


class Appointment(_Statement, frozen=True, tag=2):
    """``key`` is an administrator's key."""

    key: KEY


class Dismissal(_Statement, frozen=True, tag=3):
    """Voids all that the administrator's key ``key`` has signed or will sign, except the ids in ``keeps``."""

    key: KEY
    keeps: tuple[HASH, ...]


class Invitation(_Statement, frozen=True, tag=4):
    """The holder of the key ``ticket`` may bring in one key, until ``expires_ms``."""

    name: _NAME
    role: Role
    ticket: KEY
    issued_ms: _MS
    expires_ms: _MS

    @property
    def rank(self) -> tuple[int, int, bytes]:
        """Orders the invitations that one key has used. The highest one counts."""
        return ROLES.index(self.role), self.issued_ms, self.ticket

    def node_name(self, given: str) -> str:
        """Return what a node with this invitation is called, if it was ``given`` that name."""
        return self.name


class ReplicaInvitation(Invitation, frozen=True, tag=12):
    """An invitation for many keys, of which ``replicas`` may run at a time. All have the rights of ``name``.

    It has its own tag, since a node that decoded it as an ordinary one would miss the revocation of one replica.
    """

    replicas: Annotated[int, Meta(ge=1, le=REPLICAS_MAX)]

    def node_name(self, given: str) -> str:
        if given == self.name or given.startswith(f"{self.name}-"):
            return given
        return f"{self.name}-{given}"


class Revocation(_Statement, frozen=True, tag=5):
    """Ends invitations for ``name``, and with them the membership of the keys that have used them.

    It ends the invitations in ``tickets``. It also ends those that were issued before ``before_ms``, unless they are in
    ``spared``. Either list may hold the key of a replica in place of a ticket, which means that replica alone.

    ``is_for_unused`` marks a revocation of unused invitations only. It does not affect a caller that is identified by
    the name and has no key (``Trust.named``).
    """

    name: _NAME
    before_ms: _MS
    tickets: tuple[KEY, ...]
    cut: bytes
    spared: tuple[KEY, ...] = ()
    is_for_unused: bool = False

    def ends(self, invitation: Invitation, key: NodeId | None) -> bool:
        """Whether this ends ``invitation``, which is for the same name, for ``key``. None stands for a new key."""
        if isinstance(invitation, ReplicaInvitation) and (key in self.tickets or key in self.spared):
            return key in self.tickets
        is_earlier = invitation.issued_ms < self.before_ms and invitation.ticket not in self.spared
        return is_earlier or invitation.ticket in self.tickets


class Acceptance(_Statement, frozen=True, tag=6):
    """Records that ``key`` uses the invitation whose ticket signs this statement.

    ``consent`` is the signature of the ticket by ``key``. Without it, a member could attach its own invitation to the
    key of another node, which would then be revoked along with it.
    """

    key: KEY
    at_ms: _MS
    consent: bytes


class Certificate(_Statement, frozen=True, tag=7):
    """Allows ``key`` to have links until ``end_ms``, under the name and role of its invitation.

    ``ticket`` identifies the invitation that the issuer knows ``key`` to have used.
    """

    key: KEY
    end_ms: _MS
    ticket: KEY | None = None


class Witness(_Statement, frozen=True, tag=13):
    """Its signer, a member since ``since_ms``, has admitted ``key`` with the invitation that has ``ticket``."""

    key: KEY
    ticket: KEY
    since_ms: _MS


class Grant(_Statement, frozen=True, tag=8):
    """A right of the member ``name`` beyond its role. ``at_ms`` distinguishes it from an equal, withdrawn one."""

    name: _NAME
    kind: Kind
    pattern: _NAME
    access: Access
    at_ms: _MS

    def covers(self, kind: Kind, name: str, access: Access = "write", namespace: str | None = None) -> bool:
        """Whether this grant gives ``access`` to the resource ``name``, which lies in ``namespace``."""
        if access == "write" and self.access != "write":
            return False
        if self.kind == kind:
            return fnmatchcase(name, self.pattern) and not (kind == "space" and is_own_space(name))
        return self.kind == "namespace" and namespace is not None and fnmatchcase(namespace, self.pattern)


class Withdrawal(_Statement, frozen=True, tag=9):
    """Ends the grant whose id is ``grant``.

    Its signer may not know all grants of that member. So it also ends those that are dated before ``before_ms`` and
    have the same kind and pattern. With ``is_all``, it ends them whatever their kind and pattern.
    """

    grant: HASH
    cut: bytes
    before_ms: _MS = 0
    is_all: bool = False

    def includes(self, named: Grant, other: Grant) -> bool:
        """Whether this withdrawal ends ``other``, which is for the same member as the grant that it has ``named``."""
        is_alike = self.is_all or (other.kind, other.pattern) == (named.kind, named.pattern)
        return is_alike and other.at_ms < self.before_ms


class Privacy(_Statement, frozen=True, tag=10):
    """Only administrators and members with a grant may use ``namespace``.

    ``dropped``: how often its spaces were dropped before. Later drops do not count, since outsiders can write them.
    """

    namespace: _NAME
    cut: bytes = b""
    dropped: tuple[tuple[_NAME, int], ...] = ()


class Closure(_Statement, frozen=True, tag=11):
    """Completes the change from a shared secret to invitations: the secret no longer admits any node."""

    cut: bytes


Statement: TypeAlias = (
    Charter
    | Appointment
    | Dismissal
    | Invitation
    | ReplicaInvitation
    | Revocation
    | Acceptance
    | Certificate
    | Witness
    | Grant
    | Withdrawal
    | Privacy
    | Closure
)

_encode = msgspec.msgpack.Encoder(enc_hook=bytes).encode
_decode = msgspec.msgpack.Decoder[Statement](Statement).decode


class Signed(Struct, frozen=True):
    """A statement as it is stored and sent. Its ``id`` does not depend on the signature."""

    id: bytes
    signer: NodeId
    statement: Statement
    raw: bytes

    @property
    def order(self) -> tuple[int, bytes]:
        """Sorts a statement behind all that it depends on."""
        kind = Invitation if isinstance(self.statement, Invitation) else type(self.statement)
        return cast(int, kind.__struct_config__.tag), self.id

    @property
    def changes_rights(self) -> bool:
        """Whether the statement can change what a key may do. Certificates and witnesses matter only for links."""
        return not isinstance(self.statement, Certificate | Witness)

    def is_authentic(self, suite: Suite, charter_id: bytes) -> bool:
        """Whether ``signer`` signed it for the mesh with that charter. A charter itself is signed for ``b""``."""
        return verify(suite, self.signer, PURPOSE, charter_id, self.raw[_BODY_AT:], self.raw[KEY_BYTES:_BODY_AT])


def sign(signer: Identity, charter_id: bytes, statement: Statement) -> bytes:
    """The bytes of ``statement``. Raises ``ValueError`` if a field exceeds its limit."""
    body = _encode(statement)
    return parse(signer.id + signer.sign(PURPOSE, charter_id, body) + body).raw


def parse(raw: bytes) -> Signed:
    """Read a statement without checking its signature. Raises ``ValueError``."""
    try:
        statement = _decode(raw[_BODY_AT:])
    except (msgspec.MsgspecError, RecursionError, ValueError) as wrong:
        raise ValueError(f"malformed membership statement: {wrong}") from None
    is_short = isinstance(statement, Charter | Appointment | Invitation | Acceptance | Certificate | Witness)
    limit = CREDENTIAL_BYTES_MAX if is_short else STATEMENT_BYTES_MAX
    if len(raw) > limit:
        raise ValueError(f"a membership statement of this kind may have at most {limit} bytes, got {len(raw)}")
    return Signed(fingerprint(raw[:KEY_BYTES], raw[_BODY_AT:]), NodeId(raw[:KEY_BYTES]), statement, raw)
