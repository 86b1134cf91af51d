"""A sweep finds a bug at any one line of a program, within the faults that its test allows."""

import json
from pathlib import Path
from random import Random

import pytest

from gossamer.sim.scenario import find
from gossamer.sim.tools import sweep
from tests.sim.test_storms import sim

SCENARIO = """
import asyncio, time
from gossamer.sim import Nemesis, draw_plan, scenario

@scenario
def steps(world):
    open_steps = []

    async def program():
        assert not open_steps, "killed"
        while True:
{lines}

    world.host("a", program)
    world.host("b", other)
    nemesis = Nemesis(world, {plan})
    nemesis.run(2)
    nemesis.end()

async def other():
    await asyncio.sleep(1000)
"""
WAIT = ["await asyncio.sleep(0.01)"]
BUGS = {
    "kill": ["open_steps.append(1)", "await asyncio.sleep(0.001)  # the bug", "open_steps.clear()"],
    "pause": ["began = time.time()", "await asyncio.sleep(0.001)  # the bug", "assert time.time() - began < 4"],
}


def write(folder, lines, plan="draw_plan(world, 2)"):
    file = folder / "steps.py"
    file.write_text(SCENARIO.format(lines="\n".join(" " * 12 + line for line in lines), plan=plan))
    return str(file)


def failures(file, seed):
    """Run a sweep in this process. Return the faults that make it fail."""
    scenario = find(file)
    listing = sweep.run_trial(scenario, seed, None)
    assert not listing.result.broke and not listing.result.fault_kinds
    trials = [(fault, sweep.run_trial(scenario, seed, fault)) for fault in listing.faults]
    assert all(trial.has_struck for _, trial in trials)
    return [fault for fault, trial in trials if trial.result.broke]


@pytest.mark.parametrize("seed", range(6))
def test_a_bug_at_any_line_is_found_by_its_kind_of_fault_alone(tmp_path, seed):
    rng = Random(seed)
    kind = rng.choice([*BUGS])
    before = WAIT * rng.randrange(5)
    found = failures(write(tmp_path, before + BUGS[kind] + WAIT * rng.randrange(5)), seed)
    assert {fault.kind for fault in found} == {kind}
    assert {fault.parameters[2].partition("program+")[2] for fault in found} == {str(len(before) + 4)}


@pytest.mark.parametrize(
    "plan",
    [
        "draw_plan(world, 2, ['pause', 'partition'])",
        "draw_plan(world, 2, aimed=False)",
        "[fault for fault in draw_plan(world, 2) if fault.parameters[0] != 'a']",
    ],
)
def test_a_sweep_tries_no_fault_that_the_test_excludes(tmp_path, plan):
    assert failures(write(tmp_path, BUGS["kill"], plan), 0) == []


def test_a_sweep_keeps_to_the_times_that_the_test_allows(tmp_path):
    plan = "[fault for fault in draw_plan(world, 2) if fault.begin > 1e9]"
    found = failures(write(tmp_path, BUGS["kill"] + WAIT, plan), 0)
    assert found
    assert all(fault.begin > 1e9 for fault in found)


@pytest.mark.slow
def test_a_run_that_ends_its_process_is_a_find(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write(tmp_path, [*BUGS["pause"][:2], "if time.time() - began > 4: __import__('ctypes').string_at(0)"])
    found = sim("swarm", "steps.py", "--sweep", "--seeds", "1", "--jobs", "1", "--report", "report.html")
    assert found.exit_code == 1
    assert "pause a" in found.stderr
    assert "no report was written" in found.stdout


def test_the_places_of_a_seed_have_a_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(sweep, "PLACES_MAX", 3)
    listing = sweep.run_trial(find(write(tmp_path, WAIT * 5)), 0, None)
    assert listing.is_limited
    assert len(listing.faults) == 2 * 3


@pytest.mark.slow
def test_a_find_is_a_replay_file_that_survives_an_edit(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write(tmp_path, WAIT + BUGS["kill"])
    found = sim("swarm", "steps.py", "--sweep", "--seeds", "1", "--jobs", "1", "--report", "report.html")
    assert found.exit_code == 1
    assert "replay: gossamer sim replay steps-0-sweep-1.replay.json" in found.stderr
    assert "# the bug" in Path("report.html").read_text(encoding="utf-8")
    assert "the same run to the byte" in sim("replay", "steps-0-sweep-1.replay.json").stdout
    assert "replay steps-0.replay.json" in sim("shrink", "steps-0-sweep-1.replay.json").stdout
    write(tmp_path, ["pass", *WAIT, "pass", *BUGS["kill"]])
    assert sim("replay", "steps-0-sweep-1.replay.json").exit_code == 1


@pytest.mark.slow
def test_a_sweep_that_passes_says_what_it_has_covered(tmp_path):
    fields = json.loads(sim("swarm", write(tmp_path, WAIT * 2), "--sweep", "--jobs", "1", "--json").stdout)
    places = fields["places"]
    assert (fields["seeds"], fields["broken"], places["limited"]) == (3, [], False)
    assert places["covered"] == places["found"] >= 2
    assert fields["runs"] == 3 * (1 + 2 * places["found"])

    file = write(tmp_path, WAIT, "draw_plan(world, 2, ['partition'])")
    untested = sim("swarm", file, "--sweep", "--jobs", "1")
    assert untested.exit_code == 1
    assert "no place was tested" in untested.stdout


LATE_WORK = """
import asyncio, time
from gossamer import Node
from gossamer.sim import Nemesis, draw_plan, scenario

async def work():
    for _ in range(3):
        began = time.time()
        await asyncio.sleep(0.1)
        assert time.time() - began < 4

@scenario
def late(world):
    (node,) = world.spawn({options})
    nemesis = Nemesis(world, draw_plan(world, 1))
    world.start_in(node, work())
    nemesis.run(1)
    nemesis.end()
"""


@pytest.mark.parametrize("options", ["", "program=lambda name, **options: Node(name, **options)"])
def test_a_sweep_finds_work_that_the_test_starts_on_a_node_after_its_plan(tmp_path, options):
    file = tmp_path / "late.py"
    file.write_text(LATE_WORK.format(options=options))
    assert {fault.kind for fault in failures(str(file), 0)} == {"pause"}


@pytest.mark.parametrize("options", [["--storm"], ["--dask", "mesh"]])
def test_options_that_do_not_suit_a_sweep_are_refused(options):
    refused = sim("swarm", "chaos", "--sweep", *options)
    assert refused.exit_code == 2
    assert "a sweep" in refused.stderr
