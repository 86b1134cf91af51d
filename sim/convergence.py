"""Checks that the running nodes of a world have converged to the same state.

Strong eventual consistency (Shapiro et al. 2011) has two parts: all replicas eventually receive all operations, and
replicas that have received the same operations are equal. The second part is checked at each poll, so a state that
depends on the order of operations is caught before later writes can hide the difference.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, NamedTuple

from gossamer.mesh.core.handles import _is_listed
from gossamer.sim.base.verdict import Violated

if TYPE_CHECKING:
    from gossamer.sim.node import SimNode
    from gossamer.sim.world import World


class Diverged(Violated):
    """Two nodes have applied the same operations, but their states differ."""


Clock = dict[str, int]  # a vector clock: the number of operations that were applied, by log
ID_CHARS = 40  # the name of a log begins with this many characters of its node's id


class SpaceCopy(NamedTuple):
    """One node's copy of a space. ``space`` is None if the node should have a copy, but has none yet."""

    node: str
    clock: Clock
    space: Any


def _copies_of(nodes: Iterable[SimNode], space: str) -> list[SpaceCopy]:
    """Return each running member's copy of ``space``. This opens the space where it is not open."""
    opened = [(member.name, member.node.space(space)) for member in nodes if member.is_member]
    return [SpaceCopy(name, held.clock, held) for name, held in opened]


def check_clocks(world: World, space: str = "main") -> None:
    """Raise an ``AssertionError`` if two running nodes have equal clocks but different digests of ``space``."""
    _compare(_copies_of(world.nodes, space))


def _compare(rows: Iterable[SpaceCopy]) -> None:
    """Raise ``Diverged`` if two copies have equal clocks but different digests.

    A digest is costly, so it is computed only for a copy whose clock equals that of another.
    """
    seen: dict[frozenset[tuple[str, int]], tuple[str, Any]] = {}
    for name, clock, held in rows:
        other, known = seen.setdefault(frozenset(clock.items()), (name, held))
        if known is held:
            continue
        ours = held.digest()
        theirs = known.digest()
        if ours != theirs:
            raise Diverged(
                f"{other} and {name} saw the same operations, but their digests differ: {theirs[:12]} and {ours[:12]}"
            )


def check_values(world: World, space: str = "main") -> None:
    """Raise ``Diverged`` for two kinds of bug that a comparison of digests misses.

    Nodes may store the same state and still show different values, if they break a tie by the order of arrival. And a
    digest is updated incrementally, so it may differ from one that is computed from scratch.
    """
    seen: dict[tuple[tuple[str, int], ...], tuple[str, dict[str, Any]]] = {}
    for member in world.nodes:
        if member.is_member:
            held: Any = member.node.space(space)
            clock = tuple(sorted(held.clock.items()))
            value = held.value
            incremental = held.digest()
            # Discard the incremental digest, so that the next call computes one from scratch.
            held._doc._digest = None
            if held.digest() != incremental:
                raise Diverged(f"the state of {member.name} does not match its changes")
            other, known = seen.setdefault(clock, (member.name, value))
            if known != value:
                keys = [key for key in sorted({*known, *value}) if known.get(key) != value.get(key)]
                raise Diverged(
                    f"{other} and {member.name} saw the same operations, but their values at {keys[0]!r} differ: "
                    f"{known.get(keys[0])!r} and {value.get(keys[0])!r}"
                )


def _copies(nodes: Iterable[SimNode]) -> dict[str, list[SpaceCopy]]:
    """Return the copies of each of the app's spaces, without opening any. A missing copy counts as empty."""
    running = [member for member in nodes if member.is_member]
    copies = {"main": _copies_of(running, "main")}
    runtimes = {member.name: member.inside for member in running if hasattr(member.node, "_runtime")}
    titles = {replica.title for runtime in runtimes.values() for replica in runtime.spaces.of_program()}
    for title in sorted(titles - {"main"}):
        rows = copies[title] = []
        for name, runtime in runtimes.items():
            if not _is_listed(runtime, title):
                continue  # the space is private, and this node has no access
            if (space := runtime.spaces.opened.held(title)) is not None:
                rows.append(SpaceCopy(name, space.clock, space))
            elif not runtime.spaces.is_partial(title):
                rows.append(SpaceCopy(name, {}, None))
    return copies


def _agree(rows: list[SpaceCopy]) -> bool:
    if any(row.clock != rows[0].clock for row in rows):
        return False
    return len({row.space.digest() for row in rows if row.space is not None}) <= 1


class Converged:
    """``converged(world)`` is true if all running nodes have the same clock and digest of ``space``, or of all spaces.

    Pass it to ``World.run_until``. ``but`` names nodes that need not agree. With ``strict=False``, equal clocks with
    different digests are not an error: that can happen until a fork of a log is detected.
    """

    name = "converged"

    def __init__(self, space: str | None = None, but: Iterable[str] = (), *, strict: bool = True) -> None:
        self._space = space
        self._strict = strict
        self._but = frozenset(but)

    def __call__(self, world: World) -> bool:
        copies = self._copies(world)
        if self._strict:
            _compare(copies[self._space or "main"])
        return all(map(_agree, copies.values()))

    def _copies(self, world: World) -> dict[str, list[SpaceCopy]]:
        nodes = [member for member in world.nodes if member.name not in self._but]
        return _copies(nodes) if self._space is None else {self._space: _copies_of(nodes, self._space)}

    def explain(self, world: World) -> str:
        """Describe which writes each node lacks, in the first space that differs."""
        copies = self._copies(world)
        space = next((title for title, rows in copies.items() if not _agree(rows)), self._space or "main")
        rows = copies[space]
        newest: Clock = {}
        for _, clock, _ in rows:
            for actor, count in clock.items():
                newest[actor] = max(count, newest.get(actor, 0))
        names = {str(member.node.id)[:ID_CHARS]: member.name for member in world.nodes if hasattr(member, "node")}
        lines = []
        for name, clock, _ in rows:
            lacks: dict[str, int] = {}
            for actor, count in newest.items():
                if (missing := count - clock.get(actor, 0)) > 0:
                    writer = names.get(actor[:ID_CHARS], actor[:8])
                    lacks[writer] = lacks.get(writer, 0) + missing
            whose = " and ".join(f"{count} of {writer}" for writer, count in sorted(lacks.items()))
            lines.append(f"{name} lacks writes: {whose}" if lacks else f"{name} lacks nothing")
        return ("" if space == "main" else f"in the space {space!r}, ") + "; ".join(lines)


converged = Converged()
"""``converged(world)``: whether all running nodes agree in every space that they share, for ``World.run_until``."""


class CaughtUp(Converged):
    """A weaker ``Converged``, for programs that never stop writing.

    It is also true once every node has all the writes that any node had when this object was created.
    """

    def __init__(self, world: World) -> None:
        super().__init__()
        self._clocks = {title: [clock for _, clock, _ in rows] for title, rows in self._copies(world).items()}

    def __call__(self, world: World) -> bool:
        return super().__call__(world) or all(
            clock.get(log, 0) >= count
            for title, rows in self._copies(world).items()
            for _, clock, _ in rows
            for earlier in self._clocks.get(title, ())
            for log, count in earlier.items()
        )


def everybody_sees_everybody(world: World) -> bool:
    """Whether every running node sees every other running node as alive. Pass it to ``World.run_until``."""
    live = [member for member in world.nodes if member.is_member]
    ids = {member.node.id for member in live}
    return all(ids <= {member.id for member in member.node.members() if member.state == "alive"} for member in live)
