"""The recorded events of a run, and the taps that add them.

A tap wraps a method until the world ends. It must not schedule anything, draw a random number or change what it looks
at, so that the trace stays the same.
"""

from collections import deque
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import wraps
from inspect import iscoroutinefunction
from typing import Any, Final

from gossamer.sim.base.occurrence import OWNER
from gossamer.sim.loop.loop import SimLoop
from gossamer.sim.machine.machine import current_machine
from gossamer.sim.process.children import child_of

EVENTS_MAX: Final = 200_000  # older events are dropped
TEXT_CHARS_MAX: Final = 4000  # enough for a traceback
VALUE_CHARS_MAX: Final = 300


def shorten(text: str, limit: int) -> str:
    return text if len(text) <= limit else f"{text[: limit // 2]} … {text[-limit // 2 :]}"


def brief(value: object) -> str:
    return shorten(repr(value), VALUE_CHARS_MAX)


def machine_of(env: Any) -> str:
    """The name of the machine of a node's ``env``, or "" for a real one."""
    return str(env.process.machine.name) if hasattr(env, "process") else ""


@dataclass(slots=True)
class TimelineEvent:
    at: int  # ns
    kind: str  # one of the KINDS in report.html
    machine: str
    text: str


class Timeline(ExitStack):
    """Holds the latest events, and installs the taps. ``close`` removes all taps."""

    def __init__(self, loop: SimLoop) -> None:
        super().__init__()
        self.loop = loop
        self.events: deque[TimelineEvent] = deque(maxlen=EVENTS_MAX)
        self.count = 0  # includes the events that were dropped

    def add(self, kind: str, text: str, machine: str = "") -> TimelineEvent:
        if not machine and (child := child_of(OWNER.get())) is not None:
            text = f"[{child.name}] {text}"
        event = TimelineEvent(self.loop.now, kind, machine or current_machine(), shorten(text, TEXT_CHARS_MAX))
        self.events.append(event)
        self.count += 1
        return event

    def replace(self, owner: object, name: str, value: object) -> None:
        self.callback(setattr, owner, name, getattr(owner, name))
        setattr(owner, name, value)

    def before(self, owner: type, name: str, observe: Callable[..., object]) -> None:
        """Call ``observe`` with the arguments of each call of a method."""
        method = getattr(owner, name)

        @wraps(method)
        def tapped(*args: Any, **options: Any) -> Any:
            observe(*args, **options)
            return method(*args, **options)

        self.replace(owner, name, tapped)

    def after(self, owner: type, name: str, observe: Callable[..., object]) -> None:
        """Call ``observe`` with the result and the arguments of each call of a method that returns."""
        method = getattr(owner, name)

        def tapped(*args: Any, **options: Any) -> Any:
            result = method(*args, **options)
            observe(result, *args, **options)
            return result

        async def awaited(*args: Any, **options: Any) -> Any:
            result = await method(*args, **options)
            observe(result, *args, **options)
            return result

        self.replace(owner, name, wraps(method)(awaited if iscoroutinefunction(method) else tapped))
