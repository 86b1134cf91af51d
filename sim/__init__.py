"""The simulator: real nodes in virtual time, with a network, disks and clocks that follow a seed.

Programs import from ``gossamer.sim``.
"""

from typing import TYPE_CHECKING

from crdt.core.name_table import NameTable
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
    _NAMES = {"sim.extensions.tasks.endurance": "Survived survives"}
    __getattr__ = NameTable(globals(), _NAMES, extensions="mesh.base.extensions").load
