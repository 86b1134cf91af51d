"""The simulator: real nodes in virtual time, with a network, disks and clocks that follow a seed.

Programs import from ``gossamer.sim``.
"""

from typing import TYPE_CHECKING

from mesh.base.extensions import require
from sim.base.errors import Deadlock, Gone, Livelock, NotSimulated, SimError
from sim.base.faults import Fault
from sim.convergence import check_clocks, converged
from sim.host import Host
from sim.node import SimNode
from sim.scenario import scenario
from sim.world import NeverFired, NodeFailed, NotReached, World

__all__ = [
    "Deadlock",
    "Fault",
    "Gone",
    "Host",
    "Livelock",
    "NeverFired",
    "NodeFailed",
    "NotReached",
    "NotSimulated",
    "SimError",
    "SimNode",
    "Survived",
    "World",
    "check_clocks",
    "converged",
    "scenario",
    "survives",
]

if TYPE_CHECKING:
    from sim.extensions.tasks.endurance import Survived, survives
else:

    def __getattr__(name):
        if name not in ("Survived", "survives"):
            raise AttributeError(f"module 'sim' has no attribute {name!r}")
        require("tasks", name)
        from sim.extensions.tasks import endurance

        return getattr(endurance, name)
