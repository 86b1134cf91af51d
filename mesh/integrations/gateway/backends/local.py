"""The backend for agents that are functions of this process: for tests, and for programs without a mesh."""

import inspect
from collections.abc import Callable
from typing import Any

from gossamer.crdt.typed.hints import signature_of
from gossamer.crdt.typed.plain import plain
from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.extensions.agents.results import marked
from gossamer.mesh.integrations.gateway.backends.base import NoEndpoint, Reply, Turn
from gossamer.mesh.integrations.gateway.base.values import to_arguments, to_parts, with_parts


class LocalBackend:
    """A ``Backend`` for functions in this process.

    An address is a function, an async function or an async generator. It receives the ``Turn``, or only its text if the
    parameter is named ``text``.
    """

    def __init__(self) -> None:
        self._functions: dict[str, Callable[..., Any]] = {}

    async def register_endpoint(self, name: str, address: Callable[..., Any]) -> None:
        self._functions[name] = address

    async def spawn_local_agent(self, agent: Agent) -> str:
        """Register the only function of ``agent``, to run without a mesh. Returns the name of the agent."""
        (function,) = agent.functions.values()
        parameters = function.parameters

        def run(turn: Turn) -> Any:
            arguments = to_arguments(turn.parts, parameters.schema, {"context_id": turn.context})
            return function.call(**parameters.read(plain(arguments), None))

        self._functions[agent.name] = run
        return agent.name

    async def connect(self, name: str) -> Callable[..., Any]:
        if name not in self._functions:
            raise NoEndpoint(name)
        return self._functions[name]

    async def send(self, connection: Callable[..., Any], turn: Turn) -> Reply:
        text = "".join(each.text or "" for each in turn.parts)
        value = connection(text if "text" in signature_of(connection).parameters else turn)
        if not inspect.isasyncgen(value):
            value = await value if inspect.isawaitable(value) else value
            return Reply.of(to_parts(with_parts(*marked(value))), value)
        parts = []
        async for item in value:
            for part in to_parts(with_parts(*marked(item))):
                parts.append(part)
                if turn.on_part is not None:
                    turn.on_part(part)
        return Reply.of(parts)

    async def health_check(self, name: str) -> bool:
        return name in self._functions

    async def close(self) -> None:
        self._functions.clear()
