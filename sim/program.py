"""The program that runs on a simulated machine: ``mesh.Node``, or your own."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias


class Program(Protocol):
    """What a world starts and stops. It is made with ``(name, *, env, data, **options)``."""

    async def start(self) -> object: ...

    async def stop(self) -> object: ...


def _agents_of(program: object) -> AgentsExtension | None:
    """``None`` unless the program is a ``Node``."""
    if not hasattr(program, "_runtime"):
        return None
    from mesh import Node  # late: ``sim`` is imported by programs that have no mesh in them
    from mesh.extensions.agents.extension import AgentsExtension

    return AgentsExtension.of(program) if isinstance(program, Node) else None


def app_of(program: Any) -> list[str]:
    """The names of a ``Node``'s agents, or else of its handlers."""
    if (extension := _agents_of(program)) is None:
        return []
    registry = program._registry
    agents = [f"agent {agent.name}" for agent in extension.added]
    handlers = [f"handler {name}" for name in registry.by_name if not name.startswith("mesh/")]
    return agents or handlers or (["on_message"] if registry.on_message else [])


def detach_agents(program: object) -> None:
    """The program has ended without a stop. Its agents outlive it, and must not publish new functions through it."""
    if (extension := _agents_of(program)) is not None:
        for agent in extension.added:
            agent.added_to.discard(extension)


Factory: TypeAlias = Callable[..., Any]

# ``World`` alone is a world of nodes, ``World[App]`` one of your own program: an editor then knows what a ``.node`` is.
if TYPE_CHECKING:
    from typing_extensions import TypeVar

    from mesh import Node
    from mesh.extensions.agents.extension import AgentsExtension

    P = TypeVar("P", default=Node)
    Q = TypeVar("Q")
else:
    from typing import TypeVar

    P, Q = TypeVar("P"), TypeVar("Q")
