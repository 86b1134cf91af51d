"""Every seed tests something, within the time, the kinds and the machines that the test allows."""

import asyncio

import pytest

from gossamer.sim import Nemesis, Plan, World, draw_plan, scenario
from gossamer.sim.scenarios.script import ScriptRun, ScriptScenario

SEEDS = range(20)


async def idle():
    await asyncio.Future()


async def ticking():
    for _ in range(1000):
        await asyncio.sleep(0.5)


def run(seed, app, classes=None, *, keep=None, plan=None, seconds=10):
    """Return the outcome, and the hosts whose programs have started again."""
    starts = []

    @scenario()
    def two_hosts(world):
        for name in "ab":

            async def main(name=name):
                starts.append(name)
                await app()

            world.host(name, main)
        drawn = draw_plan(world, seconds, classes)
        nemesis = Nemesis(world, list(filter(keep, drawn)) if keep else drawn)
        nemesis.run(seconds)
        nemesis.end()

    outcome = two_hosts.run(seed, plan=plan)
    assert outcome.error is None, outcome.explain()
    return outcome, starts[2:]


def is_regular(fault):
    return not fault.name.endswith(".spare")


@pytest.mark.parametrize("app", [idle, ticking])
def test_every_default_seed_has_an_effect_and_replays(app):
    for seed in SEEDS:
        outcome, _ = run(seed, app)
        assert outcome.fault_kinds, seed
        again, _ = run(seed, app, plan=Plan.decode(outcome.plan().encode()))
        assert again.trace_hash == outcome.trace_hash, seed


@pytest.mark.parametrize("app", [idle, ticking])
def test_every_seed_injects_the_only_allowed_kind_in_time(app):
    for seed in SEEDS:
        outcome, restarted = run(seed, app, ["kill"])
        assert restarted and outcome.fault_kinds == ("kill",), seed
        assert not outcome.plan().waits


def test_a_machine_that_the_test_filters_out_gets_no_fault():
    for seed in SEEDS:
        _, restarted = run(seed, idle, ["kill"], keep=lambda fault: "a" not in fault.parameters)
        assert "a" not in restarted


@pytest.mark.parametrize("app", [idle, ticking])
@pytest.mark.parametrize(
    "keep",
    [
        lambda fault: True,
        lambda fault: fault.kind not in ("crash", "kill"),
        lambda fault: "a" not in fault.parameters,
        lambda fault: fault.begin < 2e9,
    ],
    ids=["all", "by kind", "by host", "by time"],
)
def test_only_faults_that_the_plan_listed_before_the_run_happen(app, keep):
    for seed in SEEDS:
        with World(seed) as world:
            world.host("a", app)
            world.host("b", app)
            plan = draw_plan(world, 10)
            plan[:] = filter(keep, plan)
            listed = {planned.name: planned for planned in plan}
            Nemesis(world, plan).run(10)
            assert plan == list(listed.values())
            for fault in world.faults:
                planned = listed[fault.key]
                assert fault.began >= planned.begin
                if planned.is_aimed:
                    assert fault.kind == planned.kind and fault.text.startswith(planned.parameters[0])


def test_spare_faults_leave_a_run_with_effective_faults_unchanged():
    compared = 0
    for seed in SEEDS:
        without, _ = run(seed, ticking, ["kill"], keep=is_regular)
        if any(fault.length and fault.begin < 8e9 for fault in without.plan().faults or ()):
            outcome, _ = run(seed, ticking, ["kill"])
            assert outcome.trace_hash == without.trace_hash, seed
            compared += 1
    assert compared


def test_the_replay_of_a_run_without_faults_gets_none():
    # In so short a period, a fault without a target is one that was added to an empty plan.
    seed = next(seed for seed in SEEDS if "kill.1" in run(seed, idle, ["kill"], seconds=0.01)[0].world.stats["faults"])
    _, restarted = run(seed, idle, ["kill"], plan=Plan(seed=seed, nodes=("a", "b")), seconds=0.01)
    assert not restarted


def test_each_period_of_faults_has_an_effect():
    for seed in SEEDS:
        with World(seed) as world:
            host = world.host("a", idle)
            for _ in range(3):
                world.run_for(1)
                process = host.process
                nemesis = Nemesis(world, draw_plan(world, 5, ["kill"]))
                nemesis.run(5)
                nemesis.end()
                assert host.process is not process, seed


@pytest.mark.parametrize("app", [idle, ticking])
def test_a_run_with_several_periods_of_faults_replays(app):
    @scenario()
    def periods(world):
        world.host("a", app)
        world.host("b", app)
        for classes in None, ["kill"], None:
            nemesis = Nemesis(world, draw_plan(world, 5, classes))
            nemesis.run(5)
            nemesis.end()

    for seed in SEEDS:
        outcome = periods.run(seed)
        assert outcome.error is None, outcome.explain()
        again = periods.run(seed, plan=Plan.decode(outcome.plan().encode()))
        assert again.trace_hash == outcome.trace_hash, seed


SENDER = """
import socket, time
with socket.socket(type=socket.SOCK_DGRAM) as sender:
    while True:
        time.sleep(1)
        for name in ("n1", "n2"):
            sender.sendto(b"hello", (name, 9))
"""


@pytest.mark.slow
def test_sim_app_partitions_about_a_third_of_the_seeds_of_a_busy_script(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "app.py").write_text(SENDER)
    default = ScriptScenario(ScriptRun("app.py", 2, 20))
    partitioned = [seed for seed in range(40) if "partition" in default.run(seed).fault_kinds]
    assert 10 <= len(partitioned) <= 20 and partitioned[0] < 3
    only_kills = ScriptScenario(ScriptRun("app.py", 2, 20, ("kill",)))
    assert only_kills.run(partitioned[0]).fault_kinds == ("kill",)


def test_a_drawn_plan_never_warns_of_a_fault_that_did_not_strike(caplog):
    spares = 0
    for seed in range(20):
        with World(seed) as world:
            world.host("a", ticking)
            plan = draw_plan(world, 2)
            spares += any(fault.name.endswith(".spare") for fault in plan)
            Nemesis(world, plan).run(2)
    assert spares
    assert "did not strike" not in caplog.text
