"""What a broken disk excuses: exactly the writes of which it was the last one, and nothing beside them.

The oracle stands outside: it knows where in which log each write went, and at the moment a disk is lost, or one record
on it rots, on whose disks that part of the log is. A write is *gone* when that was the last of them. It is gone no
more when somebody has it on disk again, such as a node that still had it in memory. And whoever lost records has to
say so: what cannot be brought back may never be missed in silence.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from sim.base.verdict import Violated

if TYPE_CHECKING:
    from sim.node import SimNode
    from sim.world import World

Covers = Callable[[str, int], bool]  # whether an operation (actor, sequence) is among them


@dataclass(frozen=True, slots=True)
class Gone:
    """On whose disk it was last, and what became of that."""

    node: str
    fate: str  # "wiped", "replaced", "dead", "rotted"


class Losses:
    """Of one space. Tell it where each write went; it hears of broken disks itself."""

    def __init__(self, world: World, space: str = "main") -> None:
        self._world, self._space = world, space
        self._places: dict[str, tuple[str, int]] = {}  # element: actor, sequence of its last operation
        self._damage_told: set[str] = set()  # nodes that said that records of theirs are damaged
        self.gone: dict[str, Gone] = {}  # by element
        self.named: set[str] = set()  # elements that were handed back as lost
        world.on_disk_lost.append(self._on_disk_lost)
        world.on_boot.append(self._on_boot)
        for each in world.nodes:
            if each.alive:
                self._on_boot(each)

    def wrote(self, element: str, actor: str, seq: int) -> None:
        """The write of ``element`` ended as operation ``seq`` of the log ``actor``."""
        self._places[element] = actor, seq

    def look(self) -> None:
        """What somebody has on disk again is gone no more."""
        for element in [each for each in self.gone if self._holders(*self._places[each])]:
            del self.gone[element]

    def _on_boot(self, node: SimNode) -> None:
        from mesh.protocol.facts import StateDamaged  # late: ``sim`` is imported by programs that have no mesh in them

        def hear(fact: object) -> None:
            if isinstance(fact, StateDamaged):
                self._damage_told.add(node.name)

        node.node.observe(hear)

    def _on_disk_lost(self, node: SimNode, fate: str) -> None:
        disk, is_whole = node.machine.disk, fate != "rotted"
        hit = _covers(disk.intact() if is_whole else disk.rotten(), self._space)
        known = _logs(node, self._space)
        for element, (actor, seq) in self._places.items():
            is_hit = hit(actor, seq) or (
                is_whole and (known(actor, seq) or element.rpartition("-")[0] == node.name)
            )  # fmt: skip
            if is_hit and element not in self.gone and not self._holders(actor, seq, node):
                self.gone[element] = Gone(node.name, fate)

    def _holders(self, actor: str, seq: int, but: SimNode | None = None) -> list[str]:
        """Who has it on disk, of those that live or may live again."""
        return [
            each.name
            for each in self._world.nodes
            if each is not but
            and each.name not in self._world.dead
            and each.machine.epoch > self._world.forgetful.get(each.name, 0)
            and _logs(each, self._space)(actor, seq)
            and not _covers(each.machine.disk.rotten(), self._space)(actor, seq)
        ]

    # -- the end -----------------------------------------------------------------------------------------------------

    def take_back(self) -> None:
        """What an application does: look at what is handed back as lost, and say that it has."""
        self.named |= self._handed_back()
        for each in self._world.nodes:
            if each.is_member:
                each.node.space(self._space).clear_rejected_writes()

    def _handed_back(self) -> set[str]:
        found: set[str] = set()
        for each in self._world.nodes:
            if each.is_member:
                for write in each.node.space(self._space).rejected_writes():
                    if write.path == ("all",) and write.fields.get("present"):
                        found.add(write.fields["element"])
        return found

    def demand(self, here: frozenset[str] | set[str]) -> None:
        """``here``: what is left at the end, a moment after ``take_back``. Raise ``Violated`` when something is both
        there and handed back as lost, or handed back again; or was in a record that rotted, and its node is silent."""
        if again := self._handed_back():
            raise Violated(f"handed back as lost, though the application has seen it: {sorted(again)[:5]}")
        if both := here & self.named:
            raise Violated(f"handed back as lost, and there: {sorted(both)[:5]}")
        for element, gone in self.gone.items():
            is_silent = gone.node not in self._damage_told and self._world.named(gone.node).answers
            if gone.fate == "rotted" and element not in here and is_silent:
                raise Violated(f"{element} was in a record of {gone.node} that rotted; nobody else had it, and "
                               f"{gone.node} said nothing")  # fmt: skip


def _logs(node: SimNode, space: str) -> Covers:
    """What this node, in its present life or its last, knows to be on its disk."""
    runtime: Any = node.inside
    replica = None if runtime is None else runtime.spaces._replicas.get(space)  # it has just begun to start
    saved = {} if replica is None else {log.actor: log.saved.seq for log in replica.logs.values()}
    return lambda actor, seq: saved.get(actor, 0) >= seq


def _covers(records_there: Iterable[tuple[str, bytes, bytes]], space: str) -> Covers:
    """What is in these records of a disk: table, key and content."""
    from mesh.state.base import records
    from mesh.state.replica.snapshot import Snapshot
    from mesh.transport.frame import span_of

    spans: dict[str, list[tuple[int, int]]] = {}
    for table, key, raw in records_there:
        if table in (records.FRAMES, records.LOST) and records.read_stream(key) == space:
            spans.setdefault(str(records.read_origin(key)), []).append(span_of(raw))
        elif table == records.BASE and records.read_stream(key) == space:
            for origin, stub in Snapshot.parse(raw).stubs.items():
                spans.setdefault(str(origin), []).append((1, stub.last))
    return lambda actor, seq: any(first <= seq <= last for first, last in spans.get(actor, ()))
