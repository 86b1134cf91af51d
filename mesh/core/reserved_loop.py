"""Reserves the event loop of a node for one other thread, so that a series of blocking calls is atomic."""

from __future__ import annotations

import threading
from asyncio import AbstractEventLoop
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from queue import SimpleQueue
from typing import Any

from mesh.core.open_edit import own_edit, serve_call
from mesh.transport.system import result_of
from mesh.transport.system_env import LoopThread

Calls = SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None]  # None ends the reservation


class _Reserved(threading.local):
    """The loops that the current thread has reserved."""

    def __init__(self) -> None:
        self.loops: dict[AbstractEventLoop, Calls] = {}


_reserved = _Reserved()


@contextmanager
def reserve(thread: LoopThread) -> Iterator[None]:
    """During the block, the loop runs nothing but the functions that this thread passes to ``run_reserved``."""
    if thread.is_here() or thread.has_ended or is_reserved(thread):
        yield
        return
    calls = _reserved.loops[thread._loop] = Calls()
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
    for function, result in iter(calls.get, None):
        serve_call(function, result)
