"""Tests Byzantine members: honest nodes accept only authentic writes, and still receive all of each other's."""

from __future__ import annotations

from collections import Counter

from gossamer.mesh.protocol.facts import LogForked
from gossamer.sim.base.verdict import Violated
from gossamer.sim.chaos.byzantine import corrupt
from gossamer.sim.convergence import Converged, converged, everybody_sees_everybody
from gossamer.sim.loop.clock import EPOCH
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from gossamer.transport.base import SECOND
from tests import inside
from tests.sim.checkers.messages import TopicReader

HOUR_NS = 3600 * SECOND


def _honest_agree(world: World, liar: str, total: int, within: float = 20.0) -> None:
    agree = Converged("main", but=(liar,), strict=False)  # a flooded space never becomes idle
    honest = [node for node in world.nodes if node.name != liar]
    world.run_until(lambda: all(node.node.counter("n").value >= total for node in honest), within=within)
    world.run_until(agree, within=within)
    for node in honest:
        if node.node.counter("n").value != total:
            raise Violated(f"{node.name} counts {node.node.counter('n').value} where {total} were written")


def _write(world: World, rounds: int, pause_s: float = 0.1) -> int:
    """Increment the counter ``rounds`` times on every node but the last. Return the total."""
    for _ in range(rounds):
        for node in world.nodes[:-1]:
            node.node.counter("n").increment()
        world.run_for(pause_s)
    return rounds * (len(world.nodes) - 1)


@scenario(nodes=4, seeds=range(10))
def byzantine_relay(world: World) -> None:
    """A relay between two partitions alters the frames that it forwards. No node accepts them."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a, b, c, liar = world.nodes
    with corrupt(world, liar, "mutate"), world.partition([a], [b, c]):
        total = _write(world, 20)
        world.run_for(2.0)
        for node in (a, b, c):
            if node.node.counter("n").value > total:
                raise Violated(f"{node.name} counts {node.node.counter('n').value} where {total} were written")
    _honest_agree(world, liar.name, total)


@scenario(nodes=4, seeds=range(10))
def forgery(world: World) -> None:
    """Forged frames are rejected and the forger is disconnected. The authentic frames still arrive."""
    world.run_until(everybody_sees_everybody, within=10.0)
    liar = world.nodes[-1]
    with corrupt(world, liar, "forge"):
        total = _write(world, 40)
    _honest_agree(world, liar.name, total)


@scenario(nodes=4, seeds=range(10))
def withholding(world: World) -> None:
    """A relay announces every frame and serves none. Its peers fetch the frames from other nodes."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a, b, c, liar = world.nodes
    slow = world.latency(0.02, between=(c, b))  # so that the liar's announcements arrive first
    with slow, corrupt(world, liar, "withhold"), world.partition([a], [b]):
        total = _write(world, 30)
        _honest_agree(world, liar.name, total, within=20.0)  # the third node relays


@scenario(nodes=5, seeds=range(10))
def equivocation(world: World) -> None:
    """A node sends different histories of its log to different peers. All honest nodes end with the same state."""
    world.run_until(everybody_sees_everybody, within=10.0)
    *honest, liar = world.nodes
    liar.node.register("before").set("kept")
    total = _write(world, 5)
    _honest_agree(world, liar.name, total)
    with corrupt(world, liar, "equivocate"):
        for number in range(5):
            liar.node.register("lie").set(number)
            world.run_for(0.3)
        total += _write(world, 5)
    _honest_agree(world, liar.name, total)
    for node in honest:
        shown = node.node.space().value
        if shown["before"] != "kept":
            raise Violated(f"{node.name} lost a write from before the fork: {shown}")
        if not inside.replicas(node.inside.spaces)["main"].state.forks.proofs:
            raise Violated(f"{node.name} has no proof of the fork")


@scenario(nodes=5, seeds=range(10))
def contradiction(world: World) -> None:
    """A publisher sends different messages under one number. Each honest node, also a newcomer, reports the fork once
    and ignores that log. Other publishers are not affected."""
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_for(3.0)
    *honest, liar = world.nodes
    readers = [TopicReader(world, node) for node in honest]
    published: set[str] = set()

    def publish(rounds: int) -> None:
        for number in range(rounds):
            for node in world.nodes:
                body = f"{node.name} {world.loop.now} {number}"
                world.run(node.node.publish("news", body))
                if node is not liar:
                    published.add(body)
            world.run_for(0.1)

    publish(3)
    reports = {node.name: _forked_topics(node) for node in honest}
    with corrupt(world, liar, "contradict"):
        publish(20)
    world.run_until(lambda: all(reports.values()) and len({*map(frozenset, reports.values())}) == 1, within=10.0)
    before = [_read_from_forks(reader, reports) for reader in readers]
    publish(5)
    world.spawn(1)
    newcomer = world.nodes[-1]
    reports[newcomer.name] = _forked_topics(newcomer)
    world.run_until(lambda: len({*map(frozenset, reports.values())}) == 1, within=10.0)
    publish(5)
    for name, forks in reports.items():
        if max(forks.values()) > 1:
            raise Violated(f"{name} got {max(forks.values())} fork events for one log")
    after = [_read_from_forks(reader, reports) for reader in readers]
    if before != after:
        raise Violated(f"messages from forked logs are still delivered: the count rose from {before} to {after}")
    for reader in readers:
        if missed := published - set(reader.bodies):
            raise Violated(f"{reader.node.name} misses {len(missed)} messages of honest nodes")


def _forked_topics(node: SimNode) -> Counter[str]:
    """Return a live count of the forks of topic logs that ``node`` reports from now on, by origin."""
    reports: Counter[str] = Counter()

    def on_fact(fact: object) -> None:
        if isinstance(fact, LogForked) and fact.stream == "topics":
            reports[str(fact.origin)] += 1

    node.node.observe(on_fact)
    return reports


def _read_from_forks(reader: TopicReader, reports: dict[str, Counter[str]]) -> int:
    """Count the messages that ``reader`` has received from forked logs."""
    forked = set().union(*reports.values())
    return sum(count for origin, count in reader.origins.items() if origin in forked)


@scenario(nodes=4, seeds=range(10))
def replay_storm(world: World) -> None:
    """A node keeps resending old frames, also to a peer that restarts. Each write counts once."""
    world.run_until(everybody_sees_everybody, within=10.0)
    liar = world.nodes[-1]
    with corrupt(world, liar, "replay"):
        total = _write(world, 30)
        world.nodes[0].crash()
        world.run_for(1.0)
        world.nodes[0].restart()
        world.run_for(3.0)
    _honest_agree(world, liar.name, total)


@scenario(nodes=4, seeds=range(5))
def flooding(world: World) -> None:
    """A member starts 200 logs a second. The others still receive each other's writes within seconds."""
    world.run_until(everybody_sees_everybody, within=10.0)
    liar = world.nodes[-1]
    with corrupt(world, liar, "flood"):
        total = _write(world, 10)
        _honest_agree(world, liar.name, total, within=5.0)


@scenario(nodes=3, seeds=range(10))
def quarrel(world: World) -> None:
    """A node violates the protocol on every new link. Its peers redial with a back-off, and continue to replicate.

    Each link is up for a moment. If that reset the back-off, hundreds would be opened each second.
    """
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_for(6.0)
    a, _, liar = world.nodes
    paths = world.network.path(a.machine, liar.machine), world.network.path(liar.machine, a.machine)
    before = sum(path.dials for path in paths)
    with corrupt(world, liar, "insult"):
        total = _write(world, 20, pause_s=1.0)
        made = sum(path.dials for path in paths) - before
        if made > 80:
            raise Violated(f"too little backoff: {made} links in 20 s with a node that violates the protocol")
        a_and_b = [node.node.counter("n").value for node in world.nodes[:-1]]
        assert a_and_b == [total, total]
    _honest_agree(world, liar.name, total)


@scenario(nodes=4, seeds=range(10))
def end_of_time(world: World) -> None:
    """A write with a timestamp far in the future wins only against concurrent writes. Honest clocks do not follow
    it."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a, b, c, liar = world.nodes
    liar.node.register("r").set("before")
    world.run_until(converged)
    with corrupt(world, liar, "future"), world.partition([liar]):
        liar.node.register("r").set("late")
        a.node.register("r").set("beside")
        world.run_for(1.0)
    world.run_until(everybody_sees_everybody, within=20.0)
    world.run_until(converged, within=20.0)
    assert {node.node.register("r").value for node in world.nodes} == {"late"}
    for node in (a, b, c):
        node.node.register("r").set(f"answer of {node.name}")
        world.run_until(converged)
        shown = liar.node.register("r").value
        if shown != f"answer of {node.name}":
            raise Violated(f"{shown!r} is shown, although it was overwritten")
    clock_ms = inside.doc(a.node.space()).hlc.now >> 16  # the low bits are the logical counter
    implied_epoch_ms = clock_ms - world.now * 1000
    if implied_epoch_ms * 1e6 > EPOCH + HOUR_NS:
        raise Violated("an honest node's hybrid clock followed a timestamp far ahead of its wall clock")
    total = _write(world, 10)
    b.crash()
    b.restart()
    _honest_agree(world, liar.name, total)
