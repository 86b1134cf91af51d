"""Makes the ``with`` blocks of a blocking program atomic, although each call in them goes to the loop separately.

A transaction reserves the event loop: until the block ends, the loop runs only the calls of that thread.

An ``edit`` of a table reads a record, and writes it at the end of the block. It holds the loop only for ``HOLD_S``, so
a block that only computes is atomic. One that stays open, as for a dialog, lets the node and readers continue. Other
threads still wait for its end before they write. Code on the loop cannot wait, so its writes then merge like those of
another member. An edit that waits for the node excludes no other code from then on, like one with an ``await``.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any

from crdt import Document
from mesh.base.callbacks import log
from mesh.base.errors import Closed
from mesh.base.own_loop import RESERVATION
from mesh.transport.system import result_of
from mesh.transport.system_env import LoopThread

HOLD_S = 0.25  # far longer than a block that only computes, and too short for peers to suspect the node
WARN_AFTER_S = 10.0  # a write that waits for an edit logs a warning after this time, and keeps waiting

_OPEN: dict[asyncio.AbstractEventLoop, OpenEdit] = {}  # each loop has at most one open edit


class EditIsOpen(Exception):
    """A call has done nothing, since another thread edits. Repeat it after ``wait``."""

    def __init__(self, edit: OpenEdit) -> None:
        super().__init__()
        self._ended = edit.ended
        self._owner = edit.owner.name

    def wait(self) -> None:
        try:
            self._ended.result(WARN_AFTER_S)
        except TimeoutError:
            log.warning(
                "a write has waited for %d s, since the thread %r has an `edit` open. Use `save` for a dialog, and "
                "wait for no other thread inside an `edit`",
                WARN_AFTER_S,
                self._owner,
            )
            result_of(self._ended)


class OpenEdit:
    """The open ``edit`` blocks of one thread, which may be nested. That thread sends its calls with ``run``."""

    def __init__(self, thread: LoopThread) -> None:
        self.owner = threading.current_thread()
        self.ended: Future[None] = Future()
        self._thread = thread
        self._blocks: set[object] = set()
        self._finished: set[object] = set()  # blocks that ``finish`` has removed, until their ``leave``
        self._calls: SimpleQueue[tuple[Callable[[], Any], Future[Any]]] = SimpleQueue()
        self._holds_until = 0.0  # by the clock of the loop

    def run(self, function: Callable[[], Any]) -> Any:
        """In the editing thread: call ``function`` on the loop. Raises ``Closed``."""
        result = self.submit(function)
        if (self._thread.has_ended or self._thread.is_left_behind) and result.cancel():
            raise Closed("this call", "the node stopped")
        return result_of(result)

    def submit(self, function: Callable[[], Any]) -> Future[Any]:
        """Like ``run``, without waiting."""
        result: Future[Any] = Future()
        self._calls.put((function, result))
        with suppress(RuntimeError):  # the loop is closed
            self._thread._loop.call_soon_threadsafe(self._serve_queued)
        return result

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
        self.run(partial(self._remove, *self._blocks))

    def finish(self, block: object, write: Callable[[], None]) -> None:
        """In the editing thread: call ``write`` on the loop, and end the block there in the same call."""

        def write_and_remove() -> None:
            try:
                write()
            finally:
                self._remove(block)
                self._finished.add(block)

        self.run(write_and_remove)

    def leave(self, block: object) -> None:
        """In the editing thread: a block has ended, or has failed to begin. This also follows ``finish``, which may
        have been interrupted."""
        if block in self._finished:
            self._finished.remove(block)
            return
        try:
            self.run(partial(self._remove, block))
        except Closed:
            self._remove(block)

    def _remove(self, *blocks: object) -> None:
        if self._blocks:
            self._blocks.difference_update(blocks)
            if not self._blocks:
                del _OPEN[self._thread._loop]
                self.ended.set_result(None)

    def _serve_queued(self) -> None:
        """On the loop: run the owner's calls. Until ``_holds_until``, block the loop while waiting for the next one."""
        while True:
            patience_s = self._holds_until - self._thread._loop.time() if self._blocks else 0.0
            try:
                call = self._calls.get(timeout=patience_s) if patience_s > 0 else self._calls.get_nowait()
            except Empty:
                return
            serve_call(*call)


def serve_call(function: Callable[[], Any], result: Future[Any]) -> None:
    """On the loop: call ``function`` for the thread that waits for ``result``."""
    if result.set_running_or_notify_cancel():
        try:
            result.set_result(function())
        except BaseException as error:  # noqa: BLE001 - raised in the calling thread
            result.set_exception(error)


def in_turn(call: Callable[[], Any]) -> Any:
    """In a thread: return the result of ``call``. Each time it raises ``EditIsOpen``, wait for that edit and retry."""
    while True:
        try:
            return call()
        except EditIsOpen as edit_is_open:
            edit_is_open.wait()


def own_edit(thread: LoopThread) -> OpenEdit | None:
    """The edit that the current thread has open on that loop."""
    edit = _OPEN.get(thread._loop)
    return edit if edit is not None and edit.owner is threading.current_thread() else None


def require_no_edit(own: OpenEdit | None = None) -> None:
    """On the loop: raise ``EditIsOpen`` if an edit other than ``own`` is open."""
    edit = _OPEN.get(asyncio.get_running_loop())
    if edit is not None and edit is not own:
        raise EditIsOpen(edit)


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

Calls = SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None]  # None ends the reservation


class _Reserved(threading.local):
    """The loops that the current thread has reserved."""

    def __init__(self) -> None:
        self.loops: dict[asyncio.AbstractEventLoop, Calls] = {}


_reserved = _Reserved()


@contextmanager
def reserve(thread: LoopThread) -> Iterator[None]:
    """During the block, the loop runs nothing but the functions that this thread passes to ``run_reserved``."""
    if thread.is_here() or thread.has_ended or is_reserved(thread):
        yield
        return
    calls = Calls()
    _reserved.loops[thread._loop] = calls
    try:
        if (edit := own_edit(thread)) is not None:
            edit.submit(partial(_serve, calls))  # the loop may be held for that edit
        else:
            thread._loop.call_soon_threadsafe(_serve, calls)
        yield
    finally:
        calls.put(None)
        del _reserved.loops[thread._loop]


def is_reserved(thread: LoopThread) -> bool:
    """Whether the current thread has reserved the loop of ``thread``."""
    return thread._loop in _reserved.loops


def run_reserved(thread: LoopThread, function: Callable[[], Any]) -> Any:
    """Call ``function`` on the reserved loop, and return its result."""
    result: Future[Any] = Future()
    _reserved.loops[thread._loop].put((function, result))
    return result_of(result)


def _serve(calls: Calls) -> None:
    reservation = RESERVATION.set(calls)
    try:
        for function, result in iter(calls.get, None):
            serve_call(function, result)
    finally:
        RESERVATION.reset(reservation)
