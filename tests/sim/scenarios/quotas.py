"""Tests that quotas hold across all nodes, under partitions and while nodes stop, crash and are retired."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import AsyncExitStack

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.extensions.agents.errors import QuotaExceeded
from gossamer.mesh.extensions.quotas.events import QuotaOverdrawn, QuotaReclaimed, QuotaRevoked
from gossamer.mesh.protocol.facts import Fact
from gossamer.sim.base.verdict import Violated
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.checkers.agents import QuotaChecker

UNITS = 80  # in total
CALLS = 12  # per period
PERIOD_S = 5.0
JOBS = 6  # at a time
CLIENTS = 2  # on each node
UNCHECKED = 1 << 30  # as the limit of a checker that only counts


class QuotaLoad:
    """Nodes that take all they can get of three quotas: ``units`` to use up, a rate of calls, and jobs at once."""

    def __init__(self, world: World, units: int = UNITS, *, is_checked: bool = True) -> None:
        self._world = world
        self.granted = units
        team = world.nodes[0].node.namespace("team")
        team.quota("units").grant(units)
        team.quota("calls", per=PERIOD_S).grant(CALLS)
        team.quota("jobs").grant(JOBS)
        self.units = QuotaChecker(world, units if is_checked else UNCHECKED)
        self.calls = QuotaChecker(world, CALLS if is_checked else UNCHECKED, PERIOD_S)
        self.jobs = QuotaChecker(world, JOBS if is_checked else UNCHECKED)
        self.refused = Counter[str]()
        self.events: list[Fact] = []
        self.without_units: set[str] = set()  # names of nodes that take none of them at present
        self._clients: list[asyncio.Task[None]] = []
        self._is_over = False
        for node in world.nodes:
            self.begin(node)

    def begin(self, node: SimNode) -> None:
        """Let a node that has just started take part."""
        node.node.observe(self._on_event)
        self.without_units.discard(node.name)
        for number in range(CLIENTS):
            self._clients.append(self._world.start_in(node, self._client(node, number)))

    def _on_event(self, event: Fact) -> None:
        if isinstance(event, QuotaReclaimed | QuotaRevoked | QuotaOverdrawn):
            self.events.append(event)

    def forget(self, node: SimNode) -> None:
        """Release the jobs of a node whose process has ended."""
        self.jobs.held.pop(f"{node.name}/{node.machine.epoch}", None)

    async def _client(self, node: SimNode, number: int) -> None:
        process = f"{node.name}/{node.machine.epoch}"
        rng = self._world.seed.stream(f"hammer/{process}/{number}")
        team = node.node.namespace("team")
        while not self._is_over:
            kind = rng.choice(("units", "calls", "jobs"))
            try:
                match kind:
                    case "units" if node.name not in self.without_units:
                        await team.quota("units").take()
                        self.units.take()
                    case "calls" if number % 2:
                        async with team.quota("calls", per=PERIOD_S).hold():
                            self.calls.take()
                    case "calls":
                        await team.quota("calls", per=PERIOD_S).take()
                        self.calls.take()
                    case "jobs":
                        async with team.quota("jobs").hold():
                            with self.jobs.holding(process):
                                await asyncio.sleep(rng.random())
            except QuotaExceeded:
                self.refused[kind] += 1
            except MeshError:
                pass  # its node stops, or a write was rejected
            await asyncio.sleep(rng.random() * 0.4)

    def end(self) -> None:
        """Stop the load, and report how much of each quota was used."""
        self._is_over = True
        self._world.run_for(15.0)
        for work in self._clients:
            if work.done() and not work.cancelled():
                work.result()
        self._world.sometimes(self.refused["calls"], "the rate limit is reached")
        self._world.found(
            f"taken: {self.units.total} units, {self.calls.total} calls, {self.jobs.total} jobs; "
            f"refused: {dict(self.refused)}"
        )

    def check_rest(self, node: SimNode, uncertain: int) -> None:
        """Check that ``node`` can take exactly the rest of each quota, less at most ``uncertain`` units.

        Those may have been spent by calls that never returned.
        """
        left = max(0, self.granted - self.units.total)
        found = self._world.run_in(node, _take_all(node))
        if not (left - uncertain <= found["units"] <= left and (found["calls"], found["jobs"]) == (CALLS, JOBS)):
            raise Violated(f"{node.name} got {found}; {left} units, {CALLS} calls and {JOBS} jobs are left")


async def _take_all(node: SimNode) -> Counter[str]:
    """Return how much of each quota ``node`` gets. It retries after a refusal, for longer than one period."""
    team = node.node.namespace("team")
    found = Counter[str]()
    async with AsyncExitStack() as held:
        for kind, per in (("units", None), ("calls", PERIOD_S), ("jobs", None)):
            quota = team.quota(kind, per=per)
            refusals = 0
            while refusals < 4:
                try:
                    if kind == "units":
                        await quota.take()
                    else:
                        await held.enter_async_context(quota.hold())
                    found[kind] += 1
                except QuotaExceeded:
                    refusals += 1
                    await asyncio.sleep(PERIOD_S / 2)
    return found


@scenario(nodes=5, seeds=range(20))
def quotas(world: World) -> None:
    """Both sides of a partition take all they can, while one node is killed and restarted. No limit is exceeded, and
    the rest can be used after the partition."""
    world.run_until(everybody_sees_everybody, within=10.0)
    rng = world.seed.stream("story")
    load = QuotaLoad(world)
    world.run_for(rng.random())
    one, other, *rest = rng.sample(list(world.nodes), 5)
    with world.partition([one, other], rest):
        world.run_for(2.0 + rng.random() * 6.0)
        one.kill()
        load.forget(one)
        world.run_for(rng.random() * 3.0)
        one.restart()
        load.begin(one)
        world.run_for(2.0 + rng.random() * 4.0)
    world.run_until(everybody_sees_everybody, within=15.0)
    # A node that was killed may have used up units without a result.
    world.run_until(lambda: load.units.total >= UNITS - 2 * CLIENTS, within=120.0)
    load.end()


@scenario(nodes=6, seeds=range(20))
def quota_scale_down(world: World) -> None:
    """Under load, several nodes stop at nearly the same moment and are replaced: no limit is ever exceeded, and the
    nodes that stay can use all of it."""
    world.run_until(everybody_sees_everybody, within=10.0)
    rng = world.seed.stream("story")
    load = QuotaLoad(world, 300)
    stopped = 0

    async def stop(node: SimNode, after: float) -> None:
        await asyncio.sleep(after)
        await node.node.stop()

    for _ in range(2):
        world.run_for(1.0 + rng.random() * PERIOD_S)
        running = [node for node in world.nodes if node.alive]
        leaving = rng.sample(running, rng.randint(1, len(running) - 1))
        spread = rng.choice((0.0, 0.02, 1.0))
        stops = [world.start_in(node, stop(node, rng.random() * spread)) for node in leaving]
        world.run_until(lambda stops=stops: all(task.done() for task in stops), within=15.0)
        for node in leaving:
            node.stop()
            load.forget(node)
        stopped += len(leaving)
        for node in world.spawn(2):
            load.begin(node)
    world.run_for(PERIOD_S)
    load.end()
    load.check_rest(world.nodes[-1], uncertain=CLIENTS * stopped)
    if load.events:
        raise Violated(f"no node was retired, but there were events: {load.events}")


@scenario(nodes=6, seeds=range(20))
def quota_retired(world: World) -> None:
    """A node is killed, is retired on both sides of a partition, and may return. Its share of each quota is reclaimed
    exactly once."""
    world.run_until(everybody_sees_everybody, within=10.0)
    rng = world.seed.stream("story")
    load = QuotaLoad(world, 300)
    dead, *others = rng.sample(list(world.nodes), 6)
    world.run_for(1.0 + rng.random() * PERIOD_S)
    load.without_units.add(dead.name)  # units that it uses up without reaching a member would be used twice
    world.run_for(4.0)
    dead_id = dead.node.id
    dead.kill()
    load.forget(dead)
    side_size = rng.randint(1, 4)
    with world.partition(others[:side_size], others[side_size:]):
        world.run_for(rng.choice((0.0, 1.0, 8.0)))
        for node in rng.sample(others, rng.randint(1, 5)):
            node.node.retire(dead_id)
        world.run_for(rng.random() * 3.0)
        if rng.random() < 0.5:  # perhaps while it reclaims
            crashed = rng.choice(others)
            crashed.node.retire(dead_id)
            world.run_for(rng.random() * 0.1 + 0.1)
            crashed.crash()
            load.forget(crashed)
            crashed.restart()
            load.begin(crashed)
        world.run_for(rng.random() * 2 * PERIOD_S)
    world.run_for(3 * PERIOD_S)
    if rng.random() < 0.5:
        dead.restart()
        world.run_for(2.0)  # until it has heard of its retirement, it may use its former part
        load.begin(dead)
        world.run_for(2 * PERIOD_S)
    load.end()
    load.check_rest(rng.choice([node for node in world.nodes if node.alive]), uncertain=2 * CLIENTS)
    world.sometimes(load.events, "rights are reclaimed")
    if overdrawn := [event for event in load.events if isinstance(event, QuotaOverdrawn)]:
        raise Violated(f"rights were reclaimed twice: {overdrawn}")


@scenario(nodes=4, seeds=range(20))
def quota_retired_too_early(world: World) -> None:
    """Nodes that still run behind a partition are retired. The limits may be exceeded, but the nodes report that, and
    after the heal the limits are exact again."""
    world.run_until(everybody_sees_everybody, within=10.0)
    rng = world.seed.stream("story")
    load = QuotaLoad(world, rng.choice((40, 100, 400)), is_checked=False)
    world.run_for(1.0 + rng.random() * 3.0)
    nodes = rng.sample(list(world.nodes), 4)
    side_size = rng.randint(1, 2)
    isolated = nodes[:side_size]
    others = nodes[side_size:]
    for node in isolated:  # so that each has rights to reclaim
        node.node.namespace("team").quota("units").grant(20)
        load.granted += 20
    world.run_for(0.1)
    with world.partition(isolated, others):
        for node in rng.sample(isolated, rng.randint(1, side_size)):
            rng.choice(others).node.retire(node.node.id)
        world.run_for(10.0 + rng.random() * 20.0)
    world.run_until(everybody_sees_everybody, within=30.0)
    world.run_for(2 * PERIOD_S)
    load.end()
    load.check_rest(rng.choice(nodes), uncertain=CLIENTS * len(nodes))
    reported = {(type(event), event.fields()["quota"]) for event in load.events}
    world.sometimes(load.units.total > load.granted, "more units are used than were granted")
    if load.units.total > load.granted and (QuotaOverdrawn, "team/units") not in reported:
        raise Violated(f"{load.units.total} of {load.granted} units were used, and the events are {load.events}")
