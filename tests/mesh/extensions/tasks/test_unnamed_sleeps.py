"""A replay finds a sleep without a name although its duration varies, and its line has moved."""

from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import pytest
from hypothesis import Phase, example, given, settings
from hypothesis import strategies as st

from gossamer import Agent
from gossamer.sim import World
from mesh.extensions.tasks.execution.names import SleepSite
from tests.mesh.extensions.tasks.support import start, submit

pytestmark = pytest.mark.pure

HEADER = "import asyncio\nfrom gossamer import TaskContext\nasync def order(ctx: TaskContext):"
SLEEP = "await ctx.sleep(10 + jitter())"
LONG = "await ctx.sleep(40 + jitter())"
SHORT = "await ctx.sleep(0.01 + jitter())"
FIXED = "await ctx.sleep(12)"
STEP = "await ctx.now()"
LOOP = "for _ in range(2): await ctx.sleep(6 + jitter())"
BOTH = "await asyncio.gather(ctx.sleep(8 + jitter()),\n ctx.sleep(14 + jitter()))"
RACE = "await asyncio.wait_for(ctx.sleep(7 + jitter()), 60)"
COMMENT = "# a comment"


def duration_of(first: list[str], *later: list[str], restart_s: float = 0.0, has_layout: bool = True) -> float:
    """Run a function with the lines ``first``, and restart its node with each of ``later`` after ``restart_s``.

    A sleeping task is replayed two seconds before it wakes. Unless it ``has_layout``, the first run writes format 5.
    """
    versions = iter([first, *later])
    draws = count(1)
    site_of = SleepSite.of

    def define(agent: Agent) -> None:
        source = "\n    ".join([HEADER, *next(versions)])
        file = Path(folder, f"{next(draws)}.py")
        file.write_text(source)
        module = {"jitter": lambda: next(draws) / 1000}
        exec(compile(source, file, "exec"), module)
        agent.task("order")(module["order"])

    with TemporaryDirectory() as folder, World() as world:
        (worker,) = start(world, 1, define)
        began = world.now
        with patch.object(SleepSite, "of", site_of if has_layout else lambda frame: SleepSite(site_of(frame).place)):
            task = submit(world, worker)
            world.run_for(restart_s)
        for number in range(len(later)):
            world.run_for(restart_s if number else 0)
            worker.kill()
            worker.restart()
        world.run(worker.node.task(task.id).result(), within=600)
        return world.now - began


statements = st.sampled_from([SLEEP, SHORT, FIXED, STEP, LOOP, BOTH, RACE])
comment_counts = st.tuples(*3 * [st.integers(0, 2)])  # above one statement, in each of three versions


@settings(max_examples=settings().max_examples // 5, phases=(Phase.explicit, Phase.generate))  # shrinking takes minutes
@given(st.lists(st.tuples(statements, comment_counts), min_size=1, max_size=4), st.integers(1, 25), st.booleans())
@example([(SLEEP, (0, 1, 1)), (SLEEP, (0, 0, 0))], 15, False)  # the first moves to the line of the second
@example([(SHORT, (1, 0, 2)), (SLEEP, (0, 0, 0)), (LOOP, (0, 0, 0))], 13, True)
def test_comments_and_restarts_do_not_change_when_a_task_ends(program, restart_s: int, has_layout: bool) -> None:
    versions = [
        [line for statement, counts in program for line in [*counts[version] * [COMMENT], statement]]
        + ["await ctx.sleep(55)"]
        for version in range(3)
    ]
    restarted = duration_of(*versions, restart_s=restart_s + 0.5, has_layout=has_layout)
    # A restart itself can delay a task by a second or two. A sleep that begins anew adds at least four.
    assert -0.5 < restarted - duration_of(versions[0]) < 3


@pytest.mark.parametrize("has_layout", [True, False])
@pytest.mark.parametrize(
    ("before", "after", "seconds"),
    [
        pytest.param([SLEEP, FIXED, SLEEP], [FIXED, SLEEP], 32, id="a finished sleep is removed"),
        pytest.param([FIXED, LONG], [COMMENT, SLEEP, FIXED, LONG], 52, id="one is added before a finished one"),
        pytest.param([LONG, FIXED, LONG], [FIXED, LONG], 38 + 52, id="a running one is removed"),
        pytest.param([LONG], [STEP, LONG], 40, id="a step is added before a running one"),
    ],
)
def test_a_deploy_leaves_the_other_sleeps_alone(before, after, seconds: int, has_layout: bool) -> None:
    assert duration_of(before, after, restart_s=13, has_layout=has_layout) == pytest.approx(seconds, abs=1)


@pytest.mark.parametrize("has_layout", [True, False])
def test_a_sleep_does_not_inherit_the_time_of_one_that_the_replay_skips(has_layout: bool) -> None:
    lines = [f"if jitter() < 0.003: {SLEEP}", FIXED]
    assert duration_of(lines, lines, restart_s=5, has_layout=has_layout) == pytest.approx(8 + 12, abs=1)
