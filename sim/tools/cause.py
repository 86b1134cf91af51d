"""Chooses the moment at which the report of a failed run opens. A final assertion is usually long after its cause."""

import re
from collections.abc import Sequence
from typing import NamedTuple

from gossamer.sim.base.faults import Fault
from gossamer.sim.base.occurrence import Owner
from gossamer.sim.loop.loop import SimLoop
from gossamer.sim.machine.machine import Process
from gossamer.sim.tools.taps.output import describe_error
from gossamer.sim.tools.taps.timeline import TimelineEvent
from gossamer.sim.world import NodeFailed, World

FAILURES_MAX = 10_000  # later failures are not recorded
ACTIONS = frozenset({"change", "task", "lock", "http", "log", "print", "operation", "socket", "sql", "file"})


class Cause(NamedTuple):
    """The moment that probably caused a failure. It is a guess, so the report shows ``why`` it was chosen."""

    at: int  # ns
    machine: str
    why: str


class Failures:
    """Records when each unhandled error was raised.

    The error of a task that is never awaited fails the run only at its end, which may be much later.
    """

    def __init__(self, loop: SimLoop) -> None:
        self._loop = loop
        self._failed: set[int] = set()  # the numbers of tasks
        # Time and owner, by the id of the error. A reference to the error would delay finalizers and change the run.
        self._seen: dict[int, tuple[int, Owner | None]] = {}

    def look(self, at: int) -> None:
        for task in self._loop.tasks._tasks:
            if task._exception is not None and task.number not in self._failed and len(self._failed) < FAILURES_MAX:
                self._failed.add(task.number)
                self._seen[id(task._exception)] = at, task.owner
        for owner, _, error in self._loop.failures:
            self._seen[id(error)] = self._loop.now, owner

    def event_of(self, verdict: BaseException | None) -> TimelineEvent | None:
        """The unhandled error that led to ``verdict``, if one did."""
        error = verdict.__cause__ if isinstance(verdict, NodeFailed) else None
        if error is None or id(error) not in self._seen:
            return None
        at, owner = self._seen[id(error)]
        machine = owner.machine.name if isinstance(owner, Process) else ""
        return TimelineEvent(at, "error", machine, f"unhandled: {describe_error(error)}")


def kept_faults(world: World) -> list[Fault]:
    """The faults that ``shrink`` has kept, if it has made the plan of this run."""
    return [fault for fault in world.faults if fault.fired and not fault.muted] if world.plan.is_shrunk else []


def cause_of(fault: Fault) -> Cause:
    machine = re.split(r"[ ,|>]", fault.text)[0]
    return Cause(fault.began, machine, f"the fault {fault.key} {fault.text}")


def likely_cause(world: World, events: Sequence[TimelineEvent], unhandled: TimelineEvent | None) -> Cause:
    """Choose the most specific evidence that the run offers. ``events`` must be sorted by time."""
    if kept := kept_faults(world):
        return cause_of(next((fault for fault in kept if fault.source_line), kept[0]))
    if unhandled is not None:
        return Cause(unhandled.at, unhandled.machine, "the unhandled error")
    for event in events:
        if event.kind == "error":
            return Cause(event.at, event.machine, "the first logged error")
    last = next((event for event in reversed(events) if event.kind in ACTIONS and event.machine), None)
    faults = [fault for fault in world.faults if fault.fired and not fault.muted]
    earlier = [fault for fault in faults if last is not None and fault.began <= last.at]
    if faults:
        return cause_of((earlier or faults)[-1])
    if last is not None:
        return Cause(last.at, last.machine, "the app's last action")
    return Cause(world.loop.now, "", "the end")
