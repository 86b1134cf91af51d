"""Guesses where a plain hook of an agent has to run if it has no ``on_loop``: on the event loop, or in a thread.

Release 0.2 ran a plain hook on the event loop, so it may use what belongs to that thread. Release 0.3 ran it in another
thread, so it may block. No one thread suits both, and a function cannot move once it runs. So the place is chosen
before the first run, from what its code refers to. In doubt it is a thread, where a hook cannot stall the node.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import sqlite3
import threading
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from mesh.compat.references import References, references_of

Hook = Callable[[], Any]
Call = Callable[[Hook], Awaitable[Any]]

_NEED_LOOP = (asyncio.create_task, asyncio.ensure_future, asyncio.gather, signal.signal)
_ASK_FOR_LOOP = (asyncio.current_task, asyncio.get_event_loop, asyncio.get_running_loop)
_NEED_THREAD = (asyncio.run, asyncio.Runner, asyncio.new_event_loop, asyncio.run_coroutine_threadsafe)
_THREAD_METHODS = {"run_until_complete", "call_soon_threadsafe"}
_WAITING_METHODS = {"sleep", "wait", "result", "acquire", "serve_forever"}
_SQL_METHODS = {"execute", "executemany", "executescript", "cursor"}
# These attributes of ``agent.node`` never wait, so they work the same on the loop and in a thread.
_IMMEDIATE = {"name", "id", "members", "agents", "counter", "register", "set", "flag", "list", "text"}
# These errors have no class or code of their own.
_NO_LOOP = ("no running event loop", "There is no current event loop")
_FOREIGN_CONNECTION = "SQLite objects created in a thread"

log = logging.getLogger("gossamer.agents")


class GuessedHooks:
    """Calls the plain hooks of one agent on one node, and remembers where each one runs.

    The core imports other modules of this package, so to avoid a circle it receives what it needs:

    - ``call`` runs a plain function in a thread, and ``call_on_loop`` runs it on the loop.
    - ``loop_functions`` lists the agent's functions that run on the loop, or may do so.
    - The methods of ``node_classes`` raise ``thread_error`` in other threads than the loop's.
    """

    def __init__(
        self,
        agent_name: str,
        *,
        call: Call,
        call_on_loop: Call,
        loop_functions: Callable[[], list[Callable[..., Any]]],
        node_classes: tuple[type, ...],
        thread_error: type[Exception],
    ) -> None:
        self._agent_name = agent_name
        self._call = call
        self._call_on_loop = call_on_loop
        self._loop_functions = loop_functions
        self._node_classes = node_classes
        self._thread_error = thread_error
        self._is_on_loop: dict[int, bool] = {}  # by the id of a hook, which need not be hashable

    async def call(self, hook: Hook, name: str) -> Any:
        """Run ``hook``, and return its result. ``name`` is for the log."""
        if id(hook) not in self._is_on_loop:
            self._is_on_loop[id(hook)] = False
            if await self._needs_loop(hook):
                self._move_to_loop(hook, name, "runs there")
        if not self._is_on_loop[id(hook)]:
            try:
                return await self._call(hook)
            except sqlite3.ProgrammingError as error:
                if _begins_with(error, _FOREIGN_CONNECTION):
                    self._move_to_loop(hook, name, "runs there from now on")
                raise  # a second start would repeat what this run has done
            except (self._thread_error, RuntimeError) as error:
                if not isinstance(error, self._thread_error) and not _begins_with(error, *_NO_LOOP):
                    raise
                used = references_of(hook)
                if used.has(asyncio.run_coroutine_threadsafe) and "result" in used.names:
                    raise  # on the loop it would wait for itself
            # Its code did not show the need, as when a library asks for the loop. Release 0.3 promises a second start
            # for this case, and without one an ``on_start`` that worked in both releases would never finish.
            self._move_to_loop(hook, name, "starts again there")
        return await self._call_on_loop(hook)

    def _move_to_loop(self, hook: Hook, name: str, how: str) -> None:
        self._is_on_loop[id(hook)] = True
        log.warning(
            "%s of the agent %r needs the event loop, so it %s and blocks the node while it runs: "
            "pass `on_loop=True` to its decorator, or make it `async def`",
            name,
            self._agent_name,
            how,
        )

    async def _needs_loop(self, hook: Hook) -> bool:
        used = references_of(hook)
        if used.has(*_NEED_THREAD):
            return False
        if await self._has_bound_connection(used):
            return True
        if used.names & _THREAD_METHODS:
            return False
        if used.has(*_NEED_LOOP) or (used.instances(asyncio.BaseEventLoop) and "create_task" in used.names):
            return True
        if used.has(*_ASK_FOR_LOOP) and "RuntimeError" not in used.names:  # code that catches it can do without a loop
            return True
        # The remaining signs also occur in hooks that work in a thread, so any sign of waiting outweighs them.
        if used.has_while or used.names & _WAITING_METHODS or used.of_node - _IMMEDIATE:
            return False
        if self._uses_node_directly(used):
            return True
        return self._shares_thread_local(hook, used) or self._shares_connection(hook, used)

    def _shares_thread_local(self, hook: Hook, used: References) -> bool:
        """Whether the hook uses a thread-local with values in the loop's thread, or fills one for other functions."""
        variables = used.instances(threading.local)
        if any(vars(variable) for variable in variables):
            return True
        return bool(variables) and any(
            # A function that assigns the same attributes makes its own values, as a cache for each thread does.
            other.has(*variables) and used.assigned - other.assigned
            for other in self._others(hook)
        )

    def _shares_connection(self, hook: Hook, used: References) -> bool:
        """Whether the hook opens a SQLite connection for other functions, which then have to run in the same thread."""
        if not used.has(sqlite3.connect) or used.names & {"check_same_thread", "close", "closing"}:
            return False
        signs = used.assigned | _SQL_METHODS
        return any(other.names & signs and not other.has(sqlite3.connect) for other in self._others(hook))

    def _others(self, hook: Hook) -> list[References]:
        """The references of the agent's other functions that run on the loop, or may do so."""
        return [references_of(other, with_async=True) for other in self._loop_functions() if other is not hook]

    def _uses_node_directly(self, used: References) -> bool:
        """Whether the hook calls a node or its state other than through ``agent.node``. They refuse other threads."""
        classes = {type(thing) for thing in used.objects.values() if issubclass(type(thing), self._node_classes)}
        return any(callable(getattr(cls, name, None)) for cls in classes for name in used.names)

    async def _has_bound_connection(self, used: References) -> bool:
        """Whether the hook uses a SQLite connection that is bound to this thread. Only a failed call reveals that."""
        cursors = used.instances(sqlite3.Cursor)
        for connection in (*used.instances(sqlite3.Connection), *(cursor.connection for cursor in cursors)):
            if _is_usable(connection) and not await self._call(partial(_is_usable, connection)):
                return True
        return False


def _begins_with(error: Exception, *texts: str) -> bool:
    try:
        return str(error).startswith(texts)
    except Exception:  # noqa: BLE001 - the application's `__str__`
        return False


def _is_usable(connection: sqlite3.Connection) -> bool:
    try:
        sqlite3.Connection.cursor(connection).close()
    except sqlite3.ProgrammingError:
        return False
    return True
