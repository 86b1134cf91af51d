"""Bounded memory and messages: in a quiet, converged mesh nothing waits any more, and what was said was worth it."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any

from sim.base.verdict import Violated

if TYPE_CHECKING:
    from sim.world import World

IDLE_PER_LINK_S = 5.0  # conduit messages a second each way on a quiet link: probes, reports (measured: 3.8)
PER_WRITE_AND_PAIR = 1.0  # and for each write: a push, and an ihave between any two (measured: 0.3 to 0.5)


def waiting(node: Any) -> dict[str, int]:
    """What still waits in a node, by queue: all zero when it is quiet. But for what is set aside (``_aside``)."""
    runtime = node._runtime
    stack, spaces = runtime.stack, runtime.spaces
    return {
        "frames to verify": len(spaces.reception.verifier._queue) + len(spaces.reception.verifier._checked),
        "frames not on disk": sum(len(log.unsaved) for each in spaces._replicas.values() for log in each.logs.values()),
        "bytes for the disk": spaces.journal.backlog,
        "snapshots half here": len(spaces._transfers),
        "logs lacking": len(stack.logs.lacking),
        "logs asked for": len(stack.logs.asked),
        "logs to ask for": len(stack.repair.queue),
        "grafts due": len(stack.tree._waits),
        "frames to send": runtime.serving.waiting,
    }


def _aside(world: World, node: Any) -> int:
    """Frames of a node that wait for others, and not in vain: when their author is dead for good, or lost what was on
    its disk, those that nobody alive can fill up to may stay, bounded, in case it comes back after all."""
    broken = {each.node.id for each in world.nodes if each.name in {*world.dead, *world.forgetful, *world.rotted}}
    heads: Counter[tuple[str, Any]] = Counter()
    for each in world.nodes:
        if each.is_member:
            for name, replica in each.inside.spaces._replicas.items():
                for origin, log in replica.logs.items():
                    heads[name, origin] = max(heads[name, origin], log.head.seq)
    return sum(
        origin.node not in broken or first <= heads[name, origin]
        for name, replica in node._runtime.spaces._replicas.items()
        for origin, frames in replica.early.frames.items()
        for first in frames
    )


def check_quiet(world: World) -> None:
    """After convergence and a moment of silence: raise ``Violated`` when something still waits somewhere."""
    for each in world.nodes:
        if not each.is_member:
            continue
        counts = waiting(each.node) | {"frames set aside": _aside(world, each.node)}
        if left := {what: count for what, count in counts.items() if count}:
            raise Violated(f"{each.name} is quiet, and there wait: {left}")


class Quiet:
    """For ``world.run_until``: a disk that refused is tried again after 15 s at the latest, and then nothing waits."""

    name = "quiet"

    def __call__(self, world: World) -> bool:
        return not self.explain(world)

    def explain(self, world: World) -> str:
        """What waits; empty: nothing."""
        try:
            check_quiet(world)
        except Violated as wrong:
            return str(wrong)
        return ""


quiet = Quiet()


def check_messages(world: World, writes: int, factor: float = 1.0) -> None:
    """Raise ``Violated`` when the world sent more messages than so many writes and so much time are worth."""
    nodes, sent = len(world.nodes), world.network.frames["sent"]
    allowed = factor * (IDLE_PER_LINK_S * nodes * (nodes - 1) * world.now + PER_WRITE_AND_PAIR * nodes * nodes * writes)
    if sent > allowed:
        raise Violated(f"{sent} messages for {writes} writes in {world.now:.0f} s: {allowed:.0f} are allowed")
