"""Schedules the background maintenance of spaces: log compaction, closing of logs, and garbage collection."""

import contextlib
from collections.abc import Iterable, Mapping
from typing import Protocol

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.members.decisions import Decisions
from gossamer.mesh.state.members.reports import Reports
from gossamer.mesh.state.members.writers import Writers
from gossamer.mesh.state.replica.compaction import checkpoints
from gossamer.mesh.state.replica.logs import retirement
from gossamer.mesh.state.replica.replica import Replica
from gossamer.transport.base import SECOND, StorageFault, Timer
from gossamer.transport.upkeep import UpkeepCall

STOP_COMPACTION_BYTES = (
    64 << 10
)  # shorter logs are not compacted at a stop, since they are replayed in a few milliseconds
STOP_COMPACTIONS_NS = 3 * SECOND  # the longest time that a stop waits for compactions
STOP_COLLECTION_S = 3.0  # the same for garbage collection
STOP_POLL_S = 0.005


class PartialSpaces(Protocol):
    """The part of ``Holders`` that maintenance uses."""

    def clean_up(self) -> None: ...


class Upkeep:
    """Collects garbage in all spaces every ``gc_interval_s``, and compacts a space whenever that is worth it."""

    def __init__(
        self,
        services: Services,
        replicas: Mapping[str, Replica],
        reports: Reports,
        decisions: Decisions,
        holders: PartialSpaces,
        writers: Writers,
    ) -> None:
        self._services = services
        self._replicas = replicas
        self._reports = reports
        self._decisions = decisions
        self._holders = holders
        self._writers = writers
        self._compaction_timer: Timer | None = None
        self._compaction_due_ns = 0  # what that timer was set for
        self._clean_up_timer: Timer | None = None

    def open(self) -> None:
        self._reports.on_stalled = self.maybe_compact
        self._schedule_round()

    def close(self) -> None:
        for timer in (self._compaction_timer, self._clean_up_timer):
            if timer is not None:
                timer.cancel()

    def _clean_up(self) -> None:
        """Run one round of clean-up: close the logs that have ended, and collect garbage in all spaces."""
        self._schedule_round()  # comes first, so that an error below does not end all clean-up
        # A compaction may have been due while the disk or the base was busy, with no commit since. One that began
        # after the writes below would miss them.
        due = (replica.may_compact() or replica.may_migrate() for replica in self._replicas.values())
        if self._compaction_timer is None and any(due):
            self._on_compaction_time()
        self._decisions.apply_new()
        self._decisions.clear_retired()
        self._holders.clean_up()
        self._writers.clean_up()
        self.collect_garbage()

    def collect_garbage(self) -> None:
        """Begin to collect garbage in each space that is not busy. ``is_collecting`` is true there until it is done."""
        self._collect_in(self._replicas.values())

    async def collect_before_stop(self) -> None:
        """Discard this node's rows of the counters that others have deleted. A short run never reaches a clean-up."""
        replicas = [replica for replica in self._replicas.values() if replica.doc.has_removed_own_rows]
        if replicas:
            self._collect_in(replicas)

            def is_done() -> bool:
                return not any(replica.state.admission.is_collecting for replica in replicas)

            await wait_until(is_done, STOP_POLL_S, STOP_COLLECTION_S)

    def _collect_in(self, replicas: Iterable[Replica]) -> None:
        rights = self._services.rights
        for replica in replicas:
            state = replica.state
            if replica.writer.open_transaction is not None or state.rebuild.is_stale or state.admission.is_collecting:
                continue
            if rights is None or rights.writes(state.node, state.title):
                replica.perform(retirement.clean_up(state))
            else:
                replica.perform(retirement.clean_up_as_reader(state))

    def _schedule_round(self) -> None:
        when = self._services.env.mono() + int(self._services.config.gc_interval_s * SECOND)
        self._clean_up_timer = self._services.env.call_at(when, UpkeepCall(self._clean_up))

    def compact_all(self) -> None:
        """Schedule a compaction if any space is worth it. Call it when more frames may have become stable."""
        for replica in self._replicas.values():
            self.maybe_compact(replica)

    def maybe_compact(self, replica: Replica) -> None:
        """Schedule a compaction if ``replica`` may be worth it. It is called after every commit."""
        due_ns = replica.compaction_due_ns()
        if due_ns is None:
            return
        if self._compaction_timer is not None:
            if self._compaction_due_ns <= due_ns:
                return
            self._compaction_timer.cancel()
        self._compaction_due_ns = due_ns
        when = max(due_ns, self._services.env.mono())
        self._compaction_timer = self._services.env.call_at(when, self._on_compaction_time)

    async def compact_before_stop(self) -> None:
        """Shorten the logs of large spaces as far as the members allow, since the next start has to replay them."""
        deadline = self._services.env.mono() + STOP_COMPACTIONS_NS
        for replica in list(self._replicas.values()):
            state = replica.state
            if not self._services.has_disk or not checkpoints.are_used(state):
                continue
            with contextlib.suppress(MeshError):
                await replica.writer.flush()
                for _ in range(2):  # the checkpoint that waits, and then the rest
                    await replica.end_of_compaction(deadline)
                    is_worth = state.compaction.checkpoint is not None or state.bytes >= STOP_COMPACTION_BYTES
                    if is_worth and state.may_replace_base and not replica.writer.is_closed:
                        replica.compact(self._reports.stable(replica))
                await replica.end_of_compaction(deadline)

    def _on_compaction_time(self) -> None:
        self._compaction_timer = None
        for replica in self._replicas.values():
            replica.estimate()
            if replica.may_migrate():
                replica.perform(replica.migrate())
            if not replica.may_compact():
                self.maybe_compact(replica)  # its estimate, or the next step of its migration, may be due later
                continue
            with contextlib.suppress(StorageFault):  # compaction can wait; nothing is lost by it
                replica.compact(self._reports.stable(replica))
            if replica.state.base.lock.is_held:  # the compaction has begun
                self._reports.stop_asking(replica)
            else:
                self._reports.start_asking(replica)
