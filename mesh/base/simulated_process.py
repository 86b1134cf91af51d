"""The hook through which a node that a simulated program creates gets the simulator's clock, network and disk."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    # Local commands import this module, and must load neither asyncio nor the libraries for keys.
    from gossamer.transport.base import Env
    from gossamer.transport.directories import Directories
    from gossamer.transport.identity import Suite

WORLD_SECRET = "the secret of a world"  # used by nodes that a world spawns, and by those with ``paired=True``


class SimulatedProcess(Protocol):
    """What a node needs of a simulated process. ``locals`` has what a real process keeps in globals."""

    suite: Suite
    locals: dict[object, Any]

    @property
    def directories(self) -> Directories:
        """Those of its ``Env``."""

    def new_env(self) -> Env:
        """The clock, network and disk for a node or client that starts on the running loop."""

    def on_node(self, node: Any, *, has_started: bool) -> None:
        """A node with such an ``Env`` begins to start, or has started."""


SIMULATED: ContextVar[SimulatedProcess | None] = ContextVar("gossamer.simulated_process", default=None)


def own_directories() -> Directories:
    """Return ``Env.directories`` for code that runs before this process has an ``Env``."""
    from gossamer.transport.runtime.directories import SystemDirectories

    simulated = SIMULATED.get()
    return SystemDirectories() if simulated is None else simulated.directories


def suite_of(env: Env | None) -> Suite:
    """Return the signature scheme for a node or client with this ``env=``. The simulator may replace Ed25519."""
    from gossamer.transport.identity import ED25519

    source = env or SIMULATED.get()
    return ED25519 if source is None else source.suite
