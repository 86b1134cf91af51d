"""One registered handler: its signature, its time limit, and how it is cancelled."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from math import inf
from typing import Any

from mesh.base.messages import TEXT_CHARS_MAX
from mesh.messaging.content.body import BodyType
from mesh.messaging.content.received import Message, Request, at_work, handling
from mesh.transport.deadlines import Timeout

MessageHandler = Callable[[Any], object]  # a plain or async function
RequestHandler = Callable[[Any], object]  # a plain or async function, or an async generator


class OutOfTime(Exception):
    """A handler did not end within its time, and was cancelled."""

    def __init__(self, limit_s: float) -> None:
        super().__init__(f"its handler did not end within {limit_s:g} s, and was cancelled")
        self.limit_s = limit_s


class CancelledInside(Exception):
    """A handler ended because something that it awaited was cancelled, although the handler itself was not."""


def check_name(name: str) -> None:
    """Raise ``ValueError`` for an invalid request name. A peer that received one would close the link."""
    if not isinstance(name, str) or not 0 < len(name) <= TEXT_CHARS_MAX:
        raise ValueError(
            f'a question has a name of 1 to {TEXT_CHARS_MAX} letters, as in request(to, "sum", …), not {name!r:.80}; '
            "without one: node.send(…, ack=True), and @node.on_message there"
        )


class Handler:
    """A registered function, with the type of its bodies and its time limit.

    An unsupported annotation raises ``TypeError``, and an invalid timeout ``ValueError``. So these mistakes show at
    registration, and not at the first message.
    """

    __slots__ = ("call", "is_stream", "timeout", "wanted")

    def __init__(self, function: Callable[[Any], Any], timeout: float | None = None) -> None:
        if timeout is not None and not timeout > 0:
            raise ValueError(f"a handler's timeout must be a positive number of seconds, got {timeout!r}")
        self.call = function
        self.timeout = timeout  # None: the default for messages, or the caller's timeout for requests
        if inspect.isgeneratorfunction(function):
            raise TypeError(f"{function!r} is a generator: a stream handler has to be async. Write `async def`")
        try:
            inspect.signature(function).bind(None)
        except TypeError:
            raise TypeError(
                f"{function!r} cannot be a handler: it has to accept one argument, the message or request"
            ) from None
        self.is_stream = inspect.isasyncgenfunction(function)
        self.wanted = BodyType(function)


async def run_handler(
    call: Callable[[Any], Any], received: Message[Any] | Request[Any], limit_s: float, timeout: Timeout
) -> Any:
    """Return ``call(received)``, awaited if it is async. What it sends continues the trace of ``received``, and a body
    that was streamed to it is closed afterwards. Raises what it raises, ``OutOfTime`` and ``CancelledInside``."""
    task = asyncio.current_task()
    before = handling.get()
    handling.set(received)
    at_work.set(task)
    has_own_timeout = False
    try:
        async with timeout(None if limit_s == inf else limit_s):
            try:
                result = call(received)
                return await result if inspect.isawaitable(result) else result
            except TimeoutError:
                has_own_timeout = True  # an ordinary error of the handler, and not the end of ``limit_s``
                raise
    except TimeoutError:
        if has_own_timeout:
            raise
        raise OutOfTime(limit_s) from None
    except asyncio.CancelledError:
        if task is not None and not task.cancelling():
            raise CancelledInside("a task that it awaited was cancelled") from None
        raise
    finally:
        handling.set(before)
        if isinstance(received.body, AsyncGenerator):
            with suppress(RuntimeError):  # a task that the handler left behind still reads; the caller will end that
                await received.body.aclose()
