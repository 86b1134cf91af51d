"""The outcome of a scenario with one seed: what failed, where, and under which faults."""

from dataclasses import dataclass, field
from typing import Any

from gossamer.mesh.core.diagnosis import counted
from gossamer.sim.base import hash_seed
from gossamer.sim.base.assertions import describe_failure
from gossamer.sim.base.place import line_of
from gossamer.sim.base.plan import Broke, Plan
from gossamer.sim.postmortem import ProgramState, format_states
from gossamer.sim.remarks import kinds_in_effect, logged_lines
from gossamer.sim.servers.transcript import Transcript
from gossamer.sim.world import World


@dataclass(frozen=True)
class Outcome:
    """The result of one run. ``error`` is None if the scenario passed; the outcome itself is always true."""

    name: str
    seed: int
    error: BaseException | None
    trace_hash: str
    seconds: float  # simulated time
    stats: dict[str, Any]
    lines: list[str] = field(default_factory=list, repr=False)  # the trace, if it was kept
    world: World | None = field(default=None, repr=False)  # closed; what it recorded can be read
    broke: Broke | None = None
    why_no_replay: str = ""  # how a second run has differed, if one was made

    def explain(self) -> str:
        """Describe the result in one paragraph. A failure also lists the programs."""
        if self.error is None:
            return f"{self.name} held with seed {self.seed}{self._caveat}"
        text = f"{self.name} broke: {describe_failure(self.error, with_values=True)} ({self.context()})"
        return f"{text}\n{format_states(self._programs)}" if self._programs else text

    @property
    def _programs(self) -> list[ProgramState]:
        return [] if self.world is None else self.world._postmortem

    @property
    def _caveat(self) -> str:
        return f", but {self.world._missed}" if self.world is not None and self.world._missed else ""

    def context(self) -> str:
        """Describe the failure's source line, seed and virtual time."""
        assert self.error is not None
        notes = [note for note in getattr(self.error, "__notes__", ()) if not note.startswith("replay: ")]
        programs = format_states(self._programs)
        return "; ".join(part for part in (line_of(self.error), *notes) if part and part != programs)

    def configuration(self) -> list[str]:
        """Return lines that describe the run: its nodes, its network, each fault, and each awaited condition."""
        world = self.world
        assert world is not None
        lines = [f"{len(world.nodes)} nodes: {', '.join(node.name for node in world.nodes)}", *world.settings()]
        if world.operations:
            lines.append(f"{len(world.operations)} operations of clients, {world.operations[0]} first")
        for fault in world.faults:
            end = "the end" if fault.ended is None else f"{fault.ended / 1e9:.3f} s"
            effect = "left out" if fault.muted else f"took effect {counted(fault.fired, 'time', 'times')}"
            lines.append(f"{fault.began / 1e9:8.3f} s to {end}  {fault.key} {fault.text}: {effect}")
        for demand in world.demands:
            result = f"held after {demand.took:.3f} s" if demand.held else "did not hold"
            lines.append(f"{demand.began / 1e9:8.3f} s  demanded: {demand.name} within {demand.within:g} s: {result}")
        return [*lines, *self.logged(), *self.warnings]

    @property
    def transcript(self) -> Transcript | None:
        """What its servers have received and done, if it had a ``Server``."""
        return None if self.world is None else self.world._transcript

    @property
    def findings(self) -> list[str]:
        """The texts that the scenario has passed to ``World.found``."""
        return [] if self.world is None else self.world.findings

    @property
    def marks(self) -> tuple[tuple[str, bool], ...]:
        """The conditions of ``World.sometimes``, each with whether it occurred."""
        return () if self.world is None else tuple(self.world.marks.items())

    def logged(self) -> list[str]:
        """Return a line for each different error that a node has logged, such as an exception in a handler."""
        assert self.world is not None
        return logged_lines(self.world.logged)

    @property
    def warnings(self) -> tuple[str, ...]:
        """What the run did not test."""
        return () if self.world is None else tuple(self.world._shown_warnings)

    @property
    def fault_kinds(self) -> tuple[str, ...]:
        """The kinds of faults that took effect."""
        return () if self.world is None else kinds_in_effect(self.world.faults)

    def plan(self) -> Plan:
        """Return a plan that lists all parts of this run, as the starting point for shrinking."""
        world = self.world
        assert world is not None
        return Plan(
            scenario=world.plan.scenario,
            seed=self.seed,
            nodes=tuple(node.name for node in world.nodes),
            faults=tuple(world.planned) if world.planned else world.plan.faults,
            left_out=world.plan.left_out,
            operations=frozenset(world.operations) if world.operations else None,
            waits={**world.plan.waits, **world.stretched},
            broke=self.broke,
            is_storm=world.plan.is_storm,
            hash_seed=hash_seed.CURRENT,
            preemptions=frozenset(world._preemption.places),
            preempts_by=world.plan.preempts_by,
        )
