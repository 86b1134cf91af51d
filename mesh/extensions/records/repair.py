"""Background repair of task records: keeps their copies in sync, and replaces keepers as members join and leave.

An open record is compared with its other copies a moment after it changed, and when one of its keepers returns. One
that does not change costs nothing. Its coordinator changes its keepers, with a majority. A node with many records
tries both in ``bulk`` first.

Keepers change without a majority in four cases: see ``_is_last_of_two``, ``_may_finish_growing``, ``_survivors`` and
``_take_over``.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from gossamer.mesh.base.errors import MeshError, StorageFault
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.hand_over import Round, fate, hand_over
from gossamer.mesh.extensions.records.batches import Batches, Job
from gossamer.mesh.extensions.records.bulk import Bulk, Outcome
from gossamer.mesh.extensions.records.bystander import SUCCESSORS_MAX
from gossamer.mesh.extensions.records.client import Client
from gossamer.mesh.extensions.records.clock import SharedClock
from gossamer.mesh.extensions.records.events import MajorityOverridden
from gossamer.mesh.extensions.records.keeper import Keeper
from gossamer.mesh.extensions.records.log import NONCE_BITS, extended, next_ballot, provisional_term
from gossamer.mesh.extensions.records.members import REPLACE_S
from gossamer.mesh.extensions.records.reconciler import Reconciler
from gossamer.mesh.extensions.records.retention import Retention
from gossamer.mesh.extensions.records.sealed import SealedRecords
from gossamer.mesh.extensions.records.watches import Watches
from gossamer.mesh.extensions.records.wire import Config, Header, Kind, Line, Row, Term, encode, regular_term
from gossamer.mesh.extensions.records.writer import RecordWriter
from gossamer.mesh.extensions.storage.batcher import ANSWERED_S
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import Upkeep, next_of

TICK_S = 2.0
FROZEN_S = 2 * TICK_S  # a longer time between two ticks means that the process was suspended
WAKE_TICKS = 5  # all readers are woken once in this many ticks, in case a notification was lost
SETTLE_S = 0.02  # changes of members often come together
SCAN_PAUSE_S = 0.1  # between scans of the open records while a member hands over
SCAN_PAUSE_PER_RECORD_S = 0.001  # is added to that, so that the scans take about 1 % of the time
HAND_OVER_PAUSE_PER_RECORD_S = 1e-4  # between counts of the records that are left
JOBS_MAX = 128  # records that are worked on at once
QUEUED_MAX = 100_000  # records that wait for that, beyond the number of open ones; past it others have to ask again
LEARNING_S = 5.0  # a copy that does not name this node yet is kept for this long after the last request
LEARNING_AT_STOP_S = 1.0  # and delays a stop for this long
STALLED_S = ANSWERED_S + 5.0  # a hand-over ends after this long without progress, so it outlasts a lost request


class Repair:
    """Schedules the upkeep of one node's copies. ``writer`` makes a writer for a record."""

    def __init__(
        self,
        context: Context,
        client: Client,
        keeper: Keeper,
        watches: Watches,
        clock: SharedClock,
        writer: Callable[[Header], RecordWriter],
    ) -> None:
        self._context = context
        self._client = client
        self._keeper = keeper
        self._watches = watches
        self._clock = clock
        self._writer = writer
        self._rng = context.rng("records")
        self._members = client.members
        self._store = keeper.store
        self._reconciler = Reconciler(context, client, keeper)
        self._bulk = Bulk(context, client, keeper)
        self._batches = Batches(context, self._repair_batch)
        self._departure = keeper.departure
        self._sealed = SealedRecords(context, client, keeper)
        self.retention: Retention = Retention(context, keeper)

        # By key, further members to compare with. None means no comparison, and only a change of keepers.
        self._queue: dict[str, tuple[bytes, ...] | None] = {}
        self._running: set[str] = set()
        self._workers = 0
        self._changed: dict[str, None] = {}  # since the last tick
        self._due: dict[str, None] = {}  # compared at the next tick
        self._kept: dict[str, None] = {}  # the kept copies in batches, which are compared once in ``WAKE_TICKS``
        self._learning_until: dict[str, float] = {}  # see ``LEARNING_S``

        now = context.clock()
        self._ticked_at = context.heartbeat_clock()
        self._resumed_at = now  # when the process last resumed from a suspension
        self._members_changed_at = now
        self._incarnations: dict[NodeId, int] = {}  # of the members that were present then
        self._members_changed = asyncio.Event()
        self._unwatch = context.on_members(self._members_changed.set)
        self._background: list[Any] = []

    def close(self) -> None:
        """End the upkeep at once: the node's store is closed from now on, so nothing may take another step on it."""
        self._unwatch()
        for task in self._background:
            task.cancel()

    @property
    def was_frozen(self) -> bool:
        """Whether this process was suspended until just now, so that the messages it reads may be hours old."""
        now = self._context.clock()
        is_tick_overdue = self._context.heartbeat_clock() - self._ticked_at > FROZEN_S
        has_just_resumed = self._resumed_at > self._context.began and now - self._resumed_at < TICK_S
        return is_tick_overdue or has_just_resumed

    def note_changes(self, keys: list[str]) -> None:
        """Plan a comparison for each copy that has changed on disk, or cancel it if the copy is no longer open."""
        for key in keys:
            if key in self._store.open:
                self._changed[key] = None
                header = self._store.open[key].header
                # One comparison after the last step of a change of keepers is enough.
                if header.config.seq == header.seq and self._keeper.has_many and key not in self._keeper.unverified:
                    self._due.pop(key, None)
            else:
                self._changed.pop(key, None)
                self._due.pop(key, None)
                self._reconciler.forget(key)

    def fill(self) -> tuple[int, int]:
        """Return how many records wait for a comparison, and their limit."""
        return len(self._queue), QUEUED_MAX + len(self._store.open)

    def compare(self, key: str, members: Sequence[bytes] = (), is_new: bool = False) -> None:
        """Compare a copy with the others soon, or fetch it from ``members``. ``is_new`` is as in ``Fetch``."""
        queued, limit = self.fill()
        if queued >= limit:
            return
        if is_new:
            is_fetching = key in self._learning_until and key in self._running
            self.keep_as_learner(key)
            # The asker repeats its request until the copy is here. Each repeat would cost another comparison.
            if is_fetching:
                return
        earlier_hints = self._queue.get(key) or ()
        self._queue[key] = tuple(dict.fromkeys((*members, *earlier_hints)))
        self._start_workers()

    def check(self, key: str) -> None:
        """Compare an open copy that is likely to have all entries."""
        if key in self._batches:
            self._due[key] = None
        elif not self._add_to_batch(key, compares=True):
            self.compare(key)

    def _is_named(self, key: str) -> bool:
        """Whether this node is a keeper or a stand-in, by its open copy."""
        row = self._store.open.get(key)
        return row is not None and self._members.me in row.header.config.members

    def keep_as_learner(self, key: str) -> None:
        """Keep a copy that does not name this node, since it is about to become a keeper."""
        self._learning_until[key] = self._context.clock() + LEARNING_S

    # -- time and members --------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Load the copies, and maintain them for as long as the node runs."""
        await self._keeper.load(self)
        self._resumed_at = self._context.began
        for key in self._store.open:
            self.check(key)
        self._background = [
            self._context.spawn(self._sealed.run(), "sealed records"),
            self._context.spawn(self.retention.run(), "retention of records"),
        ]
        ticks = 0
        try:
            while True:
                with Upkeep(self._due_in):
                    if await wait_for_event(self._members_changed, self._pause_s()):
                        await asyncio.sleep(SETTLE_S)
                if self._context.heartbeat_clock() - self._ticked_at >= TICK_S - SETTLE_S:
                    ticks += 1
                    await self._tick(wakes_readers=ticks % WAKE_TICKS == 0)
                if self._members_changed.is_set():
                    self._members_changed.clear()
                    self._on_members()
                # A keeper becomes due for replacement up to ``REPLACE_S`` after it failed, and no event marks that.
                if self._context.clock() - self._members_changed_at < REPLACE_S + 2 * TICK_S:
                    self._queue_changes_of_keepers()
        finally:
            for task in self._background:
                task.cancel()

    def _due_in(self) -> float:
        """Return the seconds until an absent member is replaced as a keeper."""
        now = self._context.clock()
        return next_of(peer.since + REPLACE_S - now for peer in self._context.peers.values() if not peer.is_present)

    def _pause_s(self) -> float:
        # A member that is stopping waits for its records to move, so a change that failed is repeated before the tick.
        if self._store.open and any(map(self._members.is_stopping, self._incarnations)):
            return min(TICK_S / 2, SCAN_PAUSE_S + len(self._store.open) * SCAN_PAUSE_PER_RECORD_S)
        return self._ticked_at + TICK_S - self._context.heartbeat_clock()

    async def _tick(self, *, wakes_readers: bool) -> None:
        now = self._context.clock()
        if self._context.heartbeat_clock() - self._ticked_at > FROZEN_S:
            # Any task may have continued or ended meanwhile. A writer with the first ballot would not check that.
            self._resumed_at = now
            self._keeper.grantable.clear()
            self._due.update(dict.fromkeys(self._store.open))
        self._ticked_at = self._context.heartbeat_clock()
        self._clock.check()
        for key, until in list(self._learning_until.items()):
            if until < now and key not in self._running:
                # The comparison drops the copy if this node has not become a keeper after all.
                del self._learning_until[key]
                if not self._keeper.has_many or not self._is_named(key):
                    self._due[key] = None
        if wakes_readers:
            self._due.update((key, None) for key in self._kept if not self._is_named(key))
            self._kept.clear()
        # A changed copy waits for a whole tick. A short task is sealed by then, and is never compared.
        due = self._due
        self._due = self._changed
        self._changed = {}
        for key in due:
            if key in self._store.open:
                self.check(key)
        if wakes_readers:
            self._watches.wake_all()
        # After a fault the keeper refuses all writes, so none would show that the disk works again.
        if self._keeper.fault is not None:
            with suppress(StorageFault):
                await self._keeper.try_disk()

    def _on_members(self) -> None:
        self._members_changed_at = self._context.clock()
        before = self._incarnations
        present = [peer for peer in self._context.peers.values() if peer.is_present]
        self._incarnations = {peer.id: peer.incarnation for peer in present}
        # A member also raises its incarnation to announce that it is full or stopping, which is not a return.
        returned = {bytes(peer.id) for peer in present if before.get(peer.id) != peer.incarnation and not peer.status}
        if returned:
            for key, row in self._store.open.items():
                config = row.header.config
                has_keeper_returned = not returned.isdisjoint(config.members)
                # In the other two cases the record may have moved to a member that this copy does not name.
                if has_keeper_returned or key in self._keeper.unverified or self._members.missing(config):
                    self.check(key)
        if self._context.disk.restore is not None:
            for key, row in self._store.open.items():
                if row.header.is_restored and any(map(self._members.is_retired, row.header.config.voters)):
                    self.check(key)
        self._sealed.on_members(returned)
        # A reader may have left its watch on a keeper that has failed.
        self._watches.wake_all()

    # -- which keepers change ----------------------------------------------------------------------------------------

    def _queue_changes_of_keepers(self) -> None:
        """Queue the records whose keepers this node should change."""
        # The id decides which members replace keepers, but not whether any do. So records can share a verdict.
        verdicts: dict[tuple[object, ...], bool] = {}
        for key, row in self._store.open.items():
            if key in self._running or key in self._queue or key in self._batches:
                continue
            header = row.header
            config = header.config
            is_change_contested = bool(config.joining) and header.is_contested
            situation = (
                config.keepers,
                config.joining,
                config.stand_ins,
                header.is_config_committed,
                is_change_contested,
            )
            should_change = verdicts.get(situation)
            if should_change is None:
                is_due = self._is_coordinator(config) and self._should_change(header)
                should_change = is_due or self._may_take_over(config)
                verdicts[situation] = should_change
            if should_change and not self._add_to_batch(key, compares=False):
                self._queue[key] = None
        self._start_workers()

    def _is_coordinator(self, config: Config) -> bool:
        return self._members.coordinator(config) == self._members.me

    def _should_change(self, header: Header) -> bool:
        """Whether the keepers of a record should change, and can."""
        config = header.config
        if self._members.missing(config):
            return self._survivors(config) is not None or self._may_finish_growing(header)
        # The writer of a change may have failed. Until it is finished, the former keepers cannot drop their copies.
        if config.joining or not header.is_config_committed:
            return True
        if self._members.target(header.id, config.keepers) != config.keepers:
            return not self._departure.abstains(config)
        return self._members.stand_ins(header.id, config) != config.stand_ins

    def _may_take_over(self, config: Config) -> bool:
        # Without the second condition, both sides of a partition would continue.
        return self._members.are_all_retired(config) and self._members.reaches_most_holders(config)

    def _survivors(self, config: Config) -> tuple[bytes, ...] | None:
        """Return the keepers that may continue although they are not a majority, or None if they have to wait."""
        members = self._members
        if self._is_last_of_two(config):
            return (members.me,)
        # Retired keepers were declared lost for good, so the record would wait without end. This is not safe: lines
        # that only they had are lost, and ``MajorityOverridden`` reports that.
        remaining = tuple(member for member in config.voters if not members.is_retired(member))
        if not remaining or remaining == config.voters:
            return None
        # Those that remain need a majority among themselves, or both sides of a partition would continue.
        if members.missing(Config(remaining)):
            return None
        return remaining

    def _is_last_of_two(self, config: Config) -> bool:
        """Whether this is one of two keepers, and saw the other's process end. It may then continue alone.

        Each commit needed this keeper, so it has every committed line. The other cannot do the same: after its restart
        it is unverified until it has heard from this one. Silence is not enough, since both see that in a partition.
        """
        me = self._members.me
        others = [member for member in config.voters if member != me]
        # A set without this keeper could have committed lines without it.
        is_in_both_sets = me in config.keepers and me in (config.joining or config.keepers)
        return is_in_both_sets and len(others) == 1 and self._members.has_ended(others[0])

    def _may_finish_growing(self, header: Header) -> bool:
        """Whether two keepers were adding a third, and the other one's process ended. This one may end the change.

        Every majority of the three has one of the two, and both have all that was committed before the change. So the
        second line of the change may follow without the other keeper.
        """
        me = self._members.me
        config = header.config
        is_two_to_three = len(config.keepers) == 2 and len(config.joining) == 3
        if not is_two_to_three or not {me} < set(config.keepers) < set(config.joining):
            return False
        # A writer with a later promise could be writing a different change. Without this keeper's promise none can.
        if header.is_contested:
            return False
        (other,) = [keeper for keeper in config.keepers if keeper != me]
        return self._members.has_ended(other)

    # -- many records ------------------------------------------------------------------------------------------------

    def _add_to_batch(self, key: str, *, compares: bool) -> bool:
        """Queue a record for batched repair. Return False if it has to be repaired individually."""
        if not self._keeper.has_many or not self._keeper.is_sound(key) or key in self._running or key in self._queue:
            return False
        self._batches.add(key, Job(self._store.open[key].header.config.members, compares))
        return True

    async def _repair_batch(self, job: Job, keys: list[str]) -> None:
        """As ``_repair``. Records that are not the usual case are queued for that."""
        try:
            failed = await self._bulk.compare(keys, job.keepers) if job.compares else []
            for key in failed:
                self.compare(key)
            remaining = [key for key in keys if key not in self._queue and key not in self._running]
            await self._change_all([self._store.open[key].header for key in remaining if key in self._store.open])
        except MeshError, StorageFault:
            self._due.update(dict.fromkeys(keys))
        self._start_workers()

    async def _change_all(self, headers: list[Header]) -> None:
        members = self._members
        changes: dict[Config, list[Header]] = {}
        for header in headers:
            config = header.config
            if self._may_take_over(config):
                self._queue[header.key] = None
            elif members.me not in config.members:
                # A kept copy is compared until this node is a keeper again, or has been replaced.
                self._kept[header.key] = None
            elif self._is_coordinator(config) and self._should_change(header):
                joint = Config(config.keepers, joining=members.target(header.id, config.keepers))
                if joint.joining != joint.keepers and self._is_stable(header):
                    changes.setdefault(joint, []).append(header)
                else:
                    self._queue[header.key] = None
        for joint, alike in changes.items():
            outcomes = await self._bulk.change_keepers(alike, joint.joining)
            for key, outcome in outcomes.items():
                if outcome is Outcome.ALONE:
                    self._queue.setdefault(key, None)
                elif outcome is Outcome.LATER:
                    self._due[key] = None

    def _is_stable(self, header: Header) -> bool:
        """Whether a change of keepers can begin from this copy, by the usual steps."""
        config = header.config
        if config.joining or config.stand_ins or not header.is_config_committed or self._members.missing(config):
            return False
        return self._keeper.is_sound(header.key) and header.key not in self._keeper.unverified

    # -- one record --------------------------------------------------------------------------------------------------

    def _start_workers(self) -> None:
        while self._workers < min(JOBS_MAX, len(self._running) + len(self._queue)):
            self._workers += 1
            self._context.spawn(self._work(), "repair of records")

    async def _work(self) -> None:
        try:
            while True:
                key = next((queued for queued in self._queue if queued not in self._running), None)
                if key is None:
                    return
                hints = self._queue.pop(key)
                self._running.add(key)
                try:
                    is_done = await self._repair(key, hints)
                except MeshError, StorageFault:
                    is_done = False
                finally:
                    self._running.discard(key)
                if not is_done and key in self._store.open:
                    self._due[key] = None
        finally:
            self._workers -= 1

    async def _repair(self, key: str, hints: tuple[bytes, ...] | None) -> bool:
        """Compare one copy, and change its keepers if that is due. Return whether nothing is left to do for now."""
        is_done = True
        if hints is not None:
            is_done = await self._reconciler.reconcile(key, hints, is_learner=key in self._learning_until)
            # The readers on such a node do not ask the other keepers themselves.
            if self._keeper.has_many:
                self._watches.wake(key)
        row = self._store.open.get(key)
        if row is not None and row.header.head and self._may_take_over(row.header.config):
            return await self._take_over(key)
        if row is None or not self._may_move(row.header):
            return is_done
        header = row.header
        # If every keeper tried, their claims would fence each other.
        if not self._is_coordinator(header.config) or not self._should_change(header):
            return is_done
        if self._may_finish_growing(header):
            await self._finish_growing(key)
        elif self._members.missing(header.config):
            await self._override(key)
        else:
            await self._change_keepers(header)
        return is_done

    def _may_move(self, header: Header) -> bool:
        # A claim would fence a creator that is still sending pages. New keepers would give a possibly obsolete copy a
        # majority. And they would count as evidence that a restored copy lacks nothing.
        return bool(header.head) and header.key not in self._keeper.maybe_obsolete and not header.is_restored

    async def _change_keepers(self, header: Header) -> None:
        writer = self._writer(header)
        await writer.poll(exact=True)
        config = writer.header.config
        if writer.header.is_sealed or config != header.config:
            # The decision to change was made from an outdated copy.
            self.compare(header.key)
            return
        target = config.joining or self._members.target(header.id, config.keepers)
        stand_ins = self._members.stand_ins(header.id, config)
        # Fetching can take long. It comes before the claim, which interrupts the task's own writer.
        if not config.joining:
            await writer.prepare(target)
            await writer.copy_to(stand_ins)
        await writer.claim()
        if writer.header.config != config:
            return
        writer.assume_current()
        if target != config.keepers:
            await writer.change_keepers(target)
        elif stand_ins != config.stand_ins:
            await writer.change_stand_ins(stand_ins)
        else:
            # The last change is not known to be committed. Only a line of this ballot can commit those before it.
            await writer.append([(Kind.EMPTY, b"")])
            writer.commit()

    async def _finish_growing(self, key: str) -> None:
        async with self._keeper.changing():
            row = self._store.open.get(key)
            # The argument rests on this keeper's promises. It may have forgotten one, or given one since the check.
            if row is None or key in self._keeper.unverified or not self._may_finish_growing(row.header):
                return
            # The other keeper may have committed further lines with the third. A provisional line ranks below those.
            term = provisional_term(row.header, next_ballot([row.header], nonce=0))
            self._append_config_here(row, term, row.header.config.joining)
        self.compare(key)

    async def _override(self, key: str) -> None:
        """Change the keepers to the ``_survivors``, without a majority."""
        keeper = self._keeper
        members = self._members
        row = self._store.open.get(key)
        # The new line will outrank the other copies, so what only they have must be fetched first.
        if row is not None and sum(map(members.is_present, row.header.config.members)) > 1:
            await self._reconciler.reconcile(key, (), is_learner=False)
        async with keeper.changing():
            row = self._store.open.get(key)
            if row is None:
                return
            survivors = self._survivors(row.header.config)
            if survivors is None:
                return
            lost = [member for member in row.header.config.voters if member not in survivors]
            are_retired = all(map(members.is_retired, lost))
            # The other of two keepers may have continued alone while this one was down. Retired keepers are the
            # exception, since they will never answer to verify this copy.
            if key in keeper.unverified and not are_retired:
                return
            term = regular_term(next_ballot([row.header], nonce=0))
            row = self._append_config_here(row, term, survivors)
            # A single keeper is its own majority. Several commit the line later, in ``_change_keepers``.
            if len(survivors) == 1:
                keeper.commit(row, row.header.seq)
            keeper.unverified.discard(key)
        if are_retired:
            self._context.emit(MajorityOverridden(row.header.id, tuple(map(NodeId, lost))))

    async def _take_over(self, key: str) -> bool:
        """Become the keeper of a record whose keepers are all retired, unless another member does. Return which it was.

        This is not safe: what they wrote after the newest remaining copy is lost. ``MajorityOverridden`` reports that.
        """
        keeper = self._keeper
        if not await self._reconciler.prepare_take_over(key):
            return False
        async with keeper.changing():
            row = self._store.open.get(key)
            if row is None or not self._may_take_over(row.header.config):
                return False
            lost = row.header.config.voters
            # A member that is stopped now may do the same later. Its different line must not get the same term.
            ballot = next_ballot([row.header], self._rng.getrandbits(NONCE_BITS))
            row = self._append_config_here(row, regular_term(ballot), (self._members.me,))
            keeper.commit(row, row.header.seq)
            keeper.unverified.discard(key)
            keeper.maybe_obsolete.discard(key)
        self._context.emit(MajorityOverridden(row.header.id, tuple(map(NodeId, lost))))
        # This adds further keepers.
        self.compare(key)
        return True

    def _append_config_here(self, row: Row, term: Term, keepers: tuple[bytes, ...]) -> Row:
        """Add a line that names ``keepers`` to this node's copy alone."""
        lines = [Line(term, Kind.CONFIG, encode(Config(keepers)))]
        return self._store.put(row, extended(row.header, lines, b""), lines)

    async def release(self) -> bool:
        """Copy the sealed records to the members that replace this one, and return whether it keeps no open one."""
        await self._keeper.loaded.wait()
        for row in self._store.open.values():
            if self._members.me in row.header.config.voters or not row.header.is_config_committed:
                return False
        # What a hand-over remembers would be outdated by the time of a stop, so this one has its own.
        return await SealedRecords(self._context, self._client, self._keeper).release()

    # -- stopping ----------------------------------------------------------------------------------------------------

    async def hand_over(self, deadline: float) -> None:
        """Continue to vote until all records that can move to other members have done so, or until ``deadline``.

        Many nodes may stop at once, and each set of keepers needs its old majority in order to change.
        """
        await self._keeper.loaded.wait()
        # Successors of an earlier stop that are still remembered may have records that no other member has.
        successors = dict.fromkeys([*self._store.successors, *map(bytes, self._members.successors)])
        self._store.set_successors(list(successors)[:SUCCESSORS_MAX])
        await hand_over(self._context, self, deadline, patience_s=STALLED_S)
        self._keeper.has_handed_over = True
        with suppress(StorageFault):
            await self._store.buffer.written()

    async def move(self) -> Round:
        """Copy sealed records. Open ones are only counted, since their coordinators move them."""
        departure = self._departure
        await departure.confirm()
        if departure.has_abstained and not departure.is_early:
            # It is needed after all, and would wait in vain for the changes that it has missed.
            departure.has_abstained = False
            for key in self._store.open:
                self.check(key)
        await self._sealed.hand_over()
        if self._sealed.should_spread:
            # One page in each round, so that a record that is sealed meanwhile is made safe first.
            left = self._count_left() + self._sealed.count_unspread()
            has_spread = await self._sealed.spread()
            return Round(left, pause_s=0.0 if has_spread else SETTLE_S, has_progressed=has_spread)
        left = self._count_left()
        return Round(left, pause_s=SETTLE_S + left * HAND_OVER_PAUSE_PER_RECORD_S)

    def left_behind(self) -> list[str]:
        members = self._members
        still_kept = sum(members.me in row.header.config.voters for row in self._store.open.values())
        if still_kept and not members.usable and not members.has_disk(members.me):
            lost = f"its open and failed tasks ({still_kept}) are lost"
            return [f"it has no disk, and no member stays: {lost}; use `data=`"]
        left = self._count_left()
        # Members that are silent do not delay the stop, but they may still run, and miss these tasks.
        if not left and members.away():
            left = sum(row.header.config.voters == (members.me,) for row in self._store.open.values())
        clauses = [f"{left} tasks were not handed over: {fate(self._context)}"] if left else []
        if not self._sealed.left and (unspread := self._sealed.count_unspread()):
            clauses.append(f"{unspread} finished tasks have too few replicas until the other members connect")
        return clauses

    def _count_left(self) -> int:
        has_successors = bool(self._members.successors)
        headers = [row.header for row in self._store.open.values()]
        keeper_sets = {header.config.keepers for header in headers}
        skipped = {keepers for keepers in keeper_sets if self._departure.abstains(Config(keepers))}
        awaited = [header for header in headers if header.config.joining or header.config.keepers not in skipped]
        delaying = sum(self._delays_stop(header, has_successors) for header in awaited)
        return self._sealed.left + delaying

    def _delays_stop(self, header: Header, has_successors: bool) -> bool:
        """Whether an open record may still need this node's vote in order to move, or to name stand-ins."""
        members = self._members
        if not self._may_move(header):
            return False
        has_majority = not members.missing(header.config)
        if not has_successors:
            stand_ins = members.stand_ins(header.id, header.config)
            is_naming = stand_ins != header.config.stand_ins or header.key in self._running
            return has_majority and bool(stand_ins) and is_naming
        if members.me in header.config.voters:
            return has_majority or self._survivors(header.config) is not None
        # A writer that has just prepared this node is about to name it, and counts on its vote.
        learning_until = self._learning_until.get(header.key, 0.0)
        if learning_until > self._context.clock() + LEARNING_S - LEARNING_AT_STOP_S:
            return True
        # The change that has removed this node can be undone until it is committed.
        return has_majority and not header.is_config_committed
