"""Limits the number of replicas: nodes that share one invitation, such as the pods of a deployment.

The limit is on those that run at a time, since a replica without a volume has a new key at each start. It is checked
when a key joins: by the member that admits it, and by the replica itself, since several members may admit at once.
A key that has joined may hold confirmed writes, so it is never refused for the count. A surplus is reported instead.
"""

import asyncio
from collections.abc import Iterator
from typing import Any

from gossamer.mesh.base.errors import NotAdmitted
from gossamer.mesh.core.node_parts import NodeParts
from gossamer.mesh.trust.statements import ReplicaInvitation
from gossamer.mesh.trust.trust import REPLICA_KEYS_MAX, Trust
from gossamer.transport.errors import AdmissionError, InvitationFull
from gossamer.transport.identity import NodeId

VACANCY_S = 45.0  # a new replica waits this long for one that stops, or whose crash is not noticed yet
RIVALS_S = 1.0  # the wait before each check, to learn of replicas that join through other members meanwhile
# The checks after which an admitted replica that is one too many gives up. They take less than ``VACANCY_S``, since the
# members already count on it.
CHECKS_MAX = 10


class Replicas:
    """Enforces the limit of each invitation for replicas, on this node and on those that it admits."""

    def __init__(self, runtime: NodeParts, trust: Trust) -> None:
        self._runtime = runtime
        self._trust = trust
        self._me = runtime.identity.id
        # This node's place in the order of joining. It is fixed now, because members may later send an earlier date
        # from a start that was refused, which must not move this node ahead of others.
        self._rank = trust.joined_ms(self._me), self._me

    def objection(self, invitation: ReplicaInvitation) -> type[AdmissionError] | None:
        """Return why a further key cannot use ``invitation`` now."""
        if len(self._running(invitation)) >= invitation.replicas:
            return InvitationFull
        return None

    async def check_own_start(self, name: str) -> None:
        """Raise ``NotAdmitted`` if the replicas that joined before this one fill the limit, or if ``name`` is taken."""
        trust = self._trust
        invitation = trust.invitation_of(self._me)
        assert isinstance(invitation, ReplicaInvitation)
        for _ in range(CHECKS_MAX):
            await asyncio.sleep(RIVALS_S)
            if not trust.may_be_called(self._me, name):
                why = f"another member was invited as {name!r}"
                raise NotAdmitted("invitation-used", why, "give this replica another name, or revoke that member")
            others = [key for key in self._running(invitation) if key != self._me]
            earlier = [key for key in others if (trust.joined_ms(key), key) < self._rank]
            if len(earlier) < invitation.replicas:
                return
        why = f"the invitation for {invitation.name!r} admits {invitation.replicas} at a time, and is full"
        raise NotAdmitted(InvitationFull.reason, why, InvitationFull.remedy)

    def explain(self, now_ms: int) -> Iterator[dict[str, Any]]:
        """Yield a row for each invitation whose replicas run."""
        for invitation in map(self._trust.invitation, sorted(self._trust.invitations)):
            if isinstance(invitation, ReplicaInvitation) and (running := self._running(invitation)):
                yield {
                    "name": invitation.name,
                    "replicas": invitation.replicas,
                    "running": len(running),
                    "keys_left": REPLICA_KEYS_MAX - len(self._trust.users(invitation.ticket)),
                    "left_s": (invitation.expires_ms - now_ms) // 1000,
                    "valid_s": (invitation.expires_ms - invitation.issued_ms) // 1000,
                    "is_closed": bool(self._trust.cutoffs(invitation)),
                }

    def _running(self, invitation: ReplicaInvitation) -> list[NodeId]:
        runtime = self._runtime
        invitees = (self._trust.invitees[key] for key in self._trust.users(invitation.ticket))
        valid = (invitee for invitee in invitees if not invitee.is_revoked)
        keys = (invitee.key for invitee in valid if invitee.ticket == invitation.ticket)
        # A link comes before the record that makes its peer present.
        return [key for key in keys if runtime.stack.is_present(key) or key in runtime.dialer.links]
