"""Decides in a handshake whether a peer gets a link. It is the only part of ``mesh.trust`` that reads a clock.

A certificate ends at its date, or when this node has held it for a whole lifetime, whichever is first. The second rule
needs no wall clock, so a certificate that a wrong clock has dated far ahead cannot admit a revoked node for longer.

An issuer is a node with the role admin, and renews certificates. In this module ``claimed`` holds only the statements
that the peer has presented. Their signatures are verified, but the peer may have left out others, such as a revocation.
"""

from collections.abc import Callable
from typing import Annotated

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from gossamer.mesh.trust.statements import HASH, ReplicaInvitation
from gossamer.mesh.trust.trust import REPLICA_KEYS_MAX, Trust
from gossamer.mesh.trust.witnesses import WITNESSES_MAX, chain_of, is_witnessed
from gossamer.transport.base import ignore
from gossamer.transport.errors import (
    BadCertificate,
    Declined,
    Expired,
    HandshakeError,
    InvitationFull,
    InvitationUsed,
    NotInvited,
    Revoked,
    WrongSecret,
)
from gossamer.transport.handshake import CREDENTIAL_BYTES_MAX
from gossamer.transport.identity import Identity, NodeId

REVOCATIONS_MAX = 32  # the most statements in ``Credential.revocations``; more would exceed its size limit


class Credential(msgspec.Struct, frozen=True, array_like=True):
    """The signed statements that a peer presents in a handshake, so that a node that does not know it can admit it."""

    chain: Annotated[list[bytes], Meta(max_length=3)]  # from the charter to its acceptance
    certificate: Annotated[list[bytes], Meta(max_length=4)]  # its issuer's chain, then its certificate
    digest: HASH  # of all statements that it holds
    mesh_id: HASH  # under which it signs
    is_settled: bool  # it has had a link to an invited member
    is_joining: bool  # it is starting, and waits for such a link
    # The revocations of the issuers, if none is left. A member that has missed them would refuse all links as expired,
    # and so never receive them.
    revocations: Annotated[list[bytes], Meta(max_length=REVOCATIONS_MAX)] = []
    witnesses: Annotated[list[bytes], Meta(max_length=WITNESSES_MAX)] = []  # they prove that it joined in time


read_credential = msgspec.msgpack.Decoder(Credential).decode


def _extended(shown: Credential, **fields: list[bytes]) -> Credential:
    """Return ``shown`` with these fields, or unchanged if they do not fit."""
    longer = replace(shown, **fields)
    return longer if len(msgspec.msgpack.encode(longer)) <= CREDENTIAL_BYTES_MAX else shown


class Gate:
    """Implements ``transport.handshake.Gate`` for one node or client."""

    def __init__(
        self,
        identity: Identity,
        trust: Trust,
        mesh_id: bytes,
        clock_ms: Callable[[], int],
        *,
        ahead_ms: Callable[[], int] = lambda: 0,
        age_ms: Callable[[NodeId], int] = lambda key: 0,
        replica_objection: Callable[[ReplicaInvitation], type[HandshakeError] | None] = lambda invitation: None,
        on_refused: Callable[[HandshakeError], None] = ignore,
        on_other_id: Callable[[bytes], None] = ignore,
    ) -> None:
        self.identity = identity
        self.trust = trust
        self.charter_id = trust.id
        self._mesh_id = mesh_id
        self._clock_ms = clock_ms
        self.ahead_ms = ahead_ms  # how far this clock is ahead of an issuer's
        self.age_ms = age_ms  # for how long this node has held the certificate of a key
        self.replica_objection = replica_objection  # why an invitation admits no further replica now
        self.on_refused = on_refused
        self.on_other_id = on_other_id  # called with the mesh id of a writer or admin, if it differs from this node's
        self.is_settled = False  # it has had a link to an invited member
        self.is_joining = False  # it is starting, and waits for its first link ever
        self.local_client: NodeId | None = None  # the key that the control socket hands out

    @property
    def admits_secret(self) -> bool:
        return self.trust.is_mixed

    def now_ms(self) -> int:
        """The time by which certificates end."""
        return self._clock_ms() - self.ahead_ms()

    def left_ms(self, key: NodeId) -> int | None:
        """The time until the certificate of ``key`` ends, or None if it needs none."""
        end_ms = self.trust.end_ms(key)
        if end_ms is None:
            return None
        return min(end_ms - self.now_ms(), self.trust.charter.lifetime_ms - self.age_ms(key))

    def is_expired(self, peer: NodeId) -> bool:
        """Whether the certificate of ``peer`` has ended. An issuer admits it all the same, and renews it."""
        return (self.left_ms(peer) or 0) < 0 and self.identity.id not in self.trust.issuers

    def credential(self) -> bytes:
        """Encode this node's credential. Revocations and witnesses are included as far as they fit."""
        trust = self.trust
        me = self.identity.id
        signed = trust.certificate(me)
        certificate = [] if signed is None else [*trust.chain(signed.signer), signed.raw]
        shown = Credential(
            trust.chain(me), certificate, trust.digest(), self._mesh_id, self.is_settled, self.is_joining
        )
        revocations = trust.ends_of_issuers()
        if len(revocations) <= REVOCATIONS_MAX:
            shown = _extended(shown, revocations=revocations)
        for witness in chain_of(trust, me):
            shown = _extended(shown, witnesses=[*shown.witnesses, witness])
        return msgspec.msgpack.encode(shown)

    def check(self, peer: NodeId, credential: bytes, *, dialed: bool, is_for_client: bool) -> None:
        """Raise a ``HandshakeError`` unless ``peer`` may have a link.

        ``dialed`` means that this side opened the connection. ``is_for_client`` means that the side that opened it is a
        client, and not a node.
        """
        is_client = is_for_client and not dialed
        if self.trust.is_revoked(peer):
            raise Revoked(peer)
        # A peer without a credential has already proven in the handshake that it knows the secret.
        if not credential or (is_client and peer == self.local_client):
            return
        try:
            shown = read_credential(credential)
        except msgspec.MsgspecError, RecursionError, ValueError:
            raise BadCertificate(peer) from None
        # The peer's statements go into a separate set, so that a refused peer leaves nothing in this node's.
        claimed = Trust(self.trust.root.raw, self.trust.suite)
        claimed.add(shown.chain)
        invitee = claimed.invitee(peer)
        if invitee is None or invitee.is_client != is_client:
            raise BadCertificate(peer) if shown.chain else NotInvited(peer)
        claimed.add([*shown.certificate, *shown.revocations])
        refusal = self._objection(peer, claimed)
        if refusal is not None:
            raise refusal(peer)
        if is_client or not is_for_client:  # a client stores nothing by which it could judge dates and counts
            self._check_ends(peer, claimed, shown)
            self._check_count(peer, claimed, shown)
        if not is_for_client and shown.mesh_id != self._mesh_id:
            # A reader could claim that the mesh has a secret, under which it would count as a writer.
            if invitee.role != "reader" and (shown.is_settled or shown.mesh_id != self.charter_id):
                self.on_other_id(shown.mesh_id)
            is_peer_new = shown.is_joining and shown.mesh_id == self.charter_id
            if is_peer_new and dialed:
                return  # it has not seen this side's credential yet, and declines when it does
            if is_peer_new or (self.is_joining and self._mesh_id == self.charter_id):
                raise Declined(peer, "joining")  # no fault: the new node starts again, with the id that it has learned
            raise WrongSecret(peer, "both nodes are invited, but their meshes were not created with the same secret")

    def _objection(self, key: NodeId, claimed: Trust) -> type[HandshakeError] | None:
        """Return the refusal if this node knows that the invitation of ``key`` is revoked or used up."""
        trust = self.trust
        ticket = claimed.invitees[key].ticket
        if (
            trust.is_revoked(key)
            or trust.cutoffs(claimed.invitation(ticket), key)
            or trust.is_void(claimed.invitations[ticket])
        ):
            return Revoked
        users = trust.users(ticket)
        if claimed.invitees[key].is_replica:
            return InvitationUsed if key not in users and len(users) >= REPLICA_KEYS_MAX else None
        # If this node is still joining with the same invitation, it may itself be the second user. So its own use is no
        # reason to refuse the peer.
        if users and key not in users and not (self.is_joining and users == [self.identity.id]):
            return InvitationUsed
        return None

    def _check_count(self, peer: NodeId, claimed: Trust, shown: Credential) -> None:
        """Refuse a replica beyond the number that its invitation allows."""
        invitation = claimed.invitation_of(peer)
        # A node that is joining does not check this, since it may itself be the one too many.
        if not isinstance(invitation, ReplicaInvitation) or self.is_joining:
            return
        refusal = None if peer in self.trust.users(invitation.ticket) else self.replica_objection(invitation)
        if refusal is InvitationFull and shown.is_settled:
            return  # it has joined elsewhere, and two full groups that refused each other would stay two meshes
        if refusal is not None:
            raise refusal(peer)

    def _check_ends(self, peer: NodeId, claimed: Trust, shown: Credential) -> None:
        """Raise ``Expired`` if ``peer`` used its invitation too late, or if its certificate has ended."""
        certificate = claimed.certificate(peer)
        issuer = certificate.signer if certificate and not self._objection(certificate.signer, claimed) else None
        is_vouched_for = issuer is not None and claimed.is_certified(peer) and not self._is_late(issuer, claimed)
        if self._is_late(peer, claimed) and not is_vouched_for and not self._has_joined_unseen(peer, claimed, shown):
            raise Expired(peer, "the invitation was not used in time")
        if not self.is_expired(peer) or peer in claimed.issuers:
            return
        trust = self.trust
        end_ms = claimed.end_ms(peer) or 0
        if issuer is not None and end_ms >= self.now_ms() and end_ms > (trust.end_ms(peer) or 0):
            return  # it presents a renewal that this node has not received yet
        # A mesh without issuers needs no certificates. So the peer may still prove that all of them are revoked.
        are_valid = not any(map(trust.is_void, claimed.held.values()))
        if not are_valid or not all(claimed.cutoffs(trust.invitation_of(key), key) for key in trust.issuers):
            raise Expired(peer, "the certificate has expired")

    def _has_joined_unseen(self, peer: NodeId, claimed: Trust, shown: Credential) -> bool:
        """Whether ``peer`` joined in time, while this node was away or had not arrived yet."""
        trust = self.trust
        me = self.identity.id
        invitation = claimed.invitation_of(peer)
        if is_witnessed(trust, peer, invitation.ticket, shown.witnesses):
            return True
        if self.is_settled or me not in trust.invitees:
            return False
        # This node has never had a link to a member, so it cannot know who joined when. While its own invitation is
        # valid, it accepts the date that an established member claims.
        is_newcomer = trust.invitation_of(me).expires_ms >= self.now_ms()
        is_mesh = me not in trust.issuers and (shown.is_settled or peer in claimed.issuers) and not shown.is_joining
        return is_newcomer and is_mesh and claimed.joined_ms(peer) <= invitation.expires_ms

    def _is_late(self, key: NodeId, claimed: Trust) -> bool:
        """Whether ``key`` first uses its invitation after that has expired."""
        trust = self.trust
        ticket = claimed.invitees[key].ticket
        end_ms = claimed.invitation(ticket).expires_ms
        if key in trust.users(ticket) or end_ms >= self.now_ms():
            return False
        # The key can claim any date. A member that joined before the expiry would have heard of it, so the date is
        # believed only if no such member is known. A newcomer has to admit those that joined long before.
        return claimed.joined_ms(key) > end_ms or any(trust.joined_ms(member) <= end_ms for member in trust.invitees)
