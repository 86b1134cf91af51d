"""The simulator: real nodes in virtual time, with a network, disks and clocks that follow a seed.

Start with ``World``, which runs nodes and injects faults. ``@scenario`` turns a function into a test that can be
replayed from its seed. ``schedules`` needs the package ``hypothesis``.
"""

from importlib.util import find_spec

from gossamer.shadowing import require_ours

require_ours("sim", "mesh", "crdt")

from crdt.core.name_table import NameTable  # noqa: E402

_NAMES = {
    "mesh.base.messages": "LinkMessage",
    "sim": (
        "Deadlock Fault Gone Host Livelock NeverFired NodeFailed NotReached NotSimulated SimError SimNode "
        "World check_clocks converged scenario"
    ),
    "sim.base.faults": "Rule",
    "sim.base.plan": "Broke Plan Planned",
    "sim.base.seed": "Seed Source",
    "sim.base.shapes": "Shape bridge ring",
    "sim.chaos.byzantine": "corrupt",
    "sim.chaos.crash_points": "arm",
    "sim.chaos.draws": "draw_plan",
    "sim.chaos.nemesis": "Nemesis",
    "sim.chaos.strategies": "schedules",
    "sim.chaos.versions": "newer older",
    "sim.checkers.linearizability": "Answer Operation linearizable",
    "sim.convergence": "everybody_sees_everybody",
    "sim.extensions.tasks.endurance": "Survived survives",
    "sim.loop.loop": "SimLoop",
    "sim.machine.ambient": "Logged",
    "sim.machine.machine": "Process",
    "sim.machine.network": "Network",
    "sim.servers.postgres": "Postgres",
    "sim.servers.redis": "Redis",
    "sim.tools.swarm": "SwarmResult=Result swarm",
}
_TABLE = NameTable(globals(), _NAMES, extensions="mesh.base.extensions")
__all__ = [name for name in _TABLE.installed_names() if name != "schedules" or find_spec("hypothesis")]
__getattr__ = _TABLE.load
__dir__ = _TABLE.all_names
