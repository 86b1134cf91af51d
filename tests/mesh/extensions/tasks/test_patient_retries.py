"""`retry_for` and `RetryAfter`: a step outlasts an outage, and a restart changes neither period nor pause."""

import pytest

from gossamer import Agent, Fatal, RetryAfter, TaskContext
from gossamer.sim import World


def tries_of(error, *, call="step", kill_at=None, outage_s=9999, task_retries=0, **options):
    """Return the times of all tries against a service that raises ``error``, and the state of the task."""
    agent = Agent("worker")
    times = []

    async def service() -> None:
        times.append(world.now)
        if world.now - times[0] < outage_s:
            raise error

    @agent.task("job", retries=task_retries)
    async def job(ctx: TaskContext) -> None:
        await (getattr(ctx.options(**options), call)("ask", service) if call else service())

    with World(seed=1, skip_idle=True) as world:
        (host,) = world.spawn(1)
        host.node.add(agent)
        id = world.run(host.node.submit("job")).id
        if kill_at is not None:
            world.run_for(kill_at)
            host.kill()
            host.restart()
            host.node.add(agent)
        world.run_for(2000)
        state = world.run(host.node.task(id).refresh()).state
    return pytest.approx([time - times[0] for time in times], abs=0.3), state


@pytest.mark.parametrize("kill_at", [None, 16, 40])
def test_a_step_is_tried_until_the_end_of_its_period(kill_at):
    assert tries_of(OSError(), retry_for=60, kill_at=kill_at) == ([0, 1, 3, 7, 15, 31, 60], "failed")


def test_a_step_outlasts_an_outage_within_its_period():
    assert tries_of(OSError(), retry_for=600, outage_s=30) == ([0, 1, 3, 7, 15, 31], "completed")


def test_a_count_and_a_fatal_error_end_the_period_early():
    assert tries_of(OSError(), retry_for=600, retries=1) == ([0, 1], "failed")
    assert tries_of(Fatal(), retry_for=600) == ([0], "failed")


@pytest.mark.parametrize("kill_at", [None, 100])
@pytest.mark.parametrize("call", ["step", None], ids=["in a step", "outside of steps"])
def test_retry_after_sets_the_pause_without_a_cap(call, kill_at):
    assert tries_of(RetryAfter(900), call=call, task_retries=2, kill_at=kill_at) == ([0, 900, 1800], "failed")


def test_the_longest_pause_of_a_group_counts_also_beyond_the_period():
    group = ExceptionGroup("limits", [RetryAfter(5), OSError(), RetryAfter(90)])
    assert tries_of(group, retry_for=60) == ([0, 90], "failed")


def test_retry_after_repeats_no_once():
    assert tries_of(RetryAfter(1), call="once", retry_for=60, task_retries=2) == ([0], "failed")


def test_a_pause_of_zero_does_not_spin():
    times, _ = tries_of(RetryAfter(0), retry_for=1)
    assert len(times.expected) <= 11
