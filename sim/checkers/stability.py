"""The stable cut: nobody folds what somebody who counts does not have on disk.

What was folded is no longer a sequence of signed frames, so a fork below it can never be judged again. The oracle looks
into every node at one moment, which no node can; what was true then was so before, since logs on disk only grow.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sim.base.verdict import Violated

if TYPE_CHECKING:
    from sim.world import World


def check_floors(world: World, space: str = "main") -> None:
    """Raise ``Violated`` when a node folded a log beyond what another one has of it on disk.

    Who has a commit under way is left out: a newcomer writes down just now what the others folded before it came. What
    was folded on a broken disk, in any life of its node, is excused (``_note_bridges``), and itself such a node may
    have less after a restart. (A false alarm of chaos, seed 10004.)

    Nothing is demanded once a node got another secret: it folds its space as it stands, since nobody takes its frames
    of before, and does so while it still starts.
    """
    if world.is_resealed:
        return
    _note_bridges(world, space)
    logs = {
        each.name: _logs(each.node, space)
        for each in world.nodes
        if each.is_member and each.inside.spaces.journal.is_idle
    }
    for name, mine in logs.items():
        for origin, log in mine.items():
            if log.floor.seq <= world.bridged.get((space, origin), 0):
                continue
            for other, theirs in logs.items():
                had = [theirs, *(_logs(life, space) for life in world.lost_lives.get(other, ()))]
                least = max(each[origin].saved.seq if origin in each else 0 for each in had)
                if least < log.floor.seq and other not in world.rotted:
                    raise Violated(
                        f"{name} folded {log.actor[:8]} up to {log.floor.seq}; {other} has {least} of it on disk"
                    )


def _note_bridges(world: World, space: str) -> None:
    """Keep how far was folded what may be folded without asking anybody: ``world.bridged``.

    A node on whose disk a record rotted may fold its space as it stands, to bridge the hole
    (``mesh.state.replica.bridge``); who joined that snapshot stands as high. Whose disk was lost is excused for what
    had been on it, and until it hears of others it is alone with a new log. Lives count that
    ended between two looks, and nodes that stand still now: a snapshot may have left them all the same. (A false alarm
    of chaos, seed 5187.)
    """
    for each in world.nodes:
        lives = list(world.scarred_lives.get(each.name, ()))
        if each.alive:
            lives.append((each.machine.epoch, each.node))
        wiped = world.forgetful.get(each.name, -1)
        for epoch, program in lives:
            if program._runtime is None:
                continue  # it has not read its disk yet, or ended in good order
            is_alone = wiped >= 0 and (epoch == wiped + 1 or not program._runtime.spaces.quorum.counted())
            for origin, log in _logs(program, space).items():
                if each.name in world.rotted or (is_alone and origin.node == program.id):
                    known = world.bridged.get((space, origin), 0)
                    world.bridged[space, origin] = max(log.floor.seq, known)


def _logs(node: Any, space: str) -> dict[Any, Any]:
    """The logs of one space, by origin."""
    replica = node._runtime.spaces._replicas.get(space)
    return {} if replica is None else replica.logs
