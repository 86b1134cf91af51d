"""Checks that no node compacts a part of a log into a snapshot before the other members have that part on disk.

Compaction discards the signed frames, so a fork below that point can no longer be resolved. The checker compares all
nodes at one moment.

The floor of a log is the position up to which a node has compacted it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from gossamer.sim.base.verdict import Violated

if TYPE_CHECKING:
    from gossamer.sim.world import World


def check_floors(world: World, space: str = "main") -> None:
    """Raise ``Violated`` if a node has compacted a log beyond what another node has on disk."""
    if world.is_resealed:
        # After a change of the secret a node compacts everything at its start, since no peer accepts its older frames.
        return
    _note_bridges(world, space)
    # A node with a commit in progress is left out: a newcomer may just be storing what was compacted before it joined.
    logs = {
        node.name: _logs(node.node, space)
        for node in world.nodes
        if node.is_member and node.inside.spaces.journal.is_idle
    }
    for name, mine in logs.items():
        for origin, log in mine.items():
            if log.floor.seq <= world.damage.bridged.get((space, origin), 0):
                continue
            for other, theirs in logs.items():
                # What a node had stored before it lost its disk counts too, since the compaction may have relied on
                # that.
                had = [theirs, *(_logs(life, space) for life in world.damage.lost_programs.get(other, ()))]
                least = max(copy[origin].saved.seq if origin in copy else 0 for copy in had)
                # A node with a corrupted record may have less after a restart than it had confirmed.
                if least < log.floor.seq and other not in world.damage.rotted:
                    raise Violated(
                        f"{name} compacted {log.actor[:8]} up to {log.floor.seq}; {other} has {least} of it on disk"
                    )


def _note_bridges(world: World, space: str) -> None:
    """Record in ``world.damage.bridged`` how far each log was compacted by a node that need not wait for the others.

    A node with a corrupted record may compact its whole space at once
    (``mesh.state.replica.repair.forced_compaction``), and its peers inherit that floor with the snapshot. A node that
    has lost its disk may compact its new log until it meets another member. Processes that have ended or are paused
    count too, since they may have sent such a snapshot.
    """
    for node in world.nodes:
        lives = list(world.damage.ended_programs.get(node.name, ()))
        if node.alive:
            lives.append((node.machine.epoch, node.node))
        wiped = world.damage.lost_epochs.get(node.name, -1)
        for epoch, program in lives:
            if program._runtime is None:
                continue  # it has not read its disk yet, or has stopped cleanly
            is_alone = wiped >= 0 and (epoch == wiped + 1 or not program._runtime.spaces.quorum.counted())
            for origin, log in _logs(program, space).items():
                if node.name in world.damage.rotted or (is_alone and origin.node == program.id):
                    known = world.damage.bridged.get((space, origin), 0)
                    world.damage.bridged[space, origin] = max(log.floor.seq, known)


def _logs(node: Any, space: str) -> dict[Any, Any]:
    """Return the logs of one space, by origin."""
    replica = node._runtime.spaces._replicas.get(space)
    return {} if replica is None else replica.logs
