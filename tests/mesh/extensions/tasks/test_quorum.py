"""Faults that overlap and last long repeat no keyed ``once`` and no scheduled run. The ledgers are outside the mesh."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import ExitStack, suppress
from random import Random
from typing import Any

import pytest

from gossamer import Agent, MeshError, Node, TaskContext
from gossamer.sim import SimNode, World
from gossamer.sim.convergence import everybody_sees_everybody
from tests.mesh.extensions.tasks.support import SECRET

DAY = 86_400.0
PERIOD_S = 600.0
QUIET_S = 45.0  # a run ends within this. A fault during its step would repeat that step, as for any task
FAULTS = 7


class Office:
    """Two to five members with a disk, and perhaps a laptop that keeps nothing."""

    def __init__(self, world: World, rng: Random) -> None:
        self.world = world
        self.rng = rng
        self.paid = Counter[int]()  # by order
        self.reports: list[tuple[int, str]] = []  # the period in which each run began, and its id
        self.orders = 0
        self._keep_s = rng.choice([60.0, 7 * DAY])
        self._partition = ExitStack()
        self._parted_at: float | None = None
        self.hosts = world.spawn(rng.choice([2, 3, 3, 4, 5]), program=self._program)
        self.hosts += world.spawn(rng.choice([0, 0, 1]), program=self._program, keeper=False)
        world.run_until(everybody_sees_everybody)
        world.run_for(5.0)

    def _program(self, name: str, **options: Any) -> Node:
        node = Node(name, secret=SECRET, **options)
        agent = node.add(Agent("office"))

        async def charge(order: int) -> None:
            self.paid[order] += 1

        async def write(id: str) -> None:
            self.reports.append((self.period, id))

        @agent.task("pay", keep=365 * DAY)
        async def pay(ctx: TaskContext, order: int) -> None:
            await ctx.once("charge", charge, order)

        @agent.task("report", cron="*/10 * * * *", keep=self._keep_s)
        async def report(ctx: TaskContext) -> None:
            await ctx.step("write", write, ctx.id)

        return node

    @property
    def period(self) -> int:
        return int(self.world.now // PERIOD_S)

    def running(self) -> list[SimNode]:
        return [host for host in self.hosts if host.alive]

    def order(self, hosts: list[SimNode]) -> None:
        """Submit a new order on each of ``hosts``, and all earlier ones again."""
        self.orders += 1

        async def submit(host: SimNode, order: int) -> None:
            with suppress(MeshError):
                await host.node.submit("pay", order, key=str(order))

        async def submit_all(host: SimNode) -> None:
            await asyncio.gather(*(submit(host, order) for order in range(self.orders)))

        for host in hosts:
            self.world.start_in(host, submit_all(host))

    def pause(self, seconds: float) -> None:
        """Let at least that much time pass, and end when no run is under way."""
        self.world.run_for(seconds)
        into_s = self.world.now % PERIOD_S
        if not QUIET_S < into_s < PERIOD_S - QUIET_S:
            self.world.run_for((QUIET_S - into_s) % PERIOD_S)

    def take_down(self) -> None:
        running = self.running()
        for host in self.rng.sample(running, min(len(running), self.rng.choice([1, 1, 2]))):
            self.rng.choice([host.stop, host.stop, host.crash, host.kill])()

    def bring_up(self) -> None:
        for host in self.hosts:
            if not host.alive and self.rng.random() < 0.7:
                host.restart()

    def blackout(self) -> None:
        for host in self.running():
            host.crash()
        self.pause(self.rng.uniform(1.0, 10.0) * DAY)
        self.bring_up()

    def partition(self) -> None:
        """Cut the network anew, often between the running members and those that are about to return."""
        self.heal()
        side = self.running()
        if len(side) in (0, len(self.hosts)) or self.rng.random() < 0.3:
            side = self.rng.sample(self.hosts, self.rng.randrange(1, len(self.hosts)))
        if self.rng.random() < 0.3:
            self.world.run_for(-self.world.now % PERIOD_S - self.rng.uniform(0.0, 3.0))
        cut = self._partition.enter_context(self.world.partition(side))
        cut.asked = False  # a side may have no running member
        self._parted_at = self.world.now
        self.bring_up()

    def heal(self) -> None:
        if self._parted_at is not None:
            self.pause(max(0.0, self._parted_at + self.rng.uniform(600.0, 900.0) - self.world.now))
            self._partition.close()
            self._parted_at = None
            self.pause(QUIET_S)

    def strike(self) -> None:
        faults = [self.take_down, self.take_down, self.partition, self.partition, self.bring_up, self.blackout]
        self.rng.choice(faults)()
        self.world.run_for(QUIET_S / 2)
        self.order(self.running())
        self.pause(QUIET_S)

    def make_whole(self) -> None:
        self.heal()
        for host in self.hosts:
            if not host.alive:
                host.restart()
        self.world.run_until(everybody_sees_everybody, within=180.0)


def check_nothing_runs_twice(seed: int) -> None:
    with World(seed=seed, skip_idle=True) as world:
        office = Office(world, Random(seed))
        for _ in range(FAULTS):
            office.strike()
        office.make_whole()
        office.pause(QUIET_S)
        whole_since = office.period
        office.order(office.hosts)
        office.pause(PERIOD_S)

    assert office.paid == dict.fromkeys(range(office.orders), 1)
    # Two runs can begin in one period: one that was submitted as a partition began, and the one that is made up.
    assert len({id for _, id in office.reports}) == len(office.reports), office.reports
    periods = Counter(period for period, _ in office.reports)
    assert periods[whole_since] or whole_since == 0  # the first period began before the schedule
    assert all(periods[period] == 1 for period in range(whole_since + 1, office.period + 1))


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(12))
def test_nothing_runs_twice_and_everything_runs_once_the_mesh_is_whole(seed: int) -> None:
    check_nothing_runs_twice(seed)
