"""A replay finds a sleep without a name although its duration varies, and its line has moved."""

from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import pytest
from hypothesis import Phase, example, given, settings
from hypothesis import strategies as st

from gossamer import Agent, TaskContext
from gossamer.sim import World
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
HELPERS = {}


def duration_of(first: list[str], *later: list[str], restart_s: float = 0.0, in_helper: bool = False) -> float:
    """Run a function with the lines ``first``, and restart its node with each of ``later`` after ``restart_s``.

    A sleeping task is replayed two seconds before it wakes. With ``in_helper``, the task's own module is unchanged.
    """
    versions = iter([first, *later])
    draws = count(1)

    def define(agent: Agent) -> None:
        source = "\n    ".join([HEADER, *next(versions)])
        file = Path(folder, f"{next(draws)}.py")
        file.write_text(source)
        module = {"jitter": lambda: next(draws) / 1000}
        exec(compile(source, file, "exec"), module)

        async def calls_helper(ctx: TaskContext) -> None:
            await HELPERS["order"](ctx)

        HELPERS["order"] = module["order"]
        agent.task("order")(calls_helper if in_helper else module["order"])

    with TemporaryDirectory() as folder, World() as world:
        (worker,) = start(world, 1, define)
        began = world.now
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
@given(st.lists(st.tuples(statements, comment_counts), min_size=1, max_size=4), st.integers(1, 25))
@example([(SLEEP, (0, 1, 1)), (SLEEP, (0, 0, 0))], 15)  # the first moves to the line of the second
@example([(SHORT, (1, 0, 2)), (SLEEP, (0, 0, 0)), (LOOP, (0, 0, 0))], 13)
@example([(SLEEP, (0, 1, 2)), (BOTH, (2, 0, 2))], 7)
@example([(SHORT, (0, 0, 0)), (FIXED, (0, 0, 0)), (BOTH, (0, 1, 0))], 20)  # a short one records no site
def test_comments_and_restarts_do_not_change_when_a_task_ends(program, restart_s: int) -> None:
    versions = [
        [line for statement, counts in program for line in [*counts[version] * [COMMENT], statement]]
        + ["await ctx.sleep(55)"]
        for version in range(3)
    ]
    restarted = duration_of(*versions, restart_s=restart_s + 0.5)
    # A restart itself can delay a task by a second or two. A sleep that begins anew adds at least four.
    assert -0.5 < restarted - duration_of(versions[0]) < 3


@pytest.mark.parametrize(
    ("before", "after", "seconds"),
    [
        pytest.param([SLEEP, FIXED, SLEEP], [FIXED, SLEEP], 32, id="a finished sleep is removed"),
        pytest.param([FIXED, LONG], [COMMENT, SLEEP, FIXED, LONG], 52, id="one is added before a finished one"),
        pytest.param([LONG, FIXED, LONG], [FIXED, LONG], 38 + 52, id="a running one is removed"),
        pytest.param([LONG], [STEP, LONG], 40, id="a step is added before a running one"),
        pytest.param([LONG], [SHORT, LONG], 40, id="a sleep is added before a running one"),
        pytest.param(
            [LONG, STEP, LONG], [STEP, STEP, STEP, LONG], 38 + 40, id="the first of two equal ones is removed"
        ),
        pytest.param([LONG], ["await ctx.sleep(\n 40\n + jitter()\n)"], 40, id="a running one is reformatted"),
        pytest.param([LONG], ["await ctx.sleep(45 + jitter())"], 40, id="a running one is edited"),
        pytest.param([SLEEP, LONG], [COMMENT, LONG], 50, id="the one before a running one is removed"),
    ],
)
def test_a_deploy_leaves_the_other_sleeps_alone(before, after, seconds: int) -> None:
    assert duration_of(before, after, restart_s=13) == pytest.approx(seconds, abs=1)


def test_a_sleep_is_distinguished_from_an_added_one_by_its_variables() -> None:
    # One instruction loads both factors.
    variables = "brief, days, unit = 0.01, 40, 1 + jitter()"
    before = [variables, "await ctx.sleep(days * unit)"]
    after = [variables, "await ctx.sleep(brief * unit)", "await ctx.sleep(days * unit)"]
    assert duration_of(before, after, restart_s=13) == pytest.approx(40, abs=1)


def test_a_sleep_does_not_inherit_the_time_of_one_that_the_replay_skips() -> None:
    lines = [f"if jitter() < 0.003: {SLEEP}", FIXED]
    assert duration_of(lines, lines, restart_s=5) == pytest.approx(8 + 12, abs=1)


@pytest.mark.parametrize("restarts", [1, 2])
def test_after_a_comment_a_sleep_does_not_inherit_the_end_of_a_wait_for_a_deadline(restarts: int) -> None:
    lines = ["await ctx.sleep(10 if jitter() < 0.003 else 2)", "await ctx.sleep(20 + jitter())"]
    assert duration_of(lines, *restarts * [[COMMENT, *lines]], restart_s=7) == pytest.approx(30, abs=1)


def test_a_comment_in_another_module_does_not_restart_a_sleep() -> None:
    lines = [SLEEP, "await ctx.sleep(55)"]
    assert duration_of(lines, [COMMENT, *lines], restart_s=15, in_helper=True) == pytest.approx(65, abs=1)


@pytest.mark.parametrize("in_helper", [False, True])
@pytest.mark.parametrize("seed", range(4))
def test_steps_that_a_deploy_adds_do_not_change_when_a_task_ends(seed: int, in_helper: bool) -> None:
    rng = Random(seed)
    seconds = {SLEEP: 10, LONG: 40, FIXED: 12, LOOP: 12, RACE: 7}
    before = rng.choices(list(seconds), k=4)
    after = [line for statement in before for line in (*rng.choices([STEP, COMMENT], k=rng.randrange(3)), statement)]
    total_s = sum(seconds[statement] for statement in before)
    duration_s = duration_of(before, after, restart_s=rng.randrange(total_s - 3) + 0.5, in_helper=in_helper)
    assert -0.5 < duration_s - total_s < 3
