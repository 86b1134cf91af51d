"""A generated order pays, waits and ships, or refunds. It stays consistent through deploys, cancels and retries.

Unlike in ``test_deploys`` the programs are source text, since calls without a name are known by their lines.
"""

from __future__ import annotations

import asyncio
from itertools import count
from random import Random
from typing import Any

import pytest

from gossamer import Agent, Fatal, Node, TaskContext, UsageError
from gossamer.mesh.extensions.tasks.cli.task_check import check_task
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import SECRET

pytestmark = pytest.mark.pure

SOURCE = """
async def order(ctx: TaskContext):
    async def new_id():
        return await ctx.uuid()
    price = await ctx.step("price", lambda: saga.price)
    {lines}
    try:
        {wait}
        await ctx.step("ship", saga.ship)
    except BaseException:
        await ctx.{undo}("refund", saga.effects.append, "refund")
        raise
"""
STEP = "await ctx.step('step{0}', asyncio.sleep, 1.5)"
SLEEP = "await ctx.sleep(1.0)"
SAMPLES = [f"saga.see('value{{0}}', await {call}())" for call in ("ctx.uuid", "ctx.now", "new_id")]
QUESTION = "await ctx.ask('Aprove?')"
CHARGE = "await ctx.once('charge', saga.charge, price, dict(saga.latest))"
WAITS = ["await ctx.receive('go')", "await ctx.ask('go')", "await ctx.sleep(100)"]


class Saga:
    """One order on one node, and the record of what it has done."""

    def __init__(self, world: World, rng: Random) -> None:
        self.world = world
        self.rng = rng
        self.ids = count()
        self.price = 10
        self.can_ship = True
        self.effects: list[str] = []
        self.values: dict[str, set[Any]] = {}
        self.latest: dict[str, Any] = {}  # of the values that the first release draws before its charge
        self.wait = rng.choice(WAITS)
        self.undo = rng.choice(["once", "once", "step"])
        self.lines = [CHARGE]
        self.add(QUESTION, SLEEP, *SAMPLES, *rng.choices([STEP, *SAMPLES], k=2))
        (self.host,) = world.spawn(names=["shop"], program=self.program)
        world.run_for(1)
        self.id = world.run(self.host.node.submit("order")).id
        world.run_for(6)
        self.command("answer", True)

    def add(self, *lines: str) -> None:
        for line in lines:
            self.lines.insert(self.rng.randint(0, len(self.lines)), line.format(next(self.ids)))

    def edit(self, old: str, new: str) -> None:
        self.lines = [line.replace(old, new) for line in self.lines]

    def agent(self) -> Agent:
        module: dict[str, Any] = {"asyncio": asyncio, "TaskContext": TaskContext, "saga": self}
        exec(SOURCE.format(lines="\n    ".join(self.lines), wait=self.wait, undo=self.undo), module)
        agent = Agent("shop")
        agent.task("order", retries=0)(module["order"])
        return agent

    def program(self, name: str, **options: Any) -> Node:
        node = Node(name, secret=SECRET, **options)
        node.add(self.agent())
        return node

    def see(self, name: str, value: Any) -> None:
        self.values.setdefault(name, set()).add(value)
        if name in self.latest or not self.effects:
            self.latest[name] = value

    async def charge(self, *_: Any) -> None:
        self.effects.append("charge")

    async def ship(self) -> None:
        if not self.can_ship:
            raise Fatal("sold out")
        self.effects.append("ship")

    def deploy(self) -> None:
        self.host.stop()
        self.world.run_until(lambda: not self.host.alive)
        self.host.restart()
        self.world.run_for(2)

    def command(self, name: str, *arguments: Any, **named: Any) -> None:
        self.task = self.host.node.task(self.id)
        self.world.run(getattr(self.task, name)(*arguments, **named))
        self.world.run_for(10)
        self.world.run(self.task.refresh())

    def wake(self) -> None:
        if "ask" in self.wait:
            self.command("answer", True, question="go")
        elif "receive" in self.wait:
            self.command("signal", "go")
        else:
            self.world.run_for(100)
            self.command("refresh")


@pytest.fixture(params=[*range(4), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(4, 40))])
def seed(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture
def saga(world: World, seed: int) -> Saga:
    return Saga(world, Random(seed))


def test_a_cancel_refunds_after_a_deploy_and_ships_nothing(saga: Saga) -> None:
    saga.add(STEP, *saga.rng.choices([STEP, *SAMPLES], k=2))
    if saga.rng.random() < 0.5:
        saga.edit(SLEEP, "await ctx.sleep(5000)")
    if saga.rng.random() < 0.5:
        saga.wait = saga.wait.replace("100", "9000").replace("go", "continue")
    saga.deploy()
    saga.command("cancel")
    assert (saga.task.state, saga.effects) == ("canceled", ["charge", "refund"])


def test_times_and_ids_stay_with_their_calls(saga: Saga) -> None:
    saga.add(*SAMPLES)
    saga.deploy()
    saga.command("signal", "other")
    saga.add(*SAMPLES)
    saga.deploy()
    saga.wake()
    assert saga.effects == ["charge", "ship"]
    assert all(len(values) == 1 for values in saga.values.values())


def test_times_and_ids_outlast_an_edit_of_their_lines(saga: Saga) -> None:
    saga.edit("saga.see", "unused = saga.see")
    saga.deploy()
    saga.wake()
    assert saga.effects == ["charge", "ship"]
    assert all(len(values) == 1 for values in saga.values.values())


def test_a_reworded_question_holds_the_task_until_the_rollback(saga: Saga) -> None:
    saga.edit("Aprove", "Approve")
    saga.deploy()
    saga.wake()
    saga.world.run_for(200)
    assert "skipped" in saga.task.reason and "question 'Aprove?'" in saga.task.reason
    saga.edit("Approve", "Aprove")
    saga.deploy()
    assert saga.effects == ["charge", "ship"]


def test_a_skipped_once_is_reported_and_holds_nothing(saga: Saga, caplog: pytest.LogCaptureFixture) -> None:
    saga.edit(CHARGE, saga.rng.choice(["return", "pass", "await ctx.step('pay', str)"]))
    verdict = saga.world.run_in(saga.host, check_task(saga.host.node.task(saga.id), [saga.agent()]))
    assert "the `once` 'charge'" in verdict.reason
    saga.deploy()
    saga.wake()
    assert saga.task.state == "completed" and "skipped" in caplog.text and "`once` 'charge'" in caplog.text


def test_a_retry_after_a_refund_is_refused(saga: Saga) -> None:
    saga.undo = "once"
    saga.can_ship = False
    saga.deploy()
    saga.wake()
    saga.can_ship = True
    with pytest.raises(UsageError, match="has handled its error with 'refund'"):
        saga.command("retry")
    assert saga.effects == ["charge", "refund"]


@pytest.mark.parametrize("price", [10, 12])
def test_a_retry_from_a_step_continues_only_with_what_was_charged(saga: Saga, price: int) -> None:
    saga.undo = "step"
    saga.can_ship = False
    saga.deploy()
    saga.wake()
    saga.price = price
    saga.command("retry", from_step="price")
    if saga.task.question == "Aprove?":
        saga.command("answer", True)
    assert all(len(saga.values[name]) == 1 for name in saga.latest)
    assert ("'charge' differs" in saga.task.reason) == (price != 10)
