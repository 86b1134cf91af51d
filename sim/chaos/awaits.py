"""Finds the moments at which the app's own code waits, so that a pause or a crash can fall there.

A fault at a random time seldom hits the millisecond between two writes. An aimed one strikes where the app waits. Each
place has the same chance per second, so a rare ``await`` is hit about as often as one in a busy loop. The place is then
recorded, and a replay strikes there also when it leaves out other faults.
"""

from __future__ import annotations

import asyncio
import sys
from bisect import insort
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cache
from itertools import chain, takewhile
from operator import attrgetter
from pathlib import Path
from types import FrameType
from typing import Any, NamedTuple

from mesh.messaging.content.received import at_work
from mesh.transport.base import SECOND
from sim.base.occurrence import OWNER, Owner
from sim.base.place import is_of_library
from sim.base.seed import Seed
from sim.machine.machine import Process

PLACES_MAX = 1000  # known for one machine
STRIKES_PER_S = (0.5, 1.5, 4.0)  # on one machine, by seed: few let an app get far, and many try more places
PLACES_MIN = 4  # assumed in the first two seconds, or the first place would get all strikes
GAP_MAX_S = 4.0  # a place that is reached less often gains no further chance
CHANCE_MAX = 0.4  # at one visit, so that the places after it get their turn
IDLE_S = 0.2  # faults at random times find a sleep of this length
LESS = 0.25  # the weight of such a sleep, of the beginning of a wait, and of a place that was struck before

_is_of_library = cache(is_of_library)


class Visit(NamedTuple):
    """The app has reached ``place``. ``frames`` are its waiting calls, and empty after an answer."""

    place: str
    weight: float
    frames: list[FrameType]

    def __str__(self) -> str:
        calls = [
            f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno} in {frame.f_code.co_name}"
            for frame in reversed(self.frames[-3:])
        ]
        return f"{self.place.split()[0]} the wait at {' < '.join(calls)}" if calls else self.place


@dataclass(slots=True, eq=False)
class Trap:
    """Waits from ``begin`` to ``end`` for ``place``, or with "" for a drawn one.

    ``strike`` returns False to go on waiting.
    """

    begin: int
    end: int
    place: str
    strike: Callable[[Visit], bool]


@dataclass(slots=True)
class _Place:
    weight: float
    visited: int  # ns
    strikes: int = 0


class Traps:
    """The aimed faults of a world that wait for their moment. ``on_wait`` and ``on_send`` are for ``SimLoop``."""

    def __init__(self, seed: Seed, now: int) -> None:
        self._seed = seed
        self._began = now
        self._strikes_per_s = seed.stream("nemesis/rate").choice(STRIKES_PER_S)
        self._traps: defaultdict[str, list[Trap]] = defaultdict(list)  # by machine, the earliest first
        self._places: defaultdict[str, dict[str, _Place]] = defaultdict(dict)  # by machine and name

    def add(self, machine: str, trap: Trap) -> None:
        insort(self._traps[machine], trap, key=attrgetter("begin"))

    def extend(self, now: int, end: int) -> None:
        """Let those that still wait for a drawn place do so at least until ``end``."""
        for trap in chain.from_iterable(self._traps.values()):
            if now < trap.end < end and not trap.place:
                trap.end = end

    def on_wait(self, owner: Owner | None, handle: Any, is_over: bool) -> None:
        if (process := self._target(owner)) and (visit := _visit(process, handle, is_over)):
            self._on_visit(process, visit)

    def on_send(self) -> None:
        """A server may answer without ever waiting, and before its writes are safe."""
        if process := self._target(OWNER.get()):
            self._on_visit(process, Visit("after sending on a socket", 1.0, []))

    def _target(self, owner: Owner | None) -> Process | None:
        """The process of ``owner``, if it runs and a trap is left for it."""
        if isinstance(owner, Process) and owner.alive and not owner.leader.stops and self._traps[owner.machine.name]:
            return owner.leader
        return None

    def _on_visit(self, process: Process, visit: Visit) -> None:
        machine = process.machine.name
        places = self._places[machine]
        if visit.place not in places:
            if len(places) >= PLACES_MAX:
                return
            places[visit.place] = _Place(visit.weight, self._began - SECOND // 2)
        for trap in self._due(machine, visit.place, process.loop.now):
            if trap.strike(visit):
                self._traps[machine].remove(trap)
                places[visit.place].strikes += 1
                return

    def _due(self, machine: str, name: str, now: int) -> list[Trap]:
        """Record a visit of a place, and return the traps that may strike at it."""
        places, traps = self._places[machine], self._traps[machine]
        place = places[name]
        gap_s = min((now - place.visited) / SECOND, GAP_MAX_S)
        place.visited = now
        while traps and traps[0].end <= now:
            del traps[0]
        waiting = [trap for trap in takewhile(lambda trap: trap.begin <= now, traps) if now < trap.end]
        if not waiting or not gap_s:  # a replay could not tell two visits in one instant apart
            return []
        least = PLACES_MIN if now < self._began + 2 * SECOND else 1
        share = place.weight * LESS**place.strikes / max(least, sum(other.weight for other in places.values()))
        drawn = int.from_bytes(self._seed.digest(f"aim/{machine}/{name}/{now}", 4), "big") / (1 << 32)
        is_drawn = drawn < min(CHANCE_MAX, self._strikes_per_s * gap_s * share)
        return [trap for trap in waiting if (trap.place == name if trap.place else is_drawn)]


def waits_in_app(process: Process) -> bool:
    """Whether a task of the process is the app's own."""
    coroutines: list[Any] = [task.get_coro() for task in process.loop.tasks.of(process)]
    return bool(_of_app((each.cr_frame for each in coroutines if getattr(each, "cr_frame", None)), process))


def _visit(process: Process, handle: Any, is_over: bool) -> Visit | None:
    """Where the app is in the task of ``handle``, or without one in this thread. ``None``: this is not its code."""
    if handle is None:
        stack = _thread_frames()
    elif not isinstance(task := getattr(handle._callback, "__self__", None), asyncio.Task):
        return None
    elif task.done():
        return _end_of(task, is_handler=handle._context.get(at_work) is task)
    else:
        stack = _task_frames(task)
    if not (frames := _of_app(stack, process)):
        return None
    # Lines count from the start of their function, so that a replay survives edits elsewhere.
    calls = [f"{frame.f_code.co_name}+{frame.f_lineno - frame.f_code.co_firstlineno}" for frame in frames]
    weight = (1.0 if is_over else LESS) * (LESS if _is_idle(stack[-1]) else 1.0)
    return Visit(f"{'after' if is_over else 'during'} {'>'.join(calls)}", weight, frames)


def _end_of(task: asyncio.Task[Any], *, is_handler: bool) -> Visit | None:
    """A handler may answer without ever waiting, and before its writes are safe."""
    code = getattr(task.get_coro(), "cr_code", None)
    if code is not None and not _is_of_library(code.co_filename):
        return Visit(f"at the end of {code.co_name}", LESS, [])
    return Visit("at the end of a handler", 1.0, []) if is_handler else None


def _is_idle(innermost: FrameType) -> bool:
    return innermost.f_code is asyncio.tasks.sleep.__code__ and innermost.f_locals["delay"] >= IDLE_S


def _task_frames(task: asyncio.Task[Any]) -> list[FrameType]:
    """The suspended calls of a task, the outermost first."""
    frames = []
    coroutine: Any = task.get_coro()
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
