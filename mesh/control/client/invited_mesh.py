"""What a client needs in place of the secret, in a mesh by invitation."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from mesh.transport.base import MILLISECOND, Env
from mesh.transport.identity import Identity, Mesh
from mesh.transport.mesh_keys import admission
from mesh.trust.gate import Gate
from mesh.trust.invite import Invite
from mesh.trust.trust import Trust


@dataclass(frozen=True, slots=True, repr=False)
class InvitedMesh(Mesh):
    """``statements`` begin with the charter, and admit ``identity``."""

    identity: Identity
    statements: Sequence[bytes]

    @classmethod
    def of(cls, invite: Invite, secret: str | bytes | None) -> InvitedMesh:
        """A client has no disk. So its key is the ticket, and each run makes the same statement about it."""
        keys = admission(invite.mesh, secret=secret, open=secret is None)
        statements = invite.accept(invite.ticket, invite.invitation.issued_ms)
        return cls(keys.name, keys.tag, keys.id, keys.proof_key, invite.ticket, statements)

    def gate(self, env: Env) -> Gate:
        """It checks that a member is invited, and knows no revocations."""
        trust = Trust(self.statements[0], env.suite, had_secret=self.proof_key is not None)
        trust.add(self.statements)
        return Gate(self.identity, trust, self.id, lambda: env.now() // MILLISECOND)
