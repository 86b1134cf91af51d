"""Runs the hooks of an agent: its ``warmup``, ``on_start``, ``every`` and ``ready`` functions."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from crdt.types.handle import Handle
from mesh.base.errors import AnotherThread
from mesh.compat.agent_node import always_block
from mesh.compat.hook_guess import GuessedHooks
from mesh.core import function_threads as threads
from mesh.core.dropped_calls import plain_on_loop
from mesh.core.node import CoreNode
from mesh.extensions.agents.agent import Agent, Hook
from mesh.state.space import Space
from mesh.state.store import Store

_REMEDY = "The hook ran in a thread. If it needs the event loop, write `on_loop=True` instead of `on_loop=False`."


class Hooks:
    """Calls the hooks of one agent on one node."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._guessed = GuessedHooks(
            agent.name,
            call=_call,
            call_on_loop=_call_on_loop,
            loop_functions=self._loop_functions,
            node_classes=(CoreNode, Space, Store, Handle),
            thread_error=AnotherThread,
        )

    async def call(self, hook: Hook) -> Any:
        """Run ``hook``. The result is False if it has returned False."""
        if hook.is_async:
            return await _call(hook.function)
        if hook.on_loop is None:
            return await self._guessed.call(hook.function, hook.name)
        if hook.on_loop:
            return await _call_on_loop(hook.function)
        return await _call_in_thread(hook.function)

    def _loop_functions(self) -> list[Callable[..., Any]]:
        """The agent's functions that run on the loop, or may do so."""
        agent = self._agent
        served = [*(function.call for function in agent.functions.values()), *(task.call for task in agent.tasks)]
        streams = [function.call for function in agent.functions.values() if function.is_stream]
        hooks = [*agent.warmups, *agent.starts, *agent.checks, *(loop.work for loop in agent.loops)]
        hook_functions = [hook.function for hook in hooks if hook.on_loop is not False]
        return [*filter(threads.is_async, served), *streams, *hook_functions]


async def _call(function: Callable[[], Any]) -> Any:
    return await threads.call(function, (), {})


async def _call_on_loop(function: Callable[[], Any]) -> Any:
    async def run() -> bool:
        with plain_on_loop():
            result = function()
        if isinstance(result, Awaitable):
            result = await result
        # The rest of a result is discarded here, so that the coroutines in a returned list count as dropped.
        return result is not False

    return await _call(run)


async def _call_in_thread(function: Callable[[], Any]) -> Any:
    def run() -> Any:
        always_block(threads.HERE.get())
        try:
            return function()
        except Exception as error:
            # No class marks such errors: asyncio, SQLite, signals and thread-locals each raise another one.
            error.add_note(_REMEDY)
            raise

    return await _call(run)
