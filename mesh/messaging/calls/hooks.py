"""Runs hooks around each call and each handler, for traces and metrics: ``node.instrument``."""

import asyncio
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from contextvars import Context as Variables
from dataclasses import dataclass, replace
from types import TracebackType
from typing import Any, Literal, TypeAlias

from gossamer.mesh.base import own_names
from gossamer.mesh.base.callbacks import Callback, Callbacks
from gossamer.mesh.messaging.content.metadata import Context, Trace
from gossamer.mesh.messaging.content.received import Message, Request
from gossamer.mesh.messaging.content.spans import Sending, Span, Spans
from gossamer.mesh.messaging.content.trace import Cause, handler_span, sender_span
from gossamer.transport.identity import NodeId

OWN = "mesh/"  # the names of the requests of extensions begin with this
CANCELLED = (asyncio.CancelledError, GeneratorExit)

Kind: TypeAlias = Literal["send", "request", "stream", "publish", "broadcast"]


@dataclass(slots=True, eq=False)
class CallInfo:
    """Describes a call to the hooks of ``Node.instrument``.

    - ``is_handler``: True for a run of one of this node's handlers, False for a call that this node makes.
    - ``kind``: the method that was called. For a handler it is "request", "stream", or "send" for everything that
      ``on_message`` receives.
    - ``name``: the name of the request or the topic. It is empty for messages.
    - ``peer``: the other node, or None for all nodes.
    - ``trace``: the trace that is sent with the call. A hook may replace it before the call starts, so that the
      receiver's spans become children of the program's own.
    - ``outcome``: after the call, "ok", "cancelled" or the name of the exception.
    - ``duration_s``: after the call, how long it took.
    """

    kind: Kind
    name: str
    peer: NodeId | None
    is_handler: bool
    trace: Trace | None
    outcome: str = ""
    duration_s: float = 0.0


Hook = Callable[[CallInfo], AbstractContextManager[Any]]


class CallHooks(Callbacks[Hook]):
    """The hooks of one node. While it runs, ``spans`` records a span around them."""

    spans: Spans | None = None
    own = own_names.REQUESTS  # the requests of extensions, which hooks do not see

    def hide(self, name: str) -> None:
        """Hide the requests of this name from hooks and spans, because they belong to an extension."""
        if name not in self.own:
            self.own |= {name}

    def calling(
        self,
        kind: Kind,
        name: str,
        peer: NodeId | None,
        context: Context,
        cause: Cause = None,
        variables: Variables | None = None,
    ) -> AbstractContextManager[bytes]:
        """Return a context manager for an outgoing call, which gives the encoded metadata to send with it."""
        if kind != "publish" and name in self.own:
            return nullcontext(context.about)
        span = None if self.spans is None else sender_span(self.spans, kind, name, peer, context, cause)
        if not self._callbacks:
            return span or nullcontext(context.about)
        return CallScope(self, CallInfo(kind, name, peer, False, context.trace), span, context, variables)

    def handling(
        self, kind: Kind, name: str, received: Message[Any] | Request[Any]
    ) -> AbstractContextManager[Span | None]:
        """Return a context manager for a run of a handler, which gives its span."""
        if name in self.own:
            return _NOTHING
        span = None if self.spans is None else handler_span(self.spans, name, received)
        if not self._callbacks:
            return span or _NOTHING
        return HookScope(self, CallInfo(kind, name, received.sender, True, received.trace), span)


_NOTHING: AbstractContextManager[None] = nullcontext()


class HookScope:
    """Runs all hooks around one call, the first one outermost. A hook sees the call's exception, but cannot change the
    outcome by what it raises or returns.

    ``variables`` is a context in which to run the hooks. A stream needs one, since other code runs between its reads.
    """

    __slots__ = ("_began", "_call", "_entered", "_hooks", "_span", "_variables")

    def __init__(self, hooks: CallHooks, call: CallInfo, span: Span | None, variables: Variables | None = None) -> None:
        self._hooks = hooks
        self._call = call
        self._span = span
        self._variables = variables
        self._entered: list[tuple[Callback[Hook], AbstractContextManager[Any]]] = []

    def __enter__(self) -> Any:
        if self._span is not None:
            self._span.__enter__()
        self._enter_hooks()
        return self._span

    def _enter_hooks(self) -> None:
        self._began = asyncio.get_running_loop().time()
        for hook in self._hooks:
            try:
                scope = self._run(hook.call, self._call)
                self._run(scope.__enter__)
            except Exception as error:  # noqa: BLE001 - a program's hook may raise anything
                hook.failed(error)
            else:
                self._entered.append((hook, scope))

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        call = self._call
        call.duration_s = asyncio.get_running_loop().time() - self._began
        if kind is None:
            call.outcome = "ok"
        elif kind in CANCELLED:
            call.outcome = "cancelled"
        else:
            call.outcome = kind.__name__
        while self._entered:
            hook, scope = self._entered.pop()
            try:
                self._run(scope.__exit__, kind, error, trace)
            except Exception as raised:  # noqa: BLE001 - a program's hook may raise anything
                if raised is not error:
                    hook.failed(raised)
        if self._span is not None:
            self._span.__exit__(kind, error, trace)

    def _run(self, function: Callable[..., Any], *values: Any) -> Any:
        return function(*values) if self._variables is None else self._variables.run(function, *values)


class CallScope(HookScope):
    """The scope of an outgoing call. It gives the encoded metadata, with the trace that the hooks have chosen."""

    __slots__ = ("_context",)

    def __init__(
        self, hooks: CallHooks, call: CallInfo, span: Sending | None, context: Context, variables: Variables | None
    ) -> None:
        super().__init__(hooks, call, span, variables)
        self._context = context

    def __enter__(self) -> bytes:
        span = self._span
        context = self._context
        if isinstance(span, Sending):
            span.__enter__()
            context = span.context
        self._call.trace = context.trace
        self._enter_hooks()
        chosen = self._call.trace
        if isinstance(chosen, Trace) and chosen is not context.trace and (chosen := chosen.checked()):
            context = replace(context, trace=chosen)
            if span is not None:  # the receiver's span names this one as its parent
                span.parent_id = span.parent_id if chosen.id == span.trace_id else ""
                span.trace_id = chosen.id
                span.span_id = chosen.span
        return context.about
