"""Passes what peers send about spaces to the right replica: frames, reports and proofs."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Mapping

from crdt.core.hlc import LOGICAL_BITS
from mesh.base.clock_steps import is_unset
from mesh.base.messages import Have
from mesh.protocol.effects import TRANSIENT, Repeated, slot_of
from mesh.protocol.facts import ClockAhead, ClockUnset, Dropped
from mesh.protocol.members import MEMBERS_FEW
from mesh.protocol.reasons import DropReason
from mesh.state.base.services import Services
from mesh.state.disk.journal import COMPANY_MANY_NS, COMPANY_NS
from mesh.state.intake.authorization import Authorization
from mesh.state.intake.verifier import Done, Pending, Verifier
from mesh.state.replica import backup, forks, own_log, revocation
from mesh.state.replica.fork_proof import Proof
from mesh.state.replica.replica import Replica
from mesh.transport.base import MILLISECOND, SECOND, StorageFault
from mesh.transport.errors import FrameInvalid
from mesh.transport.frame import KIND_CHANGES, SignedFrame, parse
from mesh.transport.identity import NodeId, Origin

TOLD_EVERY_NS = 60 * SECOND
LOOK_EVERY_MS = 1000  # of stamps: how often they are compared with the wall clock
AHEAD_TOLD_MAX = 1024  # origins remembered for that


class Reception:
    """``claim`` finds or makes a replica; of a stream that ``is_over`` there is none."""

    __slots__ = (
        "_authorization",
        "_claim",
        "_in_time_ms",
        "_is_over",
        "_replicas",
        "_reported",
        "_services",
        "verifier",
    )  # fmt: skip

    def __init__(
        self, services: Services, replicas: Mapping[str, Replica], claim: Callable[[str], Replica | None],
        is_over: Callable[[str], bool], authorization: Authorization | None,
    ) -> None:  # fmt: skip
        self._services, self._replicas, self._claim, self._is_over = services, replicas, claim, is_over
        self._authorization = authorization
        self.verifier = Verifier(
            services.env, services.mesh, services.config, accept=self._accept, is_ready=self._is_ready,
            give_way_ns=services.journal.give_way_ns,
        )  # fmt: skip
        self._reported: dict[Origin | None, int] = {}
        self._in_time_ms = 0  # a stamp that is not too far ahead: nor is any before it

    def members(self, present: int) -> None:
        """So many members are present now. Frames of many are gathered, and share fewer commits."""
        is_large = present > MEMBERS_FEW
        self.verifier.gather_ns = int(self._services.config.gather_ms * MILLISECOND) if is_large else 0
        self._services.journal.company_ns = COMPANY_MANY_NS if is_large else COMPANY_NS

    # -- frames ------------------------------------------------------------------------------------------------------

    def receive(self, peer: NodeId, raw: bytes, done: Done) -> None:
        """A signed frame from a link. ``done`` is called once, when its bytes are no longer held by the queue: the
        peer's credit. For a small frame on a quiet node that is before this returns."""
        try:
            frame = parse(raw)
        except FrameInvalid as fault:
            self._refuse(peer, fault.rule, done)
            return
        known = frame.kind == KIND_CHANGES and frame.stream[0] != TRANSIENT
        if frame.mesh_tag != self._services.mesh.tag or not known:
            self._refuse(peer, "a frame is of this mesh and of a known kind", done)
            return
        replica = self._replicas.get(frame.stream)
        try:
            is_repeat = frame in self.verifier or (replica is not None and replica.holds(frame))
        except StorageFault:
            is_repeat = False  # it will be looked at again once it is verified
        if is_repeat:
            self._services.feed(Repeated(peer, slot_of(frame.stream, frame.origin), frame.last))
            done()
            return
        self.verifier.put(Pending(frame, peer, done))

    def _refuse(self, peer: NodeId, rule: str, done: Done) -> None:
        self._services.on_fault(peer, rule)
        self._services.later(done)

    def _is_ready(self, frame: SignedFrame) -> bool:
        replica = self._replicas.get(frame.stream)
        if replica is not None and replica.writer.open_transaction is not None:
            return False
        return self._services.journal.has_spare_room

    def _accept(self, pending: Pending) -> None:
        frame, peer = pending.frame, pending.peer
        try:
            if not pending.is_genuine:
                self._services.on_fault(peer, "a frame is signed by its origin")
            elif self._authorization is not None and not self._authorization.admits(frame, peer):
                pass
            elif (replica := self._replicas.get(frame.stream) or self._claim(frame.stream)) is None:
                if not self._is_over(frame.stream):  # who sent it hears of that as well
                    self._services.emit_dropped(DropReason.SPACES_MAX)
            else:
                if frame.hlc >> LOGICAL_BITS > self._in_time_ms:
                    self._look_at_clock(frame)
                replica.offer(frame, peer)
        except StorageFault:  # not held, so repair brings it again once the disk can be read
            self._services.emit_dropped(DropReason.DISK_UNREADABLE)
        pending.done()

    def _look_at_clock(self, frame: SignedFrame) -> None:
        now = self._services.env.now() // MILLISECOND
        ahead = (frame.hlc >> LOGICAL_BITS) - now
        if ahead <= (ahead_max := int(self._services.config.clock_ahead_max_s * 1000)):
            self._in_time_ms = now + min(ahead + LOOK_EVERY_MS, ahead_max)
            return
        mono = self._services.env.mono()
        suspect = None if is_unset(now) else frame.origin
        reported_at = self._reported.get(suspect)
        if reported_at is None or mono - reported_at >= TOLD_EVERY_NS:
            if len(self._reported) >= AHEAD_TOLD_MAX:
                del self._reported[next(iter(self._reported))]
            self._reported[suspect] = mono
            self._services.tell(ClockUnset(ahead) if suspect is None else ClockAhead(suspect, ahead))

    # -- what they say about logs ------------------------------------------------------------------------------------

    def peer_holds(self, peer: NodeId, entries: Iterable[Have]) -> None:
        """``peer`` says what it holds. More of our own log than we have: our disk is an old one. More of a forked log:
        perhaps it folded that before anyone knew."""
        own, rights = self._services.identity.id, self._services.rights
        for entry in entries:
            replica = self._replicas.get(entry.stream)
            if replica is None:
                continue
            if entry.origin[:32] == own:
                if rights is None or rights.vouches(peer, replica.title):  # a reader has to show the frames
                    replica.perform(own_log.on_peer_head(replica.state, Origin(entry.origin), entry.seq))
                if (log := replica.logs.get(Origin(entry.origin))) is not None:
                    with contextlib.suppress(StorageFault):  # asked again with the peer's next word
                        replica.perform(backup.on_peer_head(replica.state, log, entry.seq, entry.head, peer))
            if replica.state.revoked.is_tainted and rights is not None and rights.vouches(peer, replica.title):
                replica.perform(revocation.start_over(replica.state))
            if replica.state.forks.starts:
                replica.perform(forks.on_peer_head(replica.state, Origin(entry.origin), entry.seq, peer))

    def is_proven(self, proof: Proof) -> bool:
        """Whether as much is known of that log already."""
        replica = self._replicas.get(proof.slot.stream)
        log = None if replica is None else replica.logs.get(proof.slot.origin)
        return replica is not None and log is not None and forks.is_proven(replica.state, log, proof.seq)

    def on_proof(self, peer: NodeId, proof: Proof) -> None:
        """``peer`` proved that somebody wrote two histories."""
        if not proof.has_one_predecessor:  # where they part decides what is dropped, by all alike
            self._services.on_fault(peer, "evidence about a space is two genuine frames after one predecessor")
            return
        try:
            self._prove(peer, proof)
        except StorageFault:  # told again with the next link
            self._services.emit_dropped(DropReason.DISK_UNREADABLE)

    def _prove(self, peer: NodeId, proof: Proof) -> None:
        is_held = (held := self._replicas.get(proof.slot.stream)) is not None and proof.slot.origin in held.logs
        if self._authorization is not None and not is_held and not self._authorization.may_open(proof.slot):
            return
        replica = self._claim(proof.slot.stream)
        if replica is None:
            return
        is_new = proof.slot.origin not in replica.logs
        if is_new and len(replica.logs) >= self._services.config.origins_max:
            self._services.tell(Dropped(DropReason.ORIGINS_MAX, 1))  # nothing of that log is taken anyway
            return
        log = replica.log(proof.slot.origin)  # before it waits: so there are no more that wait than logs
        if replica.writer.open_transaction is not None:
            replica.writer.defer(("proof", log.slot.origin), lambda: self.on_proof(peer, proof))
            return
        replica.perform(forks.prove(replica.state, log, proof))
