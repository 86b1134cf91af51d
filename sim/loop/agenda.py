"""Finds out how far an idle world may jump in time, and moves its timers for the jump.

An idle node still has timers, for heartbeats and polls. It marks these as upkeep (``transport/upkeep.py``), which may
be postponed. Any other timer is a deadline that a jump must not pass. ``sim/idle.py`` decides when to jump.
"""

import asyncio
from typing import Any, NamedTuple

from gossamer.sim.base.occurrence import OWNER, Occurrence
from gossamer.sim.loop.calendar import CalendarEntry, is_live
from gossamer.sim.loop.loop import FOR_EVER, SimLoop
from gossamer.transport.base import SECOND
from gossamer.transport.upkeep import CURRENT, Upkeep, UpkeepCall

# An upkeep timer that is due within this time is short. That includes Raft's timers, a dial and a long poll.
SHORT_NS = 5 * SECOND

Mark = Upkeep | UpkeepCall


class Agenda(NamedTuple):
    """The pending upkeep timers, such as heartbeats, and the time of the first real deadline."""

    marks: list[Mark]
    deadline: int


def read_agenda(loop: SimLoop, free_until: int) -> Agenda | None:
    """Return the agenda, or None if there is a deadline before ``free_until``."""
    marks: list[Mark] = []
    time_limits: list[tuple[int, asyncio.Task[Any]]] = []
    deadline = FOR_EVER
    for when, _, _, timer in filter(_will_run, loop.calendar):
        if (mark := _mark_of(timer)) is not None:
            marks.append(mark)
        elif (task := _limited_task(timer)) is not None:
            time_limits.append((when, task))
        elif when < free_until:
            return None
        else:
            deadline = min(deadline, when)
    # The timeout of a handler that is itself upkeep is postponed with it. Other timeouts are deadlines.
    handlers = {mark.handler for mark in marks if isinstance(mark, Upkeep)}
    deadline = min([deadline, *(when for when, task in time_limits if task not in handlers)])
    # A poll may be postponed only while it would find nothing to do. ``due_in`` returns the seconds until it would.
    for mark in marks:
        if deadline < free_until:
            break
        deadline = min(deadline, loop.now + int(min(mark.due_in() * SECOND, FOR_EVER)))
    return Agenda(marks, deadline) if deadline >= free_until else None


def jump(loop: SimLoop, landing: int) -> None:
    """Set the time to ``landing``, which is at least ``SHORT_NS`` before the agenda's deadline.

    Short timers move by the length of the jump, so a heartbeat still comes before its timeout. Any longer timer that
    would now come before them moves to ``SHORT_NS`` after ``landing``. So each timer that the jump has passed runs soon
    after it. Later timers, and thus all deadlines, keep their time.
    """
    entries = sorted(filter(is_live, loop.calendar))
    loop.calendar.clear()
    for when, tie, _, timer in entries:
        postponed = landing + min(when - loop.now, SHORT_NS)
        loop.calendar.add(max(when, postponed), tie, timer)
    loop.skipped += landing - loop.now
    loop.now = landing


def _will_run(entry: CalendarEntry) -> bool:
    timer: Any
    _, _, _, timer = entry
    owner = timer.owner if isinstance(timer, Occurrence) else timer._context.get(OWNER)
    return is_live(entry) and (owner is None or owner.alive)


def _mark_of(timer: Any) -> Mark | None:
    if isinstance(timer, Occurrence):
        return timer.callback if isinstance(timer.callback, UpkeepCall) else None
    if isinstance(timer._callback, UpkeepCall):
        return timer._callback
    block: Upkeep | None = timer._context.get(CURRENT)
    return block if block is not None and block.is_open else None


def _limited_task(timer: Any) -> asyncio.Task[Any] | None:
    """Return the task of the ``asyncio.timeout`` that has set this timer, if one has."""
    limit = None if isinstance(timer, Occurrence) else getattr(timer._callback, "__self__", None)
    return limit._task if isinstance(limit, asyncio.Timeout) else None  # type: ignore[attr-defined]
