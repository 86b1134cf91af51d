"""Records and replays what a task's function does with quotas.

Units belong to a node, so unlike a lease they do not move with the task. A replay passes through a block that has made
calls and has ended, and takes the units only before new work in it, as in a retry. Every other block takes them at its
beginning. One with an outcome waits for them, since the function would take a refusal for a block that never began.

A ``take``, ``give_back`` or ``grant`` outside of steps is recorded like a block, with the next operation. Code that
fails before any operation runs again, and so uses its units again.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from msgspec.structs import replace

from gossamer.mesh.base.blocks import Block, open_blocks
from gossamer.mesh.extensions.agents.errors import QuotaExceeded
from gossamer.mesh.extensions.agents.waiting import QuotaHold
from gossamer.mesh.extensions.tasks.execution.block_work import BlockWork
from gossamer.mesh.extensions.tasks.execution.ownership import AGAIN_S, ONCE_S
from gossamer.mesh.extensions.tasks.execution.replay import Operation
from gossamer.mesh.extensions.tasks.journal.entries import QuotaBlockEnded

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.execution.attempt import RunningAttempt


@dataclass(eq=False, slots=True)
class QuotaBlock:
    """One block in this attempt, in the function of ``step``."""

    hold: QuotaHold
    block: Block
    step: Operation | None
    work: BlockWork
    number: int = 0
    units: AsyncExitStack = field(default_factory=AsyncExitStack)  # frees them
    taking: asyncio.Lock = field(default_factory=asyncio.Lock)  # its branches take the units only once
    has_units: bool = False
    has_calls: bool = False  # since the last checkpoint
    has_checkpoint: bool = False

    @property
    def series(self) -> tuple[object, ...]:
        """The blocks among which it has its number: those of one quota, in one run of a function."""
        return (self.hold.key,) if self.step is None else (self.hold.key, self.step.name, self.step.try_began)

    @property
    def end(self) -> QuotaBlockEnded:
        return QuotaBlockEnded(self.hold.key, self.step.name if self.step else "", self.number)

    @property
    def first_outcome(self) -> QuotaBlockEnded:
        return replace(self.end, quota=f"{self.hold.key}/first outcome")

    async def take_units(self) -> None:
        async with self.taking:
            if not self.has_units:
                await self.units.enter_async_context(self.hold.use())
                self.has_units = True


class QuotaBlocks:
    """Takes and frees the units that the function of ``attempt`` asks for."""

    def __init__(self, attempt: RunningAttempt) -> None:
        self._attempt = attempt
        self._blocks: list[QuotaBlock] = []  # until their steps have ended
        self._counts = Counter[tuple[object, ...]]()  # by series
        self._unrecorded: list[QuotaBlockEnded] = []

    @contextmanager
    def record(self, call: str) -> Iterator[bool]:
        """Enclose a call that changes a quota. Yields False if an earlier run has made it."""
        self._counts[call,] += 1
        end = QuotaBlockEnded(call, "", self._counts[call,])
        is_new = end not in self._attempt.status.leases.ended_quota_blocks
        yield is_new
        if is_new:
            self._unrecorded.append(end)

    @asynccontextmanager
    async def run(self, hold: QuotaHold, block: Block, step: Operation | None) -> AsyncIterator[None]:
        """Enclose one block. Raises what ``Quota.hold`` raises."""
        attempt = self._attempt
        this = QuotaBlock(hold, block, step, BlockWork(attempt.own))
        self._counts[this.series] += 1
        this.number = self._counts[this.series]
        for other in self._blocks:
            if other.hold.key == hold.key and other.block not in open_blocks():
                other.work.exempt(step)
        if this.end not in attempt.status.leases.ended_quota_blocks:
            await self._enter(this)
        self._blocks.append(this)
        try:
            yield
        except GeneratorExit:
            raise  # the loop has ended
        except BaseException as error:
            # After an error of the block's own code, a replay repeats that code, which needs the units.
            await self._end(this, is_finished=bool(attempt.calls.errors.first_cause(error)))
            raise
        await self._end(this, is_finished=True)

    async def _enter(self, this: QuotaBlock) -> None:
        attempt = self._attempt
        clock = asyncio.get_running_loop().time
        deadline = clock() + ONCE_S
        while True:
            try:
                return await this.take_units()
            except QuotaExceeded:
                if this.first_outcome not in attempt.status.leases.ended_quota_blocks or clock() >= deadline:
                    raise
            if attempt.status.request.do == "cancel":
                return None  # its replay only has to reach the clean-up
            await attempt.without_slot(asyncio.sleep(AGAIN_S))

    async def _end(self, this: QuotaBlock, *, is_finished: bool) -> None:
        attempt = self._attempt
        is_new = this.end not in attempt.status.leases.ended_quota_blocks
        if is_finished and is_new and this.has_calls and not attempt.is_ending:
            attempt.own.add(this.end)
        if this.has_checkpoint and not this.has_calls:
            # The checkpoint has ended a round of a loop, so a replay begins with the block of the next round.
            self._counts[this.series] -= 1
        if this.work.is_running:
            this.hold.spawn(self._free(this), "work under a quota")
        else:
            await self._free(this)

    async def _free(self, this: QuotaBlock) -> None:
        async with this.units:
            await this.work.wait()
            self._blocks.remove(this)

    async def guard(self, operation: Operation) -> None:
        """Return when the blocks around a new operation have their units. Raises ``QuotaExceeded``."""
        attempt = self._attempt
        while self._unrecorded:
            attempt.own.add(self._unrecorded.pop())
        enclosing = [this for this in self._blocks if this.block in open_blocks()]
        for this in enclosing:
            this.work.on_begin(operation)
        for this in enclosing:
            # The clean-up of a canceled task has no second chance.
            if not this.has_units and not operation.is_cleanup:
                with attempt.waiting(operation):
                    await this.take_units()
                await attempt.safe_point(operation)

    def on_outcome(self, operation: Operation) -> None:
        """Note that a call of the function has ended."""
        enclosing = open_blocks()
        for this in self._blocks:
            if this.block in enclosing or this.work.has(operation):
                if not this.has_calls and this.has_units and not self._attempt.is_ending:
                    self._attempt.own.add(this.first_outcome)
                this.has_calls = True
                this.work.on_end(operation)

    def on_checkpoint(self) -> None:
        """Count blocks from the beginning, as a run will that is restored from this checkpoint."""
        self._counts.clear()
        self._unrecorded.clear()
        for this in self._blocks:
            if this.block.is_open:
                self._counts[this.series] += 1
                this.number = self._counts[this.series]
                this.has_checkpoint = True
                this.has_calls = False
