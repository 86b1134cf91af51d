"""The interface through which real servers use a ``World``, without importing it."""

from contextlib import ExitStack
from typing import Any, Protocol

from gossamer.sim.loop.loop import SimLoop
from gossamer.sim.machine.ambient import Ambient
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.servers.transcript import Transcript


class ServerServices(Protocol):
    """The members of ``World`` that this package uses."""

    _ambient: Ambient
    _cleanup: ExitStack
    _costly_queries: int
    _server_hosts: set[str]
    _transcript: Transcript | None
    damage: Any
    loop: SimLoop
    scheduler: Scheduler

    def start_hosts(self) -> None: ...
