"""One space on this node: its document, its logs, and how changes get from one to the other.

    local    document -> sealer -> frame -> journal -> (durable) -> Held, so that it is pushed   (``writer.py``)
    remote   frame, verified -> document -> Held, so that it is relayed -> journal

Invariant: a log's head is the document's clock for that actor. A frame whose causes are missing is not held but set
aside (``early_frames.py``), so equal heads are equal states, and whatever a peer asks for can be served.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial

from crdt import Change, CrdtError, Document, UnknownOperation
from crdt.core.hlc import WEAK_STAMP_MAX
from crdt.engine.events import Event as Changed
from crdt.engine.paging import has_large_maps
from mesh.base.errors import AccessDenied, Closed, SpaceDropped
from mesh.base.reader import Readers
from mesh.base.state_config import FRAME_OPERATIONS, OPERATION_BYTES, TURN_NS_MAX
from mesh.protocol.effects import Gap, Head, Held, Implied, Repeated, slot_of
from mesh.protocol.facts import Dropped, PeerMisbehaved, SpaceStalled
from mesh.protocol.reasons import DropReason
from mesh.state.base import records
from mesh.state.base.services import Services
from mesh.state.disk.journal import nothing
from mesh.state.disk.pieces import Whole, named
from mesh.state.replica import (
    backup,
    base,
    bridge,
    checkpoints,
    folding,
    forks,
    offers,
    own_log,
    pruning,
    rejected_writes,
    retirement,
    revocation,
)
from mesh.state.replica.fork_proof import Proof
from mesh.state.replica.indexes import Indexes
from mesh.state.replica.log import Log, follows
from mesh.state.replica.performer import Performer
from mesh.state.replica.replay import Replay, changes_of, missing_cause
from mesh.state.replica.snapshot import Snapshot
from mesh.state.replica.state import SpaceState
from mesh.state.replica.stored_blocks import BlockDamaged
from mesh.state.replica.watch import Watch
from mesh.state.replica.writer import Writer
from mesh.transport.base import MILLISECOND, SECOND, Storage, StorageFault
from mesh.transport.frame import SignedFrame, is_marked, parse, span_of
from mesh.transport.identity import LOG_BYTES, NodeId, Origin
from mesh.trust.policy import SHUT_OUT, space_need
from mesh.trust.privacy import of_space
from mesh.trust.statements import is_own_space

FOLD_EVERY_NS = SECOND  # at most one attempt
CHECKPOINT_EVERY_NS = SECOND // 20  # the same with checkpoints: a start replays what a bulk load writes in between
BULK_BYTES = 256 << 10  # of frames since the last flush: about a thousand records
BULK_WAIT_NS = SECOND // 4  # a fold of scattered records takes longer, and gains by collecting more of them
LOOK_S = 0.002


class Replica:
    """See the module. Made in two steps: ``load``, which is as slow as the trunk and the logs are large and may run
    away from the loop, and ``settle``. ``watches`` get what changed, local and remote.

    ``state`` is what is known of the space. The functions of this folder decide about it and return actions, which
    ``perform`` does. ``writer`` takes the local writes.
    """

    __slots__ = (  # and a dict, where injected faults take the place of methods
        "__dict__", "_free", "_is_due", "_is_new", "_loose", "_passed", "_skipped", "_stalled", "doc", "early",
        "fold_after", "indexes", "logs", "name", "perform", "performer", "services", "state", "title", "watches",
        "writer",
    )  # fmt: skip

    def __init__(self, services: Services, name: str, disk: Storage | None = None) -> None:
        self.services, self.name = services, name  # of its stream
        self.has_been_ready = False  # for the requests of clients
        self.watches = Readers[Watch](lambda: self.writer.check_home())
        self.state = SpaceState(
            name, services, self.load_document, self.watches, services.storage if disk is None else disk
        )
        self.performer = Performer(self)
        self.perform = self.performer.perform
        self.title, self.logs, self.early = self.state.title, self.state.logs, self.state.early
        self.writer = Writer(self)
        self.indexes = Indexes(self)
        self.fold_after = 0  # monotonic ns of the next attempt to fold
        self._free: deque[Origin] = deque()  # whose frames may have become possible
        self._is_due = False  # the next turn goes on with them
        self._stalled: set[Origin] = set()
        self._skipped: set[str] = set()  # actors that were reported for a forged purge
        self._loose: list[SignedFrame] = []  # read, but they do not continue their logs
        self._passed: dict[Origin, None] = {}  # logs with frames below their floors
        self._is_new = False  # on this disk

    # -- opening -----------------------------------------------------------------------------------------------------

    @classmethod
    def load(cls, services: Services, name: str, disk: Storage | None = None) -> Replica:
        """One that has read what the disk has. Nothing else changes, and nobody else may read the disk meanwhile."""
        while True:
            replica = cls(services, name, disk)
            with suppress(BlockDamaged):  # the next attempt does without that block
                replica._read()
                return replica

    def _read(self) -> None:
        state = self.state
        stored = base.read(state)
        assert stored is not None  # there are no floors yet that it could lack
        state.base.blocks.open(stored.maps)
        folded = base.salvaged(state, stored) or Snapshot(self.name, {}, b"")
        for origin, stub in folded.stubs.items():
            state.add_log(origin, Head(stub.last, stub.digest), stub.stub())
        state.pruned = folded.pruned
        chained, loose, self._passed = state.read_frames()
        found = state.disk.get(records.OWN, self.state.key)
        self._is_new = found is None
        if found is not None and found[LOG_BYTES:] == self.services.restore_id:
            origin = Origin.of(state.node, found[:LOG_BYTES])
        else:
            # A log from a backup may have continued. Writing to it would give it a second history.
            origin = state.new_origin()
        state.own = self.log(origin)
        self.doc = state.doc = self.load_document(folded)
        self.doc.guard = self.writer.check_writable
        if not folded.maps and has_large_maps(self.doc):
            # A base from before there were blocks. The next fold converts it, and a crash leaves one or the other.
            state.base.trunk_size = 0
            checkpoints.take_at(state, folded)
        replay = Replay(self.doc, state.dropped)
        self._loose = [*loose, *replay.run(chained, self._on_read)]
        state.seqs = replay.seqs
        for origin, log in self.logs.items():
            if log.head.seq and origin.node == state.node:
                backup.brings(state, log)

    def _on_read(self, frame: SignedFrame) -> None:
        log = self.logs[frame.origin]
        log.saved = self.grow(log, frame)
        log.unsaved.clear()

    def settle(self) -> None:
        """Take up what was read: from now on the space is used."""
        loose, self._loose = self._loose, []
        passed, self._passed = self._passed, {}
        self.doc.pager.cache = self.services.cache
        self.state.base.blocks.on_damage = self._on_damage
        self.perform(base.tidy(self.state, passed))
        if not self._is_new and self._is_own_broken(loose):
            self.perform(own_log.renew(self.state, "its tail on this disk is damaged"))
        for frame in loose:
            self.offer(frame, None)
        self.perform(rejected_writes.stuck(self.state, loose))
        self.perform(revocation.review(self.state))

    def _on_damage(self) -> None:
        if not self.services.env.elsewhere():  # else the work on that thread fails, and its owner knows what to do
            self.services.later(self._repair)

    def _repair(self) -> None:
        if not self.writer.is_closed:
            self.perform(base.repair(self.state))

    def _is_own_broken(self, loose: list[SignedFrame]) -> bool:
        mine = self.state.own.key
        damaged = any(
            key.startswith(mine) or not key or (table == records.BASE and key.startswith(self.state.key))
            for table, key in self.services.storage.damaged()
        )
        damaged |= self.state.base.blocks.has_damage(self.state.base.blocks.maps)
        return damaged or any(frame.origin == self.state.own.slot.origin for frame in loose)

    @property
    def was_stored(self) -> bool:
        """Whether an undamaged disk knew this space, even if it is empty: see ``Writer.keep_name``."""
        return not self._is_new and not self.services.storage.damaged()

    def log(self, origin: Origin) -> Log:
        """The log of ``origin``, empty if it is new."""
        return self.state.log(origin)

    def grow(self, log: Log, frame: SignedFrame) -> Head:
        """``frame`` was applied and follows ``log``'s head."""
        self.state.frames += 1
        self.state.bytes += len(frame.raw)
        return log.grow(frame)

    def read_denial(self) -> AccessDenied | None:
        """The error if this node has no right to this space any more, and so gets no changes."""
        rights, me = self.services.rights, self.services.identity.id
        if rights is None:
            return None
        # A refusal may end, so the extensions go on watching their own spaces.
        if self.services.is_shut_out() and of_space(rights.trust, self.title) and not is_own_space(self.title):
            return AccessDenied(rights.trust.standings[me].name, space_need(self.title, "read").action, SHUT_OUT)
        return rights.read_denial(me, self.title)

    def load_document(self, snapshot: Snapshot) -> Document:
        """What ``snapshot`` says, as a document of this space."""
        doc = snapshot.document(self.state.own.actor, self.state.base.blocks.read, self._clock_ms, self._on_change)
        doc.hlc.ahead_ms_max = int(self.services.config.clock_ahead_max_s * 1000)
        doc.hlc.now = max(doc.hlc.now, WEAK_STAMP_MAX)  # also with an unset clock, a write beats a weak one
        doc.actor_of = partial(retirement.actor_of, self.state)
        return doc

    def _clock_ms(self) -> int:
        return self.services.env.now() // MILLISECOND

    def _on_change(self, change: Change) -> None:
        self.writer.add(change)
        if self.watches:
            self.emit(self.doc.events_of(change))

    # -- receiving ---------------------------------------------------------------------------------------------------

    def holds(self, frame: SignedFrame) -> bool | None:
        """Whether these very bytes are held; ``None``: nothing is, at that place. False: others are, so verify it.

        Below the floor nothing is left to compare: there it counts as held, unless this disk is a restored backup.
        """
        log = self.logs.get(frame.origin)
        if log is None:
            return True if frame.first <= self.state.pruned_end(frame.origin) else None
        if frame.first > log.head.seq:
            return None
        if frame.first <= log.floor.seq or (log.fork and frame.last >= log.fork):
            return not backup.contradicts_base(self.state, log, frame)
        if frame.last > log.head.seq:
            return False
        unsaved = log.unsaved.get(frame.first)
        if unsaved is not None:
            return unsaved.raw == frame.raw
        return self.services.storage.get(records.FRAMES, records.key_of(log.key, frame.last)) == frame.raw

    def offer(self, frame: SignedFrame, peer: NodeId | None) -> None:
        """Take a genuine frame that ``peer`` sent (``None``: from our own disk), and what it makes possible."""
        self._take(frame, peer)
        if self._free:
            self.retry(())

    def retry(self, origins: Iterable[Origin]) -> None:
        """Take from aside what has become possible for these, and what that makes possible: much of it in several
        turns of the loop, and no faster than the disk takes it."""
        self._free.extend(origins)
        operations, began = 0, self.services.env.mono()
        while self._free and not self._is_due and self.services.journal.has_spare_room:
            is_long = operations and self.services.env.mono() - began >= TURN_NS_MAX
            if is_long or operations >= self.services.config.apply_ops_per_turn:
                self.go_on_soon(self.services.journal.give_way_ns(began))
                return
            origin = self._free.popleft()
            log = self.logs.get(origin)  # it may have been pruned meanwhile
            found = None if log is None else self.early.take(origin, log.head.seq + 1)
            if found is not None:
                operations += FRAME_OPERATIONS + found[0].count + len(found[0].raw) // OPERATION_BYTES
                self._take(*found)

    def go_on_soon(self, pause_ns: int = 0) -> None:
        """With ``retry``, in the next turn of the loop or after a pause."""
        if self._free and not self._is_due:
            self._is_due = True
            self.services.env.call_at(self.services.env.mono() + pause_ns, self._go_on)

    def _go_on(self) -> None:
        self._is_due = False
        if self.writer.open_transaction is not None:
            self.writer.defer("retry", self._go_on)
            return
        try:
            self.retry(())
        except StorageFault:  # not held, so repair brings it again once the disk can be read
            self.services.tell_dropped(DropReason.DISK_UNREADABLE)

    def _take(self, frame: SignedFrame, peer: NodeId | None) -> None:
        origin, services, state = frame.origin, self.services, self.state
        if (log := self.logs.get(origin)) is None:
            if frame.first <= state.pruned_end(origin):
                return
            if len(self.logs) >= services.config.origins_max:
                services.tell(Dropped(DropReason.ORIGINS_MAX, 1))
                return
            log = self.log(origin)
        if log.fork and frame.last >= log.fork:
            return
        if state.ends and frame.last >= state.ends.get(log.actor, frame.last + 1):
            return
        seq = log.head.seq
        if frame.last > seq and retirement.is_beyond(state, log, frame):
            self.perform(retirement.refused(state, origin, frame.first, frame.last))
            return
        if frame.first > seq + 1:
            self._on_early(log, frame, peer)
            return
        if log is state.own:
            self.perform(own_log.seen(state, origin, frame.last))
        held = None if frame.first > seq else self.holds(frame)
        if held is None and follows(frame, log.head):
            if state.ahead and origin in state.ahead:
                self.early.put(frame, peer)  # no room: not held, so repair brings it again
            else:
                self._apply(log, frame, peer)
        elif held:
            if peer is not None:
                services.feed(Repeated(peer, log.slot, frame.last))
        else:
            self.perform(forks.differs(state, log, frame, peer))

    def _on_early(self, log: Log, frame: SignedFrame, peer: NodeId | None) -> None:
        other = self.early.get(frame.origin, frame.first)
        proof = None if other is None else Proof.of(other, frame)
        if proof is not None and proof.has_one_predecessor:
            self.perform(forks.prove(self.state, log, proof))
            return
        self.early.put(frame, peer)  # no room: not held, so repair brings it again
        if peer is not None:
            self.services.feed(Gap(peer, log.slot, frame.first))

    def _apply(self, log: Log, frame: SignedFrame, peer: NodeId | None) -> None:
        services, state = self.services, self.state
        try:
            changes = changes_of(frame, log.actor, state.dropped if state.ends else state.forks)
        except UnknownOperation as newer:
            if log.slot.origin not in self._stalled:
                self._stalled.add(log.slot.origin)
                services.tell(SpaceStalled(self.title, log.slot.origin, frame.first, str(newer)))
            return
        except CrdtError as wrong:
            if peer is not None:
                services.on_fault(peer, f"a frame's body holds well-formed changes ({wrong})")
            return
        is_ready = len(changes) == 1 and self.doc.is_ready(changes[0])  # nearly always, and asked once for both
        cause = None if is_ready else missing_cause(changes, state.seqs)
        if cause is not None:
            self._block(frame, peer, *cause)
            return
        events = self.doc.apply(changes, events=bool(self.watches), admitted=True)
        if log.actor in self.doc.actors.skipped and log.actor not in self._skipped:
            self._skipped.add(log.actor)
            rule = f"a purge rests only on earlier operations (one in the space {self.title!r} was skipped)"
            services.tell(PeerMisbehaved(log.slot.origin.node, rule))
        head = self.grow(log, frame)
        if log.unchecked and peer is not None:
            self.perform(own_log.settle(state, log))  # what a peer has of it follows what is here
        state.seqs[log.actor] = head.seq
        services.journal.add((records.FRAMES, frame.place[1], frame.raw), self._on_saved, (log, frame))
        if services.awaited and log.slot in services.awaited:  # the question overtook it
            services.journal.hasten()
        services.feed(Held(log.slot, frame.first, head, peer, len(frame.raw)))
        if state.lost:
            self.perform(rejected_writes.returned(state, log.slot, frame))
        if log.fork:
            self.perform(forks.grown(state, log))
        if self.early.frames:  # something waits
            self.early.take(log.slot.origin, frame.first)  # it came again before what was set aside had its turn
            self._free.append(log.slot.origin)
            self._free.extend(self.early.freed(log.actor, head.seq))
        if self.doc.stale.defaults:
            self.doc.reconcile()
        if events:
            self.emit(events)
        if self.doc.end_of(state.own.actor) is not None:
            self.perform(retirement.look(state))

    def _block(self, frame: SignedFrame, peer: NodeId | None, actor: str, seq: int) -> None:
        """``frame`` waits for ``actor``'s operations up to ``seq``. ``peer`` has these, so it can be asked."""
        self.early.block(frame, peer, actor, seq)  # no room: not held, so repair brings it again
        try:
            origin = Origin.parse(actor)
        except ValueError:  # the name of no log
            return
        if self.state.rights is not None:
            self.perform(revocation.awaited(self.state, origin, seq))
        if peer is not None and origin not in self.early.frames:
            self.services.feed(Implied(peer, slot_of(self.name, origin), seq))

    def _on_saved(self, frames: list[tuple[Log, SignedFrame]]) -> None:
        grown = []
        for log, frame in frames:
            if log.unsaved.get(frame.first) is frame:
                del log.unsaved[frame.first]
                log.saved = frame.place[0]
                grown.append(log.slot.origin)
        self.services.on_durable(self.name, grown)

    def emit(self, events: list[Changed]) -> None:
        """Tell watchers."""
        if events:
            if self.doc.has_paged_maps:
                self._read_late_from_live_document(events)
            for watch in self.watches:
                watch.feed(events)

    def _read_late_from_live_document(self, events: list[Changed]) -> None:
        """The value of a large map is read when it is asked for. The blocks that it has now may be removed by then."""
        for event in events:
            if event._later is not None and not event.path and event.type == "map":
                event._later = partial(self.doc.get, event.key, {})

    # -- folding -----------------------------------------------------------------------------------------------------

    def may_fold(self) -> bool:
        """Whether a fold is worth it now."""
        state = self.state
        is_long = folding.is_worth(state, self.services.holders(self.name), state.frames, state.bytes)
        return (is_long or state.checkpoint is not None or pruning.is_worth(state)) and state.may_replace_base

    def fold(self, cut: Mapping[Origin, Head]) -> None:
        """Fold the logs up to ``cut``, which every member that counts has on disk, if that gains enough. Raises
        ``StorageFault``."""
        if checkpoints.are_used(self.state):
            self.fold_after = self.services.env.mono() + CHECKPOINT_EVERY_NS
            self.perform(folding.fold_stable_checkpoint(self.state, cut))
            return
        self.fold_after = self.services.env.mono() + FOLD_EVERY_NS
        if pruning.is_worth(self.state, cut):
            self.perform(folding.fold(self.state, folding.spans_of(self.state, cut)))
        else:
            self.perform(folding.fold_stable(self.state, cut, self.services.holders(self.name)))

    async def end_of_fold(self, deadline_ns: int) -> None:
        """Wait until no fold is under way, or the disk refuses it, but not beyond ``deadline_ns``."""
        env, state = self.services.env, self.state
        while not state.base.is_free and state.journal.fault is None and env.mono() < deadline_ns:
            await env.sleep(LOOK_S)

    async def flush(self) -> None:
        """Wait for the disk. After many writes to a large space, also give the fold of those a moment.

        A bulk load leaves the loop few turns, and a fold needs several. It would fall behind, and what is not folded
        stays in memory, and has to be replayed after a crash.
        """
        written = self.writer.take_unflushed_bytes()
        await self.writer.flush()
        if written >= BULK_BYTES and self.doc.has_paged_maps:
            await self.services.env.sleep(LOOK_S)  # in which it begins
            await self.end_of_fold(self.services.env.mono() + BULK_WAIT_NS)

    # -- serving -----------------------------------------------------------------------------------------------------

    def snapshot(self) -> Whole:
        """The base as this node vouches for it, for peers that are behind the floors. To be closed by who sends it: as
        long as it is not, its pieces stay on disk. Raises ``StorageFault``."""
        whole = self._stored_snapshot()
        if not self.state.base.blocks.maps:
            return whole
        offer = offers.begin(self.state)
        return whole.closing_with(lambda: self.perform(offers.end(self.state, offer)))

    def _stored_snapshot(self) -> Whole:
        state = self.state
        if state.base.unsaved is not None:
            return Whole(state.base.unsaved)
        head = state.disk.get(records.BASE, state.key)
        if head is None:
            if state.has_floors:
                self.perform(bridge.needed(self.state))
            return Whole(Snapshot(self.name, {}, b"").seal(state.identity, state.mesh))
        cuts = named(records.BASE, state.key, head)
        if not cuts:
            return Whole(head)
        ((table, name, _),) = cuts
        state.base.lent.update(cuts)

        def read(number: int) -> bytes | None:
            part = state.disk.get(table, name + number.to_bytes(4, "big"))
            if part is None:
                self.perform(bridge.needed(self.state))
            return part

        return Whole(head, read, lambda: self.perform(base.lend_no_more(state, cuts)))

    def servable(self, log: Log) -> int:
        """How far a log may leave this node: what it wrote itself only once it could not forget it."""
        if self.state.doubted and log.slot.origin.node == self.state.node:
            return log.floor.seq  # also a new one: it may rest on what will be taken back
        return log.saved.seq if log is self.state.own else log.head.seq

    def frame_at(self, log: Log, first: int) -> bytes | None:
        """The held frame that begins at ``first``; mostly the one that was just taken in."""
        frame = log.unsaved.get(first)
        if frame is not None:
            if frame.last > self.servable(log) or frame.former:
                return None
            self._on_send(log)
            return frame.raw
        raw = next(self.frames_after(log, first - 1), None)
        return raw if raw is not None and parse(raw).first == first else None

    def frames_after(self, log: Log, after: int) -> Iterator[bytes]:
        """The held frames of ``log`` after ``after`` that may leave this node, in order. Not past a damaged one, nor
        past one signed under a former id of the mesh: that leaves in a snapshot, folded when it is first asked for."""
        upto = self.servable(log)
        for raw in log.frames_after(self.services.storage, after, upto):
            if is_marked(raw):
                self.perform(bridge.vouch(self.state))
                return
            after = span_of(raw)[1]
            self._on_send(log)
            yield raw
        if after < upto:
            self.perform(bridge.needed(self.state))

    def _on_send(self, log: Log) -> None:
        if log.unchecked and (cuts := log.unchecked.on_send()):
            self.services.journal.append([], cuts, saved=nothing)

    # -- ending ------------------------------------------------------------------------------------------------------

    def end(self, over: SpaceDropped | Closed, on_saved: Callable[[], None]) -> None:
        """The space was dropped or closed: remove it from memory and disk. Further use raises ``over``. The rejected
        writes of a closed space stay, since no other member has them."""
        if self.writer.open_transaction is not None:
            self.writer.defer("end", partial(self.end, over, on_saved))
            return
        self.writer.end(over)
        self.state.base.is_outdated = True
        self.state.frames = self.state.bytes = 0
        self.state.doubted.clear()
        for log in self.logs.values():
            self.early.drop(log.slot.origin, since=0)
            log.unsaved.clear()
        self.logs.clear()
        self.state.visitor_logs.clear()
        self._free.clear()
        self.watches.end()
        self.indexes.remove()
        guard = self.doc.guard
        vars(self.doc).update(vars(self.load_document(Snapshot(self.name, {}, b""))))
        self.doc.guard = guard
        spare = records.REJECTED if isinstance(over, Closed) else ()
        self.services.journal.append([], records.cut_all(self.name, spare=spare), saved=on_saved)
