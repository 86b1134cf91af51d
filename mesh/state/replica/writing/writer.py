"""The local write path: signs changes, appends them to this node's log on disk, and undoes them if that fails.

    document -> signer -> frame -> journal -> (durable) -> ``Held``, so that it is pushed

If a commit fails, or peers have more of the log than this disk, a new log begins (``own_log.py``).
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from gossamer.crdt import Change, LogClosed
from gossamer.crdt.engine.writer import CAUSES_FEW
from gossamer.mesh.base.errors import (
    AccessDenied,
    BacklogFull,
    Closed,
    MeshError,
    SpaceDropped,
    SpaceReadOnly,
    TransactionSpansAwait,
    read_only_clone,
)
from gossamer.mesh.base.own_loop import check_home, running_caller
from gossamer.mesh.protocol.effects import Head, Held
from gossamer.mesh.state.base import records
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.disk.journal import nothing
from gossamer.mesh.state.disk.volume import VolumeFull
from gossamer.mesh.state.replica.joining.rebuilding import rebuild_if_stale
from gossamer.mesh.state.replica.logs.own_log import take_back
from gossamer.mesh.state.replica.model.actions import Actions
from gossamer.mesh.state.replica.model.log import Log
from gossamer.mesh.state.replica.model.owner import ReplicaOwner
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.mesh.state.replica.writing.commit_gate import CommitGate
from gossamer.mesh.state.replica.writing.held_commit import HeldCommit
from gossamer.mesh.state.replica.writing.signer import FrameBatcher
from gossamer.mesh.state.replica.writing.undone import UndoneWrites
from gossamer.mesh.trust.statements import is_own_space
from gossamer.transport.base import MILLISECOND, KeyRange, Put, StorageFault, Timer
from gossamer.transport.frame import SignedFrame, is_large, seal
from gossamer.transport.tasks import resolve_if_pending, settle_if_pending

DELETE_S = 8.0  # guess: a flush waits this long for deletes to free a full volume
STILL_FULL = "the disk is still full, so the delete is not stored yet. Delete more data before the node stops"
NEVER = 1 << 62  # a sequence number that no log reaches
BUNDLE_AFTER_NS = 100 * MILLISECOND  # guess: by then all that was written at the same time has crossed a LAN


def closed(name: str) -> Closed:
    """Return the error for the use of a space after its ``close``."""
    return Closed(f"space {name!r}", f"it was closed on this node; `node.space({name!r})` opens it again")


class LogWriter:
    """Decides whether a space accepts local writes, and lets callers wait until they are on disk."""

    __slots__ = (  # the dict lets the simulator replace methods to inject faults
        "__dict__",
        "_admission",
        "_batcher",
        "_bundling",
        "_deferred",
        "_flushes",
        "_has_only_deletes",
        "_held",
        "_kept",
        "_over",
        "_owner",
        "_perform",
        "_services",
        "_state",
        "_unflushed_bytes",
        "aborted",
        "gate",
        "has_large_frame",
        "is_closed",
        "is_stopping",
        "is_suspended",
        "open_transaction",
        "undone",
    )  # fmt: skip

    def __init__(
        self, services: Services, owner: ReplicaOwner, state: SpaceState, perform: Callable[[Actions], None]
    ) -> None:
        self._services = services
        self._owner = owner
        self._state = state
        self._admission = state.admission  # each write reads it
        self._perform = perform
        self._batcher = FrameBatcher(services.env, services.journal, services.config, self.seal)
        self._flushes: deque[tuple[int, asyncio.Future[None]]] = deque()  # with the sequence number that each awaits
        self._deferred: dict[object, Callable[[], None]] = {}  # calls that wait for the end of the open transaction
        self._kept: Log | None = None  # the log whose id ``keep_name`` has stored or queued
        self._held: HeldCommit | None = None
        self._bundling: Timer | None = None
        self._unflushed_bytes = 0
        self._has_only_deletes = False  # among the writes that are not on disk yet
        self.undone = UndoneWrites(state, services.journal)
        self.gate = CommitGate(state)
        self.has_large_frame = False  # one that peers have to fetch in parts was signed in this run
        self.is_closed = False
        self.is_stopping = False  # the node hands the space over
        self.is_suspended = False  # the program has closed the space, which this node still holds
        self._over: SpaceDropped | Closed | None = None  # the error for any use after ``end``
        self.open_transaction: object | None = None
        self.aborted: set[object] = set()  # callers that are still inside the block of an aborted transaction

    @property
    def own(self) -> Log:
        return self._state.own

    @property
    def has_written(self) -> bool:
        """Whether the own log has a write, signed or not."""
        return bool(self._state.doc.clock.get(self.own.actor, 0))

    def add(self, change: Change) -> None:
        """Queue a local change for signing. The document has applied it already."""
        if self._held is not None and not self._held.is_writing and any(op.shows for op in change.ops):
            self._release_held()  # another writer may wait for this change, or commit other records with it
        self._batcher.add(change.item(), change.seq, change.count, change.hlc)
        if self.gate.is_client_writing:
            self.gate.add(change.last)

    def keep_name(self) -> None:
        """Store the id of the own log even before its first frame, so that a restart keeps it.

        A member that learns the id may transfer rights of a bounded counter to it. These would be lost if the node
        chose another id (``tickets``, seed 2).
        """
        log = self.own
        if log.head.seq or self._kept is log or self.is_closed:
            return
        self.check_home()
        self._kept = log
        self._services.journal.append([self._name_record(log)], saved=nothing, lost=self._on_name_lost)

    def _name_record(self, log: Log) -> Put:
        return records.OWN, self._state.key, log.slot.origin.log + self._services.restore_id

    def _on_name_lost(self, fault: StorageFault) -> None:
        self._kept = None  # the next call of ``keep_name`` tries again

    def check_writable(self) -> None:
        """Raise unless a local write may begin: ``SpaceReadOnly``, ``BacklogFull``, or what ``check_home`` raises."""
        journal = self._services.journal
        if self._services.env.elsewhere():
            self.check_home()
        if self.aborted and running_caller() in self.aborted:
            raise TransactionSpansAwait(self._state.title)
        if self.is_suspended and not self._admission.is_collecting:
            raise closed(self._state.title)
        if self.is_stopping and not self._admission.is_collecting:
            raise Closed(f"space {self._state.title!r}", "the node is stopping, and accepts no more writes")
        if self._services.is_clone() and not is_own_space(self._state.title):
            raise read_only_clone(self._state.title)
        self._note_write()
        if (journal.is_full or self._admission.keeps_writes or self._admission.shrink_runs) and self._admit_delete():
            return
        if journal.fault is None and self._admission.fault is None and journal.has_capacity and not self.is_closed:
            return
        self.check_open()
        if journal.fault is None and self._state.rebuild.is_stale:
            self._services.later(self.on_recovered)  # the document must not be replaced inside a write
        if self._admission.fault is not None or journal.fault is not None:
            raise self._admission.fault or SpaceReadOnly(self._state.title, str(journal.fault))
        if not journal.has_capacity:
            raise BacklogFull(self._state.title, journal.backlog, self._services.config.backlog_bytes_max)

    def _note_write(self) -> None:
        if not self._state.doc.is_deleting:
            self._has_only_deletes = False
        elif not self._batcher.items and not self.own.unsaved:
            self._has_only_deletes = True

    def _admit_delete(self) -> bool:
        """On a full volume: return whether the write is a delete that may wait for the disk (``shrinking.py``).

        Raises ``SpaceReadOnly`` for a write behind such deletes, which could not be taken back without them.
        """
        self.check_open()
        state = self._state
        has_unsaved = bool(self._batcher.items or self.own.unsaved)
        if not has_unsaved:
            self._admission.on_nothing_unsaved()
        is_blocked = self._admission.admits_only_deletes
        is_full = is_blocked or self._services.journal.is_full
        follows_only_deletes = self._admission.keeps_writes or not has_unsaved
        if is_full and state.doc.is_deleting and not state.rebuild.is_stale and follows_only_deletes:
            self._admission.keep_deletes()
            return True
        if is_blocked:
            raise SpaceReadOnly(self._state.title, "the disk is full")
        return False

    @contextlib.contextmanager
    def resumed(self) -> Iterator[None]:
        """Allow the node's own writes to a space that the program may have closed."""
        before = self.is_suspended
        self.is_suspended = False
        try:
            yield
        finally:
            self.is_suspended = before

    def check_open(self) -> None:
        """Raise ``SpaceDropped``, or ``Closed``, if nothing is written here any more."""
        if self.is_closed:
            raise self._over or Closed(f"space {self._state.title!r}")

    def check_home(self) -> None:
        """Raise unless the space is open, and the caller runs on the node's event loop."""
        self.check_open()
        check_home(self._services.env, f"space {self._state.title!r}")

    def end_transaction(self, has_turned: bool) -> None:
        """Run what has waited for the transaction.

        ``has_turned`` means that the event loop ran other code during it, so received frames may be waiting too.
        """
        self.open_transaction = None
        if has_turned:
            self._owner.on_transaction_end()
        deferred = self._deferred
        self._deferred = {}
        for call in deferred.values():
            call()

    def seal(self) -> None:
        """Sign the pending changes as one frame, and queue it for the disk. It is pushed only once it is durable."""
        if not self._batcher.items:
            return
        self._owner.before_seal()
        items, first, count, hlc = self._batcher.take()
        if not items:
            return  # ``before_seal`` has signed them, in one commit with other records
        services = self._services
        log = self.own
        frame = seal(
            services.identity,
            services.mesh,
            stream=self._state.name,
            log=log.slot.origin.log,
            first=first,
            count=count,
            hlc=hlc,
            previous=log.head.hash,
            items=items,
        )
        self._unflushed_bytes += len(frame.raw)
        self.has_large_frame |= is_large(frame.raw)
        _, key = log.place_of(frame)
        puts = [(records.FRAMES, key, frame.raw)]
        if log.head.seq == 0:
            puts.append(self._name_record(log))
        if log.unchecked:
            puts += log.unchecked.on_write()
        self._state.grow(log, frame)
        if self._held is None:
            self._store(puts, partial(self._on_own_saved, log, frame))
        else:
            self._held.add(puts, partial(self._on_own_saved, log, frame))
            if self._held.is_full:
                self._release_held()
        may_be_many = first == 1 or len(self._state.logs) > CAUSES_FEW  # all may write for the first time at once
        if may_be_many and self._bundling is None:
            self._bundling = services.env.call_at(services.env.mono() + BUNDLE_AFTER_NS, self._bundle)

    @contextlib.contextmanager
    def one_commit(self) -> Iterator[HeldCommit]:
        """Store the writes of this block in one commit at its end, or undo them if it raises.

        That ends early if they are too large, or if another writer uses the space: see ``HeldCommit.is_over``.
        """
        self.seal()
        self._release_held()
        room = self._services.write_limits().spare // 4  # a commit needs its size twice, and a compaction follows
        held = HeldCommit(min(self._services.config.backlog_bytes_max // 2, room))
        self._held = held
        log = self.own
        try:
            yield held
        except BaseException:
            if not held.is_over and not self.is_closed and (self.own.unsaved or self._batcher.items):
                self._perform(take_back(self._state, "an import has failed", "an import was undone"))
            raise
        else:
            if self.own is not log:
                raise SpaceReadOnly(self._state.title, "some of these writes were undone; repeat them")
            self.seal()
        finally:
            if not held.is_over:
                self._release_held()

    def _release_held(self) -> None:
        held = self._held
        self._held = None
        if held is not None:
            puts, saved = held.end()
            if puts:
                self._store(puts, saved)

    def save_frames(self, log: Log, puts: Sequence[Put], deletes: Sequence[KeyRange]) -> None:
        """See ``SaveOwnFrames``."""
        self._release_held()
        frames = [*log.unsaved.values()]
        stored = [(records.FRAMES, records.key_of(log.key, frame.last), frame.raw) for frame in frames]
        # The numbers of the waiting flushes refer to a log that ends. They stay in the queue, so that they can fail.
        flushes = [flush for _, flush in self._flushes]
        self._flushes = deque((NEVER, flush) for flush in flushes)

        def saved() -> None:
            for frame in frames:
                self._on_own_saved(log, frame)
            for flush in flushes:
                resolve_if_pending(flush)
            self._flushes = deque((seq, flush) for seq, flush in self._flushes if not flush.done())
            self.end_flushes()

        log.queued = log.head
        self._services.journal.append([*stored, self._name_record(log), *puts], deletes, saved=saved)
        self.undone.interrupt()

    def _store(self, puts: list[Put], saved: Callable[[], None]) -> None:
        journal = self._services.journal
        if self._admission.keeps_writes:
            # Without a ``lost`` callback the journal retries a failed commit, so these deletes are not undone.
            journal.append(puts, saved=saved)
            journal.retry_soon()
        else:
            journal.append(puts, saved=saved, lost=partial(self._on_refused, puts, saved))

    def _on_refused(self, puts: list[Put], saved: Callable[[], None], fault: StorageFault) -> None:
        """Undo a write that the disk has refused, unless it is a delete, which may yet free a full volume."""
        if self._has_only_deletes and isinstance(fault, VolumeFull) and not self._state.rebuild.is_stale:
            self._admission.keep_deletes()
            self._store(puts, saved)
        else:
            self._on_own_lost(fault)

    def take_unflushed_bytes(self) -> int:
        """Return the size of the frames that were signed since the last call."""
        size = self._unflushed_bytes
        self._unflushed_bytes = 0
        return size

    def _bundle(self) -> None:
        """After many concurrent writes, add an empty change that later ones can name as their only dependency."""
        self._bundling = None
        if self.open_transaction is None:
            with contextlib.suppress(AccessDenied, BacklogFull, Closed, LogClosed, SpaceDropped, SpaceReadOnly):
                self._state.doc.bundle_causes()  # only an optimization, which makes the next changes smaller

    def _on_own_saved(self, log: Log, frame: SignedFrame) -> None:
        if log.unsaved.get(frame.first) is not frame:
            return  # it was undone meanwhile, and its deletion is queued
        log.saved = Head(frame.last, frame.digest)
        self._services.feed(Held(log.slot, frame.first, log.saved, None, len(frame.raw)))
        log.unsaved.pop(frame.first, None)
        self._owner.on_durable(log.slot.stream, [log.slot.origin])
        self.gate.review()
        if log is self.own:
            self.end_flushes()

    def end_flushes(self) -> None:
        """Complete the flushes whose writes are on disk."""
        while self._flushes:
            seq, flush = self._flushes[0]
            if seq > self.own.saved.seq:
                return
            self._flushes.popleft()
            resolve_if_pending(flush)

    def _on_own_lost(self, fault: StorageFault) -> None:
        if self.own.unsaved or self._batcher.items:
            self._perform(take_back(self._state, str(fault), "the disk refused a commit"))

    def discard(self) -> None:
        self._batcher.take()
        if self._held is not None:
            self._held.end()
            self._held = None

    def defer(self, key: object, act: Callable[[], None]) -> None:
        """Call ``act`` at the end of the open transaction. It replaces an earlier call with the same ``key``."""
        self._deferred[key] = act

    def fail(self, lost: SpaceReadOnly) -> None:
        """Fail all flushes, because their writes were undone."""
        if self._services.journal.fault is not None:
            self._admission.refuse_after_loss(lost)
        self.fail_flushes(lost)

    def fail_flushes(self, lost: MeshError) -> None:
        while self._flushes:
            _, flush = self._flushes.popleft()
            settle_if_pending(flush, lost)

    def on_recovered(self) -> None:
        """Accept writes again after a disk fault. A stale document is rebuilt first; each write retries that."""
        if self.open_transaction is None:
            self._perform(rebuild_if_stale(self._state))
        if not self._state.rebuild.is_stale:
            self._admission.clear_fault()

    def close(self) -> None:
        """Sign the pending changes, and accept no more writes. A series that has not ended is not stored."""
        self.seal()
        if self._held is not None:
            self.discard()
            self.fail_flushes(Closed(f"space {self._state.title!r}"))
        self._stop()
        self.end_flushes()

    def _stop(self) -> None:
        self.is_closed = True
        self.gate.close()
        if self._bundling is not None:
            self._bundling.cancel()

    def end(self, over: SpaceDropped | Closed) -> None:
        """Discard the pending changes of a space that was dropped or closed, and accept no more writes."""
        self.discard()
        self._over = over
        self._stop()
        self.fail_flushes(over)

    @property
    def is_flushed(self) -> bool:
        """Whether ``flush`` has nothing to wait for, and no fault to report."""
        journal = self._services.journal
        is_saved = not self._batcher.items and self.own.saved.seq == self.own.head.seq
        return is_saved and journal.is_idle and journal.fault is None and self._admission.fault is None

    async def flush(self) -> None:
        """Wait until all local writes so far are on disk. Raises ``SpaceReadOnly`` if they were undone."""
        self.check_home()
        self.seal()
        if (self._admission.keeps_writes or self._has_only_deletes) and self.own.unsaved:
            await self._wait_for_deletes()
            return
        if self._services.journal.fault is not None:
            raise self._admission.fault or SpaceReadOnly(self._state.title, str(self._services.journal.fault))
        is_restoring = self._admission.fault is not None and self._state.rebuild.is_running
        if self.own.saved.seq < self.own.head.seq or is_restoring:
            await self._saved()
            return
        try:
            await self._services.journal.write([])  # waits for other records, and checks that the disk still works
        except StorageFault as fault:
            raise SpaceReadOnly(self._state.title, str(fault)) from fault

    def _saved(self) -> asyncio.Future[None]:
        flush: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._flushes.append((self.own.head.seq, flush))
        return flush

    async def _wait_for_deletes(self) -> None:
        saved = self._saved()
        try:
            while not saved.done():
                await asyncio.wait([saved], timeout=DELETE_S)
                if not saved.done() and self._admission.keeps_writes:  # otherwise the disk is only slow
                    raise SpaceReadOnly(self._state.title, STILL_FULL)
        finally:
            saved.cancel()
        await saved
