"""Task journals and durable messages under drawn faults. The stage `search` runs these with --storm and --sweep.

The programs are in this file, since a sweep strikes only the lines of an app.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from itertools import count

from gossamer import Agent, MeshError, Node, TaskContext, TaskFailed, Uncertain
from gossamer.mesh.base.errors import Closed
from gossamer.sim import Nemesis, draw_plan, scenario
from gossamer.sim.chaos.draws import CORE, NOT_IN_STORMS
from gossamer.sim.convergence import everybody_sees_everybody
from tests.sim.checkers.messages import DurableMessages
from tests.sim.checkers.tasks import check_ended

FAULTS_S = 10
CLASSES = [kind for kind in CORE if kind not in NOT_IN_STORMS]
STEPS = 4


def run_faults(world, program):
    """Run ``program`` in every process of every node, and inject faults."""
    starts = count()

    def begin(node):
        world.start_in(node, program(node, next(starts)))

    world.run_until(everybody_sees_everybody, within=10)
    world.on_start.append(begin)
    for node in world.nodes:
        begin(node)
    nemesis = Nemesis(world, draw_plan(world, FAULTS_S, CLASSES))
    nemesis.run(FAULTS_S)
    nemesis.end()
    world.on_start.remove(begin)


@scenario(nodes=3)
def durable_messages(world):
    """Each durable message takes effect exactly once, and in order."""
    checker = DurableMessages(world)
    ids = {node.name: node.node.id for node in world.nodes}
    is_over = False

    async def send(node, start):
        checker.listen(node)
        rng = world.seed.stream(f"client/{start}")
        with suppress(Closed):
            for number in count():
                if is_over:
                    return
                to = rng.choice([other for other in world.nodes if other is not node])
                await checker.send(node, to, ids[to.name], f"{node.name}-{start}-{number}")
                await asyncio.sleep(rng.choice([0, 0, 0.4]))

    run_faults(world, send)
    world.run_for(2)
    is_over = True
    world.run_until(checker.delivered, within=180)
    world.run_for(5)
    checker.check()


@scenario
def task_journals(world):
    """Each accepted task ends once with the right result, and its `once` runs at most once."""
    payments = Counter()
    accepted = []
    is_over = False

    async def add(total, number):
        await asyncio.sleep(0.2)
        return total + number

    async def pay(id):
        payments[id] += 1
        await asyncio.sleep(0.1)

    def worker(name, **options):
        agent = Agent("worker")

        @agent.task("sum")
        async def total_of(ctx: TaskContext):
            total = 0
            for number in range(STEPS):
                total = await ctx.step(f"add {number}", add, total, number)
            with suppress(Uncertain):
                await ctx.once("pay", pay, ctx.id)
            return total

        node = Node(name, secret="the secret of a world", **options)
        node.add(agent)
        return node

    async def submit(node, start):
        while not is_over:
            with suppress(MeshError):
                accepted.append((await node.node.submit("sum")).id)
            await asyncio.sleep(1.5)

    world.spawn(3, program=worker)
    run_faults(world, submit)
    is_over = True
    world.run_until(everybody_sees_everybody, within=60)
    world.run_for(5)
    for id in [*accepted]:
        task = world.nodes[0].node.task(id)
        check_ended(world, task, within=120)
        try:
            assert world.run(task.result()) == sum(range(STEPS))
        except TaskFailed as error:  # the documented limit of crashes without progress
            assert "nodes died while they ran it" in str(error)
    assert max(payments.values(), default=0) <= 1
    world.sometimes(accepted, "a task was accepted")
