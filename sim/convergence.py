"""Convergence: the live nodes of a world hold the same state, and equal clocks never meant anything else.

Strong eventual consistency (Shapiro et al. 2011): replicas that saw the same operations are equal. The second law is
checked at every look, long before the end: it catches a dependence on order while both sides are still apart.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from mesh.core.handles import _is_listed
from sim.base.verdict import Violated

if TYPE_CHECKING:
    from sim.node import SimNode
    from sim.world import World


class Diverged(Violated):
    """Two nodes saw the same operations and differ: a bug in the state itself."""


Clock = dict[str, int]
Row = tuple[str, Clock, Any]  # the name of a node, and its clock and copy of a space
ID_CHARS = 40  # of a log's text that are its node's


def _spaces(nodes: Iterable[SimNode], space: str) -> list[Row]:
    """Name, clock and space of each that answers."""
    held = [(each.name, each.node.space(space)) for each in nodes if each.is_member]
    return [(name, there.clock, there) for name, there in held]


def check_clocks(world: World, space: str = "main") -> None:
    """Raise an ``AssertionError`` if two running nodes have equal clocks but different digests of ``space``."""
    _compare(_spaces(world.nodes, space))


def _compare(rows: Iterable[Row]) -> None:
    """A digest costs as much as the state is large: it is made only where clocks are equal."""
    seen: dict[frozenset[tuple[str, int]], tuple[str, Any]] = {}
    for name, clock, held in rows:
        other, known = seen.setdefault(frozenset(clock.items()), (name, held))
        if known is not held and (ours := held.digest()) != (theirs := known.digest()):
            raise Diverged(f"{other} and {name} saw the same operations and hold {theirs[:12]} and {ours[:12]}")


def check_values(world: World, space: str = "main") -> None:
    """Raise ``Diverged`` if two live nodes with equal clocks *show* something else: a tie settled by arrival is not in
    the digest of what is stored. Or if one has a digest that is not of what it stores: it is kept by key meanwhile."""
    seen: dict[tuple[tuple[str, int], ...], tuple[str, dict[str, Any]]] = {}
    for each in world.nodes:
        if each.is_member:
            held: Any = each.node.space(space)
            clock, value = tuple(sorted(held.clock.items())), held.value
            kept, held._doc._digest = held.digest(), None
            if held.digest() != kept:
                raise Diverged(f"{each.name} holds something else than its changes made of it")
            other, known = seen.setdefault(clock, (each.name, value))
            if known != value:
                keys = [key for key in sorted({*known, *value}) if known.get(key) != value.get(key)]
                raise Diverged(
                    f"{other} and {each.name} saw the same operations and show at {keys[0]!r} "
                    f"{known.get(keys[0])!r} and {value.get(keys[0])!r}"
                )


def _copies(nodes: Iterable[SimNode]) -> dict[str, list[Row]]:
    """The copies of each of the app's spaces. This opens none: a node that should have one and lacks it is empty."""
    running = [each for each in nodes if each.is_member]
    copies = {"main": _spaces(running, "main")}
    runtimes = {each.name: each.inside for each in running if hasattr(each.node, "_runtime")}
    titles = {replica.title for runtime in runtimes.values() for replica in runtime.spaces.of_program()}
    for title in sorted(titles - {"main"}):
        rows = copies[title] = []
        for name, runtime in runtimes.items():
            if not _is_listed(runtime, title):
                continue  # it is private, and this node is outside
            if (space := runtime.spaces.opened.held(title)) is not None:
                rows.append((name, space.clock, space))
            elif not runtime.spaces.is_partial(title):
                rows.append((name, {}, None))
    return copies


def _agree(rows: list[Row]) -> bool:
    if any(clock != rows[0][1] for _, clock, _ in rows):
        return False
    return len({held.digest() for _, _, held in rows if held is not None}) <= 1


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

    def _copies(self, world: World) -> dict[str, list[Row]]:
        nodes = [each for each in world.nodes if each.name not in self._but]
        return _copies(nodes) if self._space is None else {self._space: _spaces(nodes, self._space)}

    def explain(self, world: World) -> str:
        """Who lacks whose writes in the first space that differs, in a few words."""
        copies = self._copies(world)
        space = next((title for title, rows in copies.items() if not _agree(rows)), self._space or "main")
        rows = copies[space]
        most: Clock = {}
        for _, clock, _ in rows:
            for actor, count in clock.items():
                most[actor] = max(count, most.get(actor, 0))
        names = {str(each.node.id)[:ID_CHARS]: each.name for each in world.nodes if hasattr(each, "node")}
        told = []
        for name, clock, _ in rows:
            lacks: dict[str, int] = {}
            for actor, count in most.items():
                if (missing := count - clock.get(actor, 0)) > 0:
                    writer = names.get(actor[:ID_CHARS], actor[:8])
                    lacks[writer] = lacks.get(writer, 0) + missing
            whose = " and ".join(f"{count} of {writer}" for writer, count in sorted(lacks.items()))
            told.append(f"{name} lacks {f'writes: {whose}' if lacks else 'nothing'}")
        return ("" if space == "main" else f"in the space {space!r}, ") + "; ".join(told)


converged = Converged()
"""``converged(world)``: whether all running nodes agree in every space that they share, for ``World.run_until``."""


class CaughtUp(Converged):
    """For programs that never stop writing: also true once all nodes have the writes that any has now."""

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
    live = [each for each in world.nodes if each.is_member]
    ids = {each.node.id for each in live}
    return all(ids <= {member.id for member in each.node.members() if member.state == "alive"} for each in live)
