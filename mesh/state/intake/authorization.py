"""Checks write permissions for received frames, fork proofs and snapshots, before they can affect a space."""

from collections.abc import Callable, Container

from gossamer.crdt import CrdtError
from gossamer.mesh.protocol.effects import Gap, Slot, Wanted, slot_of
from gossamer.mesh.protocol.facts import WritesRefused
from gossamer.mesh.protocol.generations import Generations, read_stream
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.mesh.state.base.rights import OWN_ENTRIES, WriteRights, is_own_entry
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.intake.distant_writers import STREAMS_MAX, DistantWriters
from gossamer.mesh.state.replica.model.replay import changes_of
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.trust.notice import Notice
from gossamer.transport.base import SECOND
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.frame import SignedFrame
from gossamer.transport.identity import NodeId, Origin

HELD_BACK_NS = 15 * SECOND  # guess: by then a command has signed its cutoff, and the statement has arrived
NOTICES_MAX = 1024  # remembered, so that none counts twice; beyond that the oldest is forgotten
REPORTED_EVERY_NS = 60 * SECOND  # for each author


class Authorization:
    """Decides what to accept in a mesh with invitations.

    A refusal is no fault of the peer, which may know other statements than this node. What was refused is requested
    again for as long as the peer has it.
    """

    def __init__(
        self,
        services: Services,
        rights: WriteRights,
        generations: Generations,
        present: Callable[[], list[NodeId]],
        linked: Container[NodeId],
    ) -> None:
        self._services = services
        self._rights = rights
        self._generations = generations
        self._present = present  # returns the other members that are online
        self._linked = linked
        self._distant = DistantWriters(services)
        # This node's position in the missing logs of each stream, when it last refused a reader's snapshot.
        self._refused_at: BoundedDict[str, dict[Origin, int]] = BoundedDict(STREAMS_MAX)
        self._rng = services.env.rng("authorization")
        self._notices: BoundedDict[Notice, int] = BoundedDict(NOTICES_MAX)  # when each expires, in monotonic ns
        self._held_back: list[Notice] = []  # the notices that may not have expired
        self._reported: dict[NodeId, int] = {}  # when each writer may be reported again

    def hold_back(self, notice: Notice, ago_ns: int) -> None:
        """Accept no more of the logs in ``notice`` for a while, because a cutoff that ends them is being signed.

        This keeps writes beyond the cutoff from being confirmed by all members, or compacted, before the statement
        arrives. The pause ends ``HELD_BACK_NS - ago_ns`` from now. A repeated notice does not extend it.
        """
        if notice not in self._notices:
            self._notices[notice] = self._services.env.mono() - ago_ns + HELD_BACK_NS
            self._held_back = [*self._notices]

    def time_left_ns(self, notice: Notice) -> int:
        return max(0, self._notices[notice] - self._services.env.mono()) if notice in self._notices else 0

    def admits(self, frame: SignedFrame, peer: NodeId) -> bool:
        """Whether the writer of a verified frame had the right to write it."""
        stream = frame.stream
        origin = frame.origin
        is_own = origin.log.startswith(OWN_ENTRIES)
        if frame.last > self._rights.limit(stream, origin) or (is_own and not _has_own_entries(frame)):
            self._report(frame)
        elif not (is_own and self._would_drop(stream)) and not self.is_held_back(stream, origin.node):
            return True
        self._services.feed(Gap(peer, slot_of(stream, origin), frame.last))
        return False

    def may_open(self, slot: Slot) -> bool:
        """Whether a proof about a log that is not held here may create it, and its space."""
        is_own = slot.origin.log.startswith(OWN_ENTRIES)
        return self._rights.limit(*slot) > 0 and not (is_own and self._would_drop(slot.stream))

    def believes(self, peer: NodeId, stream: str) -> bool:
        """Whether a snapshot from ``peer`` is trusted. If not, make sure that there is a link to a writer."""
        title, _ = read_stream(stream)
        if self._rights.vouches(peer, title):
            return True
        writers = self._writers(stream)
        if not any(node in self._linked for node in writers):
            self._services.emit_dropped(DropReason.SNAPSHOT_OF_READER)
            if writers:
                self._services.feed(Wanted(self._rng.choice(writers)))
        return False

    def fetch_from_writer(self, stream: str) -> bool:
        """Request over relays what no linked writer has of ``stream``. Returns whether there is a writer to ask."""
        writers = self._writers(stream)
        distant = [writer for writer in writers if writer not in self._linked]
        missing = self._services.network.missing_logs(stream, writers)
        self._refused_at.set_newest(stream, missing)
        if not distant or not missing:
            return False
        self._distant.fetch(stream, distant, missing)
        return True

    def needs_writer(self, stream: str) -> bool:
        """Whether a log that only readers offer has not grown since a reader's snapshot was refused."""
        refused_at = self._refused_at.get(stream) or {}
        missing = self._services.network.missing_logs(stream, self._writers(stream))
        return any(refused_at.get(origin) == seq for origin, seq in missing.items())

    def _writers(self, stream: str) -> list[NodeId]:
        title, _ = read_stream(stream)
        return sorted(node for node in self._present() if self._rights.vouches(node, title))

    def admits_snapshot(self, peer: NodeId, snapshot: Snapshot) -> bool:
        """Whether a verified snapshot may be joined."""
        # Only logs of format 1 can lack a verifiable stub, and their ids name no right.
        unproven = (origin for origin, stub in snapshot.stubs.items() if stub.is_vouched)
        is_forged = any(origin.log.startswith(OWN_ENTRIES) or self._rights.grants_of(origin) for origin in unproven)
        authors = (peer, *(origin.node for origin in snapshot.stubs))
        is_held_back = any(self.is_held_back(snapshot.stream, author) for author in authors)
        return not is_forged and not is_held_back and self.believes(peer, snapshot.stream)

    def is_held_back(self, stream: str, author: NodeId) -> bool:
        if not self._held_back:
            return False
        self._held_back = [*filter(self.time_left_ns, self._held_back)]
        return any(notice.concerns(stream, author, self._rights.trust) for notice in self._held_back)

    def _would_drop(self, stream: str) -> bool:
        """Whether ``stream`` is a newer generation. Opening it drops the space, which a reader must not cause."""
        title, generation = read_stream(stream)
        return generation > self._generations[title]

    def _report(self, frame: SignedFrame) -> None:
        key = frame.origin.node
        now = self._services.env.mono()
        if key in self._rights.trust.invitees and now >= self._reported.get(key, now):
            self._reported[key] = now + REPORTED_EVERY_NS
            title, _ = read_stream(frame.stream)
            self._services.emit(WritesRefused(title, frame.origin, frame.first, frame.last))


def _has_own_entries(frame: SignedFrame) -> bool:
    title, _ = read_stream(frame.stream)
    try:
        changes = changes_of(frame, str(frame.origin), {})
    except CrdtError:
        return False
    return all(is_own_entry(title, op, frame.origin.node) for change in changes for op in change.ops)
