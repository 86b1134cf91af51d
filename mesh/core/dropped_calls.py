"""Raises an error if a synchronous function calls an async method of ``agent.node`` that is then never awaited.

A plain function is one without ``async``. Most run in a thread in which ``agent.node`` is the blocking form, and
returns no coroutines. A hook with ``on_loop=True``, and a thread that an async function has started, get the node
through a proxy instead, which records each coroutine that the node or one of its objects returns.

A coroutine that has not begun may still be awaited: it may be on its way to the loop, or lie in a queue. So it counts
as dropped only if the record has the last reference to it. Python's own warning comes from a finalizer, which cannot
fail a call.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import cache
from types import MethodType
from typing import Any, NamedTuple, Self

from gossamer.mesh.base.own_code import is_own_code
from gossamer.mesh.core.blocking import is_loop_bound
from gossamer.transport.errors import CallDropped

_CURRENT: ContextVar[NodeCalls] = ContextVar("gossamer.node_calls")


class _Call(NamedTuple):
    method: str
    coroutine: Coroutine[Any, Any, Any]


class NodeCalls:
    """A block around one run of a function. It raises ``Misuse`` at its end if a call of the node was dropped."""

    def __init__(self) -> None:
        self.is_open = True
        self.is_plain_on_loop = False
        self._undecided: list[_Call] = []
        self._dropped = ""  # the method of the first dropped call

    def __enter__(self) -> Self:
        self._token = _CURRENT.set(self)
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.is_open = False
        with suppress(ValueError):  # a coroutine or generator may be closed in another context
            _CURRENT.reset(self._token)
        self._review(len(self._undecided))
        self._undecided.clear()
        if self._dropped and kind is None:
            raise CallDropped(self._dropped)

    def add(self, method: str, coroutine: Coroutine[Any, Any, Any]) -> None:
        """Record a call, from any thread.

        Raises ``Misuse`` if an earlier call was dropped. The check at the end of the block is not enough, since a
        function may never return.
        """
        self._review(2)  # two calls are checked for each one that is added, so the list stays short
        if self._dropped:
            coroutine.close()
            raise CallDropped(self._dropped)
        self._undecided.append(_Call(method, coroutine))

    def _review(self, count: int) -> None:
        """Look at the oldest calls, and keep those that may still begin."""
        for _ in range(count):
            try:
                call = self._undecided.pop(0)
            except IndexError:
                return
            # This is read before the state: once it is true, no other thread can begin the coroutine.
            is_unreachable = sys.getrefcount(call.coroutine) == 2  # the record, and the argument
            if inspect.getcoroutinestate(call.coroutine) != inspect.CORO_CREATED:
                continue
            if is_unreachable:
                call.coroutine.close()
                self._dropped = self._dropped or call.method
            else:
                self._undecided.append(call)


@contextmanager
def plain_on_loop() -> Iterator[None]:
    """Mark the call of a plain function on the loop, inside a block of ``NodeCalls``."""
    calls = _CURRENT.get()
    calls.is_plain_on_loop = True
    try:
        yield
    finally:
        calls.is_plain_on_loop = False


def recording(node: Any) -> Any:
    """``node`` for the running code: a proxy if that code cannot await, else the node itself."""
    calls = _CURRENT.get(None)
    if calls is None:
        return node
    is_plain = calls.is_plain_on_loop or asyncio._get_running_loop() is None
    return _wrap(node, calls) if is_plain else node


# -- the proxy ---------------------------------------------------------------------------------------------------------


class _Proxy:
    """Acts as its target, also for ``isinstance`` and ``inspect``: a program may keep it for its async functions."""

    __slots__ = ("__weakref__", "parts")

    def __init__(self, target: Any, calls: NodeCalls) -> None:
        object.__setattr__(self, "parts", (target, calls))

    def __getattribute__(self, name: str) -> Any:
        target, calls = _parts(self)
        value = getattr(target, name)
        return value if name.startswith("_") else _wrap(value, calls)


class _MethodProxy(_Proxy):
    __slots__ = ()

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        method, calls = _parts(self)
        result = method(*map(_unwrap, args), **{name: _unwrap(value) for name, value in kwargs.items()})
        if inspect.iscoroutine(result) and calls.is_open:
            calls.add(method.__name__, result)
        return _wrap(result, calls)


# Python looks special methods up in the class, so a proxy gets these and those that its target's class defines.
_ALWAYS_FORWARDED = {"__setattr__", "__delattr__", "__dir__", "__repr__", "__eq__", "__hash__"}
_NEVER_FORWARDED = {"__init__", "__del__", "__getattr__", "__getattribute__", "__annotate_func__"}


def _parts(proxy: _Proxy) -> tuple[Any, NodeCalls]:
    parts: tuple[Any, NodeCalls] = object.__getattribute__(proxy, "parts")
    return parts


def _wrap(thing: Any, calls: NodeCalls) -> Any:
    if not calls.is_open:
        return thing
    cls: type = type(thing)
    proxy_class = _proxy_class(cls)
    return thing if proxy_class is None else proxy_class(thing, calls)


def _unwrap(thing: Any) -> Any:
    return _parts(thing)[0] if issubclass(type(thing), _Proxy) else thing


@cache
def _proxy_class(cls: type) -> type[_Proxy] | None:
    """The class of proxies for objects of ``cls``, or None if they return no coroutines."""
    if cls is MethodType:
        return _with_special_methods(_MethodProxy, _ALWAYS_FORWARDED)
    if not is_loop_bound(cls) or not any(is_own_code(base.__module__) for base in cls.__mro__):
        return None
    members = {name: inspect.getattr_static(cls, name, None) for name in dir(cls)}
    if not any(inspect.iscoroutinefunction(member) for name, member in members.items() if not name.startswith("_")):
        return None
    special = {name for name, member in members.items() if name.startswith("__") and inspect.isfunction(member)}
    return _with_special_methods(_Proxy, (special - _NEVER_FORWARDED) | _ALWAYS_FORWARDED)


def _with_special_methods(base: type[_Proxy], names: set[str]) -> type[_Proxy]:
    methods = {name: _forward(name) for name in names}
    return type(base.__name__, (base,), {**methods, "__slots__": ()})


def _forward(name: str) -> Callable[..., Any]:
    def method(proxy: _Proxy, *args: Any) -> Any:
        target = _unwrap(proxy)
        return getattr(type(target), name)(target, *map(_unwrap, args))

    return method
