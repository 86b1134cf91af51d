"""A mesh gets another secret: its state stays, and who was shut out stays out."""

from __future__ import annotations

from collections import defaultdict

from mesh.base.state_config import StateConfig
from mesh.core.config import NodeConfig
from sim.base.verdict import Violated
from sim.checkers.bounds import quiet
from sim.clients.workload import Workload
from sim.convergence import Converged, check_values, converged
from sim.node import SimNode
from sim.scenario import scenario
from sim.scenarios.retired import TENDING
from sim.scenarios.split import everybody_sees_everybody
from sim.world import World

FOLDING = NodeConfig(state=StateConfig(fold_frames=8, fold_bytes=2048, durable_every_s=0.5, join_inline_bytes=0))
CRASHED_MEANWHILE = 0.5  # how often a node's power goes in the middle of its first start under a new secret
FIRST_START_S = 0.02  # about how long that takes


def change(world: World, node: SimNode, secret: str) -> None:
    """End ``node`` in one way or another, and start it with ``secret`` after a while. Its power may go once more while
    it makes its data that of the new secret."""
    rng = world.seed.stream("change")
    if node.alive:
        rng.choice([node.stop, node.kill, node.crash])()
    world.run_for(rng.random() * 3.0)
    if rng.random() < CRASHED_MEANWHILE:

        async def begin() -> None:
            node.restart(secret=secret)

        world.run(begin())
        world.run_for(rng.random() * FIRST_START_S)
        world.sometimes(not node.started, "the power went in the middle of a first start")
        node.crash()
    node.restart(secret=secret)


def check_vectors(nodes: list[SimNode]) -> None:
    """Raise ``Violated`` when these, which hold the same, tell each other that they do not: repair would never rest."""
    if len({each.inside.stack.logs.digest() for each in nodes}) > 1:
        raise Violated("equal states, and unequal vectors")


@scenario(nodes=4, seeds=range(200), config=FOLDING)
def new_secret(world: World) -> None:
    """One node after the other gets a new secret, twice, while all write and one is away: nothing is lost, and soon
    after all have it they agree."""
    world.run_until(everybody_sees_everybody, within=10.0)
    rng = world.seed.stream("story")
    workload = Workload(world, writes_per_s=4.0)
    workload.start()
    world.run_for(rng.random() * 5.0)
    for secret in ("the second", "the third"):
        *present, away = rng.sample(world.nodes, len(world.nodes))
        if rng.random() < 0.5:
            away.crash()
        for node in present:
            change(world, node, secret)
            world.run_for(rng.random() * 3.0)
        world.run_for(rng.random() * 10.0)
        change(world, away, secret)
    world.run_for(1.0)
    workload.stop()
    world.run_until(everybody_sees_everybody, within=40.0)
    world.run_until(converged, within=20.0)
    check_values(world)
    world.run_until(quiet, within=20.0)
    check_vectors(world.nodes)
    workload.check_end(messages=2.0)


@scenario(nodes=5, seeds=range(200), config=FOLDING)
def shut_out(world: World) -> None:
    """One of five does not get the new secret. What it wrote as a member stays, also for a newcomer that never saw the
    old one; what it writes from then on reaches nobody."""
    world.run_until(everybody_sees_everybody, within=10.0)
    rng = world.seed.stream("story")
    wrote: defaultdict[str, set[str]] = defaultdict(set)

    def write(*nodes: SimNode) -> None:
        for each in nodes:
            name = f"{each.name}-{len(wrote[each.name])}"
            each.node.set("s").add(name)
            world.run(each.node.space().flush())
            wrote[each.name].add(name)
        world.run_for(rng.random() * 0.5)

    outsider, late, *others = world.nodes
    for _ in range(rng.randrange(1, 20)):
        write(*world.nodes)
    world.run_until(converged, within=10.0)
    for each in others:
        change(world, each, "the second")
        write(each, late, outsider)  # late still takes outsider for a member
    late.stop()
    known = set(wrote[outsider.name])
    write(*others, outsider)
    change(world, late, "the second")
    (newcomer,) = world.spawn(1, config=FOLDING, secret="the second")
    write(*others, late, newcomer, outsider)
    members = [*others, late, newcomer]
    agree = Converged(but=[outsider.name])
    world.run_until(agree, within=40.0)
    world.run_for(10.0)
    assert agree(world)
    check_vectors(members)
    for each in members:
        seen = set(each.node.set("s"))
        if lost := set().union(*(wrote[member.name] for member in members)) - seen:
            raise Violated(f"{each.name} lacks {sorted(lost)[:5]}")
        if foreign := seen & (wrote[outsider.name] - known):
            raise Violated(f"{each.name} took {sorted(foreign)[:5]} from who was shut out")
        if outsider.node.id in each.inside.dialer.links:
            raise Violated(f"{each.name} holds a link to who was shut out")


def change_all(world: World) -> None:
    """All end and start with another secret, in any order; what cuts them off from each other stays."""
    rng = world.seed.stream("change")
    for each in rng.sample(world.nodes, len(world.nodes)):
        each.stop()
    for each in rng.sample(world.nodes, len(world.nodes)):
        each.restart(secret="the second")
    world.run_for(rng.random() * 2.0)


@scenario(nodes=3, seeds=range(200))
def backup_before_a_new_secret(world: World) -> None:
    """A backup that is put back and written to alone, and then all get another secret: the others' history stays, also
    for a newcomer, and what was written apart is handed back."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a, *others = world.nodes
    rng = world.seed.stream("story")
    a.node.counter("n").increment()
    world.run_until(converged)
    backup = a.machine.disk.copy()
    total, apart = rng.randint(2, 9), rng.randint(1, 8)
    for _ in range(total - 1):
        a.node.counter("n").increment()
        world.run_for(0.1)
    world.run_until(converged)
    a.crash()
    a.machine.disk.restore(backup)
    with world.partition([a], others):
        a.restart()
        for _ in range(apart):
            a.node.counter("n").increment(100)
            world.run(a.node.space().flush())
        change_all(world)
    world.spawn(rng.randint(0, 1), secret="the second")
    world.run_until(everybody_sees_everybody, within=40.0)
    agree = Converged(strict=False)  # for a moment equal clocks mean two histories
    world.run_until(lambda world: agree(world) and bool(a.node.space().rejected_writes()), within=40.0)
    world.run_for(2.0)  # until that is on disk
    check_values(world)
    check_vectors(world.nodes)
    assert a.node.counter("n").value == total
    assert sum(each.fields["amount"] == 100 for each in a.node.space().rejected_writes()) == apart


@scenario(nodes=4, seeds=range(200), config=TENDING)
def retired_before_a_new_secret(world: World) -> None:
    """Retired while it was away and writing, it gets the new secret before it hears of that: all agree all the same."""
    world.run_until(everybody_sees_everybody, within=10.0)
    *others, away = world.nodes
    for each in world.nodes:
        each.node.counter("n").increment()
    world.run_until(converged)
    with world.partition([away], others):
        away.node.counter("n").increment(100)
        others[0].node.retire(away.node.id)
        world.run_for(1.0)
        change_all(world)
    world.run_until(everybody_sees_everybody, within=40.0)
    world.run_until(converged, within=60.0)
    away.node.counter("n").increment(10)
    world.run_until(converged, within=20.0)
    world.run_until(quiet, within=20.0)
    check_values(world)
    check_vectors(world.nodes)
    handed_back = sum(each.fields["amount"] for each in away.node.space().rejected_writes())
    assert away.node.counter("n").value + handed_back == 114
