"""Routes replication messages from peers to the right replica: frames of changes, log heads and fork proofs."""

import contextlib
from collections.abc import Callable, Iterable, Mapping

from gossamer.crdt.core.hlc import LOGICAL_BITS
from gossamer.mesh.base.clock_steps import is_unset
from gossamer.mesh.base.messages import Have
from gossamer.mesh.protocol.effects import TRANSIENT, Repeated, slot_of
from gossamer.mesh.protocol.facts import ClockAhead, ClockUnset, Dropped
from gossamer.mesh.protocol.members import MEMBERS_FEW
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.disk.journal import GROUP_COMMIT_DELAY_LARGE_NS, GROUP_COMMIT_DELAY_NS
from gossamer.mesh.state.intake.authorization import Authorization
from gossamer.mesh.state.intake.large_frames import LargeFrames
from gossamer.mesh.state.intake.verifier import Done, Pending, Verifier
from gossamer.mesh.state.replica.logs import backup, forks, own_log, revocation
from gossamer.mesh.state.replica.model.fork_proof import Proof
from gossamer.mesh.state.replica.replica import Comparison, Replica
from gossamer.transport.base import MILLISECOND, SECOND, StorageFault
from gossamer.transport.errors import FrameInvalid
from gossamer.transport.frame import KIND_CHANGES, SignedFrame, parse
from gossamer.transport.identity import NodeId, Origin

CLOCK_REPORT_EVERY_NS = 60 * SECOND  # for each writer whose clock is ahead
CLOCK_CHECK_EVERY_MS = 1000  # the wall clock is read again when the timestamps of frames have advanced by this much
CLOCK_REPORTS_MAX = 1024  # writers whose last report is remembered


class Reception:
    """Parses received frames, drops duplicates, and passes the others through the verifier to their replica."""

    __slots__ = (
        "_authorization",
        "_claim",
        "_in_time_ms",
        "_is_elsewhere",
        "_replicas",
        "_reported",
        "_services",
        "large_frames",
        "verifier",
    )

    def __init__(
        self,
        services: Services,
        replicas: Mapping[str, Replica],
        claim: Callable[[str], Replica | None],
        is_elsewhere: Callable[[str], bool],
        authorization: Authorization | None,
    ) -> None:
        self._services = services
        self._replicas = replicas
        self._claim = claim  # returns the replica of a stream, and creates it if this node should have one
        self._is_elsewhere = is_elsewhere  # whether a stream was dropped, or is held only by some members
        self._authorization = authorization
        self.verifier = Verifier(
            services.env,
            services.mesh,
            services.config,
            accept=self._accept,
            is_ready=self._is_ready,
            give_way_ns=services.journal.give_way_ns,
        )
        self.large_frames = LargeFrames(services, replicas, self.verifier, is_elsewhere)
        self._reported: dict[Origin | None, int] = {}  # when each clock was reported; None is this node's clock
        self._in_time_ms = 0  # timestamps up to this one are known not to be too far ahead

    def members(self, present: int) -> None:
        """Adapt to the number of present members. In a large mesh, frames wait longer so that they share commits."""
        is_large = present > MEMBERS_FEW
        self.verifier.gather_ns = int(self._services.config.gather_ms * MILLISECOND) if is_large else 0
        self._services.journal.commit_delay_ns = GROUP_COMMIT_DELAY_LARGE_NS if is_large else GROUP_COMMIT_DELAY_NS

    # -- frames ------------------------------------------------------------------------------------------------------

    def receive(self, peer: NodeId, raw: bytes, done: Done) -> None:
        """Accept a signed frame from ``peer``.

        ``done`` is called once, when the frame has left the queue, and returns the peer's flow-control credit. For a
        small frame on an idle node that happens before this method returns.
        """
        try:
            frame = parse(raw)
        except FrameInvalid as fault:
            self._refuse(peer, fault.rule, done)
            return
        known = frame.kind == KIND_CHANGES and frame.stream[0] != TRANSIENT
        if frame.mesh_tag != self._services.mesh.tag or not known:
            self._refuse(peer, "a frame must belong to this mesh and be of a known kind", done)
            return
        replica = self._replicas.get(frame.stream)
        try:
            # A duplicate changes nothing, so its signature need not be verified.
            is_repeat = frame in self.verifier or (replica is not None and replica.compare(frame) is Comparison.SAME)
        except StorageFault:
            is_repeat = False  # the replica checks again after the verification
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
        return self._services.journal.has_spare_capacity

    def _accept(self, pending: Pending) -> None:
        frame = pending.frame
        peer = pending.peer
        try:
            if not pending.is_genuine:
                self._services.on_fault(peer, "a frame must be signed by its origin")
            elif self._authorization is None or self._authorization.admits(frame, peer):
                replica = self._replicas.get(frame.stream) or self._claim(frame.stream)
                if replica is not None:
                    if frame.hlc >> LOGICAL_BITS > self._in_time_ms:
                        self._check_clock(frame)
                    replica.offer(frame, peer)
                elif not self._is_elsewhere(frame.stream):
                    self._services.emit_dropped(DropReason.SPACES_MAX)
        except StorageFault:  # the frame is in no log, so anti-entropy fetches it again
            self._services.emit_dropped(DropReason.DISK_UNREADABLE)
        pending.done()

    def _check_clock(self, frame: SignedFrame) -> None:
        """Report a timestamp that is too far ahead. The frame is applied anyway, or the replicas would diverge."""
        now = self._services.env.now() // MILLISECOND
        ahead = (frame.hlc >> LOGICAL_BITS) - now
        ahead_max = int(self._services.config.clock_ahead_max_s * 1000)
        if ahead <= ahead_max:
            self._in_time_ms = now + min(ahead + CLOCK_CHECK_EVERY_MS, ahead_max)
            return
        mono = self._services.env.mono()
        suspect = None if is_unset(now) else frame.origin
        reported_at = self._reported.get(suspect)
        if reported_at is None or mono - reported_at >= CLOCK_REPORT_EVERY_NS:
            if len(self._reported) >= CLOCK_REPORTS_MAX:
                del self._reported[next(iter(self._reported))]
            self._reported[suspect] = mono
            self._services.emit(ClockUnset(ahead) if suspect is None else ClockAhead(suspect, ahead))

    # -- reports and proofs ------------------------------------------------------------------------------------------

    def peer_holds(self, peer: NodeId, entries: Iterable[Have]) -> None:
        """Check the heads that ``peer`` reports for signs of a restored backup, or of a fork that it has compacted."""
        own = self._services.identity.id
        rights = self._services.rights
        for entry in entries:
            replica = self._replicas.get(entry.stream)
            if replica is None:
                continue
            if entry.origin[:32] == own:
                if rights is None or rights.vouches(peer, replica.title):  # a reader has to show the frames
                    replica.perform(own_log.on_peer_head(replica.state, Origin(entry.origin), entry.seq))
                log = replica.logs.get(Origin(entry.origin))
                if log is not None:
                    with contextlib.suppress(StorageFault):  # the peer's next report repeats the check
                        replica.perform(backup.on_peer_head(replica.state, log, entry.seq, entry.head, peer))
            if replica.state.revoked.is_tainted and rights is not None and rights.vouches(peer, replica.title):
                replica.perform(revocation.start_over(replica.state))
            if replica.state.forks.starts:
                replica.perform(forks.on_peer_head(replica.state, Origin(entry.origin), entry.seq, peer))

    def is_proven(self, proof: Proof) -> bool:
        """Always false: a known proof is handled too, since its sender may keep frames beyond the fork."""
        return False

    def on_proof(self, peer: NodeId, proof: Proof) -> None:
        if not proof.has_one_predecessor:  # all nodes must truncate the log at the same position
            self._services.on_fault(peer, "fork evidence must be two signed frames with the same predecessor")
            return
        try:
            self._prove(peer, proof)
        except StorageFault:  # the proof is sent again on the next link
            self._services.emit_dropped(DropReason.DISK_UNREADABLE)

    def _prove(self, peer: NodeId, proof: Proof) -> None:
        held = self._replicas.get(proof.slot.stream)
        is_held = held is not None and proof.slot.origin in held.logs
        if self._authorization is not None and not is_held and not self._authorization.may_open(proof.slot):
            return
        replica = self._claim(proof.slot.stream)
        if replica is None:
            return
        is_new = proof.slot.origin not in replica.logs
        if is_new and len(replica.logs) >= self._services.config.origins_max:
            self._services.emit(Dropped(DropReason.ORIGINS_MAX, 1))  # nothing of that log is taken anyway
            return
        log = replica.log(proof.slot.origin)  # created first, so that ``origins_max`` also bounds the deferred proofs
        if replica.writer.open_transaction is not None:
            replica.writer.defer(("proof", log.slot.origin), lambda: self.on_proof(peer, proof))
            return
        replica.perform(forks.on_proof(replica.state, log, proof, peer))
