"""Looks at the pending timers and callbacks of the event loop, for which asyncio has no interface.

Asyncio's loop keeps them in a list, uvloop in a set, and each timer refers to the context that started it. The garbage
collector shows both. The simulator's loop has a method.
"""

from __future__ import annotations

import asyncio
import gc
from contextvars import Context, ContextVar
from math import inf
from typing import Any


def next_timer(variable: ContextVar[Any], value: object) -> float:
    """Return the loop time of the next timer in whose context ``variable`` is ``value``, or ``inf`` without one."""
    due = due_times(variable, value)
    if due is None:
        # A hidden timer may be due at any moment. A replay that assumed none would give up, and take another path.
        return 0.0
    return min(due, default=inf)


def due_times(variable: ContextVar[Any], value: object) -> list[float] | None:
    """Return when the timers are due in whose context ``variable`` is ``value``, or None if the loop hides them."""
    loop = asyncio.get_running_loop()
    # The collection that holds this timer is the one in which the loop keeps all of them.
    probe = loop.call_later(60.0, int)
    try:
        timers = loop.timers() if hasattr(loop, "timers") else _timers_beside(loop, probe)
        if timers is None or _context_of(probe) is None:
            return None
    finally:
        probe.cancel()
    due = []
    for timer in timers:
        if timer.cancelled():
            continue
        context = _context_of(timer)
        if context is not None and context.get(variable) is value:
            due.append(timer.when())
    return due


def has_ready(variable: ContextVar[Any], value: object, *, if_hidden: bool) -> bool:
    """Return whether a callback is ready in whose context ``variable`` is ``value``. Call it from a timer.

    ``if_hidden`` is the answer for a loop that does not show its callbacks, such as uvloop.
    """
    loop = asyncio.get_running_loop()
    if hasattr(loop, "timers"):
        # The simulator runs all ready callbacks before any timer.
        return False
    ready = getattr(loop, "_ready", None)
    if ready is None:
        return if_hidden
    # Other threads append to the deque, which would break an iteration over it.
    callbacks = list(ready)
    return any(callback._context.get(variable) is value for callback in callbacks)


def _timers_beside(loop: asyncio.AbstractEventLoop, probe: asyncio.TimerHandle) -> list[asyncio.TimerHandle] | None:
    attributes = getattr(loop, "__dict__", {}).values()
    for candidate in (*attributes, *gc.get_referents(loop)):
        if type(candidate) in (list, set) and any(item is probe for item in candidate):
            return list(candidate)
    return None


def _context_of(timer: asyncio.TimerHandle) -> Context | None:
    for referent in gc.get_referents(timer):
        if isinstance(referent, Context):
            return referent
    return None
