"""Determines at startup which mesh an invited node belongs to, from its disk and its invitation.

Every signature covers the id of the mesh. A mesh that began with invitations has the id of its charter. One that
began with a secret keeps the id that it had, so that its nodes can change one by one.

The charter is the signed statement that creates a mesh with invitations. A ticket is the key of an invitation. It
signs the statement by which a node accepts that invitation, and each statement begins with the key of its signer.
"""

from dataclasses import replace

from gossamer.mesh.base.errors import DataOfAnotherMesh, NotAdmitted
from gossamer.mesh.state.replica.logs.secret_change import KEY, META, MeshRecord
from gossamer.mesh.trust.invite import Invite
from gossamer.mesh.trust.statements import ROLES, Invitation, ReplicaInvitation
from gossamer.mesh.trust.trust import Invitee, Trust
from gossamer.transport.base import MILLISECOND, Env, Records, Storage
from gossamer.transport.identity import KEY_BYTES, Identity, Mesh, Suite

STATEMENTS = "statements"  # the table with all signed statements, by their id
CHARTER = b"charter"  # in META
SETTLED = b"settled"  # in META: the id of the mesh at the last link to an invited member
UNCONFIRMED = b"unconfirmed"  # in META: the ticket of a member's new invitation, until another member has accepted it


def is_enrolled(storage: Records) -> bool:
    """Whether this disk belongs to a mesh with invitations. It then stays so, also if no invitation is given."""
    return any(storage.get(META, key) for key in (CHARTER, SETTLED))


def charter_ids(storage: Records, trust: Trust | None, suite: Suite) -> list[bytes]:
    """Return the ids of the mesh that follow from this node's present invitation, and from that of its last start."""
    if trust is None:
        return []
    stored = storage.get(META, CHARTER)
    return [trust.id] if stored is None else [trust.id, Trust(stored, suite).id]


def enrol(
    env: Env, storage: Storage, identity: Identity, mesh: Mesh, invite: Invite | None, data: str, learned_id: bytes
) -> tuple[Mesh, Trust]:
    """Return the mesh with its true id, and the statements. ``mesh`` is derived from the name and the secret.

    This writes nothing. It checks the signature of each stored statement, so run it off the loop. Raises
    ``DataOfAnotherMesh`` and ``NotAdmitted``.

    ``data`` names the data directory in errors. ``learned_id`` is the id of the mesh that a member has reported in an
    earlier attempt to start, or empty.
    """
    stored = storage.get(META, CHARTER)
    settled = storage.get(META, SETTLED)
    charter = stored if invite is None else invite.charter
    if charter is None:
        raise NotAdmitted("not-invited", f"the data directory {data} is damaged", "restart with its invitation")
    if settled and stored not in (None, charter):
        why = f"the data directory {data} belongs to the mesh of another administrator"
        raise NotAdmitted("wrong-mesh", why, "use another data directory for this invitation")
    trust = Trust(charter, env.suite)
    if trust.charter.mesh != mesh.name:
        raise DataOfAnotherMesh(data, trust.charter.mesh, mesh.name)
    if mesh.proof_key is None:
        # No secret was given, so the id has to come from the disk, from a member, or from the charter.
        record = storage.get(META, KEY)
        former = b"" if record is None else MeshRecord.unpack(record).ids[-1]
        # The last id on disk came from a secret if neither the name alone nor the stored charter explains it.
        had_secret = former != mesh.id and (stored is None or former != Trust(stored, env.suite).id)
        id_of_secret = former if had_secret else b""
        mesh = replace(mesh, id=settled or learned_id or id_of_secret or trust.id)
    trust.had_secret = mesh.id != trust.id
    # An invitation that no member has accepted yet is withdrawn by starting with another one.
    ticket = storage.get(META, UNCONFIRMED)
    taken_back = ticket if invite is not None and invite.invitation.ticket != ticket else None
    trust.add(raw for _, raw in storage.scan(STATEMENTS, b"") if raw[:KEY_BYTES] != taken_back)
    if invite is not None:
        held = trust.invitee(identity.id)
        now_ms = env.now() // MILLISECOND
        if held is not None and not held.is_revoked and identity.id not in trust.users(invite.invitation.ticket):
            _check_change(trust, held, invite.invitation, now_ms, data)
        trust.add(invite.accept(identity, now_ms))
    if identity.id not in trust.invitees:
        raise NotAdmitted("not-invited", f"the key in {data} has no valid invitation", "ask for one: gossamer invite")
    return mesh, trust


def _check_change(trust: Trust, held: Invitee, new: Invitation, now_ms: int, data: str) -> None:
    """Raise ``NotAdmitted`` if this node, which is a member already, must not change to the invitation ``new``."""
    if ROLES.index(new.role) < ROLES.index(held.role):
        why = f"the key in {data} has the role {held.role}, which an invitation as a {new.role} cannot lower"
        raise NotAdmitted("lower-role", why, "revoke the node, invite it again, and use a new data directory")
    remedy = "start the node without this invitation, or ask for a new one: gossamer invite"
    if trust.cutoffs(new):
        why = f"this invitation was revoked, and using it would revoke the key in {data} too"
        raise NotAdmitted("revoked", why, remedy)
    if trust.users(new.ticket) and not isinstance(new, ReplicaInvitation):
        why = f"another key has used this invitation for {new.name!r}; the key in {data} joined as {held.name!r}"
        raise NotAdmitted("invitation-used", why, remedy)
    if new.expires_ms < now_ms:
        raise NotAdmitted("expired", "the invitation has expired by the clock of this machine", remedy)
    if new.rank < trust.invitation(held.ticket).rank:  # no handshake would show it, so no member would check it
        why = f"the key in {data} joined as {held.name!r} with a newer invitation than this one for {new.name!r}"
        raise NotAdmitted("expired", why, remedy)


def is_unconfirmed(storage: Storage, ticket: bytes) -> bool:
    """Whether this node was admitted before, and no member has accepted its new invitation with ``ticket`` yet."""
    is_stored = any(raw[:KEY_BYTES] == ticket for _, raw in storage.scan(STATEMENTS, b""))
    return bool(storage.get(META, SETTLED)) and (not is_stored or storage.get(META, UNCONFIRMED) == ticket)
