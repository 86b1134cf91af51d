"""The program that runs on a simulated machine: ``mesh.Node``, or your own."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias


class Program(Protocol):
    """What a world starts and stops. It is made with ``(name, *, env, data, **options)``."""

    async def start(self) -> object: ...

    async def stop(self) -> object: ...


def detach_agents(program: object) -> None:
    """The program has ended without a stop. Its agents outlive it, and must not publish new functions through it."""
    if program is None:
        return
    from mesh import Node  # late: ``sim`` is imported by programs that have no mesh in them
    from mesh.work.agents.extension import AgentsExtension

    if isinstance(program, Node):
        extension = AgentsExtension.of(program)
        for agent in extension.added:
            agent.added_to.discard(extension)


Factory: TypeAlias = Callable[..., Any]

# ``World`` alone is a world of nodes, ``World[App]`` one of your own program: an editor then knows what a ``.node`` is.
if TYPE_CHECKING:
    from typing_extensions import TypeVar

    from mesh import Node

    P = TypeVar("P", default=Node)
    Q = TypeVar("Q")
else:
    from typing import TypeVar

    P, Q = TypeVar("P"), TypeVar("Q")
