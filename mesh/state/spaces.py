"""The replicas of one node: creates and removes them, and passes frames and messages to them."""

import contextlib
from collections.abc import Callable, Iterable, Sequence

from gossamer.crdt.types.bounded import inherit
from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.base.dispatch import Handled
from gossamer.mesh.base.errors import Closed, SpaceDropped
from gossamer.mesh.base.messages import ConfirmAsk, Durable, DurableAsk, Have, LinkMessage
from gossamer.mesh.migrations.obsolete_files import remove_obsolete_files
from gossamer.mesh.protocol.effects import Ended, Held, Slot
from gossamer.mesh.protocol.facts import SpaceRemoved
from gossamer.mesh.protocol.generations import read_stream
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.mesh.state.base import records
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.cutoffs import Cutoffs
from gossamer.mesh.state.detached import Detachment
from gossamer.mesh.state.disk.journal import nothing
from gossamer.mesh.state.disk.memory import MemoryStorage
from gossamer.mesh.state.disk.other_records import Batch
from gossamer.mesh.state.disk.volume import directory_of
from gossamer.mesh.state.disk_status import DiskStatus
from gossamer.mesh.state.erasure import Erasure
from gossamer.mesh.state.holders.directory import SPACE as DIRECTORY
from gossamer.mesh.state.holders.directory import Directory
from gossamer.mesh.state.holders.holders import Holders
from gossamer.mesh.state.holders.holding import Holding
from gossamer.mesh.state.intake.authorization import Authorization
from gossamer.mesh.state.intake.block_fetches import Fetches
from gossamer.mesh.state.intake.reception import Reception
from gossamer.mesh.state.intake.snapshot_transfers import SnapshotTransfers
from gossamer.mesh.state.members.backlogs import Backlogs
from gossamer.mesh.state.members.comparisons import Comparisons
from gossamer.mesh.state.members.confirm import Confirmations
from gossamer.mesh.state.members.damage import Damage
from gossamer.mesh.state.members.decisions import SPACE as DECISIONS
from gossamer.mesh.state.members.decisions import Decisions
from gossamer.mesh.state.members.quorum import PRESENT, Quorum
from gossamer.mesh.state.members.repairs import Repairs
from gossamer.mesh.state.members.reports import Reports
from gossamer.mesh.state.members.upkeep import Upkeep
from gossamer.mesh.state.members.writers import Writers
from gossamer.mesh.state.open_spaces import OpenSpaces
from gossamer.mesh.state.positions import LogPositions
from gossamer.mesh.state.receipts import Receipts
from gossamer.mesh.state.replica.compaction.shrinking import shrink
from gossamer.mesh.state.replica.held_logs import HeldLogs
from gossamer.mesh.state.replica.joining.joining import join
from gossamer.mesh.state.replica.logs import backup, forks, revocation
from gossamer.mesh.state.replica.logs.copies import note_file
from gossamer.mesh.state.replica.logs.retirement import retire
from gossamer.mesh.state.replica.model.owner import ReplicaOwner
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.repair import salvage
from gossamer.mesh.state.replica.replica import Replica
from gossamer.mesh.state.replica.writing.writer import closed
from gossamer.mesh.state.store import Store
from gossamer.mesh.trust.statements import Closure, Dismissal, Privacy, Revocation, Signed, Withdrawal, is_own_space
from gossamer.transport.base import KeyRange, Put, StorageFault
from gossamer.transport.identity import NodeId, Origin

INTERNAL = (DECISIONS, DIRECTORY)  # these do not count towards ``spaces_max``


class Spaces:
    """Creates and removes the replicas of a node, and connects the parts that work on all of them.

    Every member holds every space of its mesh, unless it is partial or private. Callers use the public parts on
    the event loop. ``on_recount`` is called when the set of members that count may have changed.
    """

    cutoffs: Cutoffs  # exists only in a mesh with invitations
    fetches: Fetches

    def __init__(self, services: Services, on_recount: Callable[[], None] = nothing) -> None:
        self._services = services
        self._on_recount = on_recount
        self.journal = services.journal
        self.dangers = services.dangers

        replicas: dict[str, Replica] = {}
        self._replicas = replicas  # by stream; the parts read this dict, and only this class changes it
        self._preloaded: dict[str, Replica] = {}  # loaded by ``read``, and not in use until ``open``
        self._deleting: list[str] = []  # streams whose removal is not on disk yet
        self.logs = HeldLogs(services, replicas)  # reads frames and snapshots for peers

        # Which members count, and which of them hold a space.
        self._linked: dict[NodeId, None] = {}  # the peers, as an ordered set
        self._member_count = 1  # the members that count, including this node
        self._decisions = Decisions(
            services.identity.id,
            self._decisions_replica,
            on_retired=self._on_retired,
            on_dropped=self._on_dropped,
            trust=services.trust,
        )
        generations = self._decisions.generations
        self.quorum = Quorum(
            services, is_retired=self._is_removed, recount=self._recount, is_linked=lambda node: node in self._linked
        )
        self.holders = Holders(services, replicas, self, Directory(self._directory_replica), self.quorum)
        audience = self.holders.audience

        # What these members have, and what may therefore be confirmed or compacted.
        counted_for = self.holders.counted_for
        self._backlogs = Backlogs(services, self.quorum, lambda stream: stream not in self.holders.holdings)
        self._reports = Reports(services, self.quorum, self._backlogs, self.logs.log_of, counted_for)
        self.confirmations = Confirmations(
            services, self.quorum, self._reports, audience.is_limited, self.holders.is_placed, self.holders.disks
        )
        self.writers = Writers(services, replicas, self.quorum, self._decisions, counted_for)
        self._upkeep = Upkeep(services, replicas, self._reports, self._decisions, self.holders, self.writers)
        self.comparisons = Comparisons(services, replicas, counted_for, audience.allows)
        self.damage = Damage(services, replicas, self.quorum)
        self.repairs = Repairs(
            services, replicas, self.logs, self.comparisons, self.damage, lambda stream: self.fetches.source_of(stream)
        )
        self.positions = LogPositions(replicas, self.logs, self.holders, generations)

        # The spaces that the program uses.
        self.opened = OpenSpaces(
            services,
            replicas,
            self._replica,
            self.holders,
            self._decisions,
            self.quorum,
            self.confirmations,
            self.damage,
        )

        # What arrives from peers.
        self._authorization: Authorization | None = None
        if services.rights is not None:
            self._authorization = Authorization(
                services, services.rights, generations, self.quorum.present, self._linked
            )
            self.cutoffs = Cutoffs(
                services, replicas, self.holders, self.quorum, generations, self._authorization, self._seal_all
            )
        self.reception = Reception(services, replicas, self._claim, self._is_elsewhere, self._authorization)
        self._transfers = SnapshotTransfers(
            services, self._on_snapshot, self._authorization, self._claim, self._wanted_by
        )
        self.fetches = self._transfers.fetches
        self.handles: Handled = {
            **self.reception.large_frames.handles,
            **self._transfers.handles,
            Durable: self._on_report,
            DurableAsk: self._on_report_wanted,
            ConfirmAsk: self._on_confirm,
            **self.holders.handles,
            **self.comparisons.handles,
            **self.repairs.handles,
        }

        # The disk.
        self.batch = Batch(services.env, self.journal, self._seal_all)  # commits other records with the spaces' writes
        self.receipts: Receipts = Receipts(services.env, services.storage, self.journal, self.batch)
        self._disk_status = DiskStatus(services)
        self._detachment = Detachment(services, replicas)
        self.erasure = Erasure(services, replicas, self._detachment, self.receipts, self._upkeep.collect_garbage)
        # Every part above needs the journal, so it exists before its listeners.
        self.journal.on_fault = self._disk_status.on_fault
        self.journal.on_recovered = self._on_recovered
        self.journal.on_capacity = self._on_backlog_drained
        self.journal.on_volume_full = self._on_volume_full
        self.journal.seal_all = self._seal_all

        self._owner = ReplicaOwner(
            before_seal=self.batch.commit,
            on_durable=self._on_durable,
            on_transaction_end=self.reception.verifier.wake,
            spread=self._spread,
            awaited=self.confirmations.awaited,
            count_holders=self._count_holders,
            backlog_starts=self._backlogs.starts,
            has_ended=self.writers.has_ended,
            knows_other_disk=self.quorum.knows_other_disk,
            name_of=self.quorum.name_of,
        )

    def early_fill(self) -> tuple[int, int]:
        """Return the bytes of frames that wait for earlier ones, and their limit."""
        limit = self._services.config.pending_frames_bytes_max
        return limit - self._services.early.left, limit

    def watch_fill(self) -> tuple[int, int]:
        """Return the length of the longest queue of a watch, and its limit."""
        queued = (watch.queued for replica in self._replicas.values() for watch in replica.watches)
        return max(queued, default=0), self._services.config.watch_events_max

    # -- starting and stopping ---------------------------------------------------------------------------------------

    def read(self) -> None:
        """Load all stored spaces. It may run on a thread, while no other reads the disk. Raises ``StorageFault``."""
        self._backlogs.load()
        if (directory := directory_of(self._services.storage)) is not None:
            note_file(self._services.storage, directory, self._services.restore_id)
        # A space whose first join is unfinished has only spare blocks.
        tables = records.OWN, records.BASE, records.FRAMES, records.FORKS, records.SPARE
        for name in records.streams(self._services.storage, tables):
            self._preloaded[name] = Replica.load(self._services, self._owner, name)
        self._detachment.load_smallest(list(self._preloaded.values()))
        if directory is not None:
            remove_obsolete_files(directory)

    def open(self) -> None:
        """Activate the spaces that ``read`` has loaded, and announce their logs. Raises ``StorageFault``."""
        self.quorum.load()
        stored = list(self._preloaded)
        # The internal spaces come first, since they record which of the others are dropped or partial.
        if DECISIONS in stored:
            self._decisions_replica()
        if DIRECTORY in stored:
            self._directory_replica()
        for name in stored:
            if self.is_dropped(name):
                self.journal.append([], records.stream_ranges(name), saved=nothing)
                self._preloaded[name].indexes.remove()
            else:
                self._replica(name)
        self._preloaded.clear()
        self._upkeep.open()
        self.comparisons.open()
        if self._services.trust is not None:
            self._services.trust.on_change.add(self._on_statements)
        self.damage.open()
        for replica in self._replicas.values():
            for log in replica.logs.values():
                if log.head.seq:
                    self._services.feed(Held(log.slot, 0, log.head, None, 0))
                if log.fork:
                    replica.perform(forks.on_grown(replica.state, log))
            if replica.state.compaction.checkpoint is not None or replica.may_migrate():
                self._upkeep.maybe_compact(replica)

    def retire(self, node: NodeId, danger: Danger) -> None:
        """Declare that ``node`` will not return: close its logs, and stop counting it. Raises what a write raises."""
        rights = self._services.rights
        me = self._services.identity.id
        if rights is not None and not rights.writes(me, DECISIONS):
            raise rights.denial(me, DECISIONS)
        self.dangers.begin(danger)
        for stream, replica in self._replicas.items():
            if stream != DECISIONS and (rights is None or rights.writes(me, replica.title)):
                with replica.writer.resumed():
                    retire(replica.state, node)
        self._decisions.retire(node)

    def is_retired(self, node: NodeId) -> bool:
        """Whether a member has declared that ``node`` will not return."""
        return self._decisions.is_retired(node)

    async def close(self) -> None:
        """Sign, commit and send the pending writes, and then stop. Repeated calls are safe, also after a cancellation.

        The caller closes the storage afterwards.
        """
        self._services.sweeper.is_stopping = True
        await self._upkeep.collect_before_stop()
        await self._upkeep.compact_before_stop()
        self.writers.close()
        self.batch.commit()
        self.quorum.close()
        self.holders.close()
        self.comparisons.close()
        self.repairs.close()
        self.damage.close()
        for replica in self._replicas.values():
            replica.writer.close()
        if not self.journal.is_closed:
            with contextlib.suppress(StorageFault):  # the writers receive this fault themselves
                await self.journal.write([])
            self._report_to_visitors()
        for replica in self._replicas.values():
            replica.watches.end()
        self.reception.verifier.close()
        self.reception.large_frames.close()
        self._transfers.close()
        self.confirmations.close()
        self.opened.pending.close()
        self._reports.close()
        self._upkeep.close()
        self._disk_status.close()
        self.receipts.close()
        self.journal.close()
        for replica in self._replicas.values():
            replica.indexes.close()
        await self._detachment.stop([replica for replica in self._replicas.values() if replica.title in self.opened])

    def _report_to_visitors(self) -> None:
        """Report to the visitors which of their writes this disk has, since they cannot ask after the stop."""
        if not self._services.has_disk:
            return
        visitors = {node for node in self.quorum.present() if not self.quorum.has_disk(node)}
        for replica in self.of_program():
            for origin, log in replica.logs.items():
                if origin.node in visitors and log.saved.seq and self.holders.may_report(origin.node, replica.name):
                    self._reports.send(origin.node, [log])

    def keep(self, puts: Sequence[Put], deletes: Sequence[KeyRange] = ()) -> None:
        """Store records of another component with the next commit. A failed commit is retried."""
        self.journal.append(puts, deletes, saved=nothing)

    async def flush(self) -> None:
        """Wait until all writes to all spaces are on disk. Raises ``StorageFault``."""
        self._seal_all()
        await self.journal.write([])

    def _seal_all(self) -> None:
        for replica in self._replicas.values():
            replica.writer.seal()

    # -- spaces ------------------------------------------------------------------------------------------------------

    @property
    def names(self) -> list[str]:
        """The names of the spaces that this node holds, in the order in which their replicas were created."""
        return [replica.title for stream, replica in self._replicas.items() if stream not in INTERNAL]

    def is_in_transaction(self) -> bool:
        """Whether a transaction is open in any space."""
        return any(replica.doc.is_in_transaction for replica in self._replicas.values())

    def of_program(self) -> list[Replica]:
        """Return the replicas of the spaces that are not the mesh's own."""
        return [replica for replica in self._replicas.values() if not is_own_space(replica.title)]

    async def lasting_actor(self, stream: str, asker: NodeId) -> str | None:
        """Return this node's actor name in ``stream``, once that name is on disk. Raises what ``flush`` raises.

        Returns ``None`` if this node has no copy or is about to delete it, or if ``asker`` may not read the space.
        """
        replica = self._replicas.get(stream)
        if replica is None or not self.holders.may_report(asker, stream):
            return None
        replica.writer.keep_name()
        await replica.writer.flush()
        return replica.state.own.actor

    def is_partial(self, name: str) -> bool:
        """Whether only some members hold the space. This node need not be one of them."""
        return self._decisions.generations.stream_of(name) in self.holders.audience.partial

    def _claim(self, stream: str) -> Replica | None:
        """Return the replica for data that a peer has sent. Receiving data does not make this node a holder."""
        return self._replicas.get(stream) if self.holders.audience.is_limited(stream) else self._replica(stream)

    def _is_elsewhere(self, stream: str) -> bool:
        return self.is_dropped(stream) or self.holders.audience.is_limited(stream)

    def _replica(self, name: str) -> Replica | None:
        """Return the replica of a stream, and create it unless it was dropped or ``spaces_max`` is reached."""
        replica = self._replicas.get(name)
        if replica is not None or self.is_dropped(name):
            return replica
        if name == DECISIONS:
            return self._decisions_replica()
        if name == DIRECTORY:
            return self._directory_replica()
        internal_count = sum(stream in self._replicas for stream in INTERNAL)
        if len(self._replicas) - internal_count >= self._services.config.spaces_max:
            return None
        title, generation = read_stream(name)
        if self._decisions.generations.raise_to(title, generation):
            # A newer generation implies a drop. The decision itself may never arrive, if its writer was lost.
            self._on_dropped(title, generation)
        return self._replicas.get(name) or self._new_replica(name)

    def _new_replica(self, name: str) -> Replica:
        replica = self._preloaded.pop(name, None)
        if replica is None:
            disk = MemoryStorage() if name in self._deleting else None
            replica = Replica.load(self._services, self._owner, name, disk)
        self._replicas[name] = replica
        self.holders.add(replica)
        replica.activate()
        self.repairs.add(replica)
        self.fetches.add(replica)
        return replica

    def _decisions_replica(self) -> Replica:
        replica = self._replicas.get(DECISIONS)
        if replica is None:
            replica = self._new_replica(DECISIONS)
            self._decisions.attach(replica)
        return replica

    def _directory_replica(self) -> Replica:
        replica = self._replicas.get(DIRECTORY)
        if replica is None:
            replica = self._new_replica(DIRECTORY)
            self.holders.directory.attach(replica)
        return replica

    def _on_retired(self) -> None:
        """Recount after members were retired or have returned. This node may be one of them."""
        self._recount()
        self._services.later(self._decisions.clear_retired)

    def _on_dropped(self, name: str, generation: int) -> None:
        """Remove the replicas of ``name`` from before ``generation``."""
        self._services.feed(Ended(name, generation))
        with self.opened.dropping(name) as is_noticed:
            for stream in [stream for stream in self._replicas if self.is_dropped(stream)]:
                self._end(stream, SpaceDropped(name))
                if is_noticed and name not in self.dangers.own_spaces:
                    self._services.emit(SpaceRemoved(name))
            self.holders.audience.partial -= {*filter(self.is_dropped, self.holders.audience.partial)}

    def _end(self, stream: str, over: SpaceDropped | Closed, on_saved: Callable[[], None] = nothing) -> None:
        replica = self._replicas.pop(stream)
        self._reports.end(replica)
        self._backlogs.end(replica)
        self.comparisons.end(replica)
        self.repairs.end(replica)
        self.confirmations.end(stream, over)
        self.opened.pending.end(stream)
        replica.end(over, on_saved)
        self.holders.remove(stream)

    def store(self, name: str, check: Callable[[], object]) -> Store:
        """Return a store that is local to this node. ``check`` raises unless the node may be used now."""
        return Store(name, self._services, check)

    # -- after a restore ---------------------------------------------------------------------------------------------

    def inherit_rights(self) -> bool:
        """Give this node the rights of its former logs in the program's bounded counters.

        Returns ``False`` if an open transaction keeps it from finishing. Raises what a write raises.
        """
        rights = self._services.rights
        me = self._services.identity.id
        for replica in self.of_program():
            if rights is not None and not rights.writes(me, replica.title):
                continue
            for counter, actor in replica.doc._other_holders(str(me)):
                if replica.writer.open_transaction is not None:
                    return False
                with replica.writer.resumed():
                    inherit(counter, actor)
            replica.writer.seal()
        return True

    # -- rights ------------------------------------------------------------------------------------------------------

    def _on_statements(self, added: list[Signed]) -> None:
        if self.journal.is_closed or not any(signed.changes_rights for signed in added):
            return
        self.holders.audience_changed()  # first, so that what follows goes to no former member
        for replica in list(self._replicas.values()):
            replica.perform(revocation.on_statements(replica.state))
            if denial := replica.read_denial():
                replica.watches.fail(denial)
                replica.indexes.end_live_queries(denial)
        ends_a_right = Revocation | Withdrawal | Closure | Privacy | Dismissal
        if any(isinstance(signed.statement, ends_a_right) for signed in added):
            self._decisions.apply_new()
            self._undo_drops()
            self._recount()

    def _undo_drops(self) -> None:
        """Fetch the spaces again whose drop does not count any more, unless they were written to since."""
        for name, generation in self._decisions.undecided():
            stream = self._decisions.generations.stream_of(name)
            replica = self._replicas.get(stream)
            if replica is None or not replica.doc.clock:
                self._decisions.generations[name] = generation
                self._on_dropped(name, generation)
                if replica is not None:
                    self._end(stream, SpaceDropped(name))

    def _is_removed(self, node: NodeId) -> bool:
        trust = self._services.trust
        return self._decisions.is_retired(node) or (trust is not None and trust.is_revoked(node))

    # -- partial spaces ----------------------------------------------------------------------------------------------

    def create(self, stream: str) -> Replica | None:
        name, generation = read_stream(stream)
        if self._authorization is not None and generation > self._decisions.generations[name]:
            return None  # this would drop the space, and a reader may have named it
        return self._replica(stream)

    def needs_writer(self, stream: str) -> bool:
        return self._authorization is not None and self._authorization.needs_writer(stream)

    def delete(self, stream: str) -> None:
        """Remove this node's copy. Until that is on disk, a new replica reads an empty disk."""

        def on_saved() -> None:
            self._deleting.remove(stream)
            if stream not in self._deleting and (replica := self._replicas.get(stream)) is not None:
                replica.state.disk = self._services.storage

        self._deleting.append(stream)
        title, _ = read_stream(stream)
        self._end(stream, closed(title), on_saved)

    def is_open(self, name: str) -> bool:
        return name in self.opened

    def is_dropped(self, stream: str) -> bool:
        return self._decisions.generations.is_over(stream)

    def holders_changed(self, holding: Holding) -> None:
        self._reports.keep_only(holding.stream, {*holding.entries, *holding.keepers})
        self.confirmations.settle()

    def _count_holders(self, stream: str) -> int:
        holdings = self.holders.holdings
        return len(holdings[stream].entries) if stream in holdings else self._member_count

    # -- what arrives from peers -------------------------------------------------------------------------------------

    def arriving(self) -> list[NodeId]:
        """Return the peers whose data is received and not applied yet, or whose snapshot or frame is being fetched."""
        senders = (replica.state.incoming.sender for replica in self._replicas.values())
        joining = [sender for sender in senders if sender is not None]
        fetching = [*self._transfers.active_senders(), *self.reception.large_frames.active_senders()]
        return list(dict.fromkeys((*self.reception.verifier.senders, *fetching, *joining)))

    def _on_report_wanted(self, peer: NodeId, message: DurableAsk) -> None:
        self._on_report(peer, message)
        if all(self.holders.may_report(peer, stream) for stream in {entry.stream for entry in message.entries}):
            self._reports.on_ask(peer, message)
            # Without an answer for the logs that are pruned here, the peer could never compact them, or what follows
            # them.
            if pruned := [entry for entry in message.entries if self._has_pruned(entry)]:
                self._services.reach(peer, Durable(0, pruned, []))

    def _has_pruned(self, entry: Have) -> bool:
        slot = Slot(entry.stream, Origin(entry.origin))
        return slot not in self.logs and 0 < entry.seq <= self.logs.pruned_end(slot)

    def _on_confirm(self, peer: NodeId, message: ConfirmAsk) -> None:
        if self.holders.may_report(peer, message.stream):
            self.confirmations.on_ask(peer, message, self.logs.log_of(Slot(message.stream, Origin(message.origin))))

    def _on_report(self, peer: NodeId, report: Durable | DurableAsk) -> None:
        """Record what ``peer`` has on disk, which may complete a confirmation or allow a compaction."""
        self.peer_holds(peer, report.entries)
        self._reports.on_report(peer, report)
        for stream in dict.fromkeys(entry.stream for entry in report.entries):
            replica = self._replicas.get(stream)
            # Each confirmed write brings a report, and must not cost another commit.
            if replica is not None and (isinstance(report, DurableAsk) or not report.number):
                self._reports.store(peer, replica)
        self.confirmations.settle()
        self._upkeep.compact_all()

    def peer_holds(self, peer: NodeId, entries: Iterable[Have]) -> None:
        """Check the heads that ``peer`` reports for a restored backup, a fork or divergence."""
        entries = list(entries)
        self.reception.peer_holds(peer, entries)
        self.comparisons.peer_holds(peer, entries)

    def _wanted_by(self, peer: NodeId, snapshot: Snapshot) -> Replica | None:
        """Return the replica of ``snapshot`` if it may gain from it, since only then are the blocks worth fetching."""
        with contextlib.suppress(StorageFault):  # as in ``_on_snapshot``
            if (replica := self._claim(snapshot.stream)) is not None:
                fills_holes = salvage.is_filled_by(replica.state, snapshot)
                self.repairs.on_answer(replica, peer, has_more=fills_holes)
                is_ahead = fills_holes or not replica.doc.clock.dominates(snapshot.clock)
                if is_ahead or replica.state.backup.disputed or self.comparisons.has_asked(replica, peer):
                    return replica
        return None

    def _on_snapshot(self, peer: NodeId, snapshot: Snapshot) -> None:
        try:
            replica = self._claim(snapshot.stream)
        except StorageFault:  # anti-entropy fetches the snapshot again
            self._services.emit_dropped(DropReason.DISK_UNREADABLE)
            return
        if replica is not None:
            self.repairs.on_answer(replica, peer, has_more=False)
            if not self.comparisons.take(replica, snapshot, peer):
                replica.perform(join(replica.state, snapshot, peer))

    # -- members, links, durability ----------------------------------------------------------------------------------

    def members(self, members: Iterable[tuple[NodeId, str, bool, int]]) -> None:
        """Set the known members: each with its id, state, whether it has a disk, and since when it is in that state."""
        known = list(members)
        self.reception.members(sum(state in PRESENT for _, state, _, _ in known))
        self._recount(self.quorum.members(known))
        for replica in self._replicas.values():  # the holder of a partial space need not be a neighbour
            for peer in sorted(set().union(*replica.state.backup.disputed.values())):
                if peer not in self._linked and not self.quorum.is_present(peer):
                    replica.perform(backup.on_unreachable(replica.state, peer))

    def _recount(self, came: Iterable[NodeId] = ()) -> None:
        """Notify the parts that the counted members may have changed, and that some ``came`` online."""
        self._member_count = 1 + len(self.quorum.counted())
        self.writers.members_changed()
        self._backlogs.members(list(came))
        self._reports.members(came)
        self.repairs.members(came)
        self.holders.members_changed()
        self.confirmations.members(came)
        self.opened.pending.request_soon()
        self._upkeep.compact_all()
        self._on_recount()

    def linked(self, peer: NodeId, up: bool) -> None:
        """Handle the start or the end of the link to ``peer``."""
        if not up:
            self._linked.pop(peer, None)
            self._transfers.lost(peer)
            self.confirmations.unlinked(peer)
            for replica in self._replicas.values():
                forks.on_unlinked(replica.state, peer)
                replica.perform(backup.on_unreachable(replica.state, peer))
            return
        self._linked[peer] = None
        self.confirmations.linked(peer)
        self.opened.pending.request_soon()
        for replica in self._replicas.values():
            if replica.name not in self.holders.holdings:  # a limited stream is named only to its holders
                for proof in replica.state.forks.proofs.values():
                    self._services.send(peer, proof)

    def _spread(self, stream: str, message: LinkMessage) -> None:
        if (holding := self.holders.holdings.get(stream)) is not None:
            for peer in holding.exchange.partners:
                self._services.network.post(peer, message)
            return
        for peer in self._linked:
            self._services.send(peer, message)

    def _on_durable(self, stream: str, origins: list[Origin]) -> None:
        replica = self._replicas.get(stream)
        if replica is None:
            return  # dropped meanwhile
        if not self.holders.is_deleting(stream):
            self.confirmations.on_durable(replica.logs[origin] for origin in origins if origin in replica.logs)
        self.opened.pending.on_durable(stream)
        self._upkeep.maybe_compact(replica)
        self.logs.check_size(replica)
        self._detachment.end_pins()
        if stream == DECISIONS:
            self._decisions.apply_new()

    def _on_backlog_drained(self) -> None:
        for replica in self._replicas.values():
            replica.retry_soon()
        self.reception.verifier.wake()

    def _on_volume_full(self) -> None:
        self._decisions.apply_new()  # another member's drop cannot be stored until acting on it has freed space
        self._detachment.end_pins(is_full=True)
        for replica in list(self._replicas.values()):
            replica.perform(shrink(replica.state))

    def _on_recovered(self) -> None:
        for replica in self._replicas.values():
            replica.writer.on_recovered()
