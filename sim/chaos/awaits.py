"""Finds the moments at which the app's own code waits, writes or sends, so that a fault can fall there.

A fault at a random time seldom hits the millisecond between two writes. An aimed one strikes at such a place. Each
place has the same chance per second, so a rare ``await`` is hit about as often as one in a busy loop. The place is then
recorded, and a replay strikes there also when it leaves out other faults.
"""

from __future__ import annotations

import asyncio
import linecache
import sys
from bisect import insort
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import chain, takewhile
from operator import attrgetter
from pathlib import Path
from random import Random
from types import CodeType, FrameType
from typing import Any, NamedTuple

from mesh.messaging.content.received import at_work
from mesh.transport.base import SECOND
from sim.base.occurrence import OWNER, Owner
from sim.base.place import is_of_library
from sim.base.seed import Seed
from sim.machine.machine import Process
from sim.machine.stream import Flow
from sim.process.scheduler import Scheduler

PLACES_MAX = 1000  # known for one machine
WAITS_SHOWN_MAX = 3
STRIKES_PER_S = (0.5, 1.5, 4.0)  # on one machine, by seed: few let an app get far, and many try more places
PLACES_MIN = 4  # assumed in the first two seconds, or the first place would get all strikes
GAP_MAX_S = 4.0  # a place that is reached less often gains no further chance
CHANCE_MAX = 0.4  # at one visit, so that the places after it get their turn
IDLE_S = 0.2  # faults at random times find a sleep of this length
RESTS_S = (0.0, 0.0, 2.0)  # before each strike on a machine, by seed: many bugs show only after finished work
AFTER_CHANGE = 2.0  # the weight of the place after a write or a commit, where half of some work is stored
LESS = 0.25  # the weight of such a sleep, of the beginning of a wait, and of a place that was struck before

_is_of_library = cache(is_of_library)


class _Call(NamedTuple):
    """What a frame showed at one moment."""

    f_code: CodeType
    f_lineno: int


class Visit(NamedTuple):
    """The app has reached ``place``, at the ``moment`` that people are shown. ``frames`` are its open calls."""

    place: str
    weight: float
    moment: str
    frames: Sequence[FrameType | _Call] = ()
    is_answer: bool = False  # it cannot be stopped here, so a crash follows when its answer has left
    is_call: bool = False  # of a file or of SQLite
    may_pause: bool = True
    flow: Flow | None = None  # on which it has just sent

    def __str__(self) -> str:
        return f"{self.moment} at {describe_calls(self.frames)}" if self.frames else self.moment

    @property
    def source_line(self) -> str:
        """The text of the innermost line."""
        if not self.frames:
            return ""
        return linecache.getline(self.frames[-1].f_code.co_filename, self.frames[-1].f_lineno).strip()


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
    """The aimed faults of a world that wait for their moment. The methods ``on_…`` are for ``SimLoop``."""

    def __init__(self, seed: Seed, now: int) -> None:
        self._seed = seed
        self._began = now
        rng = Random(seed.digest("nemesis/rate"))
        self._strikes_per_s = rng.choice(STRIKES_PER_S)
        self._rest_ns = round(rng.choice(RESTS_S) * SECOND)
        self._sends: dict[tuple[str, str], tuple[Process, Visit]] = {}  # of this instant, by place and connection
        self._struck: dict[str, int] = {}  # when each machine was struck last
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

    def on_send(self, flow: Flow) -> None:
        """A server may answer without ever waiting, and before its writes are safe."""
        if process := self._target(OWNER.get()):
            moment, frames = f"after sending to {flow.path.receiver.name}", _of_app(_thread_frames(), process)
            self._on_visit(process, Visit("after sending on a socket", 1.0, moment, frames, is_answer=True))

    def on_call(self, owner: Owner, name: str, is_over: bool, may_pause: bool) -> None:
        """Blocking code changes files and databases without ever waiting."""
        if (process := self._target(owner)) and (frames := _of_app(_thread_frames(), process)):
            moment = f"{'after' if is_over else 'before'} {name}"
            place = f"{moment} in {_place_of(frames)}"
            weight = LESS if not is_over else 2 * LESS if name in ("open", "fsync") else AFTER_CHANGE
            self._on_visit(process, Visit(place, weight, moment, frames, is_call=True, may_pause=may_pause))

    def on_connection(self, flow: Flow) -> None:
        """For faults of the connection on which the app is about to send."""
        process = flow.path.sender.process
        if process is None or flow.path.sender is flow.path.receiver or not self._traps[process.machine.name]:
            return
        if not self._sends:
            process.loop.soon(self._visit_sends)
        calls = [_Call(frame.f_code, frame.f_lineno) for frame in _of_app(_thread_frames(), process)]
        moment = f"while sending to {flow.path.receiver.name}"
        place = f"{moment} in {_place_of(calls)}"
        self._sends[place, flow.label] = process, Visit(place, 1.0, moment, calls, flow=flow)

    def _visit_sends(self) -> None:
        """After the app's turn, and sorted: programs send to the members of a set, whose order differs between runs."""
        sends, self._sends = self._sends, {}
        for key in sorted(sends):
            self._on_visit(*sends[key])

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
                self._struck[machine] = process.loop.now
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
        has_rested = now >= self._struck.get(machine, self._began) + self._rest_ns
        is_drawn = has_rested and drawn < min(CHANCE_MAX, self._strikes_per_s * gap_s * share)
        return [trap for trap in waiting if (trap.place == name if trap.place else is_drawn)]


def waits_in_app(process: Process) -> bool:
    """Whether a task of the process is the app's own."""
    coroutines: list[Any] = [task.get_coro() for task in process.loop.tasks.of(process)]
    return bool(_of_app((each.cr_frame for each in coroutines if getattr(each, "cr_frame", None)), process))


def describe_waits(process: Process, scheduler: Scheduler) -> str:
    """The lines of the app at which its tasks and threads wait now, or "" if there are none."""
    tasks = [task for owner in (process, *process.siblings) for task in process.loop.tasks.of(owner)]
    threads = [thread for thread in scheduler.threads if thread.process is process]
    stacks = [*map(_task_frames, tasks), *(_calls_from(thread.blocked_at) for thread in threads)]
    lines = [*dict.fromkeys(describe_calls(frames[-1:]) for stack in stacks if (frames := _of_app(stack, process)))]
    return ", ".join(lines[:WAITS_SHOWN_MAX]) + (" and elsewhere" if len(lines) > WAITS_SHOWN_MAX else "")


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
    when = "after" if is_over else "during"
    weight = (1.0 if is_over else LESS) * (LESS if _is_idle(stack[-1]) else 1.0)
    return Visit(f"{when} {_place_of(frames)}", weight, f"{when} the wait", frames)


def _place_of(frames: Sequence[FrameType | _Call]) -> str:
    """Lines count from the start of their function, so that a replay survives edits elsewhere."""
    return ">".join(f"{frame.f_code.co_name}+{frame.f_lineno - frame.f_code.co_firstlineno}" for frame in frames)


def describe_calls(frames: Sequence[FrameType | _Call]) -> str:
    """The innermost three, each with its file and line."""
    return " < ".join(
        f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno} in {frame.f_code.co_name}"
        for frame in reversed(frames[-3:])
    )


def _end_of(task: asyncio.Task[Any], *, is_handler: bool) -> Visit | None:
    """A handler may answer without ever waiting, and before its writes are safe."""
    code = getattr(task.get_coro(), "cr_code", None)
    if code is not None and not _is_of_library(code.co_filename):
        place, weight = f"at the end of {code.co_name}", LESS
    elif is_handler:
        place, weight = "at the end of a handler", 1.0
    else:
        return None
    return Visit(place, weight, place, is_answer=True)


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
    return _calls_from(sys._getframe())


def _calls_from(frame: FrameType | None) -> list[FrameType]:
    """The calls of a thread, the outermost first. The code that runs an event loop does not wait when that does."""
    frames = []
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
