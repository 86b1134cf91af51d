"""The invitation that ``gossamer invite`` prints. It has all that a new node needs to prove its membership."""

from collections.abc import Sequence

from gossamer.mesh.trust.key_text import from_text, to_text
from gossamer.mesh.trust.statements import CONSENT, Acceptance, Invitation, ReplicaInvitation, parse, sign
from gossamer.mesh.trust.trust import Trust
from gossamer.transport.identity import ED25519, Identity, Suite

PREFIX = "gossamer-invite-"


class Invite:
    """An invitation as its user holds it. Raises ``ValueError`` if the statements do not match the key.

    It has a secret key, the ticket, and the statements from the charter to the ``Invitation`` that names this key.
    The ticket signs the key of the new node, so the node can join while the administrator is offline.
    """

    def __init__(self, seed: bytes, chain: Sequence[bytes], suite: Suite = ED25519) -> None:
        trust = Trust(chain[0], suite)
        last = parse(chain[-1])
        trust.add(chain)
        self.ticket = Identity(seed, suite)
        invitation = last.statement
        if last.id not in trust.held or not isinstance(invitation, Invitation) or invitation.ticket != self.ticket.id:
            raise ValueError("it was altered after the administrator signed it")
        self.invitation = invitation
        self.chain = chain
        self.charter = chain[0]
        self.mesh = trust.charter.mesh
        self.is_for_replicas = isinstance(invitation, ReplicaInvitation)
        self.text = to_text(PREFIX, seed, chain)
        self._charter_id = trust.id

    @classmethod
    def parse(cls, text: str, suite: Suite = ED25519) -> Invite:
        try:
            return cls(*from_text(PREFIX, str(text)), suite)
        except ValueError as wrong:
            remedy = "copy the whole line that `gossamer invite` printed"
            if PREFIX not in str(text).lower():
                remedy += ", not a path"
            raise ValueError(f"the invitation is invalid: {wrong}; {remedy}") from None

    def check_mesh(self, name: str | None) -> None:
        """Raises ``ValueError`` if a mesh is named, and the invitation is for another."""
        if name not in (None, self.mesh):
            raise ValueError(f"the invitation is for another mesh: {self.mesh!r}, not {name!r}")

    def accept(self, identity: Identity, now_ms: int) -> list[bytes]:
        """The statements that make ``identity`` a member."""
        consent = identity.sign(CONSENT, self._charter_id, self.ticket.id)
        return [*self.chain, sign(self.ticket, self._charter_id, Acceptance(identity.id, max(now_ms, 0), consent))]
