"""The default faults find planted bugs and spare the fixed twins. Aimed faults replay and shrink like the others."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest

from gossamer.sim import Nemesis, Plan, World, draw_plan
from gossamer.sim.outcome import Outcome
from gossamer.sim.tools.shrink import Shrinker
from tests.sim.planted import meshes, services, storage  # noqa: F401 - they fill ``APPS``
from tests.sim.planted.support import APPS, PORT, BugFound, call, repeat, scenario_of


def first_failure(name: str, *, fixed: bool, seeds: range = range(100)) -> Outcome | None:
    outcomes = map(scenario_of(name, fixed=fixed).run, seeds)
    return next((outcome for outcome in outcomes if outcome.error is not None), None)


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_the_bugs_are_found() -> None:
    outcomes = {name: first_failure(name, fixed=False) for name in APPS}
    found = {name for name, outcome in outcomes.items() if outcome and isinstance(outcome.error, BugFound)}
    assert len(APPS) == 32 and len(found) >= 29, APPS.keys() - found
    assert found >= {"lock_without_fencing", "race_of_threads", "state_in_a_global", "foreign_monotonic"}


@pytest.mark.parametrize("seeds", [1, pytest.param(50, marks=pytest.mark.soak)])
@pytest.mark.parametrize("name", APPS)
def test_a_twin_never_fails(name: str, seeds: int) -> None:
    first = [*APPS].index(name) * 50  # other faults for each app
    outcome = first_failure(name, fixed=True, seeds=range(first, first + seeds))
    assert outcome is None, outcome.explain()


@pytest.mark.parametrize("name", ["two_commits", "offset_before_the_work", "release_of_anothers_lease"])
def test_a_bug_between_two_waits_is_found_and_shrunk(name: str) -> None:
    told, outcome = scenario_of(name, fixed=False), first_failure(name, fixed=False)
    assert outcome is not None and isinstance(outcome.error, BugFound)
    assert told.run(outcome.seed, plan=outcome.plan()).broke == outcome.broke
    plan = Shrinker(told, Plan(seed=outcome.seed), runs_max=30).run().plan
    assert len(plan.faults) <= 2 and any(fault.is_aimed for fault in plan.faults)
    assert any(
        "the wait at" in line and "services.py" in line for line in told.run(plan.seed, plan=plan).configuration()
    )


@pytest.mark.parametrize("name", ["race_of_threads", pytest.param("index_beside_the_record", marks=pytest.mark.slow)])
def test_a_recorded_plan_repeats_the_run(name: str) -> None:
    told = scenario_of(name, fixed=True)
    for seed in range(12):
        outcome = told.run(seed)
        assert told.run(seed, plan=Plan.decode(outcome.plan().encode())).trace_hash == outcome.trace_hash, seed


def test_a_crash_falls_just_after_an_answer_has_left() -> None:
    def loses_an_answered_write(seed: int) -> bool:
        answered, saved = [], []

        class Server(asyncio.Protocol):
            def connection_made(self, transport: Any) -> None:
                self.transport = transport

            def data_received(self, data: bytes) -> None:
                now = time.time()
                asyncio.get_running_loop().call_later(1e-6, saved.append, now)
                self.transport.write(b"%r\n" % now)

        async def server() -> None:
            await (await asyncio.get_running_loop().create_server(Server, "0.0.0.0", PORT)).serve_forever()

        async def write() -> None:
            answered.append(await call("server"))

        with World(seed) as world:
            world.host("server", server)
            world.start(repeat(write))
            Nemesis(world, draw_plan(world, 10.0, ["crash", "kill"])).run(10.0)
            return not set(answered) <= set(saved)

    assert any(map(loses_an_answered_write, range(20)))


def test_only_the_given_classes_are_drawn_and_a_finished_program_stays_ended() -> None:
    async def job() -> None:
        await asyncio.sleep(0.5)

    for seed in range(10):
        with World(seed) as world:
            host = world.host("job", job)
            nemesis = Nemesis(world, draw_plan(world, 10.0, ["pause", "partition", "point"]))
            nemesis.run(10.0)
            nemesis.end()
            assert host.machine.epoch == 1 and {fault.kind for fault in world.faults} <= {"pause"}
            assert not any(planned.is_aimed for planned in draw_plan(world, 10.0, aimed=False))
