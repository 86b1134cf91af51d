"""``Agent``, as programs write it: its functions, loops and limits. It runs once a node has it."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, TypeVar

from mesh import Node
from mesh.agents.parameters import Parameters
from mesh.agents.records import Capability, check_word
from mesh.agents.task_function import RETRIES, TaskFunction, declare

F = TypeVar("F", bound=Callable[..., Any])
Work = Callable[[], Awaitable[None] | None]

HERE: ContextVar[Node] = ContextVar("gossamer.node")
"""The node on which the running function's agent lives."""

TIMEOUT_S = 300.0  # a function may take so long, unless it says otherwise (a guess: the same as for handlers)


@dataclass(frozen=True, slots=True)
class Function:
    """One function that others call. ``offer``: how the directory lists it; None for a plain handler."""

    name: str
    call: Callable[..., Any]
    parameters: Parameters
    timeout: float
    limit: int | None
    offer: Capability | None

    @property
    def is_stream(self) -> bool:
        return inspect.isasyncgenfunction(self.call)


@dataclass(frozen=True, slots=True)
class Loop:
    """Work that is repeated while the agent runs."""

    every_s: float
    work: Work


class Agent:
    """An agent: functions under one name, offered to all nodes of a mesh.

    ``callers``: only nodes with one of these agents may call it, and nodes without any agent; None: everybody may.
    ``type`` and ``tags`` are words for those who choose among agents. ``max_concurrency``: calls at once, in all
    functions together; a call beyond that goes to another provider. Hand it to a node with ``node.add(agent)``, or
    start its file with ``gossamer run FILE.py``.
    """

    _is_value = True  # not bound to a node's loop: the blocking form returns it without a proxy

    def __init__(
        self, name: str, *, namespace: str = "default", type: str = "", tags: Sequence[str] = (),
        max_concurrency: int | None = None, callers: Sequence[str] | None = None,
    ) -> None:  # fmt: skip
        self.config: Mapping[str, Any] = {}  # what a crew's file says of it
        self.callers = None if callers is None else tuple(callers)
        self.name, self.namespace = check_word("agent", name), check_word("namespace", namespace)
        self.type, self.tags = type, tuple(tags)
        self.max_concurrency = _limit(max_concurrency)
        self.functions: dict[str, Function] = {}
        self.tasks: list[TaskFunction] = []
        self.loops: list[Loop] = []
        self.starts: list[Work] = []
        self.warmups: list[Work] = []
        self.checks: list[Callable[[], Any]] = []

    @property
    def node(self) -> Node:
        """The node it lives on, for use inside its functions. In tests one agent may live on several nodes."""
        try:
            return HERE.get()
        except LookupError:
            raise RuntimeError("agent.node is known inside the agent's own functions, while they run") from None

    def on(self, name: str, *, timeout: float = TIMEOUT_S) -> Callable[[F], F]:
        """Decorator: a function that is called by this agent's name: ``node.call("ping", agent="translator")``."""
        return self._register(name, timeout, None, None)

    def capability(
        self, name: str, *, version: str = "1", tags: Sequence[str] = (), timeout: float = TIMEOUT_S,
        idempotent: bool = False, max_concurrency: int | None = None,
    ) -> Callable[[F], F]:  # fmt: skip
        """Decorator: a function that is found by what it does: ``node.call("translate", {"text": …})``.

        An async generator streams its answer. A plain ``def`` runs in a thread. ``idempotent``: running it twice does
        no harm, so a call whose answer was lost is repeated at another provider by itself.
        """
        offer = Capability(name, version=str(version), tags=tuple(tags), idempotent=idempotent)
        return self._register(name, timeout, _limit(max_concurrency), offer)

    def task(
        self, name: str, *, version: str | int | None = None, timeout: float | None = None,
        stalled: float | None = None, cron: str | None = None, retries: int = RETRIES,
        max_concurrency: int | None = None, exclusive: bool = False, keep: float | timedelta | None = None,
    ) -> Callable[[F], F]:  # fmt: skip
        """Decorator: long work that ends even if its node does not: ``await node.submit("report", {"topic": …})``.

        The function gets a ``TaskContext`` by a parameter annotated so. ``version``: running tasks stay with the one
        they began with, so keep the old function beside the new one until none is left. ``timeout``: seconds for one
        attempt; ``stalled``: the longest time without a sign of progress; neither counts while the task waits.
        ``retries``: attempts after the first one. ``cron``: submit it at these times, in UTC: "0 2 * * *".
        ``exclusive``: in a network cut only a side with a majority of its keepers runs it, and ``ctx.epoch`` is a
        fencing token. ``keep``: seconds for which it stays after its end; by default an hour, or 7 days if it failed.
        """
        if callable(name):
            raise TypeError(f'a task has a name: write @agent.task("NAME") above {name!r}')
        limit = _limit(max_concurrency)

        def register(function: F) -> F:
            made = declare(
                check_word("task", name),
                function,
                version=version,
                timeout=timeout,
                stalled=stalled,
                retries=retries,
                limit=limit,
                cron=cron,
                exclusive=exclusive,
                keep=keep,
            )
            if any((each.name, each.version) == (made.name, made.version) for each in self.tasks):
                raise ValueError(f"the agent {self.name!r} has a task {name!r} already: give this one another version")
            self.tasks.append(made)
            with suppress(AttributeError):  # for tests, which are given the function
                function.task = self, made  # type: ignore[attr-defined]
            return function

        return register

    def every(self, seconds: float) -> Callable[[F], F]:
        """Decorator: run a function again and again, ``seconds`` after it ended. One that raises is logged, and started
        again after a longer and longer wait."""
        if not seconds > 0:
            raise ValueError(f"every() takes a number of seconds above 0, not {seconds!r}")

        def register(work: F) -> F:
            self.loops.append(Loop(seconds, work))
            return work

        return register

    def on_start(self, work: F) -> F:
        """Decorator: run a function once, when a node has started the agent."""
        self.starts.append(work)
        return work

    def warmup(self, work: F) -> F:
        """Decorator: run a function before the agent takes its first call."""
        self.warmups.append(work)
        return work

    def ready(self, check: F) -> F:
        """Decorator: ask this function every few seconds whether the agent can take calls. While it returns False or
        raises, the agent stays listed and gets none."""
        self.checks.append(check)
        return check

    def _register(self, name: str, timeout: float, limit: int | None, offer: Capability | None) -> Callable[[F], F]:
        check_word("function", name)
        if not timeout > 0:
            raise ValueError(f"a timeout is a number of seconds above 0, not {timeout!r}")

        def register(function: F) -> F:
            if name in self.functions:
                raise ValueError(f"the agent {self.name!r} has a function {name!r} already: give this one another name")
            if inspect.isgeneratorfunction(function):
                raise TypeError(f"{function!r} is a generator; one that streams is async: write `async def`")
            parameters = Parameters(function)
            listed = offer and offer.described(function, parameters)
            self.functions[name] = Function(name, function, parameters, timeout, limit, listed)
            return function

        return register

    def __repr__(self) -> str:
        return f"Agent({self.name!r}, namespace={self.namespace!r})"


def _limit(given: int | None) -> int | None:
    if given is not None and (not isinstance(given, int) or given < 1):
        raise ValueError(f"max_concurrency is a number of calls from 1, or None, not {given!r}")
    return given
