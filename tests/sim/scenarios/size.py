"""Tests that a node's traffic depends on what it uses, and not on the size of the mesh. Every node has an agent.

The steps take a world of any size: ``thousand`` and ``python -m bench size`` run them on large ones.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from math import inf
from statistics import median_low
from typing import Any, NamedTuple

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.tasks.execution.context import TaskContext
from gossamer.mesh.node import Node
from gossamer.sim.base.verdict import Violated
from gossamer.sim.checkers.overlay import connected
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World

FIRST_CALL_FRAMES = 20
REPEATED_CALL_FRAMES = 4
IDLE_BYTES_AT_30 = 255  # for each node and second, as ``python -m bench size`` counts them
CRASH_S = 3.0  # until all nodes know of a crash
HEAL_S = 10.0


class Cost(NamedTuple):
    """What was sent on connections."""

    frames: float
    bytes: float


def worker(name: str, *, agents: float = inf, **options: Any) -> Node:
    """A node with an agent of its name, if it is among the first ``agents`` nodes."""
    agent = Agent(name)

    @agent.capability("double", idempotent=True)
    async def double(number: int) -> int:
        return 2 * number

    @agent.task("triple")
    async def triple(ctx: TaskContext, number: int) -> int:
        await ctx.sleep(1.0)
        return number + await ctx.step("double", double, number)

    node = Node(name, **{"secret": "the secret of a world", **options})
    if int(name[1:]) <= agents:
        node.add(agent)
    return node


def living(world: World) -> list[SimNode]:
    return [node for node in world.nodes if node.alive]


def providers(nodes: Sequence[SimNode]) -> list[SimNode]:
    return [node for node in nodes if AgentsExtension.of(node.node).added]


def see_each_other(nodes: Sequence[SimNode]) -> bool:
    """Whether each of ``nodes`` considers exactly these nodes alive."""
    tables = [node.inside.stack.swim.table for node in nodes]
    ids = [node.node.id for node in nodes]
    return all(table.size == len(ids) for table in tables) and all(all(map(table.is_alive, ids)) for table in tables)


def is_one_mesh(world: World) -> bool:
    return see_each_other(living(world)) and connected(world)


def settle(world: World) -> None:
    """Wait until all know all agents, and the overlay is complete."""
    world.run_until(is_one_mesh, within=60.0)
    world.run_for(6.0)
    world.run_until(_know_all_agents, within=30.0)


def _know_all_agents(world: World) -> bool:
    nodes = living(world)
    count = len(providers(nodes))
    return all(len(node.node.agents()) == count for node in nodes[:: 1 + len(nodes) // 30])


def cost_of(world: World, action: Callable[[], object]) -> Cost:
    """Measure all traffic while ``action`` runs."""
    before = dict(world.network.frames)
    action()
    after = world.network.frames
    return Cost(after["sent"] - before["sent"], after["bytes"] - before["bytes"])


def idle_cost(world: World, seconds: float = 10.0) -> Cost:
    """Measure the idle traffic per node and second."""
    total = cost_of(world, lambda: world.run_for(seconds))
    nodes = len(living(world))
    return Cost(total.frames / seconds / nodes, total.bytes / seconds / nodes)


def call_costs(world: World, pairs: int = 9) -> tuple[Cost, Cost]:
    """Return the median traffic between two nodes for their first call, and for their second."""
    rng = world.seed.stream("pairs")
    firsts = []
    repeats = []
    for one in rng.sample(living(world), pairs):
        others = [node for node in providers(living(world)) if node is not one]
        other = rng.choice([node for node in others if node.node.id not in one.inside.dialer.links] or others)
        firsts.append(_call_cost(world, one, other))
        repeats.append(_call_cost(world, one, other))
    return median_low(firsts), median_low(repeats)


def _call_cost(world: World, one: SimNode, other: SimNode) -> Cost:
    paths = world.network.path(one.machine, other.machine), world.network.path(other.machine, one.machine)
    for path in paths:
        path.frames = 0
        path.bytes = 0

    async def call() -> None:
        await one.node.call("double", 1, agent=other.name)

    world.run_in(one, call())
    if not all(path.frames for path in paths):
        raise Violated(f"a call from {one.name} to {other.name} was relayed")
    return Cost(sum(path.frames for path in paths), sum(path.bytes for path in paths))


def load(
    world: World, callers: Sequence[SimNode], *, calls: int, tasks: int, seconds: float, by_name: bool
) -> Callable[[], Counter[str]]:
    """Start calls and tasks at random times. The function that is returned waits for them, and counts failed calls."""
    rng = world.seed.stream(f"load/{world.now}")
    failed = Counter[str]()

    async def call(node: Node, number: int, agent: str | None, delay: float) -> None:
        await asyncio.sleep(delay)
        try:
            assert await node.call("double", number, agent=agent, timeout=10.0) == 2 * number
        except MeshError as error:
            failed[type(error).__name__] += 1

    async def submit(node: Node, number: int, delay: float) -> None:
        await asyncio.sleep(delay)
        task = await node.submit("triple", number)
        assert await task == 3 * number

    running = []
    named = providers(callers)
    for number in range(calls + tasks):
        one = rng.choice(callers)
        other = rng.choice(named)
        delay = rng.uniform(0, seconds)
        agent = other.name if by_name else None
        work = call(one.node, number, agent, delay) if number < calls else submit(one.node, number, delay)
        running.append(world.start_in(one, work))

    def finish() -> Counter[str]:
        world.run_until(lambda: all(task.done() for task in running), within=seconds + 90.0)
        return failed

    return finish


def check_calm(world: World, *, calls: int, tasks: int) -> None:
    """Calls between random pairs and tasks all succeed, and no message is dropped."""
    failed = load(world, living(world), calls=calls, tasks=tasks, seconds=2.0, by_name=True)()
    dropped = sum((node.inside.facts.dropped for node in living(world)), Counter[Any]())
    if failed or dropped:
        raise Violated(f"without a fault, calls failed: {dict(failed)}, and messages were dropped: {dict(dropped)}")
    world.found(f"{calls} calls and {tasks} tasks succeeded")


def check_call_costs(world: World) -> None:
    first, repeated = call_costs(world)
    if first.frames > FIRST_CALL_FRAMES or repeated.frames > REPEATED_CALL_FRAMES:
        raise Violated(f"the first call takes {first}, the next {repeated}")
    world.found(f"the first call takes {first.frames} frames, the next {repeated.frames}")


def check_crash(world: World) -> float:
    """Check that all nodes learn of a power cut in time. Return the seconds that it took."""
    victim = world.seed.stream("victim").choice(living(world))
    id = victim.node.id
    victim.crash()
    rest = living(world)
    took = world.run_until(lambda: not any(node.inside.stack.is_present(id) for node in rest), within=CRASH_S)
    world.found(f"a crash is known to all after {took:.2f} s")
    return took


def check_churn(world: World, *, replaced: int, seconds: float, calls: int, tasks: int) -> None:
    """Nodes lose their power, are killed or stop, and new ones take their places."""
    victims = world.seed.stream("churn").sample(living(world), replaced)
    callers = [node for node in living(world) if node not in victims]
    finish = load(world, callers, calls=calls, tasks=tasks, seconds=seconds, by_name=False)
    for number, victim in enumerate(victims):
        world.run_for(seconds / replaced / 2)
        end = (victim.crash, victim.kill, victim.begin_stop)[number % 3]
        end()
        world.spawn(program=worker)
        world.run_for(seconds / replaced / 2)
    failed = finish()
    if 1000 * failed.total() >= calls:
        raise Violated(f"of {calls} idempotent calls these failed: {dict(failed)}")
    world.run_until(is_one_mesh, within=HEAL_S)
    world.found(f"{replaced} nodes replaced in {seconds:g} s: {failed.total()} of {calls} calls failed, no task")


def check_halves(world: World) -> None:
    """Each half of a split finds out who is left, and they become one mesh again."""
    halves = living(world)[::2], living(world)[1::2]
    with world.partition(*halves):
        world.run_until(lambda: all(map(see_each_other, halves)), within=HEAL_S)
        world.run_for(5.0)
    took = world.run_until(is_one_mesh, within=HEAL_S)
    world.found(f"two halves are one mesh after {took:.2f} s")


def check_mass_failure(world: World) -> None:
    """Four of five nodes end at once: by a power cut for even seeds, else killed."""
    for node in world.seed.stream("mass").sample(living(world), len(living(world)) * 4 // 5):
        if world.seed.value % 2 == 0:
            node.crash()
        else:
            node.kill()
    took = world.run_until(is_one_mesh, within=HEAL_S)
    world.found(f"the last fifth is one mesh after {took:.2f} s")


@scenario(nodes=24, program=worker, seeds=range(5))
def size(world: World) -> None:
    """In a mesh too large to link all pairs, calls still go directly. Calls and tasks succeed while nodes are
    replaced."""
    settle(world)
    check_call_costs(world)
    check_calm(world, calls=100, tasks=10)
    check_crash(world)
    check_churn(world, replaced=3, seconds=6.0, calls=100, tasks=10)


@scenario(nodes=100, program=worker, seeds=range(4))
def mass_failure(world: World) -> None:
    """A hundred nodes heal a split in halves. After 80 have ended at once, the rest is one mesh within 10 s."""
    settle(world)
    check_halves(world)
    world.run_for(HEAL_S)
    check_mass_failure(world)


@scenario(nodes=1000, program=worker, seeds=range(1))
def thousand(world: World) -> None:
    """A thousand nodes answer 5,000 calls and run 500 tasks, also while 5 % of them are replaced in a minute."""
    settle(world)
    idle = idle_cost(world)
    if idle.bytes > 1.5 * IDLE_BYTES_AT_30:
        raise Violated(f"an idle node sends {idle} a second")
    check_call_costs(world)
    check_calm(world, calls=5000, tasks=500)
    check_crash(world)
    check_churn(world, replaced=50, seconds=60.0, calls=5000, tasks=500)
