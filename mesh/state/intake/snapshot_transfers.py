"""Receives snapshots: collects their parts, and checks them outside of the event loop."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial

from mesh.base.messages import CHUNK_BYTES_MAX, PARTS_AHEAD, SnapshotPart, SnapshotPull
from mesh.protocol.facts import Dropped
from mesh.protocol.reasons import DropReason
from mesh.state.base.services import Services
from mesh.state.intake.authorization import Authorization
from mesh.state.intake.block_fetches import Fetches
from mesh.state.replica.replica import Replica
from mesh.state.replica.snapshot import SNAPSHOT_BYTES_MAX, Snapshot
from mesh.transport.base import SECOND, Thread, Timer
from mesh.transport.errors import PeerFault
from mesh.transport.identity import SIGNATURE_BYTES, NodeId
from mesh.transport.spool import Spool

STILL_NS = 20 * SECOND  # looked at every half of it: nobody holds our memory for half a minute with half a snapshot
RATE_BYTES_S = 64 << 10  # on average, after its first ``STILL_NS``; a slower one is given up
TOGETHER_BYTES_MAX = 64 << 20  # of several transfers, by what they will come to; one that is alone may be larger
PAUSE_NS = 60 * SECOND  # for so long nothing more is begun with a peer whose transfer was given up
PAUSED_MAX = 1024  # peers remembered for that
_PARTS_MAX = -(-SNAPSHOT_BYTES_MAX // CHUNK_BYTES_MAX)


class Transfers:
    """At most one from each peer; ``on_snapshot`` gets what ``Snapshot.check`` let pass.

    The first part says how many there are, so what a transfer will take is known when it begins, and it is begun only
    while all together stay below ``TOGETHER_BYTES_MAX``. It is pulled on as it comes: a peer sends no more than this
    node has said it has room for. One that stands still for ``STILL_NS``, or crawls, is given up. What is refused here
    is asked for again by repair.

    A snapshot with blocks takes two transfers: itself, and then the blocks that this node lacks. ``wanted_by`` returns
    the replica that has a use for it, if any.
    """

    def __init__(
        self,
        services: Services,
        on_snapshot: Callable[[NodeId, Snapshot], None],
        authorization: Authorization | None = None,
        wanted_by: Callable[[NodeId, Snapshot], Replica | None] = lambda peer, snapshot: None,
    ) -> None:
        self._wanted_by = wanted_by
        self._fetches = Fetches(services)
        self._services, self._on_snapshot, self._authorization = services, on_snapshot, authorization
        self._transfers: dict[NodeId, _Transfer] = {}
        self._checking: Counter[NodeId] = Counter()  # whose snapshot is being checked, off the loop
        self._timer: Timer | None = None
        self._paused: dict[NodeId, int] = {}  # until when, monotonic

    def __len__(self) -> int:
        return len(self._transfers)

    @property
    def size(self) -> int:
        """Bytes of all parts that wait for the others."""
        return sum(each.size for each in self._transfers.values())

    def lost(self, peer: NodeId) -> None:
        """Its link ended."""
        self._transfers.pop(peer, None)
        for fetch in self._fetches.all():
            if fetch.peer == peer and peer not in self._checking:
                self._fetches.end(fetch)

    def moved(self) -> list[NodeId]:
        """Who sent a part since this was asked last, or a whole one that is being checked."""
        moved = [*self._checking, *(fetch.peer for fetch in self._fetches.all())]
        for peer, transfer in self._transfers.items():
            if transfer.is_moving:
                moved.append(peer)
                transfer.is_moving = False
        return moved

    def _look_after(self) -> None:
        if self._timer is None and (self._transfers or self._fetches):
            self._timer = self._services.env.call_at(self._services.env.mono() + STILL_NS // 2, self._give_up)

    def _give_up(self) -> None:
        self._timer = None
        now = self._services.env.mono()
        for peer, each in list(self._transfers.items()):
            late_s = (now - each.began - STILL_NS) / SECOND
            if now - each.moved >= STILL_NS or each.size < late_s * RATE_BYTES_S:
                del self._transfers[peer]
                if len(self._paused) >= PAUSED_MAX:
                    del self._paused[next(iter(self._paused))]
                self._paused[peer] = now + PAUSE_NS
                self._services.tell(Dropped(DropReason.SNAPSHOT_TOO_SLOW, 1))
        for fetch in self._fetches.all():
            if fetch.peer in self._transfers or fetch.peer in self._checking:
                fetch.moved = now
            elif now - fetch.moved >= STILL_NS // 2:
                self._fetches.end(fetch)
        self._look_after()

    def close(self) -> None:
        """Nothing more is looked after."""
        self._transfers.clear()
        if self._timer is not None:
            self._timer.cancel()

    def take(self, peer: NodeId, part: SnapshotPart) -> None:
        """``peer`` sent the next part."""
        fetch = self._fetches.find(peer, part.stream, part.blocks_of)
        if part.blocks_of and fetch is None:
            return  # it was given up
        if peer in self._checking and fetch is None:
            return  # one at a time; what was sent meanwhile is asked for again
        if part.part == 0 and not self._begin(peer, part):
            return
        transfer = self._transfers.get(peer)
        if transfer is None or not transfer.continues(part):
            self._transfers.pop(peer, None)  # of a transfer that was given up: repair asks again
            return
        if part.part >= transfer.granted:
            del self._transfers[peer]
            self._services.on_fault(peer, "a snapshot's parts are sent as they are pulled")
            return
        transfer.unwritten.append(part.data)
        transfer.size += len(part.data)
        transfer.next += 1
        transfer.moved, transfer.is_moving = self._services.env.mono(), True
        self._look_after()
        self._go_on(peer, transfer)

    def _go_on(self, peer: NodeId, transfer: _Transfer) -> None:
        """Check it if it is whole. Else spool what came, off the loop, and pull more: a slow disk sets the pace."""
        if transfer.is_writing:
            return
        if transfer.next == transfer.parts:
            del self._transfers[peer]
            self._check(peer, transfer)
        elif transfer.granted < transfer.parts and transfer.granted - transfer.next <= PARTS_AHEAD // 2:
            transfer.granted = transfer.next + PARTS_AHEAD
            self._services.send(peer, SnapshotPull(transfer.number, transfer.granted))
            parts, transfer.unwritten, transfer.is_writing = transfer.unwritten, [], True
            self._services.env.offload(partial(transfer.spool.write, parts), partial(self._on_written, peer, transfer))

    def _on_written(self, peer: NodeId, transfer: _Transfer, outcome: BaseException | None) -> None:
        if outcome is not None:
            raise outcome  # it stands still, and is given up
        transfer.is_writing = False
        if self._transfers.get(peer) is transfer:
            self._go_on(peer, transfer)

    def _begin(self, peer: NodeId, part: SnapshotPart) -> bool:
        """Whether a transfer of so many parts may begin now."""
        self._transfers.pop(peer, None)
        now = self._services.env.mono()
        if self._authorization is not None and not self._authorization.believes(peer, part.stream):
            return False
        if part.parts > _PARTS_MAX:
            self._services.on_fault(peer, f"a snapshot has at most {SNAPSHOT_BYTES_MAX} bytes")
            return False
        if (part.parts - 1) * CHUNK_BYTES_MAX >= self._services.config.snapshot_bytes_max:
            self._services.emit_dropped(DropReason.SNAPSHOT_TOO_LARGE)
            return False
        if self._paused.get(peer, now) > now:
            return False
        others = sum(each.parts for each in self._transfers.values()) * CHUNK_BYTES_MAX
        if others and others + part.parts * CHUNK_BYTES_MAX > TOGETHER_BYTES_MAX:
            self._services.tell(Dropped(DropReason.SNAPSHOTS_BUSY, 1))
            return False
        self._paused.pop(peer, None)
        self._transfers[peer] = _Transfer(part, now, self._services.env.spool())
        return True

    def _check(self, peer: NodeId, transfer: _Transfer) -> None:
        mesh, env = self._services.mesh, self._services.env
        fetch = self._fetches.find(peer, transfer.stream, transfer.blocks_of)
        if transfer.blocks_of:
            if fetch is None or fetch.is_complete:
                return  # they were sent too late, or twice
            fetch.is_complete = True
        self._checking[peer] += 1

        def work() -> tuple[Snapshot, bytes]:
            raw = transfer.spool.finish(transfer.unwritten)
            if fetch is not None:
                return fetch.checked(raw, env.compute), fetch.signature
            snapshot = Snapshot.check(peer, transfer.stream, raw, mesh, env.suite, env.compute, env.spool)
            return snapshot, bytes(raw[-SIGNATURE_BYTES:])

        def checked(outcome: tuple[Snapshot, bytes] | BaseException) -> None:
            self._checking -= Counter([peer])
            try:
                if self._services.journal.is_closed:
                    return  # the node has ended
                if isinstance(outcome, PeerFault):
                    self._services.on_fault(peer, outcome.rule)
                elif isinstance(outcome, BaseException):
                    raise outcome
                else:
                    self._on_checked(peer, *outcome)
            finally:
                if fetch is not None:
                    self._fetches.end(fetch)

        env.offload(work, checked, Thread.LONG)

    def _on_checked(self, peer: NodeId, snapshot: Snapshot, signature: bytes) -> None:
        if self._authorization is not None and not self._authorization.admits_snapshot(peer, snapshot):
            return
        if snapshot.maps and not snapshot.blocks:
            replica = self._wanted_by(peer, snapshot)
            if replica is None or not self._fetches.begin(replica, peer, snapshot, signature):
                self._look_after()
                return
        self._on_snapshot(peer, snapshot)


class _Transfer:
    """A snapshot on its way in, part by part."""

    def __init__(self, part: SnapshotPart, now: int, spool: Spool) -> None:
        self.stream, self.number, self.parts = part.stream, part.transfer, part.parts
        self.blocks_of = part.blocks_of
        self.spool = spool
        self.unwritten: list[bytes] = []  # ``PARTS_AHEAD`` at most
        self.next = self.size = 0
        self.granted = PARTS_AHEAD  # parts that may be sent, in all
        self.began = self.moved = now  # when its last part came
        self.is_moving = self.is_writing = False

    def continues(self, part: SnapshotPart) -> bool:
        return (part.stream, part.transfer, part.parts, part.part) == (
            self.stream, self.number, self.parts, self.next
        )  # fmt: skip
