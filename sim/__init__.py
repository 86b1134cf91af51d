"""The simulator: real nodes in virtual time, with a network, disks and clocks that follow a seed.

Programs import from ``gossamer.sim``.
"""

import mesh.compat.old_paths  # noqa: F401
from sim.base.errors import Deadlock, Gone, Livelock, NotSimulated, SimError
from sim.base.faults import Fault
from sim.convergence import check_clocks, converged
from sim.extensions.tasks.endurance import Survived, survives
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
