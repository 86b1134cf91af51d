"""One registered handler: its signature, its time limit, and how it is cancelled."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from math import inf
from types import TracebackType
from typing import Any

from mesh.base.messages import TEXT_CHARS_MAX
from mesh.messaging.content.body import Wanted
from mesh.messaging.content.received import Message, Request, at_work, handling

MessageHandler = Callable[[Any], object]  # async, or not
RequestHandler = Callable[[Any], object]  # the same, or an async generator


class OutOfTime(Exception):
    """A handler did not end within its time, and was cancelled."""

    def __init__(self, limit_s: float) -> None:
        super().__init__(f"its handler did not end within {limit_s:g} s, and was cancelled")
        self.limit_s = limit_s


class CancelledInside(Exception):
    """A handler ended because something it awaited was cancelled, not because anybody called it off."""


def check_name(name: str) -> None:
    """Raise ``ValueError`` unless handlers can be called ``name``. A peer would take another for a fault of this node,
    and end the link."""
    if not isinstance(name, str) or not 0 < len(name) <= TEXT_CHARS_MAX:
        raise ValueError(
            f'a question has a name of 1 to {TEXT_CHARS_MAX} letters, as in request(to, "sum", …), not {name!r:.80}; '
            "without one: node.send(…, ack=True), and @node.on_message there"
        )


class Handler:
    """A handler, the bodies it is ``wanted`` for, and how long it may take (None: as long as is usual for what it
    handles). ``is_stream``: it is an async generator, and answers ``node.stream``.

    Raises ``TypeError`` for an annotation that cannot be understood or checked, and ``ValueError`` for a time that is
    none: when it is registered, not when it is called.
    """

    __slots__ = ("call", "is_stream", "timeout", "wanted")

    def __init__(self, function: Callable[[Any], Any], timeout: float | None = None) -> None:
        if timeout is not None and not timeout > 0:
            raise ValueError(f"a handler's timeout must be a positive number of seconds, got {timeout!r}")
        self.call, self.timeout = function, timeout
        if inspect.isgeneratorfunction(function):
            raise TypeError(f"{function!r} is a generator: a stream handler has to be async. Write `async def`")
        try:
            inspect.signature(function).bind(None)
        except TypeError:
            raise TypeError(
                f"{function!r} cannot be a handler: it has to accept one argument, the message or request"
            ) from None
        self.is_stream = inspect.isasyncgenfunction(function)
        self.wanted = Wanted(function)

    async def run(self, what: Message[Any] | Request[Any], limit_s: float) -> Any:
        """What it returns for ``what``. Raises what it raises, ``OutOfTime`` and ``CancelledInside``."""
        async with HandlerScope(what, limit_s):
            result = self.call(what)
            return await result if inspect.isawaitable(result) else result


class HandlerScope:
    """Around a handler while it runs: what it sends follows from ``what``, it has ``limit_s``, and it ends with a body
    that was streamed to it. Raises ``OutOfTime``, and ``CancelledInside``."""

    __slots__ = ("_before", "_limit_s", "_scope", "_what")

    def __init__(self, what: Message[Any] | Request[Any] | None, limit_s: float) -> None:
        self._what, self._limit_s = what, limit_s
        self._scope = asyncio.timeout(None if limit_s == inf else limit_s)

    async def __aenter__(self) -> None:
        self._before = handling.get()
        handling.set(self._what)
        at_work.set(asyncio.current_task())
        await self._scope.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, wrong: BaseException | None, trace: TracebackType | None
    ) -> None:
        handling.set(self._before)
        try:
            await self._scope.__aexit__(kind, wrong, trace)
        except TimeoutError:
            raise OutOfTime(self._limit_s) from None
        finally:
            if self._what is not None and isinstance(self._what.body, AsyncGenerator):
                with suppress(RuntimeError):  # something it left behind still reads: its asker will end that
                    await self._what.body.aclose()
        if kind is asyncio.CancelledError:
            task = asyncio.current_task()
            if task is not None and not task.cancelling():
                raise CancelledInside("a task that it awaited was cancelled") from None
