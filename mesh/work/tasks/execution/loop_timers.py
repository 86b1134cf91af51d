"""Looks at the pending timers and callbacks of the event loop, for which asyncio has no interface.

Asyncio's loop keeps them in a list, uvloop in a set, and each timer refers to the context that started it. The garbage
collector shows both. The simulator's loop has a method.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Iterable
from contextvars import Context, ContextVar
from math import inf
from typing import Any


def next_timer(variable: ContextVar[Any], value: object) -> float:
    """The loop time of the next timer in whose context ``variable`` is ``value``: ``inf`` if there is none, and 0 if
    the loop does not show its timers."""
    due = due_times(variable, value)
    return 0.0 if due is None else min(due, default=inf)


def due_times(variable: ContextVar[Any], value: object) -> list[float] | None:
    """The loop times of all such timers, or None."""
    loop = asyncio.get_running_loop()
    probe = loop.call_later(60.0, int)  # it tells where the loop keeps them
    try:
        timers = loop.timers() if hasattr(loop, "timers") else _container(loop, probe)
        if timers is None or _context(probe) is None:
            return None
    finally:
        probe.cancel()
    own = (each for each in timers if not each.cancelled() and (_context(each) or Context()).get(variable) is value)
    return [each.when() for each in own]


def has_ready(variable: ContextVar[Any], value: object, *, if_hidden: bool) -> bool:
    """Whether a callback is ready in whose context ``variable`` is ``value``. ``if_hidden``: the answer for a loop that
    does not show them, such as uvloop. The simulator's runs them all before any timer, from which this is called."""
    loop = asyncio.get_running_loop()
    if hasattr(loop, "timers"):
        return False
    if (ready := getattr(loop, "_ready", None)) is None:
        return if_hidden
    return any(each._context.get(variable) is value for each in [*ready])  # a copy, since threads append to it


def _container(loop: asyncio.AbstractEventLoop, probe: asyncio.TimerHandle) -> Iterable[asyncio.TimerHandle] | None:
    parts = (*getattr(loop, "__dict__", {}).values(), *gc.get_referents(loop))
    return next(([*part] for part in parts if type(part) in (list, set) and any(each is probe for each in part)), None)


def _context(timer: asyncio.TimerHandle) -> Context | None:
    return next((each for each in gc.get_referents(timer) if isinstance(each, Context)), None)
