"""An ``edit`` block of a table that a thread of the program has open, while the node runs on.

The block reads a record and writes it at its end, so no other code of this program should write in between. Other
threads wait for the block before they write (``mesh.core.blocking``). Code on the loop cannot wait without stopping the
node, so it waits only to edit that record or to begin a transaction, and not for long.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any

from crdt import Document
from mesh.base.errors import Closed
from mesh.base.own_loop import running_task
from mesh.transport.system import result_of
from mesh.transport.system_env import LoopThread

# Longer than a block that only computes, and shorter than the silence after which peers suspect a node. After it, the
# two edits merge like those of two members.
LOOP_WAIT_S = 1.0

Place = tuple[object, str, str]  # a document, the key of a table, and an id

_OPEN: dict[asyncio.AbstractEventLoop, OpenEdit] = {}


class EditIsOpen(Exception):
    """A call has done nothing, since another thread edits. Repeat it after ``wait``."""

    def __init__(self, edit: OpenEdit) -> None:
        super().__init__()
        self._ended = edit.ended

    def wait(self) -> None:
        result_of(self._ended)


class OpenEdit:
    """The blocks of one thread, which may be nested. That thread sends its calls with ``run``."""

    def __init__(self, thread: LoopThread) -> None:
        self.owner = threading.current_thread()
        self.ended: Future[None] = Future()
        self._thread = thread
        self._places: dict[object, Place] = {}  # by block
        self._calls: SimpleQueue[tuple[Callable[[], Any], Future[Any]]] = SimpleQueue()
        self._was_waited_for = False

    def run(self, function: Callable[[], Any]) -> Any:
        """From its thread: call ``function`` on the loop, also while that waits for this edit. Raises ``Closed``."""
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

    def enter(self, block: object, place: Place) -> None:
        """On the loop: a block has begun."""
        _OPEN[self._thread._loop] = self
        self._places[block] = place

    def leave(self, block: object) -> None:
        """From its thread: a block has ended, or has failed to begin."""
        try:
            self.run(partial(self._remove, block))
        except Closed:
            self._remove(block)

    def _remove(self, block: object) -> None:
        if self._places.pop(block, None) is not None and not self._places:
            del _OPEN[self._thread._loop]
            self.ended.set_result(None)

    def _serve_queued(self) -> None:
        while not self._calls.empty():
            _serve(*self._calls.get())

    def _wait_on_loop(self) -> None:
        self._was_waited_for = True  # a block that is open for a dialog stops the node only once
        clock = self._thread._loop.time
        deadline = clock() + LOOP_WAIT_S
        with suppress(Empty):
            while not self.ended.done():
                _serve(*self._calls.get(timeout=max(0, deadline - clock())))


def _serve(function: Callable[[], Any], result: Future[Any]) -> None:
    if result.set_running_or_notify_cancel():
        try:
            result.set_result(function())
        except BaseException as error:  # noqa: BLE001 - raised in the calling thread
            result.set_exception(error)


def in_turn(call: Callable[[], Any]) -> Any:
    """In a thread: the result of ``call``, which is repeated after each edit that keeps it out."""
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


def wait_for_edit(doc: object, record: tuple[str, str] | None = None) -> None:
    """In a task on the loop: let a thread finish its edit of ``record``, or of any record in ``doc``."""
    if not _OPEN or running_task() is None:
        return  # the calls of the editing thread itself run outside of tasks
    edit = _OPEN.get(asyncio.get_running_loop())
    if edit is None or edit._was_waited_for:
        return
    if any(place[0] is doc and record in (None, place[1:]) for place in edit._places.values()):
        edit._wait_on_loop()
