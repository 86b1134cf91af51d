"""Keeps each record on its keepers, and chooses other keepers when members come, go or stop.

An open record is compared with its other copies a moment after it changed, and when one of its keepers returns. One
that does not change costs nothing. Its coordinator changes its keepers, with a majority.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from mesh.base.errors import MeshError, StorageFault
from mesh.core.extension import Context
from mesh.storage.batcher import ANSWERED_S
from mesh.storage.records.client import Client
from mesh.storage.records.events import MajorityOverridden
from mesh.storage.records.keeper import Keeper
from mesh.storage.records.log import extended, next_ballot, provisional_term
from mesh.storage.records.members import REPLACE_S
from mesh.storage.records.reconciler import Reconciler
from mesh.storage.records.retention import Retention
from mesh.storage.records.sealed import SealedRecords
from mesh.storage.records.watches import Watches
from mesh.storage.records.wire import HEIRS_MAX, Config, Header, Kind, Line, Row, encode
from mesh.storage.records.writer import Writer
from mesh.transport.identity import NodeId

TICK_S = 2.0
WAKE_EVERY = 5  # ticks: how often readers look although they were not woken
SETTLE_S = 0.02  # changes of members often come together
AGAIN_S = 0.1  # between looks while a member hands over
AGAIN_EACH_S = 0.001  # and this for each open record, so that the looks take about 1 % of the time
JOBS_MAX = 128  # records that are worked on at once
HINTS_MAX = 100_000  # records that wait for that; past it others ask again
LEARNING_S = 5.0  # a copy that does not name this node yet is kept for this long after the last request
STALLED_S = ANSWERED_S + 5.0  # a hand-over ends after this long without progress, so it outlasts a lost request

log = logging.getLogger("gossamer.records")


class Repair:
    """The upkeep of one node's copies. ``writer`` makes a writer for a record."""

    def __init__(
        self, context: Context, client: Client, keeper: Keeper, watches: Watches, writer: Callable[[Header], Writer]
    ) -> None:
        self._context, self._keeper, self._watches, self._writer = context, keeper, watches, writer
        self._members, self._store = client.members, keeper.store
        self._reconciler = Reconciler(context, client, keeper)
        self._sealed = SealedRecords(context, client, keeper)
        self.retention = Retention(context, keeper)
        self._queue: dict[str, tuple[bytes, ...] | None] = {}  # with whom to compare; None: only change its keepers
        self._running: set[str] = set()
        self._workers = 0
        self._changed: dict[str, None] = {}  # since the last tick
        self._due: dict[str, None] = {}  # compared at the next tick
        self._learning: dict[str, float] = {}  # until when
        self._incarnations: dict[NodeId, int] = {}  # of the members that were present at the last look
        self._ticked = self._stirred = self._resumed = context.clock()
        self._has_other_members = asyncio.Event()
        self.on_tick: Callable[[], object] = lambda: None
        self._unwatch = context.on_members(self._has_other_members.set)
        self._background: list[Any] = []
        keeper.on_behind, keeper.on_wanted = self.compare, self._learn

    def close(self) -> None:
        """The node stops. Its store is closed from now on, so nothing that reads it may take another step."""
        self._unwatch()
        for each in self._background:
            each.cancel()

    @property
    def was_frozen(self) -> bool:
        """Whether this process has just stood still, so that the messages it reads now may be hours old."""
        now = self._context.clock()
        return now - self._ticked > 2 * TICK_S or (self._resumed > self._context.began and now - self._resumed < TICK_S)

    def note_change(self, key: str) -> None:
        """A copy has changed on disk."""
        if key in self._store.open:
            self._changed[key] = None
        else:
            self._changed.pop(key, None)
            self._due.pop(key, None)
            self._reconciler.forget(key)

    def fill(self) -> tuple[int, int]:
        """The records that wait for a comparison, and their limit."""
        return len(self._queue), HINTS_MAX + len(self._store.open)

    def compare(self, key: str, members: Sequence[bytes] = (), is_new: bool = False) -> None:
        """Compare a copy with the others soon, or fetch it from ``members``."""
        if len(self._queue) >= HINTS_MAX + len(self._store.open):
            return
        if is_new:
            is_fetching = key in self._learning and key in self._running
            self._learn(key)
            if is_fetching:  # the asker repeats its question until the copy is here
                return
        self._queue[key] = (*dict.fromkeys((*members, *(self._queue.get(key) or ()))),)
        self._start_workers()

    def _learn(self, key: str) -> None:
        self._learning[key] = self._context.clock() + LEARNING_S

    # -- time and members --------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Go on for as long as the node runs."""
        await self._keeper.load()
        self._resumed = self._context.began
        for key in self._store.open:
            self.compare(key)
        sealed = self._context.spawn(self._sealed.run(), "sealed records")
        retention = self._context.spawn(self.retention.run(), "retention of records")
        self._background, ticks = [sealed, retention], 0
        try:
            while True:
                is_busy = self._store.open and any(map(self._members.is_stopping, self._incarnations))
                again_s = min(TICK_S / 2, AGAIN_S + len(self._store.open) * AGAIN_EACH_S)
                with suppress(TimeoutError):
                    async with asyncio.timeout(again_s if is_busy else self._ticked + TICK_S - self._context.clock()):
                        await self._has_other_members.wait()
                    await asyncio.sleep(SETTLE_S)
                if self._context.clock() - self._ticked >= TICK_S - SETTLE_S:
                    ticks += 1
                    await self._tick(wake=not ticks % WAKE_EVERY)
                if self._has_other_members.is_set():
                    self._has_other_members.clear()
                    self._on_members()
                if self._context.clock() - self._stirred < REPLACE_S + 2 * TICK_S:
                    self._look_at_keepers()
        finally:
            sealed.cancel()
            retention.cancel()

    async def _tick(self, *, wake: bool) -> None:
        now = self._context.clock()
        if now - self._ticked > 2 * TICK_S:  # this process stood still, and may have missed anything
            self._resumed = now
            self._keeper.fresh.clear()
            self._due.update(dict.fromkeys(self._store.open))
        self._ticked = now
        self.on_tick()
        for key in [key for key, until in self._learning.items() if until < now and key not in self._running]:
            del self._learning[key]
            self._due[key] = None
        due, self._due, self._changed = self._due, self._changed, {}
        for key in due:
            if key in self._store.open:
                self.compare(key)
        if wake:
            self._watches.wake_all()
        if self._keeper.fault is not None:
            with suppress(StorageFault):
                await self._keeper.try_disk()

    def _on_members(self) -> None:
        self._stirred, before = self._context.clock(), self._incarnations
        present = [each for each in self._context.peers.values() if each.is_present]
        self._incarnations = {each.id: each.incarnation for each in present}
        returned = {bytes(each.id) for each in present if before.get(each.id) != each.incarnation and not each.status}
        if returned:
            for key, row in self._store.open.items():
                config = row.header.config
                if (
                    key in self._keeper.unverified
                    or returned.intersection(config.members)
                    or self._members.missing(config)
                ):
                    self.compare(key)
        self._sealed.on_members(returned)
        self._watches.wake_all()

    def _look_at_keepers(self) -> None:
        """Queue the records whose keepers this node should change."""
        verdicts: dict[tuple[object, ...], bool] = {}  # whether keepers change does not depend on the id
        for key, row in self._store.open.items():
            if key in self._running or key in self._queue:
                continue
            config = row.header.config
            is_contested = bool(config.joining) and row.header.promised > row.header.term[0]
            which = config.keepers, config.joining, row.header.committed < config.seq, is_contested
            if (is_wanted := verdicts.get(which)) is None:
                is_wanted = verdicts[which] = self._is_mine(config) and self._should_change(row.header)
            if is_wanted:
                self._queue[key] = None
        self._start_workers()

    def _is_mine(self, config: Config) -> bool:
        return self._members.coordinator(config) == self._members.me

    def _should_change(self, header: Header) -> bool:
        """Whether the keepers of a record should change, and can."""
        config = header.config
        if self._members.missing(config):
            return self._without_majority(config) is not None or self._is_left_growing(header)
        if config.joining or header.committed < config.seq:
            return True
        return self._members.target(header.id, config.keepers) != config.keepers

    def _without_majority(self, config: Config) -> tuple[bytes, ...] | None:
        """The keepers that may continue although they are no majority.

        Of two keepers one may, if it saw the other's process end. Each commit needed both, so it has every committed
        line. The other cannot do the same: after its restart it is unverified until it has heard from this one.
        """
        members = self._members
        others = [members.peer(each) for each in config.members if each != members.me]
        is_in_both = members.me in config.keepers and members.me in (config.joining or config.keepers)
        if len(others) == 1 and others[0] is not None and others[0].has_ended and is_in_both:
            return (members.me,)
        rest = tuple(each for each in config.members if not members.is_retired(each))
        return rest if rest != config.members and rest and not members.missing(Config(rest)) else None

    def _is_left_growing(self, header: Header) -> bool:
        """Whether two keepers were adding a third, and the other one's process ended. This one may end the change.

        Every majority of the three has one of the two, and both have all that was committed before the change. No
        other change can be committed instead, since this keeper has promised no later ballot. So the second line of the
        change may follow without the other keeper. It is provisional: if the other has written further, that wins.
        """
        config, me = header.config, self._members.me
        if len(config.keepers) != 2 or len(config.joining) != 3 or not {me} < {*config.keepers} < {*config.joining}:
            return False
        (other,) = [self._members.peer(each) for each in config.keepers if each != me]
        return other is not None and other.has_ended and header.promised <= header.term[0]

    # -- one record --------------------------------------------------------------------------------------------------

    def _start_workers(self) -> None:
        while self._workers < min(JOBS_MAX, len(self._running) + len(self._queue)):
            self._workers += 1
            self._context.spawn(self._work(), "repair of records")

    async def _work(self) -> None:
        try:
            while key := next((each for each in self._queue if each not in self._running), None):
                hints = self._queue.pop(key)
                self._running.add(key)
                try:
                    is_done = await self._repair(key, hints)
                except (MeshError, StorageFault):
                    is_done = False
                finally:
                    self._running.discard(key)
                if not is_done and key in self._store.open:
                    self._due[key] = None
        finally:
            self._workers -= 1

    async def _repair(self, key: str, hints: tuple[bytes, ...] | None) -> bool:
        """Whether nothing is left to do for now."""
        is_done = hints is None or await self._reconciler.reconcile(key, hints, is_new=key in self._learning)
        row = self._store.open.get(key)
        if row is None or not row.header.head or not self._is_mine(row.header.config):
            return is_done
        if key in self._keeper.doubted or not self._should_change(row.header):
            return is_done
        if self._is_left_growing(row.header):
            await self._finish_growing(key)
        elif self._members.missing(row.header.config):
            await self._override(key)
        else:
            await self._change_keepers(row.header)
        return is_done

    async def _change_keepers(self, header: Header) -> None:
        writer = self._writer(header)
        await writer.poll(exact=True)
        config = writer.header.config
        if writer.header.is_sealed or config != header.config:
            self.compare(header.key)
            return
        target = config.joining or self._members.target(header.id, config.keepers)
        if not config.joining:
            await writer.prepare(target)
        await writer.claim()
        if writer.header.config != config:
            return
        writer.assume_current()
        if target == config.keepers:  # its last change is not known to be committed
            await writer.append([(Kind.EMPTY, b"")])
            writer.commit()
        else:
            await writer.change_keepers(target)

    async def _finish_growing(self, key: str) -> None:
        async with self._keeper.turn():
            row = self._store.open.get(key)
            if row is None or key in self._keeper.unverified or not self._is_left_growing(row.header):
                return
            term = provisional_term(row.header, next_ballot([row.header], 0))
            line = Line(term, Kind.CONFIG, encode(Config(row.header.config.joining)))
            self._store.put(row, extended(row.header, [line], b""), [line])
        self.compare(key)

    async def _override(self, key: str) -> None:
        """Change the keepers without a majority, by a write to this copy alone."""
        keeper, members = self._keeper, self._members
        row = self._store.open.get(key)
        if row is not None and sum(map(members.is_present, row.header.config.members)) > 1:
            await self._reconciler.reconcile(key, (), is_new=False)
        async with keeper.turn():
            row = self._store.open.get(key)
            keepers = None if row is None else self._without_majority(row.header.config)
            if row is None or keepers is None:
                return
            lost = [each for each in row.header.config.members if each not in keepers]
            is_retired = all(map(members.is_retired, lost))
            if key in keeper.unverified and not is_retired:
                return
            line = Line((next_ballot([row.header], 0), 0, 0), Kind.CONFIG, encode(Config(keepers)))
            row = self._store.put(row, extended(row.header, [line], b""), [line])
            keeper.commit(row, row.header.seq if len(keepers) == 1 else 0, 0)
            keeper.unverified.discard(key)
        if is_retired:
            self._context.emit(MajorityOverridden(row.header.id, tuple(map(NodeId, lost))))

    # -- stopping ----------------------------------------------------------------------------------------------------

    async def hand_over(self, deadline: float) -> None:
        """Go on voting until no record names this node that can move to others, or until ``deadline``."""
        least, progress_at = None, self._context.clock()
        await self._keeper.loaded.wait()
        self._store.set_heirs([*dict.fromkeys([*self._store.heirs, *map(bytes, self._members.heirs)])][:HEIRS_MAX])
        while True:
            left = await self._sealed.hand_over(deadline)
            left += sum(map(self._is_moving, self._store.open.values()))
            now = self._context.clock()
            if not left:
                break
            if least is None or left < least:
                least, progress_at = left, now
            if now > min(deadline, progress_at + STALLED_S):
                log.warning("%d tasks were not handed over, and stay on this node's disk until it returns", left)
                break
            await asyncio.sleep(SETTLE_S + left * 1e-4)
        last = sum(self._members.me in row.header.config.members for row in self._store.open.values())
        if last and not self._members.usable and not self._context.peers[self._context.id].has_disk:
            log.warning(
                "this node has no disk, and no member stays: its open and failed tasks (%d) are lost; use `data=`",
                last,
            )
        self._keeper.is_leaving = True
        with suppress(StorageFault):
            await self._store.buffer.written()

    def _is_moving(self, row: Row) -> bool:
        header, members = row.header, self._members
        if not members.heirs or not header.head or header.key in self._keeper.doubted:
            return False
        if members.me not in header.config.members:
            is_learning = self._learning.get(header.key, 0.0) > self._context.clock() + LEARNING_S - 1.0
            return is_learning or (header.committed < header.config.seq and not members.missing(header.config))
        return not members.missing(header.config) or self._without_majority(header.config) is not None
