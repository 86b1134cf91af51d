"""Shows what a task's function schedules on the event loop: its timers, its asyncio tasks and its callbacks.

A loop of its own would show that too, but the function could then use no connection, lock or future of the program.
So the function stays on the program's loop, whose public methods are wrapped. A wrapper passes each call on unchanged,
unless the context of the callback has an observer. That works alike on asyncio's loop, uvloop and the simulator.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import Any, Protocol

from mesh.transport.tasks import OBSERVER

ATTRIBUTE = "_gossamer_hooks"


class Observer(Protocol):
    """The value of ``OBSERVER``."""

    def on_timer(
        self, when: float, delay: float, callback: Callable[..., object], arguments: Any, context: Context | None
    ) -> asyncio.TimerHandle | None:
        """Start the timer, or return None to leave that to the loop."""

    def on_task(self, create: Callable[..., asyncio.Task[Any]], work: Any, options: Any) -> asyncio.Task[Any]:
        """Return ``create(work, **options)``."""

    def on_callback(self) -> None:
        """Note that a callback has become ready."""


class LoopHooks:
    """The wrappers of one loop. ``is_installed`` is false if the loop takes no attributes."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._loop_call_at = loop.call_at
        self._loop_call_later = loop.call_later
        self._loop_call_soon = loop.call_soon
        self._loop_create_task = loop.create_task
        self._watchers = 0
        self.is_installed = hasattr(loop, "__dict__")
        self._set(ATTRIBUTE, self)
        self._set("call_at", self._call_at)
        self._set("call_later", self._call_later)
        self._set("create_task", self._create_task)

    @classmethod
    def of(cls, loop: asyncio.AbstractEventLoop) -> LoopHooks:
        """Return the hooks of ``loop``. They are installed when it runs its first task."""
        return getattr(loop, "__dict__", {}).get(ATTRIBUTE) or cls(loop)

    def _set(self, name: str, value: object) -> None:
        if self.is_installed:
            setattr(self._loop, name, value)

    def watch_callbacks(self) -> None:
        """Report callbacks until ``unwatch_callbacks``. They are too frequent to be wrapped all the time."""
        if not self._watchers:
            self._loop_call_soon = self._loop.call_soon
            self._set("call_soon", self._call_soon)
        self._watchers += 1

    def unwatch_callbacks(self) -> None:
        self._watchers -= 1
        if not self._watchers:
            self._set("call_soon", self._loop_call_soon)

    def _call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> asyncio.Handle:
        observer = _observer_in(context)
        if observer is not None:
            observer.on_callback()
        return self._loop_call_soon(callback, *args, context=context)

    def _call_at(
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        observer = _observer_in(context)
        handle = observer and observer.on_timer(when, when - self._loop.time(), callback, args, context)
        return handle or self._loop_call_at(when, callback, *args, context=context)

    def _call_later(
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        observer = _observer_in(context)
        handle = observer and observer.on_timer(self._loop.time() + delay, delay, callback, args, context)
        return handle or self._loop_call_later(delay, callback, *args, context=context)

    def _create_task(self, coro: Coroutine[Any, Any, Any], **options: Any) -> asyncio.Task[Any]:
        observer = _observer_in(options.get("context"))
        if observer is None:
            return self._loop_create_task(coro, **options)
        return observer.on_task(self._loop_create_task, coro, options)


def _observer_in(context: Context | None) -> Observer | None:
    observer: Observer | None = OBSERVER.get() if context is None else context.get(OBSERVER)
    return observer
