"""Crashes a node at named places in its code, such as between an append and its commit.

A crash at a random time seldom hits such a place. A vote that was not persisted was found with 0 of 300 seeds that way,
and with 4 by crash points. The idea is FoundationDB's BUGGIFY. Here the simulator wraps methods of one running node, so
production code contains no crash points.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from gossamer.sim.base.faults import Fault
from gossamer.sim.base.seed import chance

if TYPE_CHECKING:
    from gossamer.sim.node import Disks, SimNode
    from gossamer.sim.world import World

FIRES = 0.25  # the chance of a crash each time an armed point is passed, as in FoundationDB


def _writer(node: SimNode) -> Any:
    return node.inside.spaces._replica("main").writer


def _replica(node: SimNode) -> Any:
    return node.inside.spaces._replica("main")


def _journal(node: SimNode) -> Any:
    return node.inside.spaces.journal


def _transfers(node: SimNode) -> Any:
    return node.inside.spaces._transfers


def _once(node: SimNode) -> Any:
    return node.inside.delivery.answers.once


def _answers(node: SimNode) -> Any:
    return node.inside.delivery.answers


# For each point: a function that finds an object of the node, and the method of it after which the node crashes.
POINTS: dict[str, tuple[Callable[[SimNode], Any], str]] = {
    "signed, not on disk": (_writer, "seal"),
    "on disk, and being pushed": (_writer, "_on_own_saved"),
    "another's applied, not on disk": (_replica, "_apply"),
    "another's on disk": (_replica, "_on_saved"),
    "a commit begun": (_journal, "_commit"),
    "a fold begun": (_replica, "compact"),
    "a fold in the journal": (_replica, "_save"),
    "a snapshot joined, not on disk": (_replica, "_keep"),
    "in the middle of a snapshot": (_transfers, "_check"),
}

# For the scenarios of messages. The nemesis draws only from ``POINTS``.
MESSAGE_POINTS: dict[str, tuple[Callable[[SimNode], Any], str]] = {
    "answered, not on disk": (_answers, "keep"),
    "answered, not sent": (_once, "end"),
    "a commit begun": (_journal, "_commit"),
    "a commit done": (_journal, "_on_committed"),
}


def arm(world: World, node: SimNode, point: str, probability: float = FIRES, disk: Disks = "drawn") -> Fault:
    """Crash ``node`` once when it reaches the crash point ``point``, with ``probability`` each time.

    ``disk`` is as in ``SimNode.crash``. ``fired`` of the result shows whether it happened. A restart or ``remove``
    disarms it.
    """
    owner_of, name = {**MESSAGE_POINTS, **POINTS}[point]
    owner = owner_of(node)
    process = node.process
    method = getattr(owner, name)
    previous = vars(owner).get(name)
    fault = world.fault("point", f"{node.name}: {point}")
    fault.asked = False
    if fault.muted:
        return fault
    rng = world.seed.stream(f"point/{node.name}/{fault.key}")

    def hooked(*args: Any, **options: Any) -> Any:
        result = method(*args, **options)
        if fault.active and not fault.fired and chance(rng, probability):
            fault.fire()
            world.note(f"at the point: {point}", node.name)
            # The node's code is still on the stack. So the crash comes after this callback, at the same virtual time.
            world.loop.at(world.loop.now, crash, world.source)
        return result

    def crash() -> None:
        if node.process is process and node.alive:
            node.crash(disk)

    def unhook() -> None:
        if vars(owner).get(name) is not hooked:
            return  # another point wraps this hook, which does nothing once its fault is removed
        if previous is None:
            delattr(owner, name)
        else:
            setattr(owner, name, previous)

    setattr(owner, name, hooked)
    fault.undo_with(unhook)
    return fault
