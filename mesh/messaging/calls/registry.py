"""The handlers and hooks that a program registered. They stay when the node is restarted."""

import logging
from collections.abc import Callable
from functools import partial
from inspect import unwrap
from types import FunctionType
from typing import Any

from gossamer.mesh.base.callbacks import Callbacks, write
from gossamer.mesh.base.errors import AccessDenied
from gossamer.mesh.base.extensions import MANIFESTS
from gossamer.mesh.messaging.calls.hooks import CallHooks
from gossamer.mesh.messaging.content.guard import Guard
from gossamer.mesh.messaging.content.handler import Handler
from gossamer.mesh.messaging.content.metadata import KeyScope
from gossamer.mesh.messaging.content.received import Message
from gossamer.mesh.trust.policy import Need, request_need
from gossamer.mesh.trust.principal import Principal
from gossamer.transport.identity import NodeId

PROGRAM_REQUESTS = frozenset(name for manifest in MANIFESTS for name in manifest.program_requests)
ACT_FOR_OTHERS = Need(None, "act for a task or a client")

log = logging.getLogger("gossamer")


class Registry:
    """Holds one handler for each request name (``by_name``), and the handlers that receive every message.

    Removing a handler does not cancel its running calls. Any thread may register and remove handlers.
    """

    def __init__(self) -> None:
        self.by_name: dict[str, Handler] = {}
        self.on_message: tuple[Handler, ...] = ()
        self.hooks = CallHooks()
        self.taps = Callbacks[Callable[[Message[bytes]], None]]()  # see each message before its handlers, undecoded
        self.guard: Guard | None = None  # of the current run

    def denial(self, sender: NodeId, name: str) -> AccessDenied | None:
        """Report and return the denial if ``sender`` may not call ``name``. The empty name stands for messages."""
        return None if self.guard is None else self.guard.denial(sender, request_need(name))

    def trusted(self, sender: NodeId, scope: KeyScope | None) -> KeyScope | None:
        """Return ``scope`` if ``sender`` could run that task or serve that client: it is a writer of the namespace."""
        if scope is None or (guard := self.guard) is None:
            return scope
        needs = ACT_FOR_OTHERS, Need("namespace", scope.namespace)
        return scope if all(guard.allows(sender, need) for need in needs) else None

    @property
    def has_program_handlers(self) -> bool:
        return bool(self.on_message) or any(name not in self.hooks.own for name in list(self.by_name))

    def is_for_mesh(self, name: str) -> bool:
        """Whether the requests called ``name`` count against the limits of the mesh, and not those of the program."""
        return name in self.hooks.own and name not in PROGRAM_REQUESTS

    def caller(self, sender: NodeId) -> Principal | None:
        return None if self.guard is None else self.guard.principal(sender)

    def answer(self, name: str, handler: Handler) -> None:
        """Register ``handler`` for the requests called ``name``. Log a warning if it replaces a different one."""
        former = self.by_name.get(name)
        self.by_name[name] = handler
        if former is None:
            return
        new = handler.call
        old = former.call
        if name in self.hooks.own:  # each start creates the objects of extensions again, so compare their functions
            new = getattr(new, "__func__", new)
            old = getattr(old, "__func__", old)
        if not _is_redefinition(new, old):
            write(
                log, logging.WARNING, "requests for %r are now answered by %s, no longer by %s: use another name, or "
                "remove the former one first, with node.off(…)", name, _location(handler.call), _location(former.call),
            )  # fmt: skip

    def listen(self, handler: Handler) -> None:
        """Append a message handler. One that is defined again replaces its earlier version, at the same position."""
        if handler.is_stream:
            raise TypeError(
                f"{handler.call!r} is an async generator, but a message handler must not yield. Use @node.on(…) for a "
                "stream"
            )
        known = [handler if _is_redefinition(handler.call, old.call) else old for old in self.on_message]
        self.on_message = tuple(dict.fromkeys(known if handler in known else (*known, handler)))

    def is_listening(self, handler: Handler) -> bool:
        """Whether this message handler, or a later definition of it, is registered."""
        return any(_is_redefinition(known.call, handler.call) for known in self.on_message)

    def remove(self, function: Callable[..., Any], name: str | None) -> None:
        """Remove ``function`` as the handler of ``name``, or with None from everywhere."""
        for registered, handler in list(self.by_name.items()):
            if handler.call == function and name in (None, registered):
                self.by_name.pop(registered, None)
        if name is None:
            self.on_message = tuple(handler for handler in self.on_message if handler.call != function)


def _is_redefinition(new: Callable[..., Any], old: Callable[..., Any]) -> bool:
    """Whether ``new`` is ``old``, or its definition was run again: by a set-up that is called for each start of a node,
    or in a notebook, where the definition may have changed. Methods of two objects are two handlers."""
    if new == old:
        return True
    if not (isinstance(new, FunctionType) and isinstance(old, FunctionType)):
        return False
    if (new.__module__, new.__qualname__) != (old.__module__, old.__qualname__):
        return False
    if new.__code__.co_filename != old.__code__.co_filename:
        return new.__name__ != "<lambda>"
    return new.__code__.co_firstlineno == old.__code__.co_firstlineno


def _location(function: Callable[..., Any]) -> str:
    """Return the name, file and line of a function."""
    while isinstance(function, partial):
        function = function.func
    code = getattr(unwrap(function), "__code__", None)
    name = getattr(function, "__qualname__", repr(function))
    return f"{name} ({code.co_filename}:{code.co_firstlineno})" if code else name
