"""All spaces of one node: creates and drops them, and passes on frames and messages."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

from mesh.base.dispatch import Handled
from mesh.base.errors import SpaceDropped, TooManySpaces
from mesh.base.messages import ConfirmAsk, Durable, DurableAsk, Have, LinkMessage, SnapshotPart
from mesh.protocol.effects import TRANSIENT, Ended, Held, Slot
from mesh.protocol.facts import SpaceRemoved, StateDamaged
from mesh.protocol.generations import read_stream
from mesh.protocol.reasons import DropReason
from mesh.state.base import records
from mesh.state.base.services import Services
from mesh.state.disk.journal import nothing
from mesh.state.disk.other_records import Batch, Commit
from mesh.state.intake.authorization import Authorization
from mesh.state.intake.reception import Reception
from mesh.state.intake.snapshot_transfers import Transfers
from mesh.state.members.confirm import Confirmations
from mesh.state.members.decisions import SPACE as DECISIONS
from mesh.state.members.decisions import Decisions
from mesh.state.members.quorum import LEVELS, PRESENT, Quorum
from mesh.state.members.reports import Reports
from mesh.state.members.upkeep import Upkeep
from mesh.state.replica import forks, revocation
from mesh.state.replica.held_logs import HeldLogs
from mesh.state.replica.joining import join
from mesh.state.replica.replica import Replica
from mesh.state.replica.retirement import retire
from mesh.state.replica.snapshot import Snapshot
from mesh.state.space import Space
from mesh.state.store import Store
from mesh.transport.base import SECOND, Cut, Put, StorageFault
from mesh.transport.frame import STREAM_BYTES_MAX
from mesh.transport.identity import NodeId, Origin
from mesh.trust import cut
from mesh.trust.cut import Position
from mesh.trust.statements import Certificate, Closure, Dismissal, Privacy, Revocation, Signed, Withdrawal

FOREVER_S = 10 * 365 * 24 * 3600  # what no timeout means: a bound, like any


class Spaces:
    """Every member holds every space of its mesh. Calls come from the loop."""

    def __init__(self, services: Services) -> None:
        self._services, self.journal = services, services.journal
        services.on_durable, services.spread = self._on_durable, self._spread
        self._replicas: dict[str, Replica] = {}
        held = HeldLogs(services, self._replicas)
        self._log_of, self.frames_after, self.frame_at = held.log_of, held.frames_after, held.frame_at
        self.floor_of, self.last_of, self.snapshot = held.floor_of, held.last_of, held.snapshot
        self._ahead: dict[str, Replica] = {}  # read, and not in use yet
        self._decisions = Decisions(
            services.identity.id, self._decided, on_retired=self._on_retired, on_dropped=self._on_dropped
        )
        self._is_over = self._decisions.generations.is_over
        self._quorum = Quorum(services, is_retired=self._is_removed, recount=self._recount)
        self.why_gone, self.knows = self._quorum.why_gone, self._quorum.__contains__
        self.leads, self.shown_as, self.counted = self._quorum.leads, self._quorum.shown_as, self._quorum.counted
        self.unheard = self._quorum.unheard
        self._reports = Reports(services, self._quorum, self._log_of)
        self._confirmations = Confirmations(services, self._quorum, self._reports)
        self.confirm_fill = self._confirmations.fill
        self._upkeep = Upkeep(services, self._replicas, self._quorum, self._reports, self._decisions)
        self.on_recount: Callable[[], None] = nothing  # whoever else waits for members that may not come back
        self._spaces: dict[str, Space] = {}
        self._linked: dict[NodeId, None] = {}
        self._authorization = services.rights and Authorization(
            services, services.rights, self._decisions.generations, self._quorum.present, self._linked
        )
        self.reception = Reception(services, self._replicas, self._replica, self._is_over, self._authorization)
        self._verifier, self.receive = self.reception.verifier, self.reception.receive
        self._transfers = Transfers(services, self._on_snapshot, self._authorization)
        self._batch = Batch(services.env, self.journal, self._seal_all)
        services.before_seal = self._batch.commit
        self.commit: Commit = self._batch.add  # another room's records, in one commit with all that spaces wrote so far
        self.journal.on_recovered, self.journal.on_room = self._on_recovered, self._on_room
        self.handles: Handled = {
            SnapshotPart: self._transfers.take, Durable: self._on_report, DurableAsk: self._on_report_wanted,
            ConfirmAsk: self._on_confirm,
        }  # fmt: skip

    def early_fill(self) -> tuple[int, int]:
        """The bytes of frames that wait for earlier ones, and their limit."""
        limit = self._services.config.pending_frames_bytes_max
        return limit - self._services.early.left, limit

    def watch_fill(self) -> tuple[int, int]:
        """The most events that wait for one watch, and their limit."""
        queued = (watch.queued for each in self._replicas.values() for watch in each.watches)
        return max(queued, default=0), self._services.config.watch_events_max

    # -- life --------------------------------------------------------------------------------------------------------

    def read(self) -> None:
        """Load what the disk holds, for ``open``. It may run away from the loop, where nobody else reads the disk
        meanwhile. Raises ``StorageFault`` when it cannot be read."""
        for name in self._stored():
            self._ahead[name] = Replica(self._services, name)
            self._ahead[name].read()

    def open(self) -> None:
        """Take up what was read, and feed ``Held`` for it. Raises ``StorageFault``."""
        storage = self._services.storage
        self._quorum.load()
        stored = list(self._ahead)
        if DECISIONS in stored:
            self._decided()
        for name in stored:
            if self._is_over(name):
                self.journal.append([], records.cut_all(name), saved=nothing)
            else:
                self._replica(name)
        self._ahead.clear()
        self._upkeep.open()
        if self._services.trust is not None:
            self._services.trust.on_change.add(self._on_statements)
        if damaged := len(storage.damaged()):
            self._services.tell(StateDamaged(damaged))
        for replica in self._replicas.values():
            for log in replica.logs.values():
                if log.head.seq:
                    self._services.feed(Held(log.slot, 0, log.head, None, 0))
                    replica.perform(forks.grown(replica.state, log))

    def retire(self, node: NodeId) -> None:
        """``node`` does not come back: it counts no more, and all its logs in all spaces are closed, but for what it
        decided for all. Raises what a write raises."""
        rights, me = self._services.rights, self._services.identity.id
        if rights is not None and not rights.writes(me, DECISIONS):
            raise rights.denial(me, DECISIONS)
        for stream, replica in self._replicas.items():
            if stream != DECISIONS and (rights is None or rights.writes(me, replica.title)):
                retire(replica.state, node)
        self._decisions.retire(node)

    def is_retired(self, node: NodeId) -> bool:
        """Whether a member declared that ``node`` does not come back."""
        return self._decisions.is_retired(node)

    def _stored(self) -> list[str]:
        """The names of all spaces on disk; one seek a table and space."""
        names: dict[str, None] = {}
        for table in (records.OWN, records.BASE, records.FRAMES, records.FORKS):
            first = b""
            while (found := next(iter(self._services.storage.scan(table, first)), None)) is not None:
                name = records.read_stream(found[0])
                names[name] = None
                first = records.after_prefix(records.stream_key(name))
        return sorted(names)

    async def close(self) -> None:
        """Sign, commit and push out what waits, then take nothing more. The storage is its owner's to close. Cancelled,
        or done already, it may be called again."""
        self._batch.commit()
        self._quorum.close()
        for replica in self._replicas.values():
            replica.writer.close()
        if not self.journal.is_closed:
            with contextlib.suppress(StorageFault):  # those who wrote were told
                await self.journal.write([])
        for replica in self._replicas.values():
            replica.watches.end()
        self._verifier.close()
        self._transfers.close()
        self._confirmations.close()
        self._reports.close()
        self._upkeep.close()
        self.journal.close()

    def keep(self, puts: Sequence[Put], cuts: Sequence[Cut] = ()) -> None:
        """Make other rooms' records durable with the next commit; a disk that refuses gets them later."""
        self.journal.append(puts, cuts, saved=nothing)

    def _seal_all(self) -> None:
        for replica in self._replicas.values():
            replica.writer.seal()

    # -- spaces ------------------------------------------------------------------------------------------------------

    @property
    def names(self) -> list[str]:
        """The spaces this node holds, in the order in which it came to hold them; asking opens none."""
        return [replica.title for stream, replica in self._replicas.items() if stream != DECISIONS]

    def space(self, name: str) -> Space:
        """The space ``name``: the same object each time. Raises ``TooManySpaces``, ``ValueError`` for no name, and
        ``StorageFault`` when it is new here and the disk cannot be read."""
        space = self._spaces.get(name)
        if space is None:
            size = len(name.encode()) if isinstance(name, str) else 0
            if not 0 < size <= STREAM_BYTES_MAX or name.startswith(TRANSIENT) or read_stream(name)[1]:
                raise ValueError(
                    f"a space's name has 1 to {STREAM_BYTES_MAX} bytes and no NUL in front or before a number, "
                    f"got {name!r}"
                )
            replica = self._replica(self._decisions.generations.stream_of(name))
            if replica is None:
                raise TooManySpaces(name, self._services.config.spaces_max)
            space = self._spaces[name] = Space(replica, self._confirm)
        return space

    def _replica(self, name: str) -> Replica | None:
        """The replica of a stream; ``None``: there are as many as there may be, or that space was dropped."""
        replica = self._replicas.get(name)
        if replica is not None or self._is_over(name):
            return replica
        if name == DECISIONS:
            return self._decided()
        if len(self._replicas) - (DECISIONS in self._replicas) >= self._services.config.spaces_max:
            return None
        title, generation = read_stream(name)
        if self._decisions.generations.raise_to(title, generation):
            self._on_dropped(title, generation)  # else it had no such stream; whoever decided that may be lost
        return self._new_replica(name)

    def _new_replica(self, name: str) -> Replica:
        replica = self._ahead.pop(name, None)
        if replica is None:
            replica = Replica(self._services, name)
            replica.read()
        self._replicas[name] = replica
        replica.settle()
        replica.writer.on_transaction_end = self._verifier.wake
        return replica

    def _decided(self) -> Replica:
        """The replica of what members decide for all: there is always room for it."""
        replica = self._replicas.get(DECISIONS)
        if replica is None:
            replica = self._new_replica(DECISIONS)
            self._decisions.attach(replica)
        return replica

    async def drop(self, name: str) -> bool:
        """Remove the space ``name`` here, and everywhere as its members hear of it. False: none is held here. Raises
        what a write raises, and ``ValueError`` for one that cannot be dropped; it stays then."""
        if name == DECISIONS:
            raise ValueError(f"space {name!r} cannot be dropped: the mesh records there which spaces were dropped")
        if self._decisions.generations.stream_of(name) not in self._replicas:
            return False
        rights, me = self._services.rights, self._services.identity.id
        if rights is not None and not rights.writes(me, name):
            raise rights.denial(me, name)
        await self._decisions.drop(name)
        return True

    def _on_retired(self) -> None:
        """Members were retired, or are back; perhaps this one."""
        self._recount()
        self._services.later(self._decisions.return_)

    def _on_dropped(self, name: str, generation: int) -> None:
        """Streams of ``name`` before ``generation`` are over."""
        self._services.feed(Ended(name, generation))
        self._spaces.pop(name, None)
        for stream in [stream for stream in self._replicas if self._is_over(stream)]:
            self._remove(stream)

    def _remove(self, stream: str) -> None:
        replica = self._replicas.pop(stream)
        over = SpaceDropped(replica.title)
        self._reports.end(replica)
        self._confirmations.end(stream, over)
        replica.end(over)
        self._services.tell(SpaceRemoved(replica.title))

    async def _confirm(self, replica: Replica, level: str, timeout_s: float | None) -> None:
        await replica.writer.flush()
        own = self._services.identity.id
        logs = [log for log in replica.logs.values() if log.slot.origin.node == own and log.saved.seq]
        if level not in LEVELS:
            raise ValueError(f"the level of confirm() must be one of {', '.join(map(repr, LEVELS))}, not {level!r}")
        deadline = self._services.env.mono() + int((FOREVER_S if timeout_s is None else timeout_s) * SECOND)
        for log in logs:  # mostly one; more after a restored backup or a disk that refused
            await self._confirmations.confirm(log, level, deadline)

    @property
    def has_own_log(self) -> bool:
        """Whether this disk brought a log of this node: then a peer may know more of it than the disk."""
        return self.has_log_of(self._services.identity.id)

    def has_log_of(self, node: NodeId) -> bool:
        """Whether ``node`` wrote to any space that is held here."""
        return any(log.head.seq and log.slot.origin.node == node
                   for replica in self._replicas.values() for log in replica.logs.values())  # fmt: skip

    def store(self, name: str, check: Callable[[], object]) -> Store:
        """Records of this node alone. ``check`` raises unless it may be used now."""
        return Store(name, self._services, check)

    # -- rights ------------------------------------------------------------------------------------------------------

    def authors(self) -> set[NodeId]:
        """The keys that have written to a space that is held here."""
        return {origin.node for each in self._replicas.values() for origin, log in each.logs.items() if log.head.seq}

    def positions(self, keys: Collection[NodeId], asker: NodeId) -> list[Position]:
        """How far this node holds the logs of ``keys``, in the spaces that ``asker`` may read."""
        rights, is_own = self._services.rights, asker == self._services.identity.id
        assert rights is not None
        self._seal_all()
        replicas = [each for each in self._replicas.values() if is_own or rights.reads(asker, each.title)]
        logs = (log for each in replicas for log in each.logs.values())
        return [(*log.slot, log.head.seq) for log in logs if log.head.seq and log.slot.origin.node in keys]

    def cut(self, keys: Collection[NodeId], heard: Mapping[NodeId, Sequence[Position]] | None = None) -> bytes:
        """The cut for a statement that ends a right of ``keys``. A position that was ``heard`` counts if it comes from
        another writer of that space: a false one would let the keys write on."""
        rights, heads = self._services.rights, self.positions(keys, self._services.identity.id)
        assert rights is not None and self._authorization is not None
        self._authorization.hold_back(keys)
        for member, positions in (heard or {}).items():
            if member not in keys:
                heads += [each for each in positions if rights.vouches(member, read_stream(each[0])[0])]
        return cut.pack(keys, heads)

    def _on_statements(self, added: list[Signed]) -> None:
        assert self._authorization is not None
        if self.journal.is_closed or all(isinstance(each.statement, Certificate) for each in added):
            return
        for replica in list(self._replicas.values()):
            replica.perform(revocation.on_statements(replica.state))
        if any(isinstance(each.statement, Revocation | Withdrawal | Closure | Privacy | Dismissal) for each in added):
            self._authorization.hold_back(())
            self._decisions.look()
            self._undo_drops()
            self._recount()

    def _undo_drops(self) -> None:
        """Fetch the spaces again whose drop does not count any more, unless they were written to since."""
        for name, generation in self._decisions.undecided():
            stream = self._decisions.generations.stream_of(name)
            if (replica := self._replicas.get(stream)) is None or not replica.doc.clock:
                self._decisions.generations[name] = generation
                self._on_dropped(name, generation)
                if replica is not None:
                    self._remove(stream)

    def _is_removed(self, node: NodeId) -> bool:
        trust = self._services.trust
        return self._decisions.is_retired(node) or (trust is not None and trust.is_revoked(node))

    # -- frames in ---------------------------------------------------------------------------------------------------

    def arriving(self) -> list[NodeId]:
        """Whose frames or snapshot are here and not applied yet, or who sent a part since this was last asked."""
        joined = [replica.state.joining for replica in self._replicas.values() if replica.state.joining is not None]
        return list(dict.fromkeys((*self._verifier.senders, *self._transfers.moved(), *joined)))

    # -- messages ----------------------------------------------------------------------------------------------------

    def _on_report_wanted(self, peer: NodeId, message: DurableAsk) -> None:
        self._on_report(peer, message)
        self._reports.on_ask(peer, message)

    def _on_confirm(self, peer: NodeId, message: ConfirmAsk) -> None:
        self._confirmations.on_ask(peer, message, self._log_of(Slot(message.stream, Origin(message.origin))))

    def _on_report(self, peer: NodeId, report: Durable | DurableAsk) -> None:
        """``peer`` said what is on its disk; it is the sender of these very words, with a link or without."""
        self.peer_holds(peer, report.entries)
        self._reports.on_report(peer, report.entries, report.absent)
        self._confirmations.settle()
        self._upkeep.fold_all()

    def peer_holds(self, peer: NodeId, entries: Iterable[Have]) -> None:
        """``peer`` says what it holds; perhaps more of our own logs than we do."""
        self.reception.peer_holds(peer, entries)

    def _on_snapshot(self, peer: NodeId, snapshot: Snapshot) -> None:
        try:
            replica = self._replica(snapshot.stream)
        except StorageFault:  # its logs are still lacking, so repair brings it again once the disk can be read
            self._services.tell_dropped(DropReason.DISK_UNREADABLE)
        else:
            if replica is not None:
                replica.perform(join(replica.state, snapshot, peer))

    # -- members, links, durability ----------------------------------------------------------------------------------

    def members(self, members: Iterable[tuple[NodeId, str, bool, int]]) -> None:
        """Who is known now: id, state, whether it has a disk, and since when (monotonic ns) it is in that state."""
        known = list(members)
        self._services.members = len(known)
        self.reception.members(sum(state in PRESENT for _, state, _, _ in known))
        self._recount(self._quorum.members(known))

    def _recount(self, came: Iterable[NodeId] = ()) -> None:
        """Others count than before; these came (back)."""
        self._reports.members(came)
        self._confirmations.members(came)
        self._upkeep.fold_all()
        self.on_recount()

    def linked(self, peer: NodeId, up: bool) -> None:
        """The link to ``peer`` came up, or ended."""
        if not up:
            self._linked.pop(peer, None)
            self._transfers.lost(peer)
            self._confirmations.unlinked(peer)
            for replica in self._replicas.values():
                forks.unlinked(replica.state, peer)
            return
        self._linked[peer] = None
        self._confirmations.linked(peer)
        for replica in self._replicas.values():
            for proof in replica.state.proofs.values():
                self._services.send(peer, proof)

    def _spread(self, message: LinkMessage) -> None:
        for peer in self._linked:
            self._services.send(peer, message)

    def _on_durable(self, stream: str, origins: list[Origin]) -> None:
        replica = self._replicas.get(stream)
        if replica is None:
            return  # dropped meanwhile
        self._confirmations.on_durable(replica.logs[origin] for origin in origins)
        self._upkeep.maybe_fold(replica)
        if stream == DECISIONS:
            self._decisions.look()

    def _on_room(self) -> None:
        for replica in self._replicas.values():
            replica.go_on_soon()
        self._verifier.wake()

    def _on_recovered(self) -> None:
        for replica in self._replicas.values():
            replica.writer.on_recovered()
