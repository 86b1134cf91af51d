"""Hooks around each call and each handler, for traces and metrics: ``node.instrument``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from contextvars import Context as Variables
from dataclasses import dataclass, replace
from types import TracebackType
from typing import Any, Literal, TypeAlias

from mesh.base import own_names
from mesh.base.callbacks import Callback, Callbacks
from mesh.messaging.content.metadata import Context, Trace
from mesh.messaging.content.received import Message, Request
from mesh.messaging.content.spans import Sending, Span, Spans
from mesh.messaging.content.trace import Cause, handler_span, sender_span
from mesh.transport.identity import NodeId

OWN = "mesh/"  # the names of the requests of extensions begin with this
CALLED_OFF = (asyncio.CancelledError, GeneratorExit)  # by the program, or because nobody waits for it any more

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


class Hooks(Callbacks[Hook]):
    """The hooks of one node. While it runs, ``spans`` records a span around them."""

    spans: Spans | None = None
    own = own_names.REQUESTS  # the requests of extensions, which hooks do not see

    def hide(self, name: str) -> None:
        """Count the requests of this name as those of an extension."""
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
        """Around a call; gives what travels beside it. ``variables`` as in ``Around``."""
        if kind != "publish" and name in self.own:
            return nullcontext(context.about)
        span = None if self.spans is None else sender_span(self.spans, kind, name, peer, context, cause)
        if not self._callbacks:
            return span or nullcontext(context.about)
        return Calling(self, CallInfo(kind, name, peer, False, context.trace), span, context, variables)

    def handling(self, kind: Kind, name: str, what: Message[Any] | Request[Any]) -> AbstractContextManager[Span | None]:
        """Around a handler's run; gives its span."""
        if name in self.own:
            return _NOTHING
        span = None if self.spans is None else handler_span(self.spans, name, what)
        if not self._callbacks:
            return span or _NOTHING
        return Around(self, CallInfo(kind, name, what.sender, True, what.trace), span)


_NOTHING: AbstractContextManager[None] = nullcontext()


class Around:
    """One call, within all hooks: the first is the outermost. They see the exception that it ends with, and change
    nothing by what they raise or return.

    ``variables``: run them in a context of their own, for a call that its program goes in and out of (a stream).
    """

    __slots__ = ("_began", "_call", "_hooks", "_inside", "_span", "_variables")

    def __init__(self, hooks: Hooks, call: CallInfo, span: Span | None, variables: Variables | None = None) -> None:
        self._hooks, self._call, self._span, self._variables = hooks, call, span, variables
        self._inside: list[tuple[Callback[Hook], AbstractContextManager[Any]]] = []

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
            except Exception as wrong:  # noqa: BLE001 - a program's hook may raise anything
                hook.failed(wrong)
            else:
                self._inside.append((hook, scope))

    def __exit__(
        self, kind: type[BaseException] | None, wrong: BaseException | None, trace: TracebackType | None
    ) -> None:
        call = self._call
        call.duration_s = asyncio.get_running_loop().time() - self._began
        call.outcome = "ok" if kind is None else "cancelled" if kind in CALLED_OFF else kind.__name__
        while self._inside:
            hook, scope = self._inside.pop()
            try:
                self._run(scope.__exit__, kind, wrong, trace)
            except Exception as raised:  # noqa: BLE001 - the same
                if raised is not wrong:
                    hook.failed(raised)
        if self._span is not None:
            self._span.__exit__(kind, wrong, trace)

    def _run(self, function: Callable[..., Any], *values: Any) -> Any:
        return function(*values) if self._variables is None else self._variables.run(function, *values)


class Calling(Around):
    """The same for a call of this node: gives what travels beside it, under the trace that the hooks chose."""

    __slots__ = ("_context",)

    def __init__(
        self, hooks: Hooks, call: CallInfo, span: Sending | None, context: Context, variables: Variables | None
    ) -> None:
        super().__init__(hooks, call, span, variables)
        self._context = context

    def __enter__(self) -> bytes:
        span, context = self._span, self._context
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
                span.trace_id, span.span_id = chosen.id, chosen.span
        return context.about
