"""Determines which writes may be missing after a disk failure: only those whose last copy was on that disk.

The checker knows the log position of each write. When a disk is lost or a record is corrupted, it looks for another
disk that has this position. If there is none, the write is excused, until a node that had it in memory stores it again.
A node that has lost the last copy through corruption must report the damage.

It expects the writes of ``sim/clients/workload.py``. Each adds one element, named ``NODE-NUMBER``, to the set "all".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from gossamer.sim.base.verdict import Violated

if TYPE_CHECKING:
    from gossamer.sim.node import SimNode
    from gossamer.sim.world import World

Covers = Callable[[str, int], bool]  # whether a set of operations includes the one with this actor and sequence number


@dataclass(frozen=True, slots=True)
class LastCopy:
    """The node that had the last copy of a write, and what happened to its disk."""

    node: str
    fate: str  # "wiped", "replaced", "lying", "dead" or "rotted"


class Losses:
    """Tracks the lost writes of one space. Call ``wrote`` for each write. It observes disk failures itself."""

    def __init__(self, world: World, space: str = "main") -> None:
        self._world = world
        self._space = space
        self._positions: dict[str, tuple[str, int]] = {}  # by element: actor and sequence number of its last operation
        self._damage_reported: set[str] = set()  # the nodes that have reported damaged records
        self.gone: dict[str, LastCopy] = {}  # by element: the writes that are excused, and so may be missing
        self.named: set[str] = set()  # the elements that ``rejected_writes`` has returned
        world.damage.on_loss.append(self._on_disk_lost)
        world.on_boot.append(self._on_boot)
        for node in world.nodes:
            if node.alive:
                self._on_boot(node)

    def wrote(self, element: str, actor: str, seq: int) -> None:
        """Record that the write of ``element`` ended with operation ``seq`` in the log of ``actor``."""
        self._positions[element] = actor, seq

    def look(self) -> None:
        """Stop excusing the writes that are on a disk again."""
        for element in list(self.gone):
            if self._holders(*self._positions[element]):
                del self.gone[element]

    def _on_boot(self, node: SimNode) -> None:
        from gossamer.mesh.protocol.facts import StateDamaged

        def on_fact(fact: object) -> None:
            if isinstance(fact, StateDamaged):
                self._damage_reported.add(node.name)

        node.node.observe(on_fact)

    def _on_disk_lost(self, node: SimNode, fate: str) -> None:
        """Excuse each write that this failure has hit, unless another node has it on disk."""
        disk = node.machine.disk
        is_whole = fate != "rotted"
        hit = _covers(disk.intact() if is_whole else disk.rotten(), self._space)
        known = _saved_by(node, self._space)
        for element, (actor, seq) in self._positions.items():
            is_author = element.rpartition("-")[0] == node.name
            is_hit = hit(actor, seq) or (is_whole and (known(actor, seq) or is_author))
            if is_hit and element not in self.gone and not self._holders(actor, seq, node):
                self.gone[element] = LastCopy(node.name, fate)

    def _holders(self, actor: str, seq: int, excluded: SimNode | None = None) -> list[str]:
        """Return the nodes that have this operation on disk, and that run or may restart."""
        return [
            node.name
            for node in self._world.nodes
            if node is not excluded
            and node.name not in self._world.damage.dead
            and node.machine.epoch > self._world.damage.lost_epochs.get(node.name, 0)
            and _saved_by(node, self._space)(actor, seq)
            and not _covers(node.machine.disk.rotten(), self._space)(actor, seq)
        ]

    # -- the end -----------------------------------------------------------------------------------------------------

    def take_back(self) -> None:
        """Read the rejected writes of each node and clear them, as an application would."""
        self.named |= self._rejected_elements()
        for node in self._world.nodes:
            if node.is_member:
                node.node.space(self._space).clear_rejected_writes()

    def _rejected_elements(self) -> set[str]:
        """Return the elements whose addition a running node lists in ``rejected_writes``."""
        found: set[str] = set()
        for node in self._world.nodes:
            if node.is_member:
                for write in node.node.space(self._space).rejected_writes():
                    if write.path == ("all",) and write.fields.get("present"):
                        found.add(write.fields["element"])
        return found

    def demand(self, present: frozenset[str] | set[str]) -> None:
        """Check the final elements, shortly after ``take_back``.

        Raises ``Violated`` if a rejected write is present or is rejected again, or if a node has lost the last copy of
        a write through corruption without reporting it.
        """
        if again := self._rejected_elements():
            raise Violated(f"lost writes were reported again after the app had cleared them: {sorted(again)[:5]}")
        if both := present & self.named:
            raise Violated(f"reported as lost, but still present: {sorted(both)[:5]}")
        for element, gone in self.gone.items():
            is_silent = gone.node not in self._damage_reported and self._world.named(gone.node).answers
            if gone.fate == "rotted" and element not in present and is_silent:
                raise Violated(
                    f"the only copy of {element} was corrupted on {gone.node}, which did not report the loss"
                )


def _saved_by(node: SimNode, space: str) -> Covers:
    """Return the operations that the node's latest process believes to be on its disk."""
    runtime: Any = node.inside
    replica = None if runtime is None else runtime.spaces._replicas.get(space)  # it has just begun to start
    saved = {} if replica is None else {log.actor: log.saved.seq for log in replica.logs.values()}
    return lambda actor, seq: saved.get(actor, 0) >= seq


def _covers(stored: Iterable[tuple[str, bytes, bytes]], space: str) -> Covers:
    """Return the operations in these records of a disk, each given as table, key and content."""
    from gossamer.mesh.state.base import records
    from gossamer.mesh.state.replica.model.snapshot import Snapshot
    from gossamer.transport.frame import span_of

    spans: dict[str, list[tuple[int, int]]] = {}
    for table, key, raw in stored:
        if table in (records.FRAMES, records.LOST) and records.read_stream(key) == space:
            spans.setdefault(str(records.read_origin(key)), []).append(span_of(raw))
        elif table == records.BASE and records.read_stream(key) == space:
            for origin, stub in Snapshot.parse(raw).stubs.items():
                spans.setdefault(str(origin), []).append((1, stub.last))
    return lambda actor, seq: any(first <= seq <= last for first, last in spans.get(actor, ()))
