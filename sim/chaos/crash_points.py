"""Places in the code of a node at which its power can fail, such as between an append and its commit.

They cost nothing in production, because they are not there: the simulator hooks into the live objects of one node. A
bug such as *vote not persisted* was found in 0 of 300 seeds by crashes at random times, and in 4 by crashes at points
(FoundationDB's BUGGIFY).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from sim.base.faults import Fault
from sim.base.seed import chance

if TYPE_CHECKING:
    from sim.node import Disks, SimNode
    from sim.world import World

FIRES = 0.25  # how often an armed point bites when it is passed: FoundationDB's figure


def _writer(node: SimNode) -> Any:
    return node.inside.spaces._replica("main").writer


def _replica(node: SimNode) -> Any:
    return node.inside.spaces._replica("main")


def _performer(node: SimNode) -> Any:
    return node.inside.spaces._replica("main").performer


def _journal(node: SimNode) -> Any:
    return node.inside.spaces.journal


def _transfers(node: SimNode) -> Any:
    return node.inside.spaces._transfers


def _once(node: SimNode) -> Any:
    return node.inside.delivery.answers.once


def _answers(node: SimNode) -> Any:
    return node.inside.delivery.answers


# name: (whose, which of its methods has just returned)
POINTS: dict[str, tuple[Callable[[SimNode], Any], str]] = {
    "signed, not on disk": (_writer, "seal"),
    "on disk, and being pushed": (_writer, "_on_own_saved"),
    "another's applied, not on disk": (_replica, "_apply"),
    "another's on disk": (_replica, "_on_saved"),
    "a commit begun": (_journal, "_commit"),
    "a fold begun": (_replica, "fold"),
    "a fold in the journal": (_performer, "_save"),
    "a snapshot joined, not on disk": (_performer, "_keep"),
    "in the middle of a snapshot": (_transfers, "take"),
}

MESSAGE_POINTS: dict[str, tuple[Callable[[SimNode], Any], str]] = {
    "answered, not on disk": (_answers, "keep"),
    "answered, not sent": (_once, "end"),
    "a commit begun": (_journal, "_commit"),
    "a commit done": (_journal, "_on_committed"),
}
"""Those of stories about messages; the nemesis draws among ``POINTS`` alone."""


def arm(world: World, node: SimNode, point: str, probability: float = FIRES, disk: Disks = "drawn") -> Fault:
    """Crash ``node`` once when it reaches the crash point ``point``, with ``probability`` each time.

    ``disk`` is as in ``SimNode.crash``. ``fired`` of the result shows whether it happened. A restart or ``remove``
    disarms it.
    """
    owner_of, name = {**MESSAGE_POINTS, **POINTS}[point]
    owner, process = owner_of(node), node.process
    passed, had = getattr(owner, name), vars(owner).get(name)
    fault = world.fault("point", f"{node.name}: {point}")
    fault.asked = False
    if fault.muted:
        return fault
    rng = world.seed.stream(f"point/{node.name}/{fault.key}")

    def hooked(*args: Any, **options: Any) -> Any:
        result = passed(*args, **options)
        if fault.active and not fault.fired and chance(rng, probability):
            fault.fire()
            world.note(f"at the point: {point}", node.name)
            world.loop.at(world.loop.now, crash, world.source)
        return result

    def crash() -> None:
        if node.process is process and node.alive:
            node.crash(disk)

    def unhook() -> None:
        if vars(owner).get(name) is hooked:  # else another point was armed on top of it, and passes it by
            delattr(owner, name) if had is None else setattr(owner, name, had)

    setattr(owner, name, hooked)
    fault.undo_with(unhook)
    return fault
