"""The simulator: real nodes in virtual time, with a network, disks and clocks that follow a seed.

Start with ``World``, which runs nodes and injects faults. ``@scenario`` turns a function into a test that can be
replayed from its seed. ``schedules`` needs the package ``hypothesis``.
"""

from importlib.util import find_spec
from typing import TYPE_CHECKING

from gossamer.shadowing import require_ours

require_ours("sim", "mesh", "crdt")

import sim
from mesh.base.messages import LinkMessage
from sim import (
    Deadlock,
    Fault,
    Gone,
    Host,
    Livelock,
    NeverFired,
    NodeFailed,
    NotReached,
    NotSimulated,
    SimError,
    SimNode,
    World,
    check_clocks,
    converged,
    scenario,
)
from sim.base.faults import Rule
from sim.base.plan import Broke, Plan, Planned
from sim.base.seed import Seed, Source
from sim.base.shapes import Shape, bridge, ring
from sim.chaos.byzantine import corrupt
from sim.chaos.crash_points import arm
from sim.chaos.draws import draw_plan
from sim.chaos.nemesis import Nemesis
from sim.chaos.versions import newer, older
from sim.checkers.linearizability import Answer, Operation, linearizable
from sim.convergence import everybody_sees_everybody
from sim.loop.loop import SimLoop
from sim.machine.ambient import Logged
from sim.machine.machine import Process
from sim.machine.network import Network
from sim.tools.swarm import Result as SwarmResult
from sim.tools.swarm import swarm

__all__ = [
    "Answer",
    "Broke",
    "Deadlock",
    "Fault",
    "Gone",
    "Host",
    "LinkMessage",
    "Livelock",
    "Logged",
    "Nemesis",
    "Network",
    "NeverFired",
    "NodeFailed",
    "NotReached",
    "NotSimulated",
    "Operation",
    "Plan",
    "Planned",
    "Process",
    "Rule",
    "Seed",
    "Shape",
    "SimError",
    "SimLoop",
    "SimNode",
    "Source",
    "Survived",
    "SwarmResult",
    "World",
    "arm",
    "bridge",
    "check_clocks",
    "converged",
    "corrupt",
    "draw_plan",
    "everybody_sees_everybody",
    "linearizable",
    "newer",
    "older",
    "ring",
    "scenario",
    "schedules",
    "survives",
    "swarm",
]

if TYPE_CHECKING:
    from sim import Survived, survives
    from sim.chaos.strategies import schedules
else:
    if find_spec("hypothesis") is None:
        __all__.remove("schedules")

    def __getattr__(name):
        if name in ("Survived", "survives"):  # they need the extension for tasks
            return getattr(sim, name)
        if name != "schedules":
            raise AttributeError(f"module 'gossamer.sim' has no attribute {name!r}")
        from sim.chaos.strategies import schedules

        return schedules
