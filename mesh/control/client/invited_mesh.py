"""A client's credentials in an invitation-only mesh, where they take the place of the shared secret."""

from collections.abc import Sequence
from dataclasses import dataclass

from gossamer.mesh.trust.gate import Gate
from gossamer.mesh.trust.invite import Invite
from gossamer.mesh.trust.trust import Trust
from gossamer.transport.base import MILLISECOND, Env
from gossamer.transport.identity import Identity, Mesh
from gossamer.transport.mesh_keys import admission


@dataclass(frozen=True, slots=True, repr=False)
class InvitedMesh(Mesh):
    """A client's key, ``identity``, and the signed ``statements`` that admit it, beginning with the mesh's charter."""

    identity: Identity
    statements: Sequence[bytes]

    @classmethod
    def of(cls, invite: Invite, secret: str | bytes | None) -> InvitedMesh:
        """Derive the credentials from the invitation. A client has no disk, so each run must get the same ones."""
        keys = admission(invite.mesh, secret=secret, open=secret is None)
        statements = invite.accept(invite.ticket, invite.invitation.issued_ms)
        return cls(keys.name, keys.tag, keys.id, keys.proof_key, invite.ticket, statements)

    def gate(self, env: Env) -> Gate:
        """Return the handshake check that a member is invited. It knows of no revocations."""
        trust = Trust(self.statements[0], env.suite, had_secret=self.proof_key is not None)
        trust.add(self.statements)
        return Gate(self.identity, trust, self.id, lambda: env.now() // MILLISECOND)
