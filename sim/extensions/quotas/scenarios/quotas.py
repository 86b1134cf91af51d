"""Limits that all nodes keep together, while the mesh is cut and nodes stop, fail and are retired."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import AsyncExitStack

from mesh import Fact, MeshError, QuotaExceeded, QuotaOverdrawn, QuotaReclaimed, QuotaRevoked
from sim.base.verdict import Violated
from sim.extensions.agents.checkers import Spent
from sim.node import SimNode
from sim.scenario import scenario
from sim.scenarios.split import everybody_sees_everybody
from sim.world import World

UNITS, CALLS, PER, JOBS = 80, 12, 5.0, 6
HAMMERS = 2  # on each node
UNCHECKED = 1 << 30  # as the limit of a checker that only counts


class Load:
    """Nodes that take all they can get of three quotas: ``units`` to use up, a rate of calls, and jobs at once."""

    def __init__(self, world: World, units: int = UNITS, *, is_checked: bool = True) -> None:
        self._world, self.granted = world, units
        team = world.nodes[0].node.namespace("team")
        team.quota("units").grant(units)
        team.quota("calls", per=PER).grant(CALLS)
        team.quota("jobs").grant(JOBS)
        self.units = Spent(world, units if is_checked else UNCHECKED)
        self.calls = Spent(world, CALLS if is_checked else UNCHECKED, PER)
        self.jobs = Spent(world, JOBS if is_checked else UNCHECKED)
        self.refused = Counter[str]()
        self.events: list[Fact] = []
        self.without_units: set[str] = set()  # names of nodes that take none of them at present
        self._hammers: list[asyncio.Task[None]] = []
        self._is_over = False
        for each in world.nodes:
            self.begin(each)

    def begin(self, node: SimNode) -> None:
        """Let a node that has just started take part."""
        node.node.observe(self._on_event)
        self.without_units.discard(node.name)
        for number in range(HAMMERS):
            self._hammers.append(self._world.start_in(node, self._hammer(node, number)))

    def _on_event(self, event: Fact) -> None:
        if isinstance(event, QuotaReclaimed | QuotaRevoked | QuotaOverdrawn):
            self.events.append(event)

    def forget(self, node: SimNode) -> None:
        """The process of ``node`` has ended, and its jobs with it."""
        self.jobs.held.pop(f"{node.name}/{node.machine.epoch}", None)

    async def _hammer(self, node: SimNode, number: int) -> None:
        process = f"{node.name}/{node.machine.epoch}"
        rng, team = self._world.seed.stream(f"hammer/{process}/{number}"), node.node.namespace("team")
        while not self._is_over:
            kind = rng.choice(("units", "calls", "jobs"))
            try:
                match kind:
                    case "units" if node.name not in self.without_units:
                        await team.quota("units").take()
                        self.units.take()
                    case "calls" if number % 2:
                        async with team.quota("calls", per=PER).hold():
                            self.calls.take()
                    case "calls":
                        await team.quota("calls", per=PER).take()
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
        """Take no more, and report what was taken."""
        self._is_over = True
        self._world.run_for(15.0)
        for work in self._hammers:
            if work.done() and not work.cancelled():
                work.result()
        self._world.sometimes(self.refused["calls"], "the rate limit is reached")
        self._world.found(
            f"taken: {self.units.total} units, {self.calls.total} calls, {self.jobs.total} jobs; "
            f"refused: {dict(self.refused)}"
        )

    def check_rest(self, node: SimNode, uncertain: int) -> None:
        """``node`` can get exactly what is left of each limit. ``uncertain`` units may be used up without a result."""
        left = max(0, self.granted - self.units.total)
        found = self._world.run_in(node, _take_all(node))
        if not (left - uncertain <= found["units"] <= left and (found["calls"], found["jobs"]) == (CALLS, JOBS)):
            raise Violated(f"{node.name} got {found}; {left} units, {CALLS} calls and {JOBS} jobs are left")


async def _take_all(node: SimNode) -> Counter[str]:
    """How much of each quota ``node`` gets. It tries again after a refusal, for longer than one period."""
    team, found = node.node.namespace("team"), Counter[str]()
    async with AsyncExitStack() as held:
        for kind, per in (("units", None), ("calls", PER), ("jobs", None)):
            quota, refusals = team.quota(kind, per=per), 0
            while refusals < 4:
                try:
                    await (quota.take() if kind == "units" else held.enter_async_context(quota.hold()))
                    found[kind] += 1
                except QuotaExceeded:
                    refusals += 1
                    await asyncio.sleep(PER / 2)
    return found


@scenario(nodes=5, seeds=range(20))
def quotas(world: World) -> None:
    """Nodes on both sides of a cut take all they can get, one is killed and returns: no limit is ever exceeded, and
    what is left can be used when the mesh is whole."""
    world.run_until(everybody_sees_everybody, within=10.0)
    story, load = world.seed.stream("story"), Load(world)
    world.run_for(story.random())
    one, other, *rest = story.sample(list(world.nodes), 5)
    with world.partition([one, other], rest):
        world.run_for(2.0 + story.random() * 6.0)
        one.kill()
        load.forget(one)
        world.run_for(story.random() * 3.0)
        one.restart()
        load.begin(one)
        world.run_for(2.0 + story.random() * 4.0)
    world.run_until(everybody_sees_everybody, within=15.0)
    # A node that was killed may have used up units without a result.
    world.run_until(lambda: load.units.total >= UNITS - 2 * HAMMERS, within=120.0)
    load.end()


@scenario(nodes=6, seeds=range(20))
def quota_scale_down(world: World) -> None:
    """Under load, several nodes stop at nearly the same moment and are replaced: no limit is ever exceeded, and the
    nodes that stay can use all of it."""
    world.run_until(everybody_sees_everybody, within=10.0)
    story, load, stopped = world.seed.stream("story"), Load(world, 300), 0

    async def stop(node: SimNode, after: float) -> None:
        await asyncio.sleep(after)
        await node.node.stop()

    for _ in range(2):
        world.run_for(1.0 + story.random() * PER)
        running = [each for each in world.nodes if each.alive]
        leaving, spread = story.sample(running, story.randint(1, len(running) - 1)), story.choice((0.0, 0.02, 1.0))
        stops = [world.start_in(each, stop(each, story.random() * spread)) for each in leaving]
        world.run_until(lambda stops=stops: all(each.done() for each in stops), within=15.0)
        for each in leaving:
            each.stop()
            load.forget(each)
        stopped += len(leaving)
        for each in world.spawn(2):
            load.begin(each)
    world.run_for(PER)
    load.end()
    load.check_rest(world.nodes[-1], uncertain=HAMMERS * stopped)
    if load.events:
        raise Violated(f"no node was retired, but there were events: {load.events}")


@scenario(nodes=6, seeds=range(20))
def quota_retired(world: World) -> None:
    """A node is killed and retired by several members, also on both sides of a cut, and may return: its part is used
    again exactly once."""
    world.run_until(everybody_sees_everybody, within=10.0)
    story, load = world.seed.stream("story"), Load(world, 300)
    dead, *others = story.sample(list(world.nodes), 6)
    world.run_for(1.0 + story.random() * PER)
    load.without_units.add(dead.name)  # units that it uses up without reaching a member would be used twice
    world.run_for(4.0)
    dead_id = dead.node.id
    dead.kill()
    load.forget(dead)
    cut = story.randint(1, 4)
    with world.partition(others[:cut], others[cut:]):
        world.run_for(story.choice((0.0, 1.0, 8.0)))
        for each in story.sample(others, story.randint(1, 5)):
            each.node.retire(dead_id)
        world.run_for(story.random() * 3.0)
        if story.random() < 0.5:  # perhaps while it reclaims
            crashed = story.choice(others)
            crashed.node.retire(dead_id)
            world.run_for(story.random() * 0.1 + 0.1)
            crashed.crash()
            load.forget(crashed)
            crashed.restart()
            load.begin(crashed)
        world.run_for(story.random() * 2 * PER)
    world.run_for(3 * PER)
    if story.random() < 0.5:
        dead.restart()
        world.run_for(2.0)  # until it has heard of its retirement, it may use its former part
        load.begin(dead)
        world.run_for(2 * PER)
    load.end()
    load.check_rest(story.choice([each for each in world.nodes if each.alive]), uncertain=2 * HAMMERS)
    world.sometimes(load.events, "rights are reclaimed")
    if overdrawn := [each for each in load.events if isinstance(each, QuotaOverdrawn)]:
        raise Violated(f"rights were reclaimed twice: {overdrawn}")


@scenario(nodes=4, seeds=range(20))
def quota_retired_too_early(world: World) -> None:
    """Nodes that still run behind a cut are retired. The limits may be exceeded, but the nodes report that, and
    after the heal the limits are exact again."""
    world.run_until(everybody_sees_everybody, within=10.0)
    story = world.seed.stream("story")
    load = Load(world, story.choice((40, 100, 400)), is_checked=False)
    world.run_for(1.0 + story.random() * 3.0)
    nodes, cut = story.sample(list(world.nodes), 4), story.randint(1, 2)
    sides = nodes[:cut], nodes[cut:]
    for each in sides[0]:  # something to lose
        each.node.namespace("team").quota("units").grant(20)
        load.granted += 20
    world.run_for(0.1)
    with world.partition(*sides):
        for each in story.sample(sides[0], story.randint(1, cut)):
            story.choice(sides[1]).node.retire(each.node.id)
        world.run_for(10.0 + story.random() * 20.0)
    world.run_until(everybody_sees_everybody, within=30.0)
    world.run_for(2 * PER)
    load.end()
    load.check_rest(story.choice(nodes), uncertain=HAMMERS * len(nodes))
    reported = {(type(each), each.fields()["quota"]) for each in load.events}
    world.sometimes(load.units.total > load.granted, "more units are used than were granted")
    if load.units.total > load.granted and (QuotaOverdrawn, "team/units") not in reported:
        raise Violated(f"{load.units.total} of {load.granted} units were used, and the events are {load.events}")
