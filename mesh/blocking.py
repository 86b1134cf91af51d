"""A node for programs without asyncio: ``with Node(…) as node``. The same calls, and each returns when it is done.

The node lives on a loop in a thread of its own. Every use of it, and of what it gives, happens there while the caller
waits; any thread may call. Handlers run on that thread too, so they must return soon; an ``async def`` may await what
the node returns there.
"""

from __future__ import annotations

import inspect
import operator
from collections.abc import Awaitable, Callable, Iterator
from functools import partial, wraps
from types import TracebackType
from typing import TYPE_CHECKING, Any

from crdt import Set
from crdt.types.handle import Handle
from mesh.errors import Closed
from mesh.state.space import Space
from mesh.state.store import Store
from mesh.transport.system import LoopThread

if TYPE_CHECKING:
    from mesh.node import Node


def begin(node: Node) -> Blocking:
    """Start ``node`` on a thread of its own."""
    thread = LoopThread()
    try:
        thread.run(node.start)
    except BaseException:
        thread.close()
        raise
    blocking = Blocking(node, thread)
    thread.farewell = partial(end, blocking)
    return blocking


def end(blocking: Blocking) -> None:
    """Stop the node, and its thread. A program that ends without this does it by itself; a fork of it leaves both."""
    if blocking._thread.is_left_behind:
        return
    try:
        blocking._thread.run(blocking._live.stop)
    finally:
        blocking._thread.close()


class Blocking:
    """Something that lives on a node's thread, used from here: its methods, items and iteration, each waited for."""

    __slots__ = ("_live", "_thread")

    def __init__(self, live: Any, thread: LoopThread) -> None:
        self._live, self._thread = live, thread

    def run(self, work: Callable[[Any], Any]) -> Any:
        """``work(node)`` on the node's thread, in one go (awaited, if it is a coroutine): for a transaction, or many
        writes without a wait for each."""
        return self._do(work, self._live)

    def stop(self) -> Awaitable[None] | None:
        """Stop the node; one that has ended is left alone. A handler may await it, or leave it at the call."""
        if self._thread.is_here():
            return self._thread.begin(self._live.stop)
        if not self._thread.has_ended:
            self._do(self._live.stop)
        return None

    def _do(self, call: Callable[..., Any], *positional: Any, **named: Any) -> Any:
        positional = tuple(map(self._given, positional))
        named = {name: self._given(each) for name, each in named.items()}
        if self._thread.is_here():  # a handler: it has the thing itself, and may await
            return call(*positional, **named)
        if self._thread.has_ended:
            raise Closed("this object of a node")

        async def there() -> Any:
            result = call(*positional, **named)
            is_task = getattr(call, "__name__", "") == "task"  # its handle is wanted, not its result
            return await result if isinstance(result, Awaitable) and not is_task else result

        result = self._thread.run(there)
        if isinstance(result, Awaitable) and hasattr(result, "events"):
            return BlockingTask(result, self._thread)
        if isinstance(result, Handle | Space | Store) or hasattr(type(result), "__aiter__"):
            return Blocking(result, self._thread)
        return result

    def _given(self, thing: Any) -> Any:
        """An argument as it is there: what lives there itself, and of another node's handle what it shows."""
        if not isinstance(thing, Blocking):
            return thing
        if thing._thread is self._thread:
            return thing._live
        if not isinstance(thing._live, Handle):
            return thing
        value = thing.value
        try:
            return set(value) if isinstance(thing._live, Set) else value
        except TypeError:  # it holds what no Python set does
            return value

    def __getattr__(self, name: str) -> Any:
        found = inspect.getattr_static(self._live, name, None)
        if found is None or isinstance(found, property):
            return self._do(getattr, self._live, name)
        method = getattr(self._live, name)
        return wraps(method)(partial(self._do, method)) if callable(method) else method

    def __dir__(self) -> list[str]:
        return ["run", *(name for name in dir(self._live) if not name.startswith("_"))]

    def __getitem__(self, key: Any) -> Any:
        return self._do(lambda: self._live[key])

    def __setitem__(self, key: Any, value: Any) -> None:
        self._do(self._live.__setitem__, key, value)

    def __delitem__(self, key: Any) -> None:
        self._do(self._live.__delitem__, key)

    def __contains__(self, key: object) -> bool:
        return bool(self._do(lambda: key in self._live))

    def __len__(self) -> int:
        return int(self._do(len, self._live))

    def __eq__(self, other: object) -> bool:
        if isinstance(self._live, Handle):
            return bool(self._do(operator.eq, self._live, other))
        return self._live is (other._live if isinstance(other, Blocking) else other)

    def __hash__(self) -> int:
        return hash(self._live)

    def __bool__(self) -> bool:
        return bool(self._do(bool, self._live))

    def __int__(self) -> int:
        return int(self._do(int, self._live))

    def __str__(self) -> str:
        return str(self._do(str, self._live))

    def __format__(self, how: str) -> str:
        return str(self._do(format, self._live, how))

    def __repr__(self) -> str:
        return str(self._do(repr, self._live))

    def __iter__(self) -> Iterator[Any]:
        if not hasattr(type(self._live), "__anext__"):
            yield from self._do(aiter if hasattr(type(self._live), "__aiter__") else list, self._live)
            return
        try:
            self._do(aiter, self._live)  # some must be open by now, and say so
            while True:
                yield self._do(anext, self._live)
        except (StopAsyncIteration, Closed):
            return

    def __reversed__(self) -> Iterator[Any]:
        yield from self._do(lambda: [*reversed(self._live)])

    def __enter__(self) -> Blocking:
        self._do(self._live.__aenter__)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, wrong: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._do(self._live.__aexit__, kind, wrong, trace)


class BlockingTask(Blocking):
    """A ``TaskHandle``. Code on the node's thread may await it."""

    __slots__ = ()

    def __await__(self) -> Any:
        return self._live.__await__()


def _operator(name: str) -> Callable[[Any, Any], Any]:
    def use(self: Blocking, other: object) -> Any:
        there = getattr(type(self._live), name, None)
        if there is None:
            return NotImplemented
        result = self._do(there, self._live, other)
        return self if name.startswith("__i") and result is not NotImplemented else result

    return use


_BOTH_WAYS = ("add", "sub", "and", "or", "xor")
for _each in ("lt", "le", "gt", "ge", *(f"{way}{each}" for way in ("", "r", "i") for each in _BOTH_WAYS)):
    setattr(Blocking, f"__{_each}__", _operator(f"__{_each}__"))  # Python looks for them in the type only
