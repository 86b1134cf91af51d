"""Dials the addresses of members in staggered order, as in Happy Eyeballs, until one admits the client."""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from gossamer.mesh.base.waits import wait_for_event, wait_until
from gossamer.mesh.control.client.invited_mesh import InvitedMesh
from gossamer.mesh.trust.gate import Gate
from gossamer.transport.base import SECOND, Conduit, DialFailed, Env, Link
from gossamer.transport.identity import Identity, Mesh
from gossamer.transport.opening import Opening, Refusal

DIAL_S = 5.0  # timeout for dialing one address, and again for its handshake
NEXT_S = 0.25  # the next address is tried after this time, while the others go unanswered (RFC 8305)

REMEDIES = {  # for refusals that a retry does not change
    "wrong-mesh": "the node belongs to another mesh; give the name of that mesh",
    "wrong-secret": "the node's secret is different, or only one side has a secret",
    "other-user": "the node has no secret, and so admits only its own user; run as that user, or give both a secret",
    "wrong-version": "the node's release does not support clients; upgrade it, or name another member",
    "not-invited": "not invited: only one side has an invitation; give the line from `gossamer invite`",
    "expired": "expired: the invitation was not used in time, or no node with the role admin renews certificates",
    "revoked": "the invitation was revoked; ask for a new one",
    "bad-certificate": "a certificate is not valid; use the invitation as `gossamer invite` printed it",
    "invitation-used": "a node has used this invitation; a client needs its own",
}
FAULTS = {"refused": "no node listens there", "timeout": "no answer", "tls": "not a gossamer node"}


@dataclass(frozen=True, slots=True)
class Failure:
    """Why an address did not lead to a member."""

    text: str
    is_final: bool = False


async def dial_any(
    env: Env,
    mesh: Mesh,
    seed: bytes,
    addresses: Iterable[str],
    failures: dict[str, Failure],
    on_link: Callable[[Link], None],
) -> None:
    """Try ``addresses`` in their order until one admits this client, and call ``on_link`` with its link.

    ``seed`` gives its key, unless it has an invitation.
    """
    gate = mesh.gate(env) if isinstance(mesh, InvitedMesh) else None
    identity = gate.identity if gate else Identity(seed, env.suite)
    attempts: list[_Attempt] = []
    changed = asyncio.Event()
    is_linked = False

    def on_done(address: str, outcome: Link | Failure) -> None:
        nonlocal is_linked
        if isinstance(outcome, Failure):
            failures[address] = outcome
        else:
            is_linked = True
            for each in attempts:
                each.cancel()
            failures[address] = Failure("the node closed the connection; it may be stopping, or have too many clients")
            on_link(outcome)
        changed.set()

    try:
        for address in addresses:
            failures.setdefault(address, Failure(FAULTS["timeout"]))
            attempts.append(_Attempt(env, identity, mesh, gate, address, on_done))
            await wait_for_event(changed, NEXT_S)
            changed.clear()
            if is_linked:
                return
        await wait_until(lambda: all(attempt.is_over for attempt in attempts), changed)
    finally:
        for each in attempts:
            each.cancel()


class _Attempt:
    """The dial of one address, and its handshake."""

    def __init__(
        self,
        env: Env,
        identity: Identity,
        mesh: Mesh,
        gate: Gate | None,
        address: str,
        on_done: Callable[[str, Link | Failure], None],
    ) -> None:
        self._env = env
        self._identity = identity
        self._mesh = mesh
        self._address = address
        self._on_done = on_done
        self._gate = gate
        self.is_over = False
        self._stop: Callable[[], None] = env.transport.dial(address, self._on_dialed, round(DIAL_S * SECOND)).cancel

    def cancel(self) -> None:
        if not self.is_over:
            self.is_over = True
            self._stop()

    def _on_dialed(self, conduit: Conduit | DialFailed) -> None:
        if isinstance(conduit, DialFailed):
            self._end(Failure(FAULTS.get(conduit.fault) or conduit.detail or conduit.fault))
            return
        self._stop = Opening(
            self._env, conduit, self._identity, self._mesh, dialed=True, on_link=self._end,
            on_refused=self._on_refused, as_client=True, gate=self._gate,
        ).abandon  # fmt: skip

    def _on_refused(self, refusal: Refusal) -> None:
        remedy = REMEDIES.get(refusal.reason)
        self._end(Failure(remedy or f"{refusal.reason} {refusal.detail}".strip(), is_final=remedy is not None))

    def _end(self, outcome: Link | Failure) -> None:
        self.is_over = True
        self._on_done(self._address, outcome)
