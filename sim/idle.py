"""Skips idle time, so that a test can wait for days without simulating each heartbeat.

After a minute of nothing but upkeep (``sim/loop/agenda.py``), time jumps to shortly before the next deadline. All
clocks jump. Only the ages of heartbeats and leases leave the skipped time out (``transport.upkeep.skipped_ns``).
The event loop knows nothing of this. It is driven from one check for idleness to the next, so its steps cost no more.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from gossamer.sim.base.faults import Fault
from gossamer.sim.extensions import modules_named
from gossamer.sim.loop.agenda import SHORT_NS, Mark, jump, read_agenda
from gossamer.sim.loop.loop import FOR_EVER
from gossamer.sim.process.scheduler import Scheduler
from gossamer.transport.base import MILLISECOND, SECOND

if TYPE_CHECKING:
    from gossamer.mesh.core.runtime import Runtime

QUIET_NS = 60 * SECOND  # longer than the retries and back-offs that follow from any work
CHECK_EVERY_NS = 5 * SECOND
# The packets and disk writes of upkeep are not marked as upkeep. So a check is repeated until it falls between them.
RETRY_NS = 67 * MILLISECOND  # not in step with any heartbeat
RETRIES_MAX = 30
# A jump ends this long before a deadline. That time is simulated in full, so that the postponed upkeep timers run
# before the app wakes up.
RUN_IN_NS = 2 * SHORT_NS
# The world is idle only if it has no deadline within this time. This is longer than ``CHECK_EVERY_NS``, so a check sees
# each such deadline before it passes.
FREE_NS = 2 * RUN_IN_NS
# Pruning a log takes several clean-ups. So a long wait has several jumps, each a multiple of the idle time.
JUMP_GROWTH = 4
FIRST_JUMP_NS = 3600 * SECOND
JUMP_NS_MAX = 365 * 86_400 * SECOND
# Only these faults allow a jump while they are active. ``_members_agree`` detects a partition that splits the members.
LASTING_FAULTS = ("crash", "kill", "partition", "firewall")


class IdleSkipper:
    """Drives a world as ``Scheduler.drive`` does, and skips its idle time."""

    def __init__(self, scheduler: Scheduler, faults: Sequence[Fault]) -> None:
        self._scheduler = scheduler
        self._loop = scheduler.loop
        self._faults = faults
        self._next_check = 0
        self._retries = 0
        self._idle_since: int | None = None
        self._landing = 0  # the time at which the planned jump ends; if that is not in the future, there is none
        self._members: list[int] = []  # the versions of all member tables at the last check
        self._deadline = 0  # the first deadline, as of the last check
        self._last_activity: object = None  # the result of ``_activity`` at the end of the last drive

    def drive(self, until: int | None, done: Callable[[], bool] | None, goal: int | None = None) -> bool:
        """Run until the time ``until`` or until ``done()``, and return whether ``done()`` became true.

        ``run_until`` splits one wait into many short calls. It passes the end of the whole wait as ``goal``, so that
        one jump can span several calls.
        """
        if self._loop.has_ready or self._last_activity != self._activity():
            self._idle_since = None
            self._landing = 0
        end = FOR_EVER if until is None else until
        try:
            return self._drive(end, done, goal or end)
        finally:
            self._last_activity = self._activity()

    def still_until(self) -> int:
        """Return a time before which no code runs."""
        if self._loop.has_ready or self._last_activity != self._activity():
            return self._loop.now
        earliest = self._loop.calendar.earliest()
        return FOR_EVER if earliest is None else max(earliest, self._landing)

    def _activity(self) -> object:
        """Return a value that changes when the test does something between two drives."""
        return self._loop.calendar.added, self._loop.steps, [fault.active for fault in self._faults]

    def _drive(self, end: int, done: Callable[[], bool] | None, goal: int) -> bool:
        loop = self._loop
        self._landing = min(self._landing, goal - RUN_IN_NS)
        while True:
            if self._landing > loop.now:
                jump(loop, min(self._landing, end))
                self._next_check = loop.now + RUN_IN_NS
            earliest = loop.now if loop.has_ready else loop.calendar.earliest()
            if earliest is None:
                return self._scheduler.drive(None if end == FOR_EVER else end, done)
            # Nothing can change before the next event, so no check is needed until then.
            if self._scheduler.drive(min(end, max(self._next_check, earliest)), done):
                return True
            if loop.failures:
                return False
            if loop.now >= self._next_check:
                self._check_idle(goal)
            if loop.now >= end:
                return False

    def _check_idle(self, goal: int) -> None:
        """Note whether the world is idle, and plan a jump if it has been for long enough."""
        now = self._loop.now
        self._next_check = now + CHECK_EVERY_NS
        if any(fault.active and not fault.muted and fault.kind not in LASTING_FAULTS for fault in self._faults):
            self._idle_since = None
            return
        agenda = read_agenda(self._loop, now + FREE_NS)
        if agenda is None and self._retries < RETRIES_MAX:
            self._retries += 1
            self._next_check = now + RETRY_NS
            return
        self._retries = 0
        if agenda is None or not agenda.marks or not _extensions_agree(agenda.marks):
            self._idle_since = None
            return
        runtimes = _runtimes(agenda.marks)
        members = [runtime.stack.members_version for runtime in runtimes]
        if self._idle_since is None or members != self._members or now >= self._deadline:
            self._idle_since = now
        self._members = members
        self._deadline = agenda.deadline
        idle_ns = now - self._idle_since
        if idle_ns >= QUIET_NS and _members_agree(runtimes):
            longest_ns = min(max(FIRST_JUMP_NS, JUMP_GROWTH * idle_ns), JUMP_NS_MAX)
            self._landing = min(now + longest_ns, agenda.deadline - RUN_IN_NS, goal - RUN_IN_NS)


def _runtimes(marks: Sequence[Mark]) -> list[Runtime]:
    """Return the runtimes of all running nodes.

    The world does not know every ``Node`` that a program creates. But each has an upkeep timer whose ``due_in`` is a
    method of its runtime.
    """
    from gossamer.mesh.core.runtime import Runtime  # late, as a world need not have a mesh

    owners = (getattr(mark.due_in, "__self__", None) for mark in marks)
    return sorted((owner for owner in owners if isinstance(owner, Runtime)), key=lambda runtime: runtime.identity.id)


def _members_agree(runtimes: Sequence[Runtime]) -> bool:
    """Whether failure detection and replication have nothing left to do.

    Each member that a node lists as present must be running, with the same logs. No other member may be running.
    """
    digests = {runtime.identity.id: runtime.stack.logs.digest() for runtime in runtimes}
    for runtime in runtimes:
        for member in runtime.stack.swim.table:
            expected = digests[runtime.identity.id] if member.state.is_present else None
            if digests.get(member.record.node) != expected:
                return False
    return True


def _extensions_agree(marks: Sequence[Mark]) -> bool:
    """Whether every extension allows a jump. Consensus, for example, forbids one while a lease has no holder."""
    return all(idle.may_skip(marks) for idle in modules_named("idle"))
