"""Draws the faults of a run from its seed, before it begins.

Half the seeds draw a random subset of the fault classes (Groce et al. 2012: swarm testing), half use all of them:
measured on toy protocols, each half finds bugs that the other misses. Each class draws from a stream of its own, so
leaving one out changes no other's times.

Pauses, crashes, kills, resets and stalls are drawn twice: at random times, and aimed at the app (``awaits.py``).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import TYPE_CHECKING, Any

from mesh.transport.base import SECOND
from sim.base import shapes
from sim.base.plan import AIMED, Planned
from sim.base.seed import chance, exponential
from sim.chaos.awaits import waits_in_app
from sim.chaos.crash_points import POINTS
from sim.host import Host
from sim.program import app_of

if TYPE_CHECKING:
    from sim.node import SimNode
    from sim.world import World

Draw = Callable[[Random, Sequence[str]], tuple[Any, ...]]

SWARM_CHANCE = 0.6  # that a class is in, where a subset is drawn


def _two(rng: Random, names: Sequence[str]) -> tuple[Any, ...]:
    return tuple(rng.sample(names, 2))


def _one_way(rng: Random, names: Sequence[str]) -> tuple[Any, ...]:
    """One does not hear one other, or a whole side does not hear the rest."""
    mixed = rng.sample(names, len(names))
    if chance(rng, 0.5):
        return mixed[:1], mixed[1:2]
    at = rng.randrange(1, len(names))
    return mixed[:at], mixed[at:]


def _one(rng: Random, names: Sequence[str]) -> tuple[Any, ...]:
    return (rng.choice(names),)


def _of(*choices: Sequence[Any]) -> Draw:
    """Values only: one of each."""
    return lambda rng, names: tuple(rng.choice(each) for each in choices)


def _one_and(*choices: Sequence[Any]) -> Draw:
    """A node, and one of each of these values."""
    return lambda rng, names: (rng.choice(names), *(rng.choice(each) for each in choices))


def _two_and(*choices: Sequence[Any]) -> Draw:
    return lambda rng, names: (*rng.sample(names, 2), *(rng.choice(each) for each in choices))


# kind: (mean ns between two, mean ns it lasts, how its parameters are drawn)
CLASSES: dict[str, tuple[int, int, Draw]] = {
    "partition": (10 * SECOND, 6 * SECOND, shapes.draw),
    "one_way": (12 * SECOND, 5 * SECOND, _one_way),
    "flapping": (25 * SECOND, 6 * SECOND, _two_and((0.3, 1.5), (0.3, 1.5))),
    "clog": (8 * SECOND, 2 * SECOND, _two),
    "swizzle": (25 * SECOND, 4 * SECOND, lambda rng, names: ()),  # and SWIZZLE_LEAST_NS more
    "loss": (12 * SECOND, 4 * SECOND, _of((0.02, 0.1, 0.3), (0.0, 0.75))),
    "duplicates": (20 * SECOND, 6 * SECOND, _of((0.1, 0.5))),
    "latency": (12 * SECOND, 5 * SECOND, _of((0.03, 0.1, 0.3), (0.0, 2.0))),
    "bandwidth": (20 * SECOND, 4 * SECOND, _of((2_000, 20_000), (4_000, 64_000))),
    "crash": (8 * SECOND, 3 * SECOND, _one),
    "kill": (12 * SECOND, 2 * SECOND, _one),
    "wipe": (50 * SECOND, 3 * SECOND, _one),
    "death": (60 * SECOND, 0, _one),
    "point": (20 * SECOND, 3 * SECOND, _one_and(sorted(POINTS))),
    "pause": (10 * SECOND, SECOND, _one),
    "stutter": (20 * SECOND, 4 * SECOND, _one_and((0.05, 0.4), (0.5, 1.5))),
    "busy": (12 * SECOND, 5 * SECOND, _one_and((0.0003, 0.003))),
    "skew": (12 * SECOND, 8 * SECOND, _one_and((-86400.0, -1.0, 30.0, 3e7))),
    "strobe": (25 * SECOND, 6 * SECOND, _one_and((-86400.0, 1.0, 3e7), (0.02, 0.5))),
    "drift": (25 * SECOND, 8 * SECOND, _one_and((-200_000, -500, 500, 200_000))),
    "slow_disk": (15 * SECOND, 5 * SECOND, _one_and((0.02, 0.5))),
    "failing_disk": (25 * SECOND, 2 * SECOND, _one_and((0.3, 1.0))),
    "rot": (25 * SECOND, 0, _one),
    "reset": (8 * SECOND, 0, _two),
    "stall": (8 * SECOND, 2 * SECOND, _two),
}
OF_CONNECTIONS = ("reset", "stall")
FOR_GOOD = ("wipe", "death")
# Few apps are written to outlive a disk or a machine, so these would hide every other result.
ON_REQUEST = (*FOR_GOOD, "failing_disk", "rot")
SWIZZLE_LEAST_NS = 2 * SECOND  # it ends by itself, so it has to be long enough to bite
ONCE = frozenset({"wipe", "death"})  # of these one at most: whoever else had it must be there to give it back
# Nobody can promise that a point is passed, that a record is there to break, or that who is clogged is not cut off.
MAY_MISS = frozenset({"point", "rot", "swizzle", *OF_CONNECTIONS})
# One trace on every Python: how many steps a task takes, and so what a busy program does, differs between them.
CORE = tuple(kind for kind in CLASSES if kind not in ("busy", *OF_CONNECTIONS))
BETWEEN_MACHINES = frozenset({"partition", "one_way", "flapping", "clog", "swizzle", *OF_CONNECTIONS})

AIM_WITHIN_NS = 10 * SECOND  # an aimed fault waits this long for its place
SHORT_PAUSES_S = (0.2, 0.6, 1.2, 1.2, 2.5, 5.0)  # let others overtake, and let timeouts expire
LONG_PAUSES_S = (20.0, 45.0, 45.0, 75.0)  # outlast the usual leases
DOWN_S = (0.25, 0.25, 0.25, 0.5, 2.0)  # mostly brief, which leaves time for more crashes

# kind: (mean ns between two aimed faults, the seconds that one may last)
Aims = Mapping[str, tuple[int, Sequence[float]]]
MIXED: Aims = {
    "pause": (6 * SECOND, SHORT_PAUSES_S * 2 + LONG_PAUSES_S),
    "crash": (12 * SECOND, DOWN_S),
    "kill": (12 * SECOND, DOWN_S),
    "reset": (12 * SECOND, (0.0,)),
    "stall": (6 * SECOND, SHORT_PAUSES_S),
}
# Under all faults at once an app gets little done, and seldom reaches its critical lines. So some seeds have one of
# these, and no other class of faults.
POWER_CUTS: Aims = {"crash": (SECOND // 2, DOWN_S)}  # for hosts with disks; those without files will be spared
CONNECTIONS: Aims = {
    "reset": (4 * SECOND, (0.0,)),
    "stall": (SECOND // 2, SHORT_PAUSES_S),
    "pause": (3 * SECOND, SHORT_PAUSES_S),  # for an app that sends nothing
}
FOCUSED: Sequence[Aims] = (
    {"pause": (SECOND // 2, SHORT_PAUSES_S)},
    {"pause": (2 * SECOND, LONG_PAUSES_S)},
    {"crash": (2 * SECOND, DOWN_S), "kill": (2 * SECOND, DOWN_S)},
    POWER_CUTS,
    CONNECTIONS,
)
FOCUS_CHANCE = 0.6
HOSTS_FOCUS_CHANCE = 0.8  # they have more of these
UNAIMED_CHANCE = 0.3  # that such a seed also has faults of its class at random times
ONE_VICTIM_CHANCE = 0.6  # that all aimed faults are for one machine, so that the others keep it at work


def draw_plan(
    world: World, seconds: float, classes: Sequence[str] | None = None, *, aimed: bool = True
) -> list[Planned]:
    """Draw faults for the next ``seconds`` from the world's seed, ordered by their start.

    ``classes`` are the kinds of faults to draw. With hosts, the default leaves out "wipe" and "death", and with
    ``disks=True`` also "failing_disk" and "rot". Without hosts, it leaves out "reset" and "stall".

    If the machines run an app, some faults fall where its own code waits, writes or sends, and such a pause lasts up
    to 75 s. ``aimed=False`` leaves those out. In a replay, this returns the recorded faults.
    """
    if world.plan.faults is not None:
        return list(world.plan.faults)
    if classes is None:
        classes = _usual_classes(world)
    some = world.seed.stream("nemesis").random() < 0.5
    names = [each.name for each in world.nodes]
    plan: list[Planned] = []
    aims = _draw_aims(world, classes) if aimed and any(map(_runs_an_app, world.nodes)) else {}
    victims = _draw_victims(world, aims) if aims else []
    for kind in classes:
        rng = world.seed.stream(f"nemesis/{kind}")
        within = chance(rng, SWARM_CHANCE) or not some
        if aims in FOCUSED:
            within = kind in aims
        if not within or not names:
            continue
        if kind in aims:
            plan += _aimed(world.seed.stream(f"nemesis/{kind}/aimed"), kind, aims, victims, round(seconds * 1e9))
        if (aims in FOCUSED and not chance(rng, UNAIMED_CHANCE)) or (kind in BETWEEN_MACHINES and len(names) < 2):
            continue
        between, lasts, parameters = CLASSES[kind]
        at, number = exponential(rng, between), 0
        while at < seconds * 1e9 and not (number and kind in ONCE):
            number += 1
            length, left = exponential(rng, lasts) if lasts else 0, round(seconds * 1e9) - at
            if kind == "swizzle":
                length, left = length + SWIZZLE_LEAST_NS, max(left, SWIZZLE_LEAST_NS)
            length = min(length, left)  # all end with the faults' time, so that who was hidden by others can bite then
            plan.append(Planned(at, length, kind, parameters(rng, names), f"{kind}.{number}"))
            at += exponential(rng, between)
    for death in [each for each in plan if each.kind == "death"]:
        plan = [each for each in plan if each is death or not (is_about(each, death) and each.begin > death.begin)]
    plan.sort(key=lambda each: (each.begin, each.kind))
    world.planned += plan
    return plan


def _usual_classes(world: World) -> list[str]:
    left_out: Sequence[str] = OF_CONNECTIONS
    if _has_hosts(world):
        left_out = ON_REQUEST if _has_disks(world) else FOR_GOOD
    return [kind for kind in CLASSES if kind not in left_out]


def _has_hosts(world: World) -> bool:
    return any(isinstance(node, Host) for node in world.nodes)


def _has_disks(world: World) -> bool:
    return any(node.machine.files is not None for node in world.nodes)


def _runs_an_app(node: SimNode[Any]) -> bool:
    """Whether the machine has more than a bare ``Node``."""
    if isinstance(node, Host) or not hasattr(node.node, "_runtime"):
        return True
    return bool(app_of(node.node)) or waits_in_app(node.owner)


def _draw_aims(world: World, classes: Sequence[str]) -> Aims:
    choices = [aims for aims in FOCUSED if aims.keys() & classes]
    if not _has_disks(world):
        choices = [aims for aims in choices if aims is not POWER_CUTS]
    # Only sockets have places for faults of connections. The links of nodes get them at random times.
    if not _has_hosts(world) or not {*OF_CONNECTIONS} & {*classes}:
        choices = [aims for aims in choices if aims is not CONNECTIONS]
    rng = world.seed.stream("nemesis/focus")
    focus = rng.choice(choices or [MIXED])
    return focus if chance(rng, HOSTS_FOCUS_CHANCE if _has_hosts(world) else FOCUS_CHANCE) else MIXED


def _draw_victims(world: World, aims: Aims) -> list[str]:
    rng = world.seed.stream("nemesis/victims")
    names = [node.name for node in world.nodes if _runs_an_app(node)]
    return [rng.choice(names)] if chance(rng, ONE_VICTIM_CHANCE) and aims is not POWER_CUTS else names


def _aimed(rng: Random, kind: str, aims: Aims, names: Sequence[str], end: int) -> list[Planned]:
    between, durations = aims[kind]
    plan: list[Planned] = []
    at = 0 if chance(rng, 0.3) else exponential(rng, between)  # an app may do all its work at once
    while at < end:
        parameters = (rng.choice(names), AIMED, "", rng.choice(durations))
        plan.append(Planned(at, min(AIM_WITHIN_NS, end - at), kind, parameters, f"{kind}.aimed.{len(plan) + 1}"))
        at += exponential(rng, between)
    return plan


def is_about(planned: Planned, other: Planned) -> bool:
    """Whether it needs the node of that other one: it cannot bite without it."""
    name = other.parameters[0]
    return name in planned.parameters or [name] in planned.parameters
