"""One registered handler: its signature, its time limit, and the errors with which it may end."""

import inspect
from collections.abc import Callable
from types import FunctionType, MethodType
from typing import Any
from weakref import WeakKeyDictionary

from gossamer.crdt.typed.hints import signature_of
from gossamer.mesh.base.messages import TEXT_CHARS_MAX
from gossamer.mesh.base.own_code import is_own_code
from gossamer.mesh.messaging.content.body import BodyType

MessageHandler = Callable[[Any], object]  # a plain or async function
RequestHandler = Callable[[Any], object]  # a plain or async function, or an async generator

# Each node registers the same few dozen methods, and inspecting them is most of the cost of its start.
_METHOD_BODIES: WeakKeyDictionary[FunctionType, BodyType] = WeakKeyDictionary()


class OutOfTime(Exception):
    """A handler did not end within its time, and was cancelled."""

    def __init__(self, limit_s: float) -> None:
        super().__init__(f"the handler did not finish within {limit_s:g} s, and was cancelled")
        self.limit_s = limit_s


class CancelledInside(Exception):
    """A handler ended because something that it awaited was cancelled, although the handler itself was not."""


def check_name(name: str) -> None:
    """Raise ``ValueError`` for an invalid request name. A peer that received one would close the link."""
    if not isinstance(name, str) or not 0 < len(name) <= TEXT_CHARS_MAX:
        raise ValueError(
            f'a request name must have 1 to {TEXT_CHARS_MAX} characters, as in request(to, "sum", …), got '
            f"{name!r:.80}; for unnamed messages, use node.send(…, ack=True) and @node.on_message"
        )


class Handler:
    """A registered function, with the type of its bodies and its time limit.

    An unsupported annotation raises ``TypeError``, and an invalid limit ``ValueError``. So these mistakes show at
    registration, and not at the first message.
    """

    __slots__ = ("__weakref__", "call", "is_stream", "max_concurrency", "timeout", "wanted")

    def __init__(
        self, function: Callable[[Any], Any], timeout: float | None = None, max_concurrency: int | None = None
    ) -> None:
        if timeout is not None and not timeout > 0:
            raise ValueError(f"a handler's timeout must be a positive number of seconds, got {timeout!r}")
        if max_concurrency is not None and not (isinstance(max_concurrency, int) and max_concurrency > 0):
            raise ValueError(f"max_concurrency must be a positive integer or None, got {max_concurrency!r}")
        self.call = function
        self.max_concurrency = max_concurrency  # for messages only
        self.timeout = timeout  # None: the default for messages, or the caller's timeout for requests
        self.is_stream = inspect.isasyncgenfunction(function)
        self.wanted = _body_type(function)


def _body_type(function: Callable[[Any], Any]) -> BodyType:
    if not isinstance(function, MethodType) or not isinstance(function.__func__, FunctionType):
        return _inspect(function)
    if not is_own_code(function.__module__):  # the types of a program may be defined or registered anew
        return _inspect(function)
    if function.__func__ not in _METHOD_BODIES:
        _METHOD_BODIES[function.__func__] = _inspect(function)
    return _METHOD_BODIES[function.__func__]


def _inspect(function: Callable[[Any], Any]) -> BodyType:
    if inspect.isgeneratorfunction(function):
        raise TypeError(f"{function!r} is a generator: a stream handler has to be async. Write `async def`")
    try:
        signature_of(function).bind(None)
    except TypeError:
        raise TypeError(
            f"{function!r} cannot be a handler: it has to accept one argument, the message or request"
        ) from None
    return BodyType(function)
