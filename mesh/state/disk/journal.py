"""Writes to disk in groups: all records that wait become one commit.

Source: group commit after DeWitt et al. 1984, "Implementation techniques for main memory database systems", sec. 5.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, TypeVar

from msgspec import Struct

from mesh.base.state_config import StateConfig
from mesh.state.disk.volume import VolumeFull
from mesh.transport.backoff import Backoff
from mesh.transport.base import MILLISECOND, SECOND, Cut, Env, Put, Storage, StorageFault, Thread, Timer

COMPANY_NS = 50 * MILLISECOND  # guess: at a hundred writes a second five share a commit
COMPANY_MANY_NS = 500 * MILLISECOND  # in a large mesh: writes come all the time, and many others hold them
COMPANY_BYTES_MAX = 64 << 10  # of records that wait for more to come
UNASKED_BYTES_MAX = 512 << 10  # of such records: a flush waits for all of them, some 20 ms beside a busy loop
GIVE_WAY_NS_MAX = 20 * MILLISECOND  # enough for two commits
LONG_TURN_NS = 5 * MILLISECOND  # with a large transaction
BREATH_NS = MILLISECOND // 2  # a task wakes two turns after its timer rang: these shall be empty ones
ENTRY_OVERHEAD_BYTES = 128  # what an entry weighs in the backlog besides its values

T = TypeVar("T")


def nothing() -> None:
    """Nobody waits for it."""


class Entry(Struct, eq=False):
    """Records that become durable together, and whom to tell. Without ``lost`` it waits for a better disk."""

    puts: list[Put]
    cuts: Sequence[Cut]
    saved: Callable[[], None]
    lost: Callable[[StorageFault], None] | None
    size: int
    can_wait: bool = False
    is_joined: bool = False  # with the entry behind it: both in one commit
    is_suspect: bool = False  # a commit it was in failed, and not for the disk


class Run(Struct, eq=False):
    """The last entry of the queue, while ``add`` puts more records into it."""

    entry: Entry
    saved: Callable[[list[Any]], None]
    labels: list[Any]


def _as_fault(outcome: BaseException) -> StorageFault:
    """What failed a commit, for those who wait for it: the disk, or a bug."""
    return outcome if isinstance(outcome, StorageFault) else StorageFault(f"writing failed unexpectedly: {outcome!r}")


def merged(entries: Sequence[Entry]) -> tuple[list[Put], list[Cut]]:
    """One commit with the effect of these in their order. It lacks the records that a later entry removes."""
    puts: list[Put] = []
    later: dict[str, list[Cut]] = {}
    for entry in reversed(entries):
        for table, key, value in reversed(entry.puts):
            if not any(first <= key < after for _, first, after in later.get(table, ())):
                puts.append((table, key, value))
        for cut in entry.cuts:
            later.setdefault(cut[0], []).append(cut)
    return puts[::-1], [cut for cuts in later.values() for cut in cuts]


def _call(ends: Sequence[Callable[[], object]]) -> None:
    """All of them, in order, also if one raises: others wait behind it."""
    for number, end in enumerate(ends, 1):
        try:
            end()
        except BaseException:
            with ExitStack() as rest:  # should one of these raise too, all errors are shown
                for each in reversed(ends[number:]):
                    rest.callback(each)
            raise


class Journal:
    """Makes entries durable, in the order they were appended, several with one commit.

    Every entry ends at most once: ``saved()`` when it is on disk, or ``lost(fault)`` when the disk refused; both on
    the loop, in order. When a commit fails the journal is *broken*: every entry with a ``lost`` is lost, also those
    behind the failed commit (a log's later frames build on earlier ones); the others, what peers wrote, stay queued.
    It tries the disk again with growing pauses, and calls ``on_recovered`` once that works. ``backlog`` counts bytes
    that wait; keeping below its bound is the callers' (see ``has_room``), because only they know what can wait and
    what must be refused.
    """

    __slots__ = (  # and a dict, where injected faults take the place of methods
        "__dict__", "_backoff", "_batch", "_calm_until", "_committed", "_company", "_config", "_env", "_has_haste",
        "_is_hurried", "_queue", "_retry", "_run", "_storage", "_together", "_unasked", "_unasked_max", "backlog",
        "company_ns", "fault", "is_closed", "is_full", "on_fault", "on_recovered", "on_room", "on_volume_full",
    )  # fmt: skip

    def __init__(self, env: Env, storage: Storage, config: StateConfig) -> None:
        self._env, self._storage, self._config = env, storage, config
        self._queue: deque[Entry] = deque()
        self._batch: list[Entry] = []
        self._run: Run | None = None
        self._retry: Timer | None = None
        self._backoff = Backoff(config.retry_min_s, config.retry_max_s, env.rng("backoff"))
        self._company: Timer | None = None  # when what can wait is written
        self._has_haste = False  # whether something in the queue cannot
        self.company_ns = COMPANY_NS
        self._committed = -COMPANY_MANY_NS  # monotonic ns of the last commit
        self._calm_until = 0  # when the last pause of ``give_way_ns`` ends
        self.is_closed = self._together = False
        self.backlog = 0
        self._unasked = 0  # of it, what can wait
        self._unasked_max = min(UNASKED_BYTES_MAX, config.backlog_bytes_max // 2)
        self.fault: StorageFault | None = None
        # From a commit that did not fit until all that waited is on disk. ``fault`` may end earlier: a probe is small.
        self.is_full = False
        self._is_hurried = False  # the next retry was brought forward
        self.on_fault: Callable[[], None] = nothing  # a commit has failed
        self.on_recovered: Callable[[], None] = nothing
        self.on_volume_full: Callable[[], None] = nothing  # before each retry: it may append what frees space
        self.on_room: Callable[[], None] = nothing

    @property
    def is_behind(self) -> bool:
        """Whether a commit is under way and a good deal waits behind it already."""
        return bool(self._batch) and len(self._queue) >= 32

    @property
    def has_room(self) -> bool:
        return self.backlog < self._config.backlog_bytes_max

    @property
    def has_spare_room(self) -> bool:
        """For what can wait. While the disk works that gets a part only, so that local writes go on."""
        is_few = self._unasked < self._unasked_max or self.fault is not None
        return is_few and self.backlog < self._config.backlog_bytes_max

    @property
    def is_idle(self) -> bool:
        return not self._batch and not self._queue

    def give_way_ns(self, began_ns: int) -> int:
        """How long work that can wait should do so, after it has kept the loop busy since then. While a caller waits
        for a commit it is twice as long: the disk's thread needs the interpreter after each system call. The pauses of
        several add up, or one would work in those of the other. Else only a long turn gets one, and a short one."""
        now = self._env.mono()
        if not self._has_haste and all(entry.can_wait for entry in self._batch):
            return BREATH_NS if now - began_ns >= LONG_TURN_NS else 0
        pause_ns = min(max(0, self._calm_until - now) + 2 * (now - began_ns), GIVE_WAY_NS_MAX)
        self._calm_until = now + pause_ns
        return pause_ns

    def append(
        self,
        puts: Sequence[Put],
        cuts: Sequence[Cut] = (),
        *,
        saved: Callable[[], None],
        lost: Callable[[StorageFault], None] | None = None,
    ) -> None:
        """Make these durable, cuts first. A broken journal answers ``lost`` at once, or keeps the entry for later."""
        if self.is_closed:
            return  # a fold that was under way when the node ended: the next start does it again
        if self.fault is not None and lost is not None:
            lost(self.fault)
            return
        size = ENTRY_OVERHEAD_BYTES
        for put in puts:
            size += len(put[2])
        self.backlog += size
        self._queue.append(Entry([*puts], cuts, saved, lost, size))
        self._run = None
        self.hasten()

    def add(self, put: Put, saved: Callable[[list[T]], None], label: T) -> None:
        """Make a record durable that no caller waits for yet. Under steady writing it shares a commit with what comes
        within ``company_ns`` or ``commit_interval_s``. Records in a row with the same ``saved`` are one entry: it gets
        their labels."""
        if self.is_closed:
            return
        run, size = self._run, ENTRY_OVERHEAD_BYTES + len(put[2])
        if run is None or run.saved != saved or run.entry.size >= COMPANY_BYTES_MAX:
            labels: list[T] = []
            run = self._run = Run(Entry([], (), partial(saved, labels), None, 0, True), saved, labels)
            self._queue.append(run.entry)
        run.labels.append(label)
        run.entry.puts.append(put)
        run.entry.size += size
        self.backlog += size
        self._unasked += size
        is_waiting = self._company is not None and self._unasked < COMPANY_BYTES_MAX
        if not (is_waiting or self._batch or self._together) and self.fault is None:
            self._commit_in_time()

    async def write(self, puts: Sequence[Put], cuts: Sequence[Cut] = ()) -> None:
        """Return when these, and all that was appended before, are durable. Raises ``StorageFault`` when they were
        lost. Cancelled, it leaves them to their fate."""
        if self.is_closed:
            raise StorageFault("nothing was written: the node was stopped")
        written: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def end(fault: StorageFault | None = None) -> None:
            if written.done():
                return
            if fault is None:
                written.set_result(None)
            else:
                written.set_exception(fault)

        self.append(puts, cuts, saved=end, lost=end)
        await written

    @contextmanager
    def together(self) -> Iterator[None]:
        """What is appended in this block is one commit: all of it durable, or none. For entries without cuts but in
        the first; the block may not span an await."""
        before, self._together, self._run = len(self._queue), True, None
        try:
            yield
        finally:
            self._together = False
            for index in range(before, len(self._queue) - 1):
                self._queue[index].is_joined = True
            if self._queue and not self._batch and self.fault is None:
                self._commit()

    def hasten(self) -> None:
        """Somebody waits for what was appended, or for what comes next."""
        self._has_haste = True
        if self._queue and not self._batch and self.fault is None and not self._together:
            self._commit()

    def _commit_in_time(self) -> None:
        """Now, if somebody waits for it or the last commit is a while ago; else with what comes until then."""
        due = self._committed + max(self.company_ns, int(self._config.commit_interval_s * SECOND))
        if self._has_haste or self._unasked >= COMPANY_BYTES_MAX or due <= self._env.mono():
            self._commit()
        elif self._company is None:
            self._company = self._env.call_at(due, self._on_company)

    def _on_company(self) -> None:
        self._company = None
        if self._queue and not self._batch and self.fault is None:
            self._commit()

    def _commit(self) -> None:
        self._committed, self._run = self._env.mono(), None
        if self._company is not None:
            self._company.cancel()
            self._company = None
        queue, batch, left, joined = self._queue, self._batch, self._config.commit_bytes_max, True
        puts: list[Put] = []
        cuts: list[Cut] = []
        while queue:
            entry = queue[0]
            left -= entry.size
            if not joined and (left < 0 or entry.cuts):
                break  # a commit does its cuts first, and these are meant for the puts before them too
            batch.append(queue.popleft())
            puts += entry.puts
            cuts += entry.cuts
            joined = entry.is_joined
        self._has_haste &= bool(queue)
        storage = self._storage
        self._env.offload(lambda: storage.commit(puts, cuts), self._on_committed, Thread.DISK)

    def _on_committed(self, outcome: BaseException | None) -> None:
        batch, self._batch = self._batch, []
        had_room = self.has_spare_room
        if outcome is None:
            self.backlog -= sum([entry.size for entry in batch])
            self._unasked -= sum([entry.size for entry in batch if entry.can_wait])
            if self._queue:
                self._commit_in_time()  # before the callbacks: the disk need not wait for them
            _call([entry.saved for entry in batch])
            if not had_room and self.has_spare_room:
                self.on_room()
            return
        fault = self.fault = _as_fault(outcome)
        self.is_full = isinstance(fault, VolumeFull)
        is_bug = fault is not outcome
        kept = [entry for entry in batch if entry.lost is None and not (is_bug and entry.is_suspect)]
        for entry in kept:
            entry.is_suspect = is_bug  # once more: memory may have been short; but not for ever
        batch.extend(self._queue)
        self._queue = deque(kept + [entry for entry in self._queue if entry.lost is None])
        self.backlog = sum(entry.size for entry in self._queue)
        self._unasked = sum(entry.size for entry in self._queue if entry.can_wait)
        self._schedule_retry()
        self.on_fault()
        _call([partial(entry.lost, fault) for entry in batch if entry.lost is not None])
        if not had_room and self.has_spare_room:
            self.on_room()  # a broken journal takes more, and a frame that waits may be the drop that frees the disk
        if is_bug:
            raise outcome  # now that nobody waits for it: let it surface

    def _schedule_retry(self) -> None:
        if not self.is_closed:
            self._retry = self._env.call_at(self._env.mono() + int(self._backoff.next_s() * SECOND), self._try_again)

    def retry_soon(self) -> None:
        """What was just appended may free a full volume."""
        self._backoff.reset()
        if self._retry is not None and not self._is_hurried:
            self._is_hurried = True
            self._retry.cancel()
            self._schedule_retry()

    def _try_again(self) -> None:
        """On a full volume the queue may wait for space that a later entry frees, so try both as one commit."""
        self._retry = None
        self._is_hurried = False
        entries = []
        if isinstance(self.fault, VolumeFull):
            self.on_volume_full()
            entries = list(self._queue)
        while entries and not entries[-1].cuts:
            entries.pop()
        if not entries:
            self._probe()
            return
        while entries[-1].is_joined and len(entries) < len(self._queue):
            entries.append(self._queue[len(entries)])
        self._run = None

        def done(outcome: BaseException | None) -> None:
            if outcome is None:
                for entry in entries:  # they stay in the queue, so that they end in order
                    entry.puts, entry.cuts = [], ()
            if not self.is_closed:
                self._probe()

        storage = self._storage
        self._env.offload(lambda: storage.commit(*merged(entries)), done, Thread.DISK)

    def _probe(self) -> None:
        stamp = self._env.now().to_bytes(16, "big", signed=True)
        storage = self._storage
        self._env.offload(lambda: storage.commit([("meta", b"probe", stamp)]), self._on_tried, Thread.DISK)

    def _on_tried(self, outcome: BaseException | None) -> None:
        if outcome is not None:
            self.fault = _as_fault(outcome)
            self._schedule_retry()
            if self.fault is not outcome:
                raise outcome
            return
        self.fault = None
        self._backoff.reset()
        self.is_full &= bool(self._queue)
        if not self.is_closed:
            if self.is_full:
                self.append([], saved=self._on_caught_up, lost=lambda fault: None)
            self.on_recovered()
            if self._queue and not self._batch:
                self._commit()
            self.on_room()

    def _on_caught_up(self) -> None:
        self.is_full = False

    def close(self) -> None:
        """No more attempts. The owner has waited until it was idle, if it cares."""
        self.is_closed = True
        for timer in (self._retry, self._company):
            if timer is not None:
                timer.cancel()
