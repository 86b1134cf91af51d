"""Finds the moments at which the app's own code waits, so that a pause or a crash can fall there.

A fault at a random time seldom hits the millisecond between two writes. An aimed one picks some of the places in the
app's source, and strikes at the first of them that is reached. So a rare ``await`` is hit about as often as one in a
busy loop. The choice is a hash of the place, so it stays the same when a replay leaves out other faults.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from pathlib import Path
from types import FrameType
from typing import Any, NamedTuple

from sim.base.occurrence import Owner
from sim.base.place import is_of_library
from sim.base.seed import Seed
from sim.loop.loop import SimLoop
from sim.machine.machine import Process

_is_of_library = cache(is_of_library)


class Trap(NamedTuple):
    """``strike`` is called with the place at one in ``one_in`` places. It returns False to wait for another moment."""

    one_in: int
    strike: Callable[[str], bool]


class Traps:
    """The aimed faults of a world that wait for their moment. The loops report to it only while there are any."""

    def __init__(self, loop: SimLoop, seed: Seed) -> None:
        self._loop = loop
        self._seed = seed
        self._armed: dict[str, dict[str, Trap]] = {}  # by machine, and by the name of the fault

    def arm(self, machine: str, name: str, trap: Trap) -> None:
        self._armed.setdefault(machine, {})[name] = trap
        self._loop.on_wait = self._on_wait

    def disarm(self, machine: str, name: str) -> None:
        traps = self._armed.get(machine, {})
        traps.pop(name, None)
        if not any(self._armed.values()):
            self.clear()

    def clear(self) -> None:
        self._armed.clear()
        self._loop.on_wait = None

    def _on_wait(self, owner: Owner | None, handle: Any, is_over: bool) -> None:
        if not isinstance(owner, Process) or not owner.alive or not (traps := self._armed.get(owner.machine.name)):
            return
        frames = _of_app(_thread_frames() if handle is None else _task_frames(handle), owner.leader)
        if not frames:
            return
        # Lines count from the start of their function, so that a replay survives edits elsewhere.
        path = [(frame.f_code.co_name, frame.f_lineno - frame.f_code.co_firstlineno) for frame in frames]
        for name, trap in traps.items():
            drawn = int.from_bytes(self._seed.digest(f"{name} {path} {is_over}", 4), "big")
            if drawn % trap.one_in == 0 and trap.strike(_describe(frames, is_over)):
                self.disarm(owner.machine.name, name)
                return


def _task_frames(handle: Any) -> Iterator[FrameType]:
    """The suspended calls of the task of which ``handle`` is a step, the outermost first."""
    task = getattr(handle._callback, "__self__", None)
    coroutine: Any = task.get_coro() if isinstance(task, asyncio.Task) else None
    while getattr(coroutine, "cr_suspended", False):
        yield coroutine.cr_frame
        coroutine = coroutine.cr_await


def _thread_frames() -> Iterable[FrameType]:
    """The calls of this thread, the outermost first. The code that runs an event loop does not wait when that does."""
    frames = []
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code.co_name != "_run_once":
        frames.append(frame)
        frame = frame.f_back
    return reversed(frames)


def _of_app(frames: Iterable[FrameType], process: Process) -> list[FrameType]:
    app = getattr(process.globals, "app", None)  # a host may name an installed package as its program
    return [
        frame
        for frame in frames
        if not _is_of_library(frame.f_code.co_filename) or (app and app.is_named(frame.f_globals.get("__name__")))
    ]


def _describe(frames: list[FrameType], is_over: bool) -> str:
    calls = [f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno} in {frame.f_code.co_name}" for frame in frames]
    return f"{'after' if is_over else 'during'} the wait at {' < '.join(reversed(calls[-3:]))}"
