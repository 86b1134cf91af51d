"""A keeper fails with the only copy of a new record, and returns when the task has run under another one."""

import asyncio
from contextlib import suppress

import pytest

from gossamer import Agent, MeshError, TaskContext, Uncertain
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import start

pytestmark = pytest.mark.pure

KEEP_S = 20.0
ORDERS = 16


def check_payments(
    seed: int, task: str, *, nodes: int = 3, failing: int = 1, ahead_s: float | None = None, crash_s: float = 0.03
) -> None:
    """Cut the power amid a burst of submits. With ``ahead_s``, a failing node with a fast clock submits them too."""
    paid = []
    accepted = set()
    uncertain = set()

    def define(agent: Agent) -> None:
        async def charge(order: int) -> None:
            paid.append(order)

        @agent.task("pay", keep=KEEP_S)
        async def pay(ctx: TaskContext, order: int) -> None:
            try:
                await ctx.once("charge", charge, order)
            except Uncertain:
                uncertain.add(order)

        @agent.task("parent", keep=KEEP_S)
        async def parent(ctx: TaskContext, order: int) -> None:
            await ctx.submit("pay", order, detached=True)

    async def submit(node, order: int) -> None:
        await asyncio.sleep(order * 0.002)
        with suppress(MeshError):
            await node.submit(task, order, key=str(order))
            accepted.add(order)

    with World(seed, skip_idle=True) as world:
        machines = start(world, nodes, define)
        world.run_in(machines[-1], submit(machines[-1].node, ORDERS))
        world.run_for(3)
        submitters = [machines[-1]]
        if ahead_s is not None:
            machines[0].skew(ahead_s)
            submitters.append(machines[0])
        for machine in submitters:
            for order in range(ORDERS):
                world.start_in(machine, submit(machine.node, order))
        world.run_for(crash_s)
        for machine in machines[:failing]:
            machine.crash("kept")
        world.run_for(60 + KEEP_S)
        for machine in machines[:failing]:
            machine.restart()
        world.run_for(40)
        assert accepted <= set(paid) | uncertain
        assert sorted(paid) == sorted(set(paid))

        world.run_for(2 * KEEP_S + (ahead_s or 0))
        paid.clear()
        for order in range(ORDERS):
            world.start_in(machines[-1], submit(machines[-1].node, order))
        world.run_for(5)
        assert sorted(paid) == list(range(ORDERS)), "after `keep`, a key makes a new task"


@pytest.mark.parametrize("seed", [5, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(5))])
@pytest.mark.parametrize(
    ("task", "options"),
    [("pay", {}), ("pay", {"ahead_s": 5}), ("parent", {"crash_s": 0.07})],
    ids=["key", "rival with a later stamp", "child"],
)
def test_a_returning_keeper_repeats_no_once(task: str, options: dict, seed: int) -> None:
    check_payments(seed, task, **options)


@pytest.mark.xfail(
    strict=True, raises=AssertionError, reason="by its stamp, the copy is a new use of the key after `keep`"
)
def test_a_rival_whose_clock_is_far_ahead_repeats_no_once() -> None:
    for seed in range(10):
        check_payments(seed, "pay", ahead_s=100)


@pytest.mark.slow
@pytest.mark.xfail(
    strict=True, raises=AssertionError, reason="the child is created anew, and the first record returns with a majority"
)
def test_two_returning_keepers_of_a_child_repeat_no_once() -> None:
    for seed in range(40):
        check_payments(seed, "parent", nodes=5, failing=2, crash_s=0.07)
