"""Tries one fault at each place of the app's code, for bugs that need a fault at one particular line.

For each seed, a run without faults lists the places (``awaits.py``). Each place then gets one run with a pause, and one
with a kill. Up to its fault, such a run equals the first one, so the fault finds its place.
"""

from collections import Counter
from collections.abc import Generator, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from gossamer.mesh.core.diagnosis import counted
from gossamer.sim.base import hash_seed
from gossamer.sim.base.forks import ChildDied
from gossamer.sim.base.plan import Plan, Planned
from gossamer.sim.base.seed import Seed
from gossamer.sim.chaos.draws import SWEEP_WINDOWS
from gossamer.sim.scenario import Scenario
from gossamer.sim.tools.silence import silent_hosts
from gossamer.sim.tools.swarm import Result, changed, confirmed, find_in_worker, result_of, without_result, worker_pool

PLACES_MAX = 500  # for each seed
NO_PLACES = (
    "no place was tested: a sweep needs machines that run an app, "
    'and a Nemesis with a plan from draw_plan that allows targeted faults of the kind "pause" or "kill"'
)


class Place(NamedTuple):
    draw: int  # the call of ``draw_plan``
    machine: str
    name: str


class Trial(NamedTuple):
    """One run of a sweep."""

    result: Result
    replay: str  # the text of its replay file, if it has failed
    has_struck: bool = False
    faults: Sequence[Planned] = ()  # those to try, if this is the run that lists the places
    is_limited: bool = False  # whether that run had more than ``PLACES_MAX`` places


def _place_of(fault: Planned) -> Place:
    machine, _, name, _ = fault.parameters
    return Place(fault.draw, machine, name)


class _Survey:
    """Chooses one visit of each place. Seed 0 takes the first, and other seeds one at random."""

    def __init__(self, seed: int) -> None:
        self._seed = Seed(seed)
        self._visits: Counter[tuple[Place, str]] = Counter()
        self._chosen: dict[Place, dict[str, Planned]] = {}  # by kind
        self.is_limited = False

    def add(self, fault: Planned) -> None:
        place = _place_of(fault)
        if place not in self._chosen and len(self._chosen) == PLACES_MAX:
            self.is_limited = True
            return
        chosen = self._chosen.setdefault(place, {})
        # A fault in the second half of the period might leave its damage no time to show.
        is_late = fault.begin > fault.length * SWEEP_WINDOWS / 2
        if fault.kind in chosen and (self._seed.value == 0 or is_late):
            return
        self._visits[place, fault.kind] += 1
        if self._seed.stream("sweep").randrange(self._visits[place, fault.kind]) == 0:  # reservoir sampling
            chosen[fault.kind] = fault

    @property
    def faults(self) -> list[Planned]:
        return [fault for by_kind in self._chosen.values() for fault in by_kind.values()]


def _plan_with(fault: Planned | None) -> Plan:
    """No seed of a sweep is a storm, which has other places."""
    return Plan(faults=() if fault is None else (fault,), is_storm=False)


def run_trial(scenario: Scenario, seed: int, fault: Planned | None) -> Trial:
    """Run with this one fault, or list the places if there is none."""
    survey = _Survey(seed)
    plan = replace(_plan_with(fault), on_place=survey.add if fault is None else None)
    with silent_hosts():
        outcome = scenario.run(seed, plan=plan)
    assert outcome.world is not None
    replay = "" if outcome.broke is None else outcome.plan().encode()
    has_struck = fault is not None and any(other.key == fault.name for other in outcome.world.faults)
    result = _with_fault(result_of(scenario, outcome), fault)
    return Trial(result, replay, has_struck, survey.faults, survey.is_limited)


def _with_fault(result: Result, fault: Planned | None) -> Result:
    shown = "none" if fault is None else str(fault).strip()
    return changed(result, broke=f"{result.broke}\nfault: {shown}") if result.broke else result


def _run_in_worker(name: str, item: tuple[int, Planned | None]) -> Trial | ChildDied:
    scenario = find_in_worker(name)
    try:
        trial = scenario.apart(partial(run_trial, scenario, *item))
    except ChildDied as error:
        return error
    return (
        trial._replace(result=confirmed(scenario, Plan.decode(trial.replay), trial.result)) if trial.replay else trial
    )


class Sweep:
    """The runs of a sweep, and what they have covered. Exhaust ``list_places``, and then ``try_places``."""

    def __init__(self, scenario: Scenario, seeds: Sequence[int], jobs: int) -> None:
        self._scenario = scenario
        self._seeds = seeds
        self._jobs = jobs
        self.planned: list[tuple[int, Planned]] = []  # with their seeds
        self._struck: set[tuple[Place, str]] = set()  # with the kind of fault
        self._is_limited = False

    def list_places(self) -> Generator[Trial]:
        """Yield the run without faults of each seed. One that fails has nothing to gain from faults."""
        for seed, _, trial in self._run_all([(seed, None) for seed in self._seeds]):
            if not trial.result.broke:
                self.planned += [(seed, fault) for fault in trial.faults]
                self._is_limited |= trial.is_limited
            yield trial

    def try_places(self) -> Generator[Trial]:
        for _, fault, trial in self._run_all(self.planned):
            if fault is not None and trial.has_struck:
                self._struck.add((_place_of(fault), fault.kind))
            yield trial

    def _run_all(self, items: Sequence[tuple[int, Planned | None]]) -> Generator[tuple[int, Planned | None, Trial]]:
        scenario = self._scenario
        with worker_pool(scenario, partial(_run_in_worker, scenario.spelled), self._jobs, runs_per_item=1) as pool:
            for (seed, fault), answer in zip(items, pool.map(items), strict=True):
                if isinstance(answer, ChildDied):
                    plan = replace(_plan_with(fault), scenario=scenario.spelled, seed=seed, hash_seed=hash_seed.CURRENT)
                    yield seed, fault, Trial(_with_fault(without_result(scenario, seed, answer), fault), plan.encode())
                else:
                    yield seed, fault, answer

    @property
    def has_struck(self) -> bool:
        return bool(self._struck)

    def coverage(self) -> dict[str, int | bool]:
        """A place is covered if each kind of fault that it allows has struck there, with some seed."""
        wanted = {(_place_of(fault), fault.kind) for _, fault in self.planned}
        found = _count_places(wanted)
        covered = found - _count_places(wanted - self._struck)
        return {"found": found, "covered": covered, "limit": PLACES_MAX, "limited": self._is_limited}

    def describe_coverage(self) -> list[str]:
        coverage = self.coverage()
        lines = [f"covered {coverage['covered']} of {counted(coverage['found'], 'place', 'places')}"]
        if self._is_limited:
            lines.append(f"there are more: a sweep tries only the first {PLACES_MAX} places of each seed")
        return lines


def _count_places(faults: Iterable[tuple[Place, str]]) -> int:
    return len({place for place, _ in faults})
