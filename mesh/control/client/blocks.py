"""The ``with`` blocks of a client: ``transaction``, ``edit`` and ``batch``. The outermost one commits.

A context variable names the innermost block. So the tasks that a block starts are part of it until it ends, and so are
the calls that a blocking client passes to its event loop.

An exception in an inner block removes the latest steps of the transaction. That is right only if they are all its own.
So an inner block holds the lock of the one around it, for which the writes of that block's other tasks wait.
"""

import asyncio
import os
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from enum import IntEnum, auto
from typing import Any

from gossamer.crdt.tables.searches import NotCurrent
from gossamer.mesh.base.errors import Closed
from gossamer.mesh.control.caller_thread import current_call, current_loop, to_loop
from gossamer.mesh.control.client.connection import Connection
from gossamer.mesh.control.client.table_memory import TableMemory
from gossamer.mesh.control.client.transaction import Step, TableWrite, Transaction
from gossamer.mesh.control.turns.ticket_lock import Ticket, TicketLock
from gossamer.mesh.control.turns.turn_lock import busy_error
from gossamer.transport.errors import Misuse

_INNERMOST: ContextVar[Block | None] = ContextVar("gossamer.client_block", default=None)
# The reads that a write itself makes hold the lock already, and are not those of the program.
_IS_WRITING: ContextVar[bool] = ContextVar("gossamer.client_block_write", default=False)


def open_block(memory: TableMemory) -> Block | None:
    """Return the innermost block around the caller, of this client or of another one with the same directory."""
    block = _INNERMOST.get()
    while block is not None and not block.includes(memory):
        block = block.outer
    return block


def block_for_write(memory: TableMemory) -> Block | None:
    """Like ``open_block``. Raises ``Misuse`` in a task that has outlasted a failed block.

    ``asyncio.gather`` leaves the other tasks running when one fails. Their writes would be a part of the transaction.
    """
    block = _INNERMOST.get()
    while block is not None and not block.includes(memory):
        if block.has_failed and block.is_of(memory):
            raise Misuse(
                "this task began in a transaction, edit or batch that has failed, so it cannot write: start a task "
                "that must outlast a block outside of it"
            )
        block = block.outer
    return block


def require_ready(memory: TableMemory, space: str) -> None:
    """Raise ``NotCurrent`` if a read of ``space`` has to wait for ``prepare_read``."""
    block = open_block(memory)
    if block is not None and not block.is_ready(space):
        raise NotCurrent


async def prepare_read(memory: TableMemory, space: str) -> None:
    """Inside a batch: take the turn, and let the read see what the batch has noted."""
    block = open_block(memory)
    if block is not None and not block.is_ready(space):
        await block.prepare_read(space)


async def confirm_read(memory: TableMemory, space: str) -> None:
    """After the member has answered a read: raise ``TryAgain`` if the block around the caller has lost its turn."""
    block = open_block(memory)
    if block is not None and block.transaction.space == space:
        await block.transaction.keep_turn()


@contextmanager
def outside_blocks() -> Iterator[None]:
    """Hide the blocks around the caller."""
    token = _INNERMOST.set(None)
    try:
        yield
    finally:
        _INNERMOST.reset(token)


class Phase(IntEnum):
    """How far a block has come. Its phase only advances, and a block that fails may skip ``CLOSING``."""

    OPEN = auto()  # it takes new calls
    CLOSING = auto()  # it commits or fails. The calls that have begun may finish
    ENDED = auto()  # those calls fail too. It may still hold steps and locks, if Ctrl-C has interrupted ``_abandon``
    RELEASED = auto()  # it holds nothing


class Block:
    """One block. Without a ``space`` it is a batch.

    Its coroutines run on the event loop of the client. Only the thread that has opened the outermost block may start
    them itself (``caller_thread``). That thread waits while a block of its own fails, and a block of another thread
    holds a lock. So no steps are undone while a caller adds some.
    """

    _starts_in_caller = ("_begin", "_commit")

    transaction: Transaction  # once it has begun

    def __init__(self, connection: Callable[[], Connection], memory: TableMemory, space: str | None) -> None:
        self.outer: Block | None = None  # the block around it, of any client
        self.phase = Phase.OPEN  # only ``_advance`` changes it
        self.has_failed = False  # only the tasks that it has started can see this
        self.noted: deque[TableWrite] = deque()  # by the methods of a batch, which cannot wait
        self._connection = connection
        self._memory = memory
        self._space = space
        self._process = os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread = threading.get_ident()  # of the outermost block
        self._lock = TicketLock()
        self._ticket: Ticket | None = None  # for the lock of the block around it
        self._parent: Block | None = None  # the block around it in its transaction, while it holds that one's lock
        self._start: int | None = None  # the index of its first step, while an exception would undo them
        self._own: Transaction | None = None  # if it is the outermost block

    def _advance(self, phase: Phase) -> None:
        # No call may come between these two lines: both the caller's thread and the loop advance the phase.
        if phase > self.phase:
            self.phase = phase

    @property
    def is_open(self) -> bool:
        """Whether it takes new calls."""
        return self.phase is Phase.OPEN

    def includes(self, memory: TableMemory) -> bool:
        """Whether the calls of the client with ``memory`` are part of this block."""
        return self.is_open and self.is_of(memory)

    def is_of(self, memory: TableMemory) -> bool:
        """Like ``includes``, also after its end."""
        if self._process != os.getpid():
            return False
        if memory is self._memory:
            return True
        # Another client of the directory could only wait for this block, which waits for it.
        ours, theirs = self._memory.directory, memory.directory
        return ours is not None and theirs is not None and ours() == theirs()

    # -- the two forms -------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        try:
            await self._begin()
            self._enter()
            yield
            await self._commit()
        except Exception, asyncio.CancelledError:
            self._fail()
            await self._end()
            raise
        finally:
            self._leave()

    @contextmanager
    def blocking(self, do: Callable[..., Any]) -> Iterator[None]:
        """``do`` runs a function on the client's loop. Ctrl-C may come between any two steps."""
        try:
            try:
                do(self._begin)
                self._enter()
                yield
                self.check_process()
                do(self._commit)
            except GeneratorExit:  # the collector has found it, perhaps on the client's own thread
                raise
            except BaseException:
                self._fail()
                if self.phase < Phase.RELEASED and self._process == os.getpid():
                    with suppress(Closed):
                        do(self._end)
                raise
            finally:
                self._leave()
        finally:
            self._leave()  # does nothing, unless Ctrl-C has interrupted the first

    def _enter(self) -> None:
        outer = _INNERMOST.get()
        while outer is not None and not outer.is_open and not outer.has_failed:
            outer = outer.outer
        self.outer = outer
        _INNERMOST.set(self)

    def _fail(self) -> None:
        self._advance(Phase.CLOSING)
        if _INNERMOST.get() is self:  # else the context of its own caller may keep it, and must still be able to write
            _INNERMOST.set(self.outer)
            self.has_failed = True

    def _leave(self) -> None:
        """End it from any thread, without waiting."""
        self._advance(Phase.CLOSING)
        if _INNERMOST.get() is self:
            _INNERMOST.set(self.outer)
        if self._loop is None or self.phase is Phase.RELEASED or self._process != os.getpid():
            return
        if self._loop is asyncio._get_running_loop():
            self._abandon()
        else:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._abandon)

    # -- its beginning and end -----------------------------------------------------------------------------------------

    async def _begin(self) -> None:
        self._loop = current_loop()
        try:
            if not self.is_open:
                return
            parent = block_for_write(self._memory)
            if parent is not None:
                await self._begin_inside(parent)
                return
            self.transaction = self._own = Transaction(self._connection(), self._memory)
            if self._space is not None:
                self.transaction.write_in(self._space)
                await self.transaction.take_turn()
        except BaseException:
            self._abandon()
            raise

    async def _begin_inside(self, parent: Block) -> None:
        self._thread = parent._thread
        ticket = self._ticket = parent._lock.ticket()
        await parent._acquire(ticket)
        self._parent = parent
        transaction = self.transaction = parent.transaction
        if self._space is not None:
            transaction.write_in(self._space)
        if self._space is not None or parent.noted:
            await parent._settle()
        self._start = len(transaction.steps)

    async def _commit(self) -> None:
        self.check_process()
        self._advance(Phase.CLOSING)
        transaction = self.transaction
        async with self._exclusive():
            if self._parent is None and (transaction.turn is None or not transaction.steps):
                with _Writing():
                    await transaction.stage_unread([*self.noted], self._check_running)
            elif self.noted:
                await self._settle()
            if self._parent is None:
                with outside_blocks():
                    await transaction.commit()
        self._start = None
        await self._end()

    async def _end(self) -> None:
        if self._process == os.getpid():
            self._abandon()
            if self._own is not None:
                await self._own.released()

    def _abandon(self) -> None:
        """Undo the steps that it has not passed on, and release what it holds. After Ctrl-C it is called again."""
        self._advance(Phase.ENDED)
        parent, self._parent = self._parent, None
        if parent is not None and self._start is not None and parent._is_running():
            parent.transaction.undo(self._start)
        if self._ticket is not None:
            self._ticket.release()
        if self._own is not None:
            self._own.release()
        self._advance(Phase.RELEASED)

    def note(self, write: TableWrite) -> None:
        """Add a write for a batch. If the caller is in a block inside this one, an exception there undoes it."""
        inner = around = open_block(self._memory)
        while around is not None and around is not self:
            around = around._parent
        block = inner if inner is not None and around is self else self
        self.transaction.check_room(len(block.noted) + 1)
        self.transaction.write_in(write.table._space)
        self.transaction.keep_turn_soon()
        block.noted.append(write)

    def _is_running(self) -> bool:
        return self.phase < Phase.ENDED and (self._parent is None or self._parent._is_running())

    def _check_running(self) -> None:
        if not self._is_running():
            raise Misuse("the block around this call has failed meanwhile, so nothing of it was written")

    def check_process(self) -> None:
        if self._process != os.getpid():
            raise Misuse("this block began before fork(), so only the parent commits it: fork outside of the block")

    # -- the calls inside it -------------------------------------------------------------------------------------------

    def is_ready(self, space: str) -> bool:
        """Whether a read of ``space`` can do without ``prepare_read``."""
        transaction = self.transaction
        is_settled = transaction.turn is not None and not self.noted and not transaction.is_lease_due
        return is_settled or transaction.space not in (None, space) or _IS_WRITING.get()

    async def prepare_read(self, space: str) -> None:
        async with self._exclusive():
            self.transaction.read_in(space)
            await self._settle()

    @property
    def notes_reads(self) -> bool:
        return not _IS_WRITING.get()

    @asynccontextmanager
    async def writing(self, space: str) -> AsyncIterator[None]:
        """Enclose the calls of ``stage``."""
        async with self._exclusive():
            self.transaction.write_in(space)
            await self._settle()
            with _Writing():
                yield

    async def defer(self, space: str, writes: Sequence[TableWrite]) -> None:
        """Note writes that cannot fail, so that only a later read has to stage them."""
        async with self._exclusive():
            transaction = self.transaction
            transaction.write_in(space)
            await transaction.take_turn()
            self._check_running()
            transaction.check_room(len(self.noted) + len(writes))
            self.noted += writes

    async def stage(self, writes: Sequence[TableWrite]) -> list[Step]:
        start = len(self.transaction.steps)
        try:
            return await self.transaction.stage(writes, self._check_running)
        except BaseException:
            if current_call() is not None:  # the program may catch Ctrl-C, and must not see a part of the writes
                self.transaction.undo(start)
            raise

    async def _settle(self) -> None:
        """Take the turn, and stage what a batch has noted. A write that fails stays noted, and so fails its block."""
        await self.transaction.take_turn()
        self._check_running()
        if self.noted:
            if self.is_open:
                await to_loop()  # where Ctrl-C cannot leave them both staged and noted, for a block that continues
            writes = [*self.noted]
            with _Writing():
                await self.stage(writes)
            for _ in writes:
                self.noted.popleft()

    @asynccontextmanager
    async def _exclusive(self) -> AsyncIterator[None]:
        ticket = self._lock.ticket()
        try:
            await self._acquire(ticket)
            yield
        finally:
            ticket.release()

    async def _acquire(self, ticket: Ticket) -> None:
        """The caller releases ``ticket`` in any case."""
        if threading.get_ident() != self._thread:
            await to_loop()
        if current_loop() is not self._loop:
            raise Misuse("a block belongs to one event loop: do not mix the blocking form and asyncio inside it")
        timeout_s = self.transaction.connection.timeout_s
        is_acquired = await ticket.acquire(timeout_s)
        self._check_running()
        if not is_acquired:
            raise busy_error(self.transaction.space or "main", timeout_s)


class _Writing:
    """Sets ``_IS_WRITING``. A generator would take three times as long, for each write of a block."""

    def __enter__(self) -> None:
        self._token = _IS_WRITING.set(True)

    def __exit__(self, *error: object) -> None:
        _IS_WRITING.reset(self._token)
