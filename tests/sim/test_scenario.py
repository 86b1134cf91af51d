"""Scenarios are tests and commands alike; a failure says what broke, with which seed, and how to see it again."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from pathlib import Path

import pytest
from click.testing import CliRunner

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.messaging.content.received import Request
from gossamer.sim import World, scenario
from gossamer.sim.base.errors import SimError
from gossamer.sim.scenario import UnknownScenario, find
from gossamer.sim.tools.cli import group
from gossamer.sim.tools.determinism import check
from gossamer.sim.tools.shrink import Size
from gossamer.sim.tools.summary import Summary
from gossamer.sim.tools.swarm import is_checked, swarm
from tests.sim.scenarios import by_name, retired
from tests.sim.toy import Toy
from tests.sim.toy_scenarios import breaks_sometimes, holds

STORIES = str(Path(__file__).with_name("toy_scenarios.py"))


@scenario(nodes=2, seeds=range(2), program=Toy)
def test_a_scenario_is_a_test_for_each_of_its_seeds(world: World) -> None:
    """The scout finds both."""
    world.run_until(lambda: all(each.node.hints for each in world.nodes))
    assert world.seed.value in (0, 1)


def test_a_seed_holds_or_breaks_and_says_how_to_replay() -> None:
    assert holds.run(1).error is None
    broken = [seed for seed in breaks_sometimes.seeds if breaks_sometimes.run(seed).error]
    assert 0 < len(broken) < len(breaks_sometimes.seeds)
    outcome = breaks_sometimes.run(broken[0])
    assert "too slow" in outcome.explain() and f"seed {broken[0]}" in outcome.explain()
    with pytest.raises(AssertionError) as caught:
        breaks_sometimes(broken[0])
    assert f"breaks-sometimes --seed {broken[0]}" in caught.value.__notes__[-1]
    assert breaks_sometimes.run(broken[0]).trace_hash == outcome.trace_hash


@scenario(nodes=2)
def shrugs(world: World) -> None:
    """A caller that takes a bug for the network's."""
    office, customer = world.nodes
    world.run_for(1.0)

    @office.node.on("buy")
    async def buy(request: Request[int]) -> int:
        return {"seats": 3}["seat"]

    async def ask() -> None:
        with suppress(MeshError):
            await customer.node.request(office.name, "buy", 1)

    for _ in range(2):
        world.run(ask())


def test_a_failure_names_the_line_and_so_does_an_error_that_only_a_log_heard() -> None:
    broken = next(each for each in map(breaks_sometimes.run, range(20)) if each.error)
    assert re.search(r"too slow \(toy_scenarios\.py:\d+ in breaks_sometimes; seed", broken.explain()), broken.explain()
    held = shrugs.run(1)
    (line,) = held.logged()
    assert held.error is None and line in held.configuration()
    assert re.search(r"n1 logged an error, 2 times: KeyError: 'seat' \(test_scenario\.py:\d+ in buy\)$", line), line
    (result,) = swarm(f"{__file__}::shrugs", [1])
    assert not result.broke and result.logged == line.strip()


def test_a_swarm_tells_which_seeds_broke_alike_on_any_number_of_processes() -> None:
    name = f"{STORIES}::breaks-sometimes"
    alone = list(swarm(name, range(24)))
    assert [each.seed for each in alone] == list(range(24))
    assert list(swarm(name, range(24), jobs=2)) == alone


def test_a_story_that_obeys_its_seed_is_one_trace() -> None:
    compared = check(f"{STORIES}::holds", 5)
    assert compared.equal and compared.trace_hash == holds.run(5).trace_hash and compared.events > 10


LEAKS = ("set-order", "identity-order", "key", "subprocess", "module-global")


@pytest.mark.parametrize("leak", LEAKS)
def test_a_leak_is_found_at_its_first_event(leak: str) -> None:
    """Five ways not to obey a seed: each is flagged, with the file and line of what it made different."""
    compared = check(f"{Path(__file__).with_name('leaks.py')}::{leak}", 0)
    assert compared.equal == (leak == "set-order")  # the hash seed decides that order, and is the same in both runs
    difference = compared.difference or compared.by_hash_seed
    if leak == "subprocess":
        assert "the run escaped the simulation" in difference and "a subprocess" in difference
        return
    assert "send n1>n2" in difference and "one:" in difference
    assert re.search(r"by toy\.py:\d+ in say < leaks\.py:\d+ in \w+", difference), difference


@scenario(nodes=1, program=Toy)
def tosses(world: World) -> None:
    """Heads or tails, and never an edge."""
    heads = world.seed.stream("coin").random() < 0.5
    world.sometimes(heads, "heads")
    world.sometimes(not heads, "tails")
    world.sometimes(False, "an edge")


def test_a_swarm_says_what_happened_sometimes_and_what_never() -> None:
    summary = Summary("tosses")
    for each in swarm(f"{__file__}::tosses", range(20)):
        assert not summary.add(each)
    marks = summary.as_json(1.0, False)["sometimes"]
    assert 0 < marks["heads"] < 20 and marks["heads"] + marks["tails"] == 20
    assert "an edge: never" in summary.lines(1.0) and f"heads: with {marks['heads']} of 20 seeds" in summary.lines(1.0)


def test_one_seed_is_told_of_as_one() -> None:
    summary = Summary("tosses")
    for each in swarm(f"{__file__}::tosses", range(1)):
        summary.add(each)
    assert summary.lines(1.0)[0].startswith("1 seed in 1.0 s") and summary.lines(1.0)[0].endswith("0 broke")
    assert "an edge: never" in summary.lines(1.0)
    assert str(Size(faults=1, nodes=2, operations=1, seconds=1.0)) == "1 fault, 2 nodes, 1 operation, 1.0 s"


@pytest.mark.slow
def test_a_swarm_tells_some_of_its_seeds_twice() -> None:
    """The choice is the seed's, about one in twenty; a seed that is not one trace counts as broken."""
    assert 25 < sum(is_checked(seed) for seed in range(1000)) < 80
    name = f"{Path(__file__).with_name('leaks.py')}::key"
    (result,) = swarm(name, [3], share=1.0)
    assert result.checked and "is not deterministic" in result.broke and "check-determinism" in result.replay
    (held,) = swarm(f"{STORIES}::holds", [3], share=1.0)
    assert held.checked and not held.broke


def test_two_stories_of_one_name_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """A second ``long-offline-writer`` stood in for the first for hours, and nobody told the first."""

    def churn(world: World) -> None:
        """Another one of that name."""

    churn.__module__ = retired.__name__
    monkeypatch.setattr(retired, "churn", scenario()(churn), raising=False)
    with pytest.raises(SimError, match=r"churn: .*\S+restarts, .*\S+retired$"):
        by_name()


def test_the_command_line_runs_lists_and_replays(tmp_path: Path) -> None:
    runner = CliRunner()
    held = runner.invoke(group, ["run", f"{STORIES}::holds", "--seed", "3"])
    assert held.exit_code == 0 and "it held" in held.output and "partition" in held.output
    broken = next(seed for seed in breaks_sometimes.seeds if breaks_sometimes.run(seed).error)
    fails = runner.invoke(group, ["run", f"{STORIES}::breaks_sometimes", "--seed", str(broken)])
    assert fails.exit_code == 1 and "too slow" in fails.output and f"--seed {broken}" in fails.output
    report = json.loads(runner.invoke(group, ["run", f"{STORIES}::holds", "--json"]).output)
    assert report["held"] and report["stats"]["faults"]["partition"] > 0
    assert runner.invoke(group, ["run", "no-such-story"]).exit_code == 2
    nowhere = runner.invoke(group, ["run", f"{STORIES}::holds", "--report", "/nowhere/at/all.html"])
    assert nowhere.exit_code == 2 and "directory /nowhere/at" in nowhere.output
    too_long = runner.invoke(group, ["run", f"{STORIES}::holds", "--report", f"{'x' * 300}.html"])
    assert too_long.exit_code == 2 and "File name too long" in too_long.output
    lines = tmp_path / "holds.jsonl"
    assert runner.invoke(group, ["run", f"{STORIES}::holds", "--trace", str(lines)]).exit_code == 0
    events = [json.loads(each) for each in lines.read_text().splitlines()]
    assert {"start", "send", "recv", "begin"} <= {each["event"] for each in events}
    full = runner.invoke(group, ["run", f"{STORIES}::holds", "--trace", "/dev/full"])
    assert full.exit_code == 1 and "/dev/full" in full.output and "No space left on device" in full.output
    many = runner.invoke(group, ["swarm", f"{STORIES}::breaks-sometimes", "--seeds", "20", "--jobs", "1"])
    assert many.exit_code == 1 and "replay:" in many.output
    assert runner.invoke(group, ["list"]).exit_code == 0


def test_names_are_found_or_the_error_says_what_there_is() -> None:
    assert find(f"{STORIES}::test_holds").name == "holds"
    with pytest.raises(UnknownScenario, match="holds"):
        find(f"{STORIES}::nothing")
    with pytest.raises(UnknownScenario):
        find("missing.py")
    assert all(each.moral for each in by_name().values())


PACKED = """
from gossamer.sim import scenario
from tests.sim.toy import Toy
{imports}

@scenario(nodes=1, program=Toy)
def test_word(world):
    '''Breaks, since the word is.'''
    assert WORD == "held", WORD
"""


@pytest.mark.parametrize(
    ("file", "imports", "beside"),
    [
        ("test_it.py", "from app import WORD", []),
        ("a/b/test_it.py", "from ..app import WORD", ["a/__init__.py", "a/b/__init__.py"]),
        ("tests/test_it.py", "from app import WORD", ["conftest.py"]),
    ],
)
def test_a_file_imports_what_it_does_under_pytest(file: str, imports: str, beside: list[str], tmp_path: Path) -> None:
    """The replay line that pytest printed ended in a ModuleNotFoundError: the app lay beside its test."""
    app = "a/app.py" if ".." in imports else "app.py"
    for name, text in {
        file: PACKED.format(imports=imports),
        app: "WORD = 'broken'",
        **dict.fromkeys(beside, ""),
    }.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    (result,) = swarm(f"{tmp_path / file}::word", [0], fresh=True)
    assert result.broke.startswith("word broke: AssertionError: broken"), result.broke


@pytest.mark.slow
def test_a_swarm_on_the_command_line_stops_or_collects_and_speaks_json() -> None:
    runner, name = CliRunner(), f"{STORIES}::breaks-sometimes"
    broken = [seed for seed in range(20) if breaks_sometimes.run(seed).error]
    options = ["--seeds", "20", "--jobs", "2", "--check", "0"]
    first = runner.invoke(group, ["swarm", name, *options])
    assert first.exit_code == 1 and f"--seed {broken[0]}" in first.output and "1 broke" in first.output
    collected = runner.invoke(group, ["swarm", name, *options, "--keep-going", "--json"])
    assert collected.exit_code == 1
    told = json.loads(collected.stdout)
    assert [each["seed"] for each in told["broken"]] == broken and told["seeds"] == 20
    assert len({each["where"] for each in told["broken"]}) == 1
    held = runner.invoke(group, ["swarm", f"{STORIES}::holds", "--seeds", "3", "--jobs", "1", "--check", "0"])
    assert held.exit_code == 0 and "3 seeds" in held.output and "0 broke" in held.output


def test_options_that_reach_no_node_are_reported_without_failing_the_run():
    @scenario(reload=["click"])
    def misplaced(world):
        world.run_for(1)

    outcome = misplaced.run(0)
    assert outcome.error is None
    assert not outcome.world.warnings
    (warning,) = outcome.warnings
    assert re.search("ignores reload.*world.host", warning)
