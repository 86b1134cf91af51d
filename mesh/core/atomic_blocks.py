"""Makes the ``with`` blocks of a blocking program atomic, although each call in them goes to the loop separately.

A transaction reserves the event loop: until the block ends, the loop runs only the calls of that thread.

An ``edit`` of a table reads a record, and writes it at the end of the block. It holds the loop only for ``HOLD_S``, so
a block that only computes is atomic. One that stays open, as for a dialog, lets the node and readers continue. Other
threads still wait for its end before they write. Code on the loop cannot wait, so its writes then merge like those of
another member. An edit that waits for the node excludes no other code from then on, like one with an ``await``.

Ctrl-C can interrupt the calling thread between any two steps. So a block notes what it may hold before it asks the loop
for it, and its ``close`` gives that back from whatever state it finds.
"""

import asyncio
import threading
from collections.abc import Callable, Hashable
from contextlib import AbstractContextManager, ExitStack, suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any

from gossamer.crdt import Document
from gossamer.crdt.tables.api.table import Edit
from gossamer.mesh.base.callbacks import log
from gossamer.mesh.base.errors import Closed
from gossamer.mesh.base.own_loop import RESERVATION
from gossamer.transport.system.reply import Reply
from gossamer.transport.system_env import LoopThread

HOLD_S = 0.25  # far longer than a block that only computes, and too short for peers to suspect the node
WARN_AFTER_S = 10.0  # a write that waits for an edit logs a warning after this time, and keeps waiting

Call = tuple[Callable[[], Any], Reply[Any]]

_OPEN: dict[asyncio.AbstractEventLoop, OpenEdit] = {}  # each loop has at most one open edit


class EditIsOpen(Exception):
    """A call has done nothing, since another thread edits. Repeat it after ``wait``."""

    def __init__(self, edit: OpenEdit) -> None:
        super().__init__()
        self._ended = edit.expect_end()
        self._owner = edit.owner.name

    def wait(self) -> None:
        if not self._ended.wait(WARN_AFTER_S):
            log.warning(
                "a write has waited for %d s, since the thread %r has an `edit` open. Use `save` for a dialog, and "
                "wait for no other thread inside an `edit`",
                WARN_AFTER_S,
                self._owner,
            )
            self._ended.result()


class OpenEdit:
    """The open ``edit`` blocks of one thread, which may be nested. That thread sends its calls with ``run``."""

    def __init__(self, thread: LoopThread) -> None:
        self.owner = threading.current_thread()
        self.reads: dict[Hashable, set[str | None]] = {}  # see ``reads_during_edit``
        self._thread = thread
        self._blocks: set[object] = set()
        self._waiters: list[Reply[None]] = []  # one for each write that has met this edit
        self._calls: SimpleQueue[Call] = SimpleQueue()
        self._holds_until = 0.0  # by the clock of the loop

    def run(self, function: Callable[[], Any]) -> Any:
        """In the editing thread: call ``function`` on the loop. Raises ``Closed``."""
        reply = self.submit(function)
        if (self._thread.has_ended or self._thread.is_left_behind) and self._withdraw(reply):
            raise Closed("this call", "the node stopped")
        return reply.result()

    def submit(self, function: Callable[[], Any]) -> Reply[Any]:
        """Like ``run``, without waiting."""
        reply: Reply[Any] = Reply()
        self._calls.put((function, reply))
        with suppress(RuntimeError):  # the loop is closed
            self._thread._loop.call_soon_threadsafe(self._serve_queued)
        return reply

    def _withdraw(self, reply: Reply[Any]) -> bool:
        """Drop the queued calls up to that of ``reply``. Return False if the loop has taken that one already."""
        try:
            while self._calls.get_nowait()[1] is not reply:
                pass
        except Empty:
            return False
        return True

    def expect_end(self) -> Reply[None]:
        """On the loop: return a reply that is sent when this edit ends."""
        reply: Reply[None] = Reply()
        self._waiters.append(reply)
        if not self._blocks:  # the editing thread has just ended it, since the node stops
            self._wake_waiters()
        return reply

    def enter(self, block: object) -> None:
        """On the loop: a block has begun."""
        if not self._blocks:
            _OPEN[self._thread._loop] = self
            self._holds_until = self._thread._loop.time() + HOLD_S
        self._blocks.add(block)

    def release(self) -> None:
        """In the editing thread: let other threads write again, although the blocks are still open.

        This precedes a call that waits, which would deadlock if it waited for one of their writes.
        """
        self.run(partial(self.remove, *self._blocks))

    def remove(self, *blocks: object) -> None:
        """On the loop, or after the node has stopped: these blocks have ended, if they had begun."""
        if self._blocks:
            self._blocks.difference_update(blocks)
            if not self._blocks:
                del _OPEN[self._thread._loop]
                self._wake_waiters()

    def _wake_waiters(self) -> None:
        with suppress(IndexError):
            while True:
                self._waiters.pop().answer(lambda: None)

    def _serve_queued(self) -> None:
        """On the loop: run the owner's calls. Until ``_holds_until``, block the loop while waiting for the next one."""
        while True:
            patience_s = self._holds_until - self._thread._loop.time() if self._blocks else 0.0
            try:
                function, reply = self._calls.get(timeout=patience_s) if patience_s > 0 else self._calls.get_nowait()
            except Empty:
                return
            reply.answer(function)


class EditBlock:
    """One ``with table.edit(…)`` of the current thread. It reserves the loop only for a moment, so it may stay open."""

    def __init__(self, live: Edit[Any], thread: LoopThread) -> None:
        self._live = live
        self._edit = own_edit(thread) or OpenEdit(thread)
        self._may_be_open = False

    def enter(self) -> Any:
        self._may_be_open = True
        return self._edit.run(self._read)

    def exit(self, kind: type[BaseException] | None, *error: Any) -> None:
        self._edit.run(partial(self._finish, kind, *error))

    def close(self) -> None:
        """End the block without a write, unless it has ended."""
        if self._may_be_open:
            try:
                self._edit.run(self._remove)
            except Closed:
                self._remove()

    # The other methods run on the loop.

    def _read(self) -> Any:
        require_no_edit(self._edit)
        record = self._live.__enter__()
        self._edit.enter(self)
        return record

    def _finish(self, kind: type[BaseException] | None, *error: Any) -> None:
        try:
            if kind is None:
                self._live.__exit__(kind, *error)
        finally:
            self._remove()

    def _remove(self) -> None:
        self._edit.remove(self)
        self._may_be_open = False


def in_turn(call: Callable[[], Any]) -> Any:
    """In a thread: return the result of ``call``. Each time it raises ``EditIsOpen``, wait for that edit and retry."""
    while True:
        try:
            return call()
        except EditIsOpen as edit_is_open:
            edit_is_open.wait()


def has_open_edits() -> bool:
    """Whether any thread has an edit open, on any loop."""
    return bool(_OPEN)


def own_edit(thread: LoopThread) -> OpenEdit | None:
    """The edit that the current thread has open on that loop."""
    edit = _OPEN.get(thread._loop)
    return edit if edit is not None and edit.owner is threading.current_thread() else None


def abandon_open_edit(thread: LoopThread) -> None:
    """After the node has stopped: end an edit that the current thread has never left, since writers wait for it."""
    if (edit := own_edit(thread)) is not None:
        edit.remove(*edit._blocks)


def require_no_edit(own: OpenEdit | None = None) -> None:
    """On the loop: raise ``EditIsOpen`` if an edit other than ``own`` is open."""
    edit = _OPEN.get(asyncio.get_running_loop())
    if edit is not None and edit is not own:
        raise EditIsOpen(edit)


def reader_of(doc: object, key: str) -> Hashable:
    """Identify the current thread as a reader of the table ``key`` in ``doc``."""
    return threading.current_thread(), id(doc), key


def reads_during_edit(reader: Hashable) -> set[str | None]:
    """On the loop: the set in which ``reader`` notes what it reads until the open edit ends. Without one, it is new."""
    edit = _OPEN.get(asyncio.get_running_loop())
    return set() if edit is None else edit.reads.setdefault(reader, set())


def without_writes(doc: Document, call: Callable[[], Any]) -> Any:
    """On the loop: the result of ``call``. While an edit is open, its first write to ``doc`` raises ``EditIsOpen``."""
    if asyncio.get_running_loop() not in _OPEN:
        return call()
    guard = doc.guard
    doc.guard = require_no_edit
    try:
        return call()
    finally:
        doc.guard = guard


# -- transactions ------------------------------------------------------------------------------------------------------

Calls = SimpleQueue[Call | None]  # None ends the reservation


class _Reserved(threading.local):
    """The loops that the current thread has reserved, each with the outermost block."""

    def __init__(self) -> None:
        self.loops: dict[asyncio.AbstractEventLoop, ReservedBlock] = {}


_reserved = _Reserved()


class ReservedBlock:
    """One synchronous block of the current thread, such as a transaction. No other code runs on the loop until it ends.

    ``do`` calls a function on that loop, which is by ``run_reserved`` once the loop is reserved.
    """

    def __init__(self, live: AbstractContextManager[Any], thread: LoopThread, do: Callable[..., Any]) -> None:
        self.calls: Calls | None = None  # while this block has the reservation
        self._live = live
        self._thread = thread
        self._do = do
        self._on_loop = ExitStack()  # has ``live`` while that is entered, so that it exits at most once
        self._may_be_open = False

    def enter(self) -> Any:
        thread = self._thread
        if not thread.is_here():
            own = own_edit(thread)
            if not thread.has_ended and not is_reserved(thread):
                self._reserve(own)
            self._do(require_no_edit, own)
        self._may_be_open = True
        return self._do(self._on_loop.enter_context, self._live)

    def exit(self, *error: Any) -> Any:
        is_suppressed = self._do(self._on_loop.__exit__, *error)
        self._may_be_open = False
        return is_suppressed

    def close(self) -> None:
        """Roll the block back unless it has ended, and free the loop."""
        try:
            if self._may_be_open:
                with suppress(Closed):
                    self._do(self._on_loop.__exit__, KeyboardInterrupt, KeyboardInterrupt(), None)
                self._may_be_open = False
        finally:
            if self.calls is not None:
                _reserved.loops.pop(self._thread._loop, None)
                self.calls.put(None)
                self.calls = None

    def _reserve(self, own: OpenEdit | None) -> None:
        self.calls = Calls()
        if own is not None:
            own.submit(partial(_serve, self.calls))  # the loop may be held for that edit
        else:
            self._thread._loop.call_soon_threadsafe(_serve, self.calls)
        _reserved.loops[self._thread._loop] = self


def is_reserved(thread: LoopThread) -> bool:
    """Whether the current thread has reserved the loop of ``thread``."""
    return thread._loop in _reserved.loops


def run_reserved(thread: LoopThread, function: Callable[[], Any]) -> Any:
    """Call ``function`` on the reserved loop, and return its result."""
    calls = _reserved.loops[thread._loop].calls
    assert calls is not None
    reply: Reply[Any] = Reply()
    calls.put((function, reply))
    return reply.result()


def roll_back_open_transaction(thread: LoopThread) -> None:
    """Free the loop from a transaction that the current thread has never left, so that the node can stop.

    Python skips the end of any ``with`` block if Ctrl-C arrives just before the first line of its ``__exit__``.
    """
    if is_reserved(thread):
        log.warning("a transaction is still open as the node stops, so its writes are undone")
        _reserved.loops[thread._loop].close()


def _serve(calls: Calls) -> None:
    reservation = RESERVATION.set(calls)
    try:
        for function, reply in iter(calls.get, None):
            reply.answer(function)
    finally:
        RESERVATION.reset(reservation)
