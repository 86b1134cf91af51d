"""A proxy agent for an external MCP or A2A server. It stays connected, and offers the server's current tools."""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from math import inf
from random import Random
from typing import Any

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.agents.agent import Agent, Function
from gossamer.mesh.extensions.agents.call import Call, NotRun
from gossamer.mesh.extensions.agents.errors import RetryAfter
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.agents.records import CAPABILITIES_MAX, PROBLEM_CHARS_MAX
from gossamer.mesh.integrations.gateway.backends.base import NoEndpoint
from gossamer.mesh.integrations.gateway.backends.tool_list import Tool, TooManyTools, fitting
from gossamer.mesh.integrations.gateway.base.external_functions import add_function, as_word, as_words
from gossamer.transport.backoff import Backoff

ANSWER_S = 60.0  # timeout for a connection or a list of tools: a command may have to install its server first
CLOSE_S = 10.0  # timeout for closing a connection, which may have to kill a process; it is then cancelled
CHECK_S = 30.0  # how often the tools are listed, for servers that announce neither changes nor their end
GAP_S = 0.2  # the shortest time between two such checks, however often a server announces changes
REFUSALS_S = 1.0  # how long a lost session stays open, so that running calls are refused, too, and can be repeated
PAUSE_S = 0.25  # before reconnecting; it doubles each time, and is reset by a connection that lasts ``PAUSE_MAX_S``
PAUSE_MAX_S = 30.0

log = escaping_logger("gossamer.gateway")


class Failure(Exception):
    """A server cannot be used. The text has the cause."""


class NotSent(Failure):
    """The server could not be reached, so it has not received the call."""


class RateLimited(Failure):
    """The server has answered with 429, so the request did not run. The connection is still good."""

    def __init__(self, cause: str, pause_s: float) -> None:
        super().__init__(cause)
        self.pause_s = pause_s


class ToolLimited(RateLimited):
    """A gateway has reported the rate limit of one function. Other requests, such as reconnects, need not wait."""


class SessionLost(Failure):
    """The server has refused a request because it no longer knows the session. The request did not run."""


class Connection(ABC):
    """One connection to a server. ``name`` is the server's own name.

    It sets ``needs_check`` when its tools may have changed, or it may be broken. ``has_ended``: it certainly is.
    ``refusals`` reports which tools were left out of the last list, and why.
    """

    def __init__(self) -> None:
        self.name = ""
        self.has_ended = False
        self.needs_check = asyncio.Event()
        self.refusals: list[str] = []
        self._has_remarked: set[str] = set()

    def remark(self, tool: str, text: str) -> None:
        """Log what the server has sent that is in no result. The first time for each tool, it is a warning."""
        if text:
            level = logging.INFO if tool in self._has_remarked else logging.WARNING
            log.log(level, "%.100r sent content that is not part of any result: %.1000r", tool or self.name, text)
            if len(self._has_remarked) < CAPABILITIES_MAX:
                self._has_remarked.add(tool)

    @abstractmethod
    async def tools(self) -> list[Tool]:
        """Return what the server offers now. Raises ``Failure``, or any error of its library."""

    @abstractmethod
    async def call(self, tool: Tool, arguments: Any, call: Call) -> Any:
        """Return the result of a tool. After ``SessionLost``, the call is repeated on a new connection."""


class Imported:
    """Keeps an agent in sync with a server. ``connect`` opens a connection, and ``where`` names the server in errors.

    While the server cannot be used, the agent is "disconnected" and its ``problem`` has the cause.
    """

    agent: Agent
    _chosen: frozenset[str] | None

    def __init__(
        self,
        node: CoreNode,
        where: str,
        connect: Callable[[], AbstractAsyncContextManager[Connection]],
        prefix: str = "",
    ) -> None:
        self._node = node
        self._where = where
        self._connect = connect
        self._prefix = prefix
        self._tools: list[Tool] = []  # the last list of the server, also if it was not taken
        self._connection: Connection | None = None
        self._is_decided = asyncio.Event()  # there is a connection or a problem; until then, calls wait
        self._calls = 0
        self._limited_until = -inf  # by the loop's clock: the end of the pause that the server has asked for
        self._refusals: list[str] = []  # those that were logged last

    async def add(self, name: str | None, namespace: str, type: str, chosen: Iterable[str] | None) -> Agent:
        """Add the agent to the node, with all tools or the ``chosen`` ones.

        Raises ``NoEndpoint``, ``TooManyTools`` and ``ValueError``; nothing is added then.
        """
        self._chosen = None if chosen is None else frozenset([chosen] if isinstance(chosen, str) else chosen)
        try:
            connection = await self._list_tools()
        except Exception as failed:
            raise NoEndpoint(self._where, cause_of(failed)) from failed
        self._report(connection, self._tools)
        names = [each.name for each in self._tools]
        if missing := sorted(set(self._chosen or ()) - set(names)):
            why = "".join(f"; {each}" for each in self._refusals if repr(missing[0]) in each)
            raise ValueError(f"{self._where} has no tool {missing[0]!r}; it has {names!r:.1000}{why}")
        self.agent = Agent(as_word(name or connection.name or type), namespace=namespace, type=type)
        self.agent.functions = self._functions()
        self.agent.on_start(self.stay_connected)
        agents = AgentsExtension.of(self._node)
        if any((each.namespace, each.name) == (namespace, self.agent.name) for each in agents.host.runners):
            raise ValueError(
                f"this node has an agent {self.agent.name!r} already: give {self._where} another with name="
            )
        return agents.add(self.agent)

    async def _list_tools(self) -> Connection:
        """Read the first list of tools, and return the closed connection. This waits for a short rate limit."""
        deadline = asyncio.get_running_loop().time() + ANSWER_S
        backoff = Backoff(PAUSE_S, PAUSE_MAX_S, Random())
        while True:
            try:
                async with _held(self._connect()) as connection, asyncio.timeout(ANSWER_S):
                    self._tools = await connection.tools()
            except RateLimited as limited:
                self._note_limit(max(limited.pause_s, backoff.next_s()))
                if self._limited_until > deadline:
                    raise
                await self._wait_for_limit()
            else:
                return connection

    def _note_limit(self, pause_s: float) -> None:
        self._limited_until = max(self._limited_until, asyncio.get_running_loop().time() + pause_s)

    async def _wait_for_limit(self) -> None:
        while (left_s := self._limited_until - asyncio.get_running_loop().time()) > 0:  # noqa: ASYNC110 - it may grow
            await asyncio.sleep(left_s)

    async def stay_connected(self) -> None:
        """Connect, and reconnect after each failure, until the node stops."""
        backoff = Backoff(PAUSE_S, PAUSE_MAX_S, Random())
        clock = asyncio.get_running_loop().time
        # The node may have started again.
        self._connection = None
        self._is_decided = asyncio.Event()
        self._limited_until = -inf
        while True:
            began = clock()
            try:
                async with _held(self._connect()) as connection:
                    await self._follow(connection)
            except Exception as failed:  # noqa: BLE001 - whatever a server causes, it is tried again
                if isinstance(failed, RateLimited):
                    self._note_limit(failed.pause_s)
                    self._connection = None
                    self._is_decided.set()
                else:
                    self._lose(cause_of(failed))
            else:
                continue
            if clock() - began >= PAUSE_MAX_S:
                backoff.reset()
            await asyncio.sleep(backoff.next_s())
            await self._wait_for_limit()
            if not self.agent.problem:
                self._is_decided.clear()

    async def _follow(self, connection: Connection) -> None:
        """Check ``connection`` until it fails. Returns if the server only wants a new session."""
        has_worked = False
        while True:
            connection.needs_check.clear()
            try:
                async with asyncio.timeout(ANSWER_S):
                    tools = await connection.tools()
            except RateLimited as limited:
                self._note_limit(limited.pause_s)
                self._set(connection, self.agent.functions, "")
            except Exception as failed:
                if has_worked and isinstance(failed, SessionLost):
                    self._hold_calls(connection)
                    if self._calls:
                        await asyncio.sleep(REFUSALS_S)
                    log.info("%s has lost its session, so a new one begins", self._where)
                    return
                self._lose(cause_of(failed))
                if connection.has_ended or not self._calls:  # else running calls may still get their answers
                    raise
            else:
                has_worked = True
                self._gain(connection, tools)
            await asyncio.sleep(GAP_S)
            await wait_for_event(connection.needs_check, CHECK_S)
            if not connection.has_ended:
                await self._wait_for_limit()

    def _hold_calls(self, connection: Connection) -> None:
        if self._connection is connection:
            self._connection = None
            self._is_decided.clear()

    def _report(self, connection: Connection, tools: list[Tool]) -> None:
        """Log the tools that cannot be offered, if they are others than before."""
        names = Counter(each.name for each in tools)
        twice = [
            f"of the server's {count} tools named {name!r:.100}, only the last is used"
            for name, count in names.items()
            if count > 1
        ]
        if (refusals := [*connection.refusals, *twice][:CAPABILITIES_MAX]) != self._refusals:
            self._refusals = refusals
            for each in refusals:
                log.warning("%s: %s", self._where, cause_of(Failure(each)))

    def _gain(self, connection: Connection, tools: list[Tool]) -> None:
        self._report(connection, tools)
        functions = self.agent.functions
        if tools != self._tools:
            self._tools = tools
            try:
                functions = self._functions()
            except TooManyTools as refused:
                log.warning("the agent %r keeps its former tools: %s", self.agent.name, refused)
        if self.agent.problem:
            log.info("the agent %r is connected to %s again", self.agent.name, self._where)
        self._set(connection, functions, "")

    def _lose(self, cause: str) -> None:
        if cause != self.agent.problem:
            log.warning("the agent %r is disconnected from %s: %s", self.agent.name, self._where, cause)
        self._set(None, self.agent.functions, cause)

    def _set(self, connection: Connection | None, functions: dict[str, Function], problem: str) -> None:
        self._connection = connection
        self._is_decided.set()
        if functions is not self.agent.functions or problem != self.agent.problem:
            AgentsExtension.of(self._node).host.update(self.agent, functions, problem)

    def _functions(self) -> dict[str, Function]:
        """Return the server's tools as functions. Raises ``TooManyTools``."""
        made = Agent("tools", type=self.agent.type)
        tools = [tool for tool in self._tools if self._chosen is None or tool.name in self._chosen]
        words = as_words([self._prefix + each.name for each in tools])
        for each in fitting(self._where, tools, AgentsExtension.of(self._node).host.bytes_free(self.agent)):
            add_function(
                made, words[self._prefix + each.name], partial(self._call, each), description=each.description,
                schema=each.arguments, result=each.result, tags=each.tags, idempotent=each.idempotent,
                title=each.title, hints=each.hints,
            )  # fmt: skip
        return made.functions

    async def _call(self, tool: Tool, arguments: Any, call: Call) -> Any:
        try:
            return await self._call_once(tool, arguments, call)
        except SessionLost:
            return await self._call_once(tool, arguments, call)

    def _not_run(self, cause: str) -> NotRun:
        return NotRun(f"the agent {self.agent.name!r} is disconnected: {cause}")

    async def _call_once(self, tool: Tool, arguments: Any, call: Call) -> Any:
        while (connection := self._connection) is None:
            if self._is_decided.is_set() and not self.agent.problem:
                left_s = self._limited_until - asyncio.get_running_loop().time()
                raise _retry_after("the server has refused a connection with HTTP 429", max(left_s, PAUSE_S))
            if self._is_decided.is_set():
                raise self._not_run(self.agent.problem)
            await self._is_decided.wait()
        self._calls += 1
        try:
            return await connection.call(tool, arguments, call)
        except RateLimited as limited:
            if not isinstance(limited, ToolLimited):
                self._note_limit(limited.pause_s)
            raise _retry_after(cause_of(limited), limited.pause_s) from limited
        except Failure as failed:
            if isinstance(failed, SessionLost):
                self._hold_calls(connection)
            connection.needs_check.set()
            if isinstance(failed, NotSent):
                raise self._not_run(cause_of(failed)) from failed
            raise
        finally:
            self._calls -= 1
            if self._connection is not connection:  # it was kept open for this call
                connection.needs_check.set()


def _retry_after(cause: str, pause_s: float) -> RetryAfter:
    error = RetryAfter(pause_s, shared=True)
    error.args = (f"{cause}; {error}",)
    return error


@asynccontextmanager
async def _held(connecting: AbstractAsyncContextManager[Connection]) -> AsyncIterator[Connection]:
    """Hold a connection in a task of its own during the block. Raises ``TimeoutError`` after ``ANSWER_S``.

    The task groups of the MCP SDK cancel the task that has entered them. And an error or a cancellation that passes
    through them can get a cyclic ``__context__``, on which ``AsyncExitStack`` loops forever. So they see neither.
    """
    opened: asyncio.Future[Connection] = asyncio.get_running_loop().create_future()
    release = asyncio.Event()

    async def hold() -> Failure:
        try:
            async with connecting as connection:
                opened.set_result(connection)
                await release.wait()
        except RateLimited as limited:
            return RateLimited(cause_of(limited), limited.pause_s)
        except Exception as failed:  # noqa: BLE001 - it is raised as a ``Failure``
            return Failure(cause_of(failed))
        return Failure("")

    holder = asyncio.create_task(hold())
    try:
        either: list[asyncio.Future[Any]] = [opened, holder]
        await asyncio.wait(either, timeout=ANSWER_S, return_when=asyncio.FIRST_COMPLETED)
        if not opened.done():
            raise holder.result() if holder.done() else TimeoutError()
        yield opened.result()
    finally:
        release.set()
        try:
            if opened.done():
                await asyncio.wait([holder], timeout=CLOSE_S)
        finally:
            holder.cancel()
        await asyncio.wait([holder], timeout=CLOSE_S)


def cause_of(failed: BaseException) -> str:
    """Return in one line why a server cannot be used. Libraries wrap the cause in groups and in errors of their own."""
    while isinstance(failed, BaseExceptionGroup):
        failed = failed.exceptions[0]
    text = str(failed) or ("it did not answer in time" if isinstance(failed, TimeoutError) else type(failed).__name__)
    return "".join(each if each.isprintable() else " " for each in text[:PROBLEM_CHARS_MAX])
