"""Every second seed is a storm. Storms keep the rules of every plan, and their finds shrink and replay."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import pytest
from click.testing import CliRunner
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.sim import Nemesis, Plan, World, draw_plan, scenario, swarm
from gossamer.sim.chaos.draws import CLASSES, ON_REQUEST
from gossamer.sim.scenario import find
from gossamer.sim.scenarios.script import ScriptRun
from gossamer.sim.tools.cli import group

pytest_plugins = ["pytester"]

# Fails if a program restarts twice within a tenth of a second, which plain plans almost never do.
RESTARTS = """
import asyncio
from gossamer.sim import Nemesis, draw_plan, scenario

@scenario(seeds=range(8))
def test_restarts(world):
    starts = []

    async def program():
        starts.append(world.now)
        await asyncio.Event().wait()

    world.host("a", program)
    Nemesis(world, draw_plan(world, 10, ["kill"])).run(10)
    assert all(later - earlier > 0.1 for earlier, later in zip(starts[1:], starts[2:]))
"""


async def ticks():
    for _ in range(1000):
        await asyncio.sleep(0.1)


def drawn(seed, hosts, seconds=10, classes=None, *, aimed=True, plan=None, storm=None):
    with World(seed, plan=plan) as world:
        for number in range(hosts):
            world.host(f"h{number}", ticks)
        return draw_plan(world, seconds, classes, aimed=aimed, storm=storm)


def sim(*arguments):
    return CliRunner().invoke(group, arguments, catch_exceptions=False)


@pytest.mark.parametrize("seed", range(4))
def test_every_second_seed_is_a_storm_unless_the_test_or_the_option_decides(seed):
    plain = drawn(seed, 3, storm=False)
    storm = drawn(seed, 3, storm=True)
    assert plain != storm
    assert drawn(seed, 3) == (storm if seed % 2 else plain)
    assert drawn(seed, 3, plan=Plan(is_storm=True)) == storm
    assert drawn(seed, 3, plan=Plan(is_storm=True), storm=False) == plain


def test_a_file_of_format_1_without_faults_draws_no_storm():
    old = Plan.decode('{"format": "gossamer replay 1", "scenario": "any", "seed": 1}')
    assert drawn(1, 3, plan=old) == drawn(1, 3, plan=Plan.decode(old.encode())) == drawn(1, 3, storm=False)


def test_the_storm_of_an_odd_seed_replays():
    @scenario
    def loops(world):
        async def send_to_all():
            while True:
                for _ in range(3):
                    await asyncio.sleep(0.001)
                await asyncio.sleep(0.3)

        world.host("a", send_to_all)
        Nemesis(world, draw_plan(world, 3, ["kill", "pause"])).run(3)

    for seed in range(1, 20, 2):
        whole = loops.run(seed)
        assert loops.run(seed, plan=Plan.decode(whole.plan().encode())).trace_hash == whole.trace_hash


def test_a_storm_targets_work_that_the_test_starts_after_its_plan():
    def places(seed):
        with World(seed) as world:
            (node,) = world.spawn()
            nemesis = Nemesis(world, draw_plan(world, 3, ["pause"], storm=True))
            world.start_in(node, ticks())
            nemesis.run(3)
            nemesis.end()
        return [fault.parameters[2] for fault in world.planned if fault.is_aimed and fault.length]

    assert any("ticks" in place for seed in range(20) for place in places(seed))


@settings(max_examples=60, deadline=None)
@given(
    seed=st.integers(0, 1000),
    hosts=st.integers(1, 4),
    seconds=st.sampled_from([0.01, 1, 10]),
    classes=st.lists(st.sampled_from([*CLASSES]), min_size=1, max_size=6, unique=True),
    aimed=st.booleans(),
)
def test_a_storm_has_only_faults_that_the_test_allows(seed, hosts, seconds, classes, aimed):
    storm = drawn(seed, hosts, seconds, classes, aimed=aimed, plan=Plan(is_storm=True))
    plain = drawn(seed, hosts, seconds, classes, aimed=aimed, storm=False)
    assert {fault.kind for fault in storm} <= {*classes}
    assert aimed or not any(fault.is_aimed for fault in storm)
    assert len({fault.name for fault in storm}) == len(storm)
    if storm != plain:  # which it is if the test leaves no room for a storm
        assert storm
        assert not {fault.kind for fault in storm} & {*ON_REQUEST}
        assert all(0 <= fault.begin <= fault.begin + fault.length <= seconds * 1e9 for fault in storm)


def test_storms_are_denser_and_have_fewer_kinds():
    storms = [drawn(seed, 3, aimed=False, plan=Plan(is_storm=True)) for seed in range(30)]
    plains = [drawn(seed, 3, aimed=False, storm=False) for seed in range(30)]
    assert sum(map(len, storms)) > 3 * sum(map(len, plains))
    assert {len({fault.kind for fault in storm}) for storm in storms} <= {*range(1, 8)}


def test_a_storm_makes_some_packets_late_throughout_its_period():
    with World(0, plan=Plan(is_storm=True)) as world:
        world.host("a", ticks)
        (latency,) = plan = draw_plan(world, 10, ["latency"])
        with mock.patch.object(world, "latency", wraps=world.latency) as inject:
            Nemesis(world, plan).run(10)
    assert (latency.begin, latency.length) == (0, 10e9)
    assert inject.call_args.kwargs["tail_chance"] >= 0.1


def test_targeted_kills_of_a_storm_meet_and_restart_quickly_also_if_a_test_copies_them():
    def run(seed, faults=None):
        starts = []

        async def program():
            starts.append(world.now)
            await ticks()

        with World(seed, plan=Plan(is_storm=faults is None)) as world:
            world.host("a", program)
            world.host("b", program)
            Nemesis(world, faults or draw_plan(world, 5, ["kill"])).run(5)
        return [fault for fault in world.planned if fault.is_aimed and fault.length], starts

    def meet(kills):
        return any(a.parameters[0] != b.parameters[0] and abs(a.begin - b.begin) < 1e9 for a in kills for b in kills)

    seed = next(seed for seed in range(40) if meet(run(seed)[0]))
    kills, starts = run(seed)
    assert starts[2] == pytest.approx(min(kill.begin for kill in kills) / 1e9 + 0.05, abs=0.01)
    assert run(seed, kills)[1] == starts


def test_a_storm_strikes_later_passes_of_a_loop_and_a_test_can_copy_such_a_fault():
    def run(seed, faults=None):
        async def send_to_all():
            while True:
                for _ in range(3):
                    await asyncio.sleep(0.001)
                await asyncio.sleep(0.3)

        with World(seed, plan=Plan(is_storm=faults is None)) as world:
            world.host("a", send_to_all)
            Nemesis(world, faults or draw_plan(world, 5, ["pause"])).run(5)
        return world

    worlds = map(run, range(40))
    later = next(fault for world in worlds for fault in world.planned if "pass 2" in str(fault))
    assert [fault.key for fault in run(0, [later]).faults] == [later.name]


@pytest.mark.slow
def test_the_find_of_a_storm_shrinks_and_replays(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("test_it.py").write_text(RESTARTS)
    plain = sim("swarm", "test_it.py", "--seeds", "1", "--jobs", "1", "--check", "0")
    assert plain.exit_code == 0
    assert "try --sweep" in plain.stderr

    found = sim("swarm", "test_it.py", "--storm", "--jobs", "1", "--report", "report.html", "--json")
    assert found.exit_code == 1
    fields = json.loads(found.stdout)
    assert "test_it.py::restarts+storm" in fields["broken"][0]["replay"]
    assert sim(*fields["broken"][0]["replay"].split()[2:]).exit_code == 1
    assert "the same run to the byte" in sim(*fields["replay"].split()[2:]).stdout
    assert len(json.loads(Path(fields["replay"].split()[-1]).read_text())["faults"]) <= 2

    with ThreadPoolExecutor(1) as pool:
        elsewhere = [*swarm("test_it.py+storm", range(8), executor=pool)]
    assert elsewhere == [*swarm("test_it.py::restarts+storm", range(8))]
    assert any(result.broke for result in elsewhere)


def test_a_storm_of_a_scenario_without_a_plan_says_so():
    (result,) = swarm("tests/sim/toy_scenarios.py::holds+storm", [0])
    assert any("no storm was tested" in line for line in result.warnings)


@pytest.mark.slow
@pytest.mark.parametrize("plan", ["[]", "draw_plan(world, 1, ['kill'], storm=False)", "draw_plan(world, 1)[:0]"])
def test_a_requested_storm_that_tested_nothing_fails(tmp_path, plan):
    file = tmp_path / "calm.py"
    file.write_text(RESTARTS.replace('draw_plan(world, 10, ["kill"])', plan))
    swarmed = sim("swarm", str(file), "--storm", "--seeds", "2", "--jobs", "1", "--check", "0")
    assert (swarmed.exit_code, swarmed.stdout.count("no storm was tested")) == (1, 1)
    assert sim("run", f"{file}+storm").exit_code == 1
    assert sim("run", str(file), "--seed", "1").exit_code == 0


def test_an_argument_of_a_script_that_ends_in_storm_is_no_option(tmp_path):
    script = tmp_path / "app.py"
    script.write_text("")
    name = str(ScriptRun(str(script), 3, 20, args=("a storm",)))
    assert name.endswith("+storm")
    with find(name).world(0) as world:
        assert not world.plan.is_storm


@pytest.mark.slow
def test_a_script_runs_in_a_storm(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("app.py").write_text(
        "import os, time\n"
        "assert not os.path.exists('start') or time.time() - float(open('start').read()) > 0.1\n"
        "with open('start', 'w') as file: file.write(str(time.time()))\n"
        "time.sleep(1000)\n"
    )
    found = sim("app", "app.py", "--fault", "kill", "--storm", "--jobs", "1", "--json")
    assert found.exit_code == 1
    assert "the same run to the byte" in sim(*json.loads(found.stdout)["replay"].split()[2:]).stdout


def test_pytest_runs_storms_and_its_commands_repeat_them(pytester):
    fixture = "def test_fixture(world):\n    test_restarts.scenario.function(world)\n"
    pytester.makepyfile(test_it=RESTARTS.replace("range(8)", "range(0, 8, 2)") + fixture)
    pytester.makeini("[pytest]\nasyncio_default_fixture_loop_scope = function\n")
    stormy = pytester.runpytest_inprocess("--sim-storm")
    stormy.stdout.fnmatch_lines([
        "replay: *gossamer sim run test_it.py::restarts+storm --seed *",
        "replay: *pytest test_it.py::test_fixture --sim-seed 0 --sim-storm",
    ])  # fmt: skip
    pytester.runpytest_inprocess().assert_outcomes(passed=5)


OWN_WORLDS = """
from gossamer.sim import Nemesis, World, draw_plan

def test_without_a_plan(world):
    world.host("a")
    world.run_for(10)
    assert not world.faults

def test_own_world():
    with World(0) as world:
        world.host("a")
        plan = draw_plan(world, 2, ["kill"], aimed=False)
        Nemesis(world, plan).run(2)
    with World(0) as world:
        world.host("a")
        assert plan == draw_plan(world, 2, ["kill"], aimed=False, storm=True)
"""


def test_the_option_of_pytest_reaches_any_world_and_fails_a_run_without_a_storm(pytester):
    pytester.makepyfile(test_it=OWN_WORLDS)
    pytester.makeini("[pytest]\nasyncio_default_fixture_loop_scope = function\n")
    assert pytester.runpytest_inprocess("--sim-storm").ret == 0
    pytester.runpytest_inprocess().assert_outcomes(passed=1, failed=1)
    calm = pytester.runpytest_inprocess("--sim-storm", "-k", "without_a_plan")
    calm.assert_outcomes(passed=1)
    assert calm.ret == 1
    calm.stdout.fnmatch_lines(["*--sim-storm: no storm was tested*"])
