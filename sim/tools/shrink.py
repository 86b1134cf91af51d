"""Reduces a failing run to fewer faults, nodes and operations that still fail in the same way.

It applies delta debugging (ddmin; Zeller and Hildebrandt 2002) to each part of the plan in turn, until nothing more can
be removed. Each part of the simulator has its own random stream, so removing one fault leaves the others as they were.

A smaller run counts only if it fails with the same error at the same source line. And if the scenario passes without
faults, the smaller run must pass without them too. Otherwise it may fail merely because it has become too short.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial

from gossamer.mesh.core.diagnosis import counted
from gossamer.sim.base.faults import Fault
from gossamer.sim.base.plan import Broke, Plan, Planned
from gossamer.sim.scenario import Scenario
from gossamer.sim.servers.transcript import Transcript
from gossamer.sim.tools.second_run import DoesNotReplay, why_no_replay
from gossamer.sim.tools.silence import silent_hosts

RUNS_MAX = 400  # a guess: takes half a minute to two minutes with five nodes
SHORTEST_NS = 100_000_000  # the lower limit for a wait
ALONE_MAX = 10  # how many of the last targeted faults are tried alone
SLOWER = 8  # a shortened wait must be this many times what the run needs without faults; a guess


@dataclass(frozen=True, slots=True)
class Size:
    """The size of a run, in the dimensions that shrinking reduces."""

    faults: int
    nodes: int
    operations: int
    seconds: float

    def __str__(self) -> str:
        parts = (self.faults, "fault"), (self.nodes, "node"), (self.operations, "operation")
        return ", ".join(counted(number, what, f"{what}s") for number, what in parts) + f", {self.seconds:.1f} s"


@dataclass(frozen=True, slots=True)
class Shrunk:
    """The reduced plan, the sizes before and after, and the number of runs that it took."""

    plan: Plan
    before: Size
    after: Size
    runs: int
    is_interrupted: bool
    fault_lines: list[str]  # one for each fault that ``after`` counts


@dataclass(frozen=True, slots=True)
class _Run:
    """What shrinking needs to know of a run, which may have happened in another process."""

    plan: Plan  # with all its parts, and its failure
    size: Size
    faults: dict[str, bool]  # by key: whether it was muted
    effective: frozenset[str]  # the keys of the faults that took effect
    fault_lines: list[str]
    operations: list[str]
    waits: list[int]
    is_edited: bool  # whether the text of the lines would have placed a fault elsewhere
    caveat: str  # names the faults that did not strike
    transcript: Transcript | None  # if it has failed with a ``Server``

    @property
    def broke(self) -> Broke | None:
        return self.plan.broke


def _run(scenario: Scenario, plan: Plan) -> _Run:
    with silent_hosts():
        outcome = scenario.run(plan.seed, plan=plan)
    world = outcome.world
    assert world is not None
    faults = {fault.key: fault.muted for fault in world.faults}
    kept = [fault for fault in world.faults if not fault.muted]
    size = Size(len(kept), len(world.nodes), len(world.operations), outcome.seconds)
    effective = frozenset(fault.key for fault in kept if fault.fired)
    whole = replace(outcome.plan(), match_by=plan.match_by)
    transcript = None if outcome.broke is None else outcome.transcript
    lines = [_describe_fault(fault, whole) for fault in kept]
    return _Run(
        whole,
        size,
        faults,
        effective,
        lines,
        world.operations,
        world.waits,
        world._is_edited,
        outcome._caveat,
        transcript,
    )


def _describe_fault(fault: Fault, plan: Plan) -> str:
    """Give the time since the start of the run, as a replay does. The times in a plan count from ``Nemesis.run``."""
    for planned in plan.faults or ():
        if planned.name == fault.key:
            return f"  {fault.key}: {replace(planned, begin=fault.began)}"
    return f"  {fault.key}: {fault.began / 1e9:7.3f} s  {fault.kind} {fault.text}"


class Holds(Exception):
    """The run passes, so there is nothing to shrink."""


class Shrinker:
    """Reduces one failing run of ``scenario``. It calls ``on_try(runs, size)`` after each attempt."""

    def __init__(
        self,
        scenario: Scenario,
        plan: Plan,
        *,
        runs_max: int = RUNS_MAX,
        on_try: Callable[[int, Size], None] | None = None,
    ) -> None:
        self._scenario = scenario
        self._original = plan
        self._runs_max = runs_max
        self._on_try = on_try
        self.runs = 0
        self._stopped_early = False  # whether ``runs_max`` has prevented an attempt
        self._plan: Plan  # the smallest failing plan so far
        self._best: _Run  # the outcome of that plan
        self._failure: Broke  # what each smaller run must reproduce
        self._faults: frozenset[str]  # the keys of all faults of the original run
        self._sound: Plan | None = None  # the latest plan that passed without faults; None if the original did not

    def run(self) -> Shrunk:
        """Return the smallest failing plan that was found, also at a ``KeyboardInterrupt`` after the first run.

        Raises ``Holds`` if the original run passes, and ``DoesNotReplay`` if that or the smallest one does not repeat.
        """
        outcome = self._run_plan(replace(self._original, match_by="numbers"))
        if outcome.broke is None and outcome.is_edited:
            outcome = self._run_plan(replace(self._original, match_by="text"))
        if outcome.broke is None:
            seed = self._original.seed
            raise Holds(f"{self._scenario.name} passes with seed {seed}{outcome.caveat}: there is nothing to shrink")
        self._failure = outcome.broke
        self._best = outcome
        self._plan = outcome.plan
        self._faults = frozenset(outcome.faults)
        is_interrupted = False
        try:
            self._require_replay(replace(self._original, match_by=outcome.plan.match_by))
            self._reduce()
            self._require_replay(self._plan)
        except KeyboardInterrupt:
            is_interrupted = True
        plan = replace(self._plan, is_shrunk=True, stopped_early=self._stopped_early or is_interrupted)
        return Shrunk(plan, outcome.size, self._best.size, self.runs, is_interrupted, self._best.fault_lines)

    def _reduce(self) -> None:
        self._drop_ineffective()
        bare = self._without_faults(self._plan)
        if self._faults and self.runs < self._runs_max and self._run_plan(bare).broke is None:
            self._sound = bare
        self._try_each_alone()
        self._drop_missed()
        while True:
            previous = self._plan
            self._shrink_waits()
            self._shrink_faults()
            self._shrink_operations()
            self._shrink_nodes()
            self._shrink_lengths()
            if self._plan == previous or self._stopped_early:
                return

    def _require_replay(self, plan: Plan) -> None:
        if why := why_no_replay(self._scenario, plan, self._best.transcript):
            raise DoesNotReplay(f"seed {plan.seed} cannot be shrunk: {self._failure.text}\n{why}")

    # -- one try ---------------------------------------------------------------------------------------------------

    def _run_plan(self, plan: Plan) -> _Run:
        outcome = self._scenario.apart(partial(_run, self._scenario, plan))
        self.runs += 1
        return outcome

    def _may_run(self) -> bool:
        """Whether the limit allows another run. If not, shrinking has stopped early."""
        self._stopped_early = self.runs >= self._runs_max
        return not self._stopped_early

    def _try(self, plan: Plan) -> bool:
        """Run ``plan``, and keep it if it fails in the same way. Return whether it was kept."""
        if not self._may_run():
            return False
        outcome = self._run_plan(plan)
        fails_alike = outcome.broke is not None and outcome.broke.where == self._failure.where and self._is_sound(plan)
        if fails_alike:
            self._plan = replace(plan, broke=outcome.broke)
            self._best = outcome
        if self._on_try is not None:
            self._on_try(self.runs, self._best.size)
        return fails_alike

    def _without_faults(self, plan: Plan) -> Plan:
        """Return ``plan`` without any fault, and with its waits divided by ``SLOWER``."""
        waits = {number: ns // SLOWER for number, ns in plan.waits.items()}
        faults = None if plan.faults is None else ()
        return replace(plan, faults=faults, left_out=self._faults, waits=waits, broke=None)

    def _is_sound(self, plan: Plan) -> bool:
        """Whether ``plan`` still passes without faults. Always true if the original did not."""
        bare = self._without_faults(plan)
        if self._sound is None or self._sound == bare:
            return True
        if not self._may_run() or self._run_plan(bare).broke is not None:
            return False
        self._sound = bare
        return True

    def _ddmin[T](self, items: Sequence[T], attempt: Callable[[Sequence[T]], bool]) -> None:
        """Remove ever smaller chunks of ``items``. ``attempt`` returns whether the run still fails with the rest."""
        kept = list(items)
        parts = 2
        if kept and attempt([]):
            return
        while len(kept) >= 2:
            size = (len(kept) + parts - 1) // parts
            for start in range(0, len(kept), size):
                fewer = kept[:start] + kept[start + size :]
                if attempt(fewer):
                    kept = fewer
                    parts = max(parts - 1, 2)
                    break
            else:
                if size == 1:
                    return
                parts = min(len(kept), parts * 2)
            if self._stopped_early:
                return

    # -- the parts -------------------------------------------------------------------------------------------------

    def _drop_ineffective(self) -> None:
        """Remove all faults that had no effect. That takes one run, where ddmin would need many."""
        effective = self._best.effective
        faults = self._plan.faults
        if faults is not None:
            faults = tuple(fault for fault in faults if fault.name in effective)
        left_out = self._plan.left_out | (set(self._own_faults()) - effective)
        plan = replace(self._plan, faults=faults, left_out=left_out)
        if plan != self._plan:
            self._try(plan)

    def _own_faults(self) -> list[str]:
        """The keys of the remaining faults that the scenario injects itself."""
        planned = {fault.name for fault in self._plan.faults or ()}
        return [key for key, muted in self._best.faults.items() if not muted and key not in planned]

    def _try_each_alone(self) -> None:
        """One targeted fault is often enough, if it may strike at the first visit of its place.

        Removing the others one by one would keep those that only bring the app to that place at the recorded time.
        """
        struck = [fault for fault in self._plan.faults or () if fault.is_aimed and fault.length]
        for fault in struck[::-1][:ALONE_MAX]:
            if self._try(replace(self._plan, faults=(replace(fault, begin=0),))):
                return

    def _drop_missed(self) -> None:
        """Remove the targeted faults that never struck, in case the run has needed another fault without effect."""
        faults = self._plan.faults or ()
        kept = tuple(fault for fault in faults if fault.length or not fault.is_aimed)
        if len(kept) < len(faults):
            self._try(replace(self._plan, faults=kept))

    def _shrink_faults(self) -> None:
        if self._plan.faults:
            self._ddmin(self._plan.faults, lambda fewer: self._try(replace(self._plan, faults=tuple(fewer))))
        own = self._own_faults()
        left_out = self._plan.left_out

        def without(fewer: Sequence[str]) -> bool:
            return self._try(replace(self._plan, left_out=left_out | (set(own) - set(fewer))))

        self._ddmin(own, without)

    def _shrink_operations(self) -> None:
        if operations := self._best.operations:
            self._ddmin(operations, lambda fewer: self._try(replace(self._plan, operations=frozenset(fewer))))

    def _shrink_nodes(self) -> None:
        if not self._scenario.nodes:
            return  # the scenario spawns its nodes itself
        for name in reversed(self._plan.nodes or ()):
            rest = tuple(other for other in self._plan.nodes or () if other != name)
            if len(rest) < 1:
                return
            faults = self._plan.faults
            if faults is not None:
                reduced = [_without_node(fault, name) for fault in faults]
                faults = tuple(fault for fault in reduced if fault is not None)
            self._try(replace(self._plan, nodes=rest, faults=faults))

    def _shrink_waits(self) -> None:
        for number, asked in enumerate(self._best.waits):
            duration = self._plan.waits.get(number, asked)
            while duration > SHORTEST_NS:
                duration = max(SHORTEST_NS, duration // 2)
                if not self._try(replace(self._plan, waits={**self._plan.waits, number: duration})):
                    break

    def _shrink_lengths(self) -> None:
        for number, fault in enumerate(self._plan.faults or ()):
            if (shorter := _halved(fault)) is not None:
                faults = list(self._plan.faults or ())
                faults[number] = shorter
                self._try(replace(self._plan, faults=tuple(faults)))


def _halved(planned: Planned) -> Planned | None:
    """The fault with half of its duration; None if it is short already."""
    if planned.is_aimed:
        *target, seconds = planned.parameters
        return replace(planned, parameters=(*target, seconds / 2)) if seconds * 1e9 > SHORTEST_NS else None
    return replace(planned, length=planned.length // 2) if planned.length > SHORTEST_NS else None


def _without_node(planned: Planned, node: str) -> Planned | None:
    """The fault in a world that lacks this node; None if nothing is left of it."""
    if node in planned.parameters:
        return None
    parameters = tuple(
        [name for name in parameter if name != node] if isinstance(parameter, list) else parameter
        for parameter in planned.parameters
    )
    if any(parameter == [] for parameter in parameters):
        return None
    return replace(planned, parameters=parameters)
