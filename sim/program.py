"""The program that runs on a simulated machine: ``mesh.Node``, or your own."""

from collections.abc import Callable
from typing import Any, Protocol, cast

from gossamer.sim.extensions import modules_named
from gossamer.transport.base import Env


class Program(Protocol):
    """What a world starts and stops. It is made with ``(name, *, env, data, **options)``."""

    async def start(self) -> object: ...

    async def stop(self) -> object: ...


def mesh_node(name: str, *, env: Env, data: str | None, **options: Any) -> Any:
    """Create the default program, which is an unmodified ``Node``."""
    from gossamer.mesh.node import Node  # late: ``sim`` is imported by programs that have no mesh in them

    return Node(name, env=env, data=data, **options)


def _is_node(program: object) -> bool:
    if not hasattr(program, "_runtime"):
        return False
    from gossamer.mesh.node import Node  # late: ``sim`` is imported by programs that have no mesh in them

    return isinstance(program, Node)


def app_of(program: Any) -> list[str]:
    """The names of a ``Node``'s agents, or else of its handlers."""
    if not _is_node(program):
        return []
    registry = program._registry
    agents = [part for programs in modules_named("programs") for part in programs.parts_of(program)]
    handlers = [f"handler {name}" for name in registry.by_name if not name.startswith("mesh/")]
    return agents or handlers or (["on_message"] if registry.on_message else [])


def detach_agents(program: object) -> None:
    """Detach the agents of an ended program. They outlive it, and must not publish new functions through it."""
    if _is_node(program):
        for programs in modules_named("programs"):
            programs.detach(program)


def keep_open(program: object) -> None:
    """Make ``stop`` do nothing in the app's clean-up, since the test may read the node after the world is closed."""
    if _is_node(program):
        cast(Any, program)._opened = None


type Factory = Callable[..., Any]
