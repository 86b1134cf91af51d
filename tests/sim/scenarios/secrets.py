"""Tests changing the secret of a mesh: the state survives, and a node without the new secret stays excluded."""

from __future__ import annotations

from collections import defaultdict

from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.config import NodeConfig
from gossamer.sim.base.verdict import Violated
from gossamer.sim.checkers.bounds import quiet
from gossamer.sim.clients.workload import Workload
from gossamer.sim.convergence import Converged, check_values, converged, everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.scenarios.retired import TENDING

COMPACTING = NodeConfig(state=StateConfig(fold_frames=8, fold_bytes=2048, durable_every_s=0.5, join_inline_bytes=0))
CRASHED_MEANWHILE = 0.5  # the chance of a crash during a node's first start with a new secret
FIRST_START_S = 0.02  # about how long that start takes


def change_secret(world: World, node: SimNode, secret: str) -> None:
    """Stop, kill or crash ``node``, and restart it with ``secret``. It may crash again while it converts its data."""
    rng = world.seed.stream("change")
    if node.alive:
        rng.choice([node.stop, node.kill, node.crash])()
    world.run_for(rng.random() * 3.0)
    if rng.random() < CRASHED_MEANWHILE:

        async def begin() -> None:
            node.restart(secret=secret, merge=True)

        world.run(begin())
        world.run_for(rng.random() * FIRST_START_S)
        world.sometimes(not node.started, "the power went in the middle of a first start")
        node.crash()
    node.restart(secret=secret, merge=True)


def check_vectors(nodes: list[SimNode]) -> None:
    """Raise ``Violated`` if these converged nodes have different digests of their logs. Repair would never end."""
    if len({node.inside.stack.logs.digest() for node in nodes}) > 1:
        raise Violated("the nodes have equal states, but different digests of their logs")


@scenario(nodes=4, seeds=range(200), config=COMPACTING)
def new_secret(world: World) -> None:
    """The secret is changed twice, node by node, while all write and one lags behind. No write is lost, and all
    converge."""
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
            change_secret(world, node, secret)
            world.run_for(rng.random() * 3.0)
        world.run_for(rng.random() * 10.0)
        change_secret(world, away, secret)
    world.run_for(1.0)
    workload.stop()
    world.run_until(everybody_sees_everybody, within=40.0)
    world.run_until(converged, within=20.0)
    check_values(world)
    world.run_until(quiet, within=20.0)
    check_vectors(world.nodes)
    workload.check_end(messages=2.0)


@scenario(nodes=5, seeds=range(200), config=COMPACTING)
def shut_out(world: World) -> None:
    """One of five nodes does not get the new secret. Its earlier writes stay, also for a newcomer. Its later writes
    reach no member."""
    world.run_until(everybody_sees_everybody, within=10.0)
    rng = world.seed.stream("story")
    wrote: defaultdict[str, set[str]] = defaultdict(set)

    def write(*nodes: SimNode) -> None:
        for node in nodes:
            name = f"{node.name}-{len(wrote[node.name])}"
            node.node.set("s").add(name)
            world.run(node.node.space().flush())
            wrote[node.name].add(name)
        world.run_for(rng.random() * 0.5)

    outsider, late, *others = world.nodes
    for _ in range(rng.randrange(1, 20)):
        write(*world.nodes)
    world.run_until(converged, within=10.0)
    for node in others:
        change_secret(world, node, "the second")
        write(node, late, outsider)  # late still has the old secret, so it accepts the outsider's writes
    late.stop()
    known = set(wrote[outsider.name])
    write(*others, outsider)
    change_secret(world, late, "the second")
    (newcomer,) = world.spawn(1, config=COMPACTING, secret="the second")
    write(*others, late, newcomer, outsider)
    members = [*others, late, newcomer]
    agree = Converged(but=[outsider.name])
    world.run_until(agree, within=40.0)
    world.run_for(10.0)
    assert agree(world)
    check_vectors(members)
    for node in members:
        seen = set(node.node.set("s"))
        if lost := set().union(*(wrote[member.name] for member in members)) - seen:
            raise Violated(f"{node.name} lacks {sorted(lost)[:5]}")
        if foreign := seen & (wrote[outsider.name] - known):
            raise Violated(f"{node.name} accepted {sorted(foreign)[:5]} from an excluded node")
        if outsider.node.id in node.inside.dialer.links:
            raise Violated(f"{node.name} has a link to an excluded node")


def change_all_secrets(world: World) -> None:
    """Stop all nodes, and restart them with another secret, in random order."""
    rng = world.seed.stream("change")
    for node in rng.sample(world.nodes, len(world.nodes)):
        node.stop()
    for node in rng.sample(world.nodes, len(world.nodes)):
        node.restart(secret="the second", merge=True)
    world.run_for(rng.random() * 2.0)


@scenario(nodes=3, seeds=range(200))
def backup_before_a_new_secret(world: World) -> None:
    """A node is restored from a backup and writes while it is cut off. Then the secret changes. The writes of both
    histories count once."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a, *others = world.nodes
    rng = world.seed.stream("story")
    a.node.counter("n").increment()
    world.run_until(converged)
    backup = a.machine.disk.copy()
    total = rng.randint(2, 9)
    apart = rng.randint(1, 8)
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
        change_all_secrets(world)
    world.spawn(rng.randint(0, 1), secret="the second")
    world.run_until(everybody_sees_everybody, within=40.0)
    agree = Converged(strict=False)  # until the fork is resolved, equal clocks may stand for different histories
    world.run_until(lambda world: agree(world) and a.node.counter("n").value >= total + 100 * apart, within=40.0)
    world.run_for(2.0)  # until that is on disk
    check_values(world)
    check_vectors(world.nodes)
    assert a.node.counter("n").value == total + 100 * apart
    assert not a.node.space().rejected_writes()


@scenario(nodes=4, seeds=range(200), config=TENDING)
def retired_before_a_new_secret(world: World) -> None:
    """A node is retired while it is cut off, and gets a new secret before it learns of that. All still converge."""
    world.run_until(everybody_sees_everybody, within=10.0)
    *others, away = world.nodes
    for node in world.nodes:
        node.node.counter("n").increment()
    world.run_until(converged)
    with world.partition([away], others):
        away.node.counter("n").increment(100)
        others[0].node.retire(away.node.id)
        world.run_for(1.0)
        change_all_secrets(world)
    world.run_until(everybody_sees_everybody, within=40.0)
    world.run_until(converged, within=60.0)
    away.node.counter("n").increment(10)
    world.run_until(converged, within=20.0)
    world.run_until(quiet, within=20.0)
    check_values(world)
    check_vectors(world.nodes)
    rejected = sum(write.fields["amount"] for write in away.node.space().rejected_writes())
    assert away.node.counter("n").value + rejected == 114
