"""Proves to a member that was offline that a new node joined before its invitation expired.

The key could claim any date. So the neighbour that has been a member longest signs a ``Witness`` for it. That neighbour
has a witness too, and so on. This chain leads back to a member that the returning one knows, even if all members were
replaced several times meanwhile.
"""

from collections.abc import Sequence
from typing import cast

from gossamer.mesh.trust.statements import Witness, parse
from gossamer.mesh.trust.trust import Trust
from gossamer.transport.identity import NodeId

WITNESSES_MAX = 12  # the longest chain, which fills half of a credential


def better_witness(trust: Trust, me: NodeId, peer: NodeId) -> Witness | None:
    """Return what ``me`` should sign for its neighbour ``peer``, unless a member as senior has done so."""
    own = Witness(peer, trust.invitees[peer].ticket, trust.joined_ms(me))
    held = trust.witness(peer)
    if held is not None and cast(Witness, held.statement).since_ms <= own.since_ms:
        return None
    return own


def chain_of(trust: Trust, key: NodeId) -> list[bytes]:
    """Return the witness of ``key``, that of its signer, and so on."""
    chain: list[bytes] = []
    while len(chain) < WITNESSES_MAX:
        witness = trust.witness(key)
        if witness is None or witness.raw in chain:  # two members may be each other's witness
            break
        chain.append(witness.raw)
        key = witness.signer
    return chain


def is_witnessed(trust: Trust, key: NodeId, ticket: bytes, chain: Sequence[bytes]) -> bool:
    """Whether ``chain`` leads from the use of ``ticket`` by ``key`` to a node that ``trust`` knows as a member."""
    subject = key
    for position, raw in enumerate(chain):
        try:
            signed = parse(raw)
        except ValueError:
            return False
        witness = signed.statement
        if not isinstance(witness, Witness) or witness.key != subject or not signed.is_authentic(trust.suite, trust.id):
            return False
        if position == 0 and witness.ticket != ticket:
            return False
        subject = signed.signer
        invitee = trust.invitee(subject)
        if invitee is not None:
            # A member cannot vouch for its own further invitation.
            return key != subject and not invitee.is_revoked and not invitee.is_client
    return False
