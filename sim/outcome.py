"""The outcome of a scenario with one seed: what broke, where, and under which faults."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from mesh.core.diagnosis import counted
from sim.base.assertions import describe_failure
from sim.base.place import line_of
from sim.base.plan import Broke, Plan
from sim.remarks import logged_lines
from sim.world import World


@dataclass(frozen=True)
class Outcome:
    """What one seed came to. ``error`` is None when the story held."""

    name: str
    seed: int
    error: BaseException | None
    trace_hash: str
    seconds: float  # of the world's time
    stats: dict[str, Any]
    lines: list[str] = field(default_factory=list, repr=False)  # the trace, if it was kept
    world: World | None = field(default=None, repr=False)  # closed; what it recorded can be read
    broke: Broke | None = None

    def explain(self) -> str:
        """What broke, in one paragraph."""
        if self.error is None:
            return f"{self.name} held with seed {self.seed}"
        return f"{self.name} broke: {describe_failure(self.error, with_values=True)} ({self.context()})"

    def context(self) -> str:
        """Where in the source it broke, and when in which world."""
        assert self.error is not None
        notes = [each for each in getattr(self.error, "__notes__", ()) if not each.startswith("replay: ")]
        return "; ".join(each for each in (line_of(self.error), *notes) if each)

    def configuration(self) -> list[str]:
        """What the seed came to, a line each: nodes, network, and every fault with its time and how often it bit."""
        world = self.world
        assert world is not None
        lines = [f"{len(world.nodes)} nodes: {', '.join(each.name for each in world.nodes)}", *world.settings()]
        if world.operations:
            lines.append(f"{len(world.operations)} operations of clients, {world.operations[0]} first")
        lines += [
            f"{each.began / 1e9:8.3f} s to {'the end' if each.ended is None else f'{each.ended / 1e9:.3f} s'}  "
            f"{each.key} {each.text}: "
            + ("left out" if each.muted else f"took effect {counted(each.fired, 'time', 'times')}")
            for each in world.faults
        ]
        lines += [
            f"{each.began / 1e9:8.3f} s  demanded: {each.name} within {each.within:g} s: "
            + (f"held after {each.took:.3f} s" if each.held else "did not hold")
            for each in world.demands
        ]
        return [*lines, *self.logged(), *self.warnings]

    @property
    def findings(self) -> list[str]:
        """What the story found out, in its own words."""
        return [] if self.world is None else self.world.findings

    @property
    def marks(self) -> tuple[tuple[str, bool], ...]:
        """What the story wants to happen sometimes, and whether it did."""
        return () if self.world is None else tuple(self.world.marks.items())

    def logged(self) -> list[str]:
        """What nodes logged as errors, each once: a handler's bugs, for one, of which only its callers hear."""
        assert self.world is not None
        return logged_lines(self.world.logged)

    @property
    def warnings(self) -> tuple[str, ...]:
        """What the run did not test."""
        return () if self.world is None else tuple(self.world.warnings)

    def plan(self) -> Plan:
        """All of this run as values, ready to be made smaller."""
        world = self.world
        assert world is not None
        return Plan(
            scenario=world.plan.scenario,
            seed=self.seed,
            nodes=tuple(each.name for each in world.nodes),
            faults=tuple(world.planned) if world.planned else world.plan.faults,
            left_out=world.plan.left_out,
            operations=frozenset(world.operations) if world.operations else None,
            waits={**world.plan.waits, **world.stretched},
            broke=self.broke,
        )
