"""Records and replays the distributed locks that a task's function takes. A block is the code that holds a lock.

Invariant: no new work in a block follows from a result that was recorded under another lease. So each operation in a
block is recorded with the lease. A block without operations records nothing, and is ordinary code. When a replay comes
to a recorded block, it gets the same fencing token:

- If the block was open, it takes the lease over.
- If the block had ended, it passes through without the lock, and repeats no write with ``if_held``. It needs the lease
  again only for new work, as in a retry.
- If another caller may have had the lock since, the lease is lost after the last recorded outcome, and each new
  operation in the block raises ``LeaseLost``. After such an operation, its exit does too.

A lock stays held after its block while a step that began there still runs: see ``block_work``. The journal shows the
end of the block at once, so the next owner does not take that lease over. It then expires.

A block that another error ends keeps its lock for the next attempt, but a failed task frees it. If the block has
results and another caller has had the lock, a retry holds the task. Only a person may waive this rule, or repeat a
finished step: see ``rewind``. A block without results begins anew under a new lease.
"""

from __future__ import annotations

import asyncio
import sys
from collections import Counter, defaultdict
from collections.abc import Coroutine
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from gossamer.mesh.base.blocks import open_blocks
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.extensions.consensus.base.backend import Outcome
from gossamer.mesh.extensions.consensus.base.errors import LeaseLost, LockTimeout, VersionMismatch
from gossamer.mesh.extensions.consensus.recipes.lease import GAP, Claim, Write
from gossamer.mesh.extensions.tasks.execution.attempt import STEP, RunningAttempt
from gossamer.mesh.extensions.tasks.execution.block_work import BlockWork
from gossamer.mesh.extensions.tasks.execution.replay import Operation, with_callers
from gossamer.mesh.extensions.tasks.execution.scheduler import Scope
from gossamer.mesh.extensions.tasks.journal import failures, rewind
from gossamer.mesh.extensions.tasks.journal.entries import (
    AttemptFailed,
    Ended,
    Leased,
    LeaseEnded,
    LockMissed,
    WriteResult,
)
from gossamer.mesh.extensions.tasks.journal.lease_records import FAILED_BLOCK, LOST_LEASE, LeaseRecord, LockCall
from gossamer.mesh.extensions.tasks.journal.operation_names import TIMER
from gossamer.transport.tasks import OBSERVER, start_later

if TYPE_CHECKING:
    from gossamer.mesh.extensions.consensus.recipes.lock import Lock

WITH_SLOT_S = 1.0  # a longer wait for a lock needs no slot, since its holder may be a task that waits for one
RECORD_END_S = 5.0  # a release waits this long for the keepers
UNWIND_S = 0.5  # an error that has not ended its attempt or try by then was caught
REPLAY_S = 10.0  # for the next attempt to come to the block, after its pause
WRITES_MAX = 1000  # recorded results in one block; a replay gives the last one to all later writes


@dataclass(eq=False, slots=True)
class Request:
    """A call for a lock. It gets the lowest ``number`` that is not among ``numbers``."""

    numbers: set[int]
    branch: int
    number: int = 0


@dataclass(eq=False, slots=True)
class Hold:
    """One block of a lock in this attempt. ``step`` has asked for it, in the asyncio task ``caller``."""

    lock: Lock
    claim: Claim
    step: Operation | None
    number: int
    caller: asyncio.Task[Any] | None
    work: BlockWork
    record: LeaseRecord | None = None  # if it is replayed
    unreplayed: set[str] = field(default_factory=set)  # outcomes that the function saw while it had the lease
    operations: list[str] = field(default_factory=list)  # that it has called since the last checkpoint
    stale_tokens: set[int] = field(default_factory=set)  # the leases from which its replayed outcomes are, if lost
    takeover: asyncio.Task[None] | None = None
    is_recorded: bool = False  # as held
    has_checkpoint: bool = False
    raises_loss: bool = False  # at its exit; this is decided with the entry of its end, so that each replay agrees
    writes: list[WriteResult] = field(default_factory=list)
    keeping: asyncio.Task[None] | None = None  # releases it after an error
    decided: asyncio.Event = field(default_factory=asyncio.Event)  # ends the wait of ``keeping``

    def encloses_caller(self) -> bool:
        # If a helper has acquired it, as for ``wait_for`` or a thread, any branch may be the one that uses it.
        has_no_branch = not self.claim.is_in_with and (self.caller is None or self.caller.done())
        return has_no_branch or self.claim.block in open_blocks()


class Leases:
    """Acquires the locks that the function of ``attempt`` asks for."""

    def __init__(self, attempt: RunningAttempt) -> None:
        self._attempt = attempt
        self._requests: list[Request] = []  # without a number yet
        self._open: list[Hold] = []
        self._lost: list[Hold] = []  # since the last checkpoint
        self._cut_short: list[Hold] = []  # by a cancel since the last loss, as in the other branches of a group
        self._kept: list[Hold] = []  # an error has ended their blocks, and may still end the attempt
        self._outlasting: list[Hold] = []  # their blocks have ended before their steps
        self._failed: dict[str, Hold] = {}  # by lock, the last block that an error has ended
        self._misses = LockMisses(attempt)
        self._numbers: defaultdict[object, set[int]] = defaultdict(set)  # in use, by lock and try of a step

    # -- the beginning of a block ------------------------------------------------------------------------------------

    async def acquire(self, lock: Lock, step: Operation | None) -> Claim:
        """Return the recorded lease of this call, or else a new one. Raises what ``Lock.acquire`` raises."""
        request = Request(self._numbers_of(lock, step), _branch_number())
        step_name = step.name if step else ""
        for other in (*self._open, *self._outlasting):
            if other.lock._id == lock._id:
                other.work.exempt(step)
        try:
            await self._give_number(request)
            await self._release_kept()
            self._misses.replay(lock, step_name, request.number)
            record = self._record_of(lock, step, request.number)
            if record is not None:
                claim = lock._replayed_claim(record.key, record.token)
            else:
                claim = await self._new_claim(lock)
        except BaseException as error:
            if isinstance(error, LockTimeout):
                self._misses.add(lock, step_name, request.number, error.holder)
            # Only blocks have numbers, since a loop may ask in vain any number of times.
            request.numbers.discard(request.number)
            raise
        hold = Hold(lock, claim, step, request.number, asyncio.current_task(), BlockWork(self._attempt.own), record)
        claim.before_release = partial(self._end, hold)
        claim.was_lost_in_block = lambda: hold.raises_loss
        claim.around_write = partial(self._write, hold)
        self._open.append(hold)
        if record is not None:
            try:
                await self._replay(hold, record)
            except BaseException:
                await claim.release()
                raise
        return claim

    async def _give_number(self, request: Request) -> None:
        """Number a request. Branches that start together may run in any order, so the order of creation counts."""
        self._requests.append(request)
        try:
            await asyncio.sleep(0)
        finally:
            for waiting in sorted(self._requests, key=lambda waiting: waiting.branch):
                waiting.number = next(number for number in count(1) if number not in waiting.numbers)
                waiting.numbers.add(waiting.number)
            self._requests.clear()

    def _numbers_of(self, lock: Lock, step: Operation | None) -> set[int]:
        current_try = None if step is None else (step.name, step.try_began)
        return self._numbers[lock._id, current_try]

    def _record_of(self, lock: Lock, step: Operation | None, number: int) -> LeaseRecord | None:
        status = self._attempt.status
        record = status.leases.by_call.get((lock._id, step.name if step else "", number))
        if record is None or record.state != "released" or record.is_retried:
            return record
        # If an error has ended the block before any outcome, nothing depends on that lease.
        has_outcome = any(self._has_outcome(operation) for operation in record.operations)
        return record if has_outcome else None

    def _has_outcome(self, operation: str) -> bool:
        status = self._attempt.status
        return operation in status.outcomes or operation in status.operations.cancelled

    async def _new_claim(self, lock: Lock) -> Claim:
        acquiring = _start(lock._claim())
        try:
            return await self._result(acquiring)
        except BaseException:
            if not acquiring.cancel() and not acquiring.cancelled() and acquiring.exception() is None:
                acquiring.result().abandon()
            raise

    async def _result[T](self, task: asyncio.Task[T]) -> T:
        await _start(asyncio.wait([task], timeout=WITH_SLOT_S))
        if not task.done():
            # This records that the task does not compute, so that a crash of its node is not held against it.
            self._attempt.state.backoffs += 1
            try:
                await self._attempt.without_slot(asyncio.wait([task]))
            finally:
                self._attempt.state.backoffs -= 1
        return task.result()

    async def _replay(self, hold: Hold, record: LeaseRecord) -> None:
        def is_first() -> bool:
            rivals = (other.claim for other in self._open if other.lock._id == record.lock)
            return not any(rival.token < record.token and rival.remaining() for rival in rivals)

        hold.is_recorded = record.state == "held"
        hold.has_checkpoint = record.has_checkpoint
        direct = (operation for operation, is_direct in record.operations.items() if is_direct)
        hold.unreplayed = {operation for operation in direct if self._has_outcome(operation)}
        # Branches that share a lock may rely on it for their variables too. All need a turn to ask for it.
        await asyncio.sleep(0)
        await self._attempt.own.wait(is_first)
        if record.state == "lost":
            hold.stale_tokens.add(record.token)
        elif record.state == "held":
            await self._take_over(hold)
        # The replay of a canceled task has to reach its clean-up.
        if record.is_retried and self._attempt.status.request.do != "cancel":
            await self._continue_failed(hold)
        self._show_loss(hold)

    def has_reached_all(self) -> bool:
        """Return whether the replay has come to each block whose lock is recorded as held."""
        reached = {hold.claim.token for hold in self._open}
        records = self._attempt.status.leases.by_call.values()
        return all(record.token in reached for record in records if record.state == "held")

    async def _continue_failed(self, hold: Hold) -> None:
        """Take the lease of a retried block again, or else hold the task."""
        attempt = self._attempt
        await self._take_over(hold)
        # To stop inside a ``once`` would make it uncertain, so that gets ``LeaseLost``.
        if not hold.stale_tokens or (hold.step is not None and hold.step.is_in_once):
            return
        attempt.own.add(LeaseEnded(hold.claim.token, True))
        choices = rewind.choices(attempt.status, [record.token for record in attempt.status.leases.retried])
        attempt.calls.replay_check.hold_for_decision(
            f"another caller may have had the lock {hold.lock.name!r:.200} since its block was left. {choices}"
        )
        with attempt.operation("", is_cleanup=False) as operation:
            await attempt.safe_point(operation)

    async def _take_over(self, hold: Hold) -> None:
        """Make a replayed lease a real one, or find that it is lost. All branches of the block share one try."""

        async def run(record: LeaseRecord) -> None:
            # An owner that was replaced must not take the lease from its successor.
            await asyncio.shield(self._attempt.journal.write(None, decision=True))
            if not await hold.lock._take_over(hold.claim, is_shared=record.has_silent_owner):
                hold.stale_tokens.add(record.token)

        if hold.record is not None and hold.claim.is_replayed and not hold.stale_tokens:
            hold.takeover = hold.takeover or _start(run(hold.record))
            await self._result(hold.takeover)

    # -- inside a block ----------------------------------------------------------------------------------------------

    async def guard(self, operation: Operation) -> None:
        """Record the leases under which a new operation runs. Raises ``LeaseLost``."""
        for hold in self._enclosing():
            hold.work.on_begin(operation)
        await self._release_kept()
        self._misses.record_before(operation)
        holds = self._enclosing()
        for hold in holds:
            # The clean-up of a canceled task has no second chance, and can look at ``lease.lost``.
            if not operation.is_cleanup:
                await self._take_over(hold)
                await self._refuse_new_code(hold, operation.name)
                await self._require(hold)
        for hold in holds:
            self._record(hold, operation)

    async def _write(self, hold: Hold, write: Write) -> Outcome:
        """Make a write with ``if_held``, unless the block has ended in an earlier run and made it then."""
        is_direct = STEP.get() is hold.step
        is_replayed = hold.claim.is_replayed and hold.claim.remaining() > 0
        recorded = hold.record.writes if hold.record and is_replayed and is_direct else ()
        index = min(len(hold.writes), WRITES_MAX - 1)
        if index < len(recorded):
            result = recorded[index]
        else:
            if is_replayed:
                await self._require(hold)
            result = await _result_of(write)
        if is_direct:
            hold.writes.append(result)
            del hold.writes[WRITES_MAX - 1 : -1]
        revision, deleted, mismatch = result
        if mismatch is not None:
            raise VersionMismatch(*mismatch)
        return Outcome(True, revision, deleted=deleted)

    def _enclosing(self) -> list[Hold]:
        return [hold for hold in self._open if hold.encloses_caller()]

    async def _require(self, hold: Hold) -> None:
        await self._take_over(hold)
        if hold.stale_tokens:
            hold.claim.lose(GAP)
            hold.raises_loss = True
            raise LeaseLost(hold.lock.name, GAP)

    async def _refuse_new_code(self, hold: Hold, name: str) -> None:
        """Hold the task if a deploy has added a call to a block that it has left behind, which must not begin anew."""
        attempt = self._attempt
        record = hold.record
        if not hold.stale_tokens or record is None or record.state != "released" or name in record.operations:
            return
        # After a failure, the error may have ended the block before this call.
        has_failed = attempt.status.attempts or attempt.status.retry.count
        if not has_failed and record.step == "":
            await attempt.stop_here(
                unfit=f"{name!r} is new in a block of {record.lock} that has ended: give it a block of its own"
            )

    def _record(self, hold: Hold, operation: Operation) -> None:
        claim = hold.claim
        step = hold.step.name if hold.step else ""
        is_direct = operation.parent is hold.step and not claim.lost.is_set()
        self._attempt.own.add(
            Leased(hold.lock._id, step, hold.number, claim.key, claim.token, operation.name, is_direct)
        )
        hold.is_recorded = True

    def on_outcome(self, operation: Operation) -> None:
        """Note that a call of the function has ended."""
        name = operation.name
        tokens = self._attempt.status.leases.tokens
        for hold in (*self._open, *self._outlasting):
            if hold.work.has(operation) or (hold in self._open and hold.encloses_caller()):
                hold.work.on_end(operation)
        self._outlasting = [hold for hold in self._outlasting if hold.work.is_running]
        for hold in self._enclosing():
            hold.operations.append(name)
            hold.unreplayed.discard(name)
            token = tokens.get((hold.lock._id, name))
            has_result = not name.startswith(TIMER) and not self._attempt.status.has_failed(name)
            if has_result and token is None and hold.record is None and self._attempt.why is None:
                # An accepted result belongs to the new lease, which may be lost in its turn.
                self._record(hold, operation)
            elif has_result and token is not None and token != hold.claim.token:
                # A deploy or a timeout can change the numbers of blocks. The invariant does not depend on them.
                hold.stale_tokens.add(token)
            self._show_loss(hold)

    def _show_loss(self, hold: Hold) -> None:
        # A replay that saw the loss earlier than the first run could leave the recorded path.
        if hold.claim.token in hold.stale_tokens and not hold.unreplayed:
            hold.claim.lose(GAP)

    def on_checkpoint(self) -> None:
        """Count blocks from the beginning, as a run will that is restored from this checkpoint."""
        self._numbers.clear()
        self._failed.clear()
        self._misses = LockMisses(self._attempt)
        self._lost.clear()
        self._cut_short.clear()
        for hold in self._open:
            hold.number = 1
            hold.has_checkpoint = True
            hold.operations.clear()
            hold.writes.clear()
            self._numbers_of(hold.lock, hold.step).add(1)

    # -- the end of a block ------------------------------------------------------------------------------------------

    async def _end(self, hold: Hold) -> None:
        attempt = self._attempt
        if hold not in self._open:
            return
        if attempt.why in ("moved", "fenced"):
            self._pass_on(hold)
            return
        self._remove(hold)
        if hold.has_checkpoint and not hold.operations:
            # The checkpoint has ended a round of a loop, so a replay begins with the block of the next round.
            self._numbers_of(hold.lock, hold.step).discard(hold.number)
        is_lost = hold.claim.lost.is_set()
        if hold.record is not None and hold.claim.is_replayed:
            # A gap after its last operation has harmed no block, and an error would make the function repeat it.
            hold.raises_loss |= hold.record.has_raised_loss
        else:
            hold.raises_loss = is_lost
        if is_lost:
            self._lost.append(hold)
            self._cut_short.clear()
            # A function that catches the error repeats the block, with the same names.
            for name in hold.operations:
                if not name.startswith(TIMER) and attempt.status.is_repeatable(name):
                    attempt.calls.names.fail(name)
        elif self._lost and isinstance(sys.exception(), asyncio.CancelledError):
            self._cut_short.append(hold)
        is_new_loss = is_lost and hold.record is not None and hold.record.state != "lost"
        if not hold.claim.is_in_with:
            hold.claim.error = sys.exception()
        has_failed = not is_lost and (isinstance(hold.claim.error, Exception) or attempt.why == "timeout")
        if has_failed:
            self._failed[hold.lock._id] = hold
        if attempt.is_closed:
            return
        ends_retry = not has_failed and hold.record is not None and hold.record.is_retried
        if has_failed and hold.is_recorded:
            self._keep(hold)
        elif hold.is_recorded or is_new_loss or ends_retry:
            await _start(asyncio.wait([self._record_end(hold)], timeout=RECORD_END_S))

    def _record_end(self, hold: Hold) -> asyncio.Future[int]:
        # If a crash lost this entry, the replay would take the next holder for a gap in this block.
        entry = LeaseEnded(hold.claim.token, hold.claim.lost.is_set(), tuple(hold.writes), hold.raises_loss)
        return self._attempt.journal.write(entry)

    def _keep(self, hold: Hold) -> None:
        """Put the release off until it is known whether another attempt, or try of its step, continues the block."""
        attempt = self._attempt
        claim = hold.claim
        step = hold.step.name if hold.step else ""
        earlier_tries = attempt.status.operations.failed_tries.get(step)

        async def release() -> None:
            await wait_for_event(hold.decided, UNWIND_S)
            tries = attempt.status.operations.failed_tries.get(step)
            try:
                if tries is not None and tries != earlier_tries:
                    claim.release_after(tries.last.pause_ms / 1000 + REPLAY_S)
                elif not attempt.is_closed:
                    await asyncio.wait([self._record_end(hold)], timeout=RECORD_END_S)
            finally:
                claim.is_kept = False
                await claim.release()
                self._kept.remove(hold)

        claim.is_kept = True
        claim.after_work(claim.end)
        self._kept.append(hold)
        hold.keeping = _start(release())

    async def _release_kept(self) -> None:
        """Release the locks that were kept after an error: the function continues, so it has caught that error."""
        for hold in self._kept:
            hold.decided.set()
        releases = [hold.keeping for hold in self._kept if hold.keeping is not None]
        if releases:
            await asyncio.wait(releases)

    def _remove(self, hold: Hold) -> None:
        self._open.remove(hold)
        if hold.work.is_running and self._attempt.why != "fenced":
            self._outlasting.append(hold)
            hold.claim.outlast(hold.work.wait)
        if hold.takeover is not None:
            hold.takeover.cancel()
        self._attempt.own.notify()

    def _pass_on(self, hold: Hold) -> None:
        self._remove(hold)
        self._attempt.own.awaits_threads |= hold.work.is_running
        # A held task is replayed now and then. If each replay renewed its lease, other callers could wait for days.
        stays_held = self._attempt.status.call_records.hold and self._attempt.calls.replay_check.differences
        if hold.is_recorded and not stays_held:
            hold.claim.leave_to_successor()

    def close(self) -> None:
        """The attempt has ended. If the task moves, so do the leases of blocks that are still open, as in a thread."""
        if self._attempt.why in ("moved", "fenced"):
            for hold in [*self._open]:
                self._pass_on(hold)
            for hold in self._kept:
                hold.claim.leave_to_successor()
        elif self._attempt.end.error is None and self._attempt.why != "timeout":
            for hold in self._kept:
                hold.decided.set()

    # -- after a failure ---------------------------------------------------------------------------------------------

    def judge(self, error: BaseException, verdict: AttemptFailed | Ended) -> AttemptFailed | Ended:
        """Return ``verdict`` with what ``error`` means for the blocks, and settle the locks that are kept."""
        self._misses.on_failure(error)
        lost = self._lost_tokens(error)
        if not rewind.has_results(self._attempt.status, lost):
            verdict = replace(verdict, clears=(*verdict.clears, *(f"{LOST_LEASE}{token}" for token in sorted(lost))))
        elif isinstance(verdict, AttemptFailed):
            end = Ended("failed", verdict.at_ms, error=verdict.error, clears=verdict.clears)
            verdict = replace(end, step=verdict.step, traceback=verdict.traceback)
        for hold in self._kept:
            if isinstance(verdict, Ended):
                self._record_end(hold)
            else:
                hold.claim.release_after((verdict.next_ms - verdict.at_ms) / 1000 + REPLAY_S)
            hold.decided.set()
        if not isinstance(verdict, Ended):
            return verdict
        # A retry would take the lease over, and work beside the thread that has outlived its block.
        self._attempt.own.awaits_threads |= any(hold.work.is_running for hold in self._outlasting)
        return self._with_choices(error, verdict, lost)

    def _with_choices(self, error: BaseException, end: Ended, lost: set[int]) -> Ended:
        """Add to the error how the task can continue after another holder, since a failed task keeps no lock."""
        status = self._attempt.status
        chain = {id(link) for link in failures.chain(error)}
        tokens = lost | {
            hold.claim.token
            for hold in self._failed.values()
            if hold in self._kept or id(hold.claim.error) in chain or (hold.step and hold.step.name in end.clears)
        }
        note = ""
        if rewind.has_results(status, tokens):
            note = f". Once another caller has had its lock, a retry is held: {rewind.choices(status, tokens)}"
        clears = (*end.clears, *(f"{FAILED_BLOCK}{token}" for token in sorted(tokens)))
        return replace(end, error=end.error + note, clears=clears)

    def _lost_tokens(self, error: BaseException) -> set[int]:
        """Return the leases whose loss has led to ``error``."""
        names = {link.name for link in failures.chain(error) if isinstance(link, LeaseLost)}
        # The function has dealt with earlier losses of the same lock.
        last_lost = {hold.lock._id: hold for hold in (*self._lost, *self._open) if hold.claim.lost.is_set()}
        causes = [hold for hold in last_lost.values() if hold.lock.name in names]
        # Two branches with one lock would otherwise break each other's lease in each retry.
        locks = {hold.lock._id for hold in causes}
        causes += [hold for hold in (*self._cut_short, *self._open) if hold.lock._id in locks]
        return {token for hold in causes for token in (hold.claim.token, *hold.stale_tokens)}


async def _result_of(write: Write) -> WriteResult:
    try:
        outcome = await write()
    except VersionMismatch as error:
        return 0, 0, (error.key, error.expected, error.actual)
    return outcome.revision, outcome.deleted, None


def _branch_number() -> int:
    scope = OBSERVER.get()
    branch = asyncio.current_task()
    return scope.branches.get(branch, -1) if isinstance(scope, Scope) and branch is not None else -1


def _start[T](work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Run ``work`` beside the function, so that a replay does not take its timers for those of the function."""
    return start_later(work, "lock of a task")


class LockMisses:
    """Replays ``LockTimeout``, so that a function which has found a lock taken stays on that path.

    A miss is recorded only when an operation follows it, and as a count, so a loop that polls fills no journal.
    ``step`` and ``number`` are as in ``Leased``.
    """

    def __init__(self, attempt: RunningAttempt) -> None:
        self._attempt = attempt
        self._counts = Counter[tuple[LockCall, int]]()  # by call and try of its step
        self._unrecorded: dict[LockCall, LockMissed] = {}

    def replay(self, lock: Lock, step: str, number: int) -> None:
        """Raise ``LockTimeout`` if this call has done so in an earlier run."""
        call = (lock._id, step, number)
        miss = self._attempt.status.leases.misses.get(call)
        tries = self._tries(step)
        if miss is not None and miss.tries == tries and self._counts[call, tries] < miss.count:
            raise LockTimeout(lock.name, miss.holder, lock._timeout_s)

    def add(self, lock: Lock, step: str, number: int, holder: str) -> None:
        """Count a miss, whether it is new or replayed."""
        call = (lock._id, step, number)
        tries = self._tries(step)
        self._counts[call, tries] += 1
        count = self._counts[call, tries]
        recorded = self._attempt.status.leases.misses.get(call)
        if recorded is None or (recorded.tries, recorded.count) < (tries, count):
            self._unrecorded[call] = LockMissed(*call, tries, count, lock.name, holder, self._effects())

    def record_before(self, operation: Operation) -> None:
        """Record the misses from which ``operation`` may follow."""
        callers = {"", *(step.name for step in with_callers(operation.parent))}
        for call, miss in list(self._unrecorded.items()):
            if miss.step in callers:
                self._attempt.own.add(self._unrecorded.pop(call))
            elif miss.step in self._attempt.status.outcomes:
                del self._unrecorded[call]

    def on_failure(self, error: BaseException) -> None:
        """Let the next attempt ask again, unless the function has dealt with the miss and acted on it."""
        records = self._attempt.status.leases
        causes = {link.name for link in failures.chain(error) if isinstance(link, LockTimeout)}
        for call, miss in list(records.misses.items()):
            is_unused = miss.name in causes or miss.effects == self._effects()
            if is_unused and call not in records.by_call:
                self._attempt.own.add(replace(miss, count=0))

    def _tries(self, step: str) -> int:
        failed = self._attempt.status.operations.failed_tries.get(step)
        return 0 if failed is None else failed.total

    def _effects(self) -> int:
        status = self._attempt.status
        return len(status.onces.begun) + len(status.child_records)
