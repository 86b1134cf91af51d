"""Finds the moments at which the app's own code waits, so that a pause or a crash can fall there.

A fault at a random time seldom hits the millisecond between two writes. An aimed one picks one of the places at which
its machine has waited so far, and strikes when that is reached again. So a rare ``await`` is hit about as often as one
in a busy loop. The choice is the lowest hash, so it mostly stays the same when a replay leaves out other faults.
"""

from __future__ import annotations

import asyncio
import math
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from types import FrameType
from typing import Any

from sim.base.occurrence import Owner
from sim.base.place import is_of_library
from sim.base.seed import Seed
from sim.machine.machine import Process

PLACES_MAX = 1000  # known for one machine
FIRST_VISIT = 1 / 16  # the chance of a strike at a new place, which may never be reached again
IDLE_S = 0.2  # faults at random times find a sleep of this length,
IDLE_WEIGHT = 0.25  # so aimed ones pick it less often

Strike = Callable[[str], bool]  # is given the place, and returns False to wait for the next time

_is_of_library = cache(is_of_library)


@dataclass(slots=True)
class _Trap:
    strike: Strike
    lowest: float  # the rank of the place that it has picked


class Traps:
    """The aimed faults of a world that wait for their moment. ``on_wait`` is for ``SimLoop.on_wait``."""

    def __init__(self, seed: Seed) -> None:
        self._seed = seed
        self._armed: defaultdict[str, dict[str, _Trap]] = defaultdict(dict)  # by machine and name of the fault
        self._weights: defaultdict[str, dict[str, float]] = defaultdict(dict)  # by machine and place

    def arm(self, machine: str, name: str, strike: Strike) -> None:
        ranks = (self._rank(name, place, weight) for place, weight in self._weights[machine].items())
        self._armed[machine][name] = _Trap(strike, min(ranks, default=math.inf))

    def disarm(self, machine: str, name: str) -> None:
        self._armed[machine].pop(name, None)

    def is_armed(self, machine: str, name: str) -> bool:
        return name in self._armed[machine]

    def on_wait(self, owner: Owner | None, handle: Any, is_over: bool) -> None:
        if not isinstance(owner, Process) or not owner.alive or owner.stops:
            return
        stack = _thread_frames() if handle is None else _task_frames(getattr(handle._callback, "__self__", None))
        if not stack or not (frames := _of_app(stack, owner.leader)):
            return
        # Lines count from the start of their function, so that a replay survives edits elsewhere.
        calls = [(frame.f_code.co_name, frame.f_lineno - frame.f_code.co_firstlineno) for frame in frames]
        place = f"{calls} {is_over}"
        machine = owner.machine.name
        weights = self._weights[machine]
        if is_new := place not in weights:
            if len(weights) >= PLACES_MAX:
                return
            weights[place] = IDLE_WEIGHT if _is_idle(stack[-1]) else 1.0
        for name, trap in [*self._armed[machine].items()]:
            rank = self._rank(name, place, weights[place])
            trap.lowest = min(trap.lowest, rank)
            if rank <= (FIRST_VISIT if is_new else trap.lowest) and trap.strike(_describe(frames, is_over)):
                self.disarm(machine, name)

    def _rank(self, name: str, place: str, weight: float) -> float:
        return int.from_bytes(self._seed.digest(f"{name} {place}", 4), "big") / (1 << 32) / weight


def waits_in_app(process: Process) -> bool:
    """Whether a task of the process is the app's own."""
    coroutines: list[Any] = [task.get_coro() for task in process.loop.tasks.of(process)]
    return bool(_of_app((each.cr_frame for each in coroutines if getattr(each, "cr_frame", None)), process))


def _is_idle(innermost: FrameType) -> bool:
    return innermost.f_code is asyncio.tasks.sleep.__code__ and innermost.f_locals["delay"] >= IDLE_S


def _task_frames(task: object) -> list[FrameType]:
    """The suspended calls of a task, the outermost first."""
    frames = []
    coroutine: Any = task.get_coro() if isinstance(task, asyncio.Task) else None
    while getattr(coroutine, "cr_suspended", False):
        frames.append(coroutine.cr_frame)
        coroutine = coroutine.cr_await
    return frames


def _thread_frames() -> list[FrameType]:
    """The calls of this thread, the outermost first. The code that runs an event loop does not wait when that does."""
    frames = []
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code.co_name != "_run_once":
        frames.append(frame)
        frame = frame.f_back
    return frames[::-1]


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
