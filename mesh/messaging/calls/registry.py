"""The handlers and hooks that a program registered. They stay when the node is restarted."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from inspect import unwrap
from types import FunctionType
from typing import Any

from mesh.base.callbacks import Callbacks, write
from mesh.base.errors import AccessDenied
from mesh.messaging.calls.hooks import Hooks
from mesh.messaging.content.guard import Guard
from mesh.messaging.content.handler import Handler
from mesh.messaging.content.received import Message
from mesh.transport.identity import NodeId
from mesh.trust.policy import request_need
from mesh.trust.principal import Principal

log = logging.getLogger("gossamer")


class Registry:
    """``by_name`` answers questions, one handler each; ``on_message`` are those that get messages, all of them.

    A handler that is taken away ends what it is at. Any thread may register and remove.
    """

    def __init__(self) -> None:
        self.by_name: dict[str, Handler] = {}
        self.on_message: tuple[Handler, ...] = ()
        self.hooks = Hooks()
        self.taps = Callbacks[Callable[[Message[bytes]], None]]()  # see each message before its handlers, undecoded
        self.guard: Guard | None = None  # of the current run

    def denial(self, sender: NodeId, name: str) -> AccessDenied | None:
        """Why ``sender`` may not call the handler ``name``, or with "" those for messages. It is reported."""
        return None if self.guard is None else self.guard.denial(sender, request_need(name))

    def caller(self, sender: NodeId) -> Principal | None:
        return None if self.guard is None else self.guard.principal(sender)

    def answer(self, name: str, handler: Handler) -> None:
        """Let ``handler`` answer questions called ``name``. Another one that did no longer does, as the log says."""
        former = self.by_name.get(name)
        self.by_name[name] = handler
        if former is None:
            return
        new, old = handler.call, former.call
        if name in self.hooks.own:  # each start makes the parts of extensions anew
            new, old = getattr(new, "__func__", new), getattr(old, "__func__", old)
        if not _is_again(new, old):
            write(
                log, logging.WARNING, "requests for %r are now answered by %s, no longer by %s: use another name, or "
                "remove the former one first, with node.off(…)", name, _place(handler.call), _place(former.call),
            )  # fmt: skip

    def listen(self, handler: Handler) -> None:
        """Let ``handler`` get messages, after those that do already; defined again it takes its former place."""
        if handler.is_stream:
            raise TypeError(
                f"{handler.call!r} is an async generator: a message handler returns nothing. "
                "Use @node.on(…) for a stream"
            )
        known = [handler if _is_again(handler.call, each.call) else each for each in self.on_message]
        self.on_message = tuple(dict.fromkeys(known if handler in known else (*known, handler)))

    def remove(self, function: Callable[..., Any], name: str | None) -> None:
        """Take ``function`` away, from ``name`` or from everything; nothing happens where it is not."""
        for each, handler in list(self.by_name.items()):
            if handler.call == function and name in (None, each):
                self.by_name.pop(each, None)
        if name is None:
            self.on_message = tuple(each for each in self.on_message if each.call != function)


def _is_again(new: Callable[..., Any], old: Callable[..., Any]) -> bool:
    """Whether ``new`` is ``old``, or its definition was run again: by a set-up that is called for each start of a node,
    or in a notebook, where the definition may have changed. Methods of two objects are two handlers."""
    if new == old:
        return True
    if not (isinstance(new, FunctionType) and isinstance(old, FunctionType)):
        return False
    if (new.__module__, new.__qualname__) != (old.__module__, old.__qualname__):
        return False
    here, there = new.__code__, old.__code__
    if here.co_filename != there.co_filename:
        return new.__name__ != "<lambda>"
    return here.co_firstlineno == there.co_firstlineno


def _place(function: Callable[..., Any]) -> str:
    """Where to find it: its name, file and line."""
    while isinstance(function, partial):
        function = function.func
    code = getattr(unwrap(function), "__code__", None)
    name = getattr(function, "__qualname__", repr(function))
    return f"{name} ({code.co_filename}:{code.co_firstlineno})" if code else name
