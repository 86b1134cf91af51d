"""One seed: a few orders on one or three machines, their customers' cancels, and up to two faults in a row."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from gossamer import MeshError, Node
from gossamer.sim import Nemesis, Plan, World, draw_plan
from tests.mesh.extensions.tasks.sagas.programs import draw_source, install, loader
from tests.mesh.extensions.tasks.sagas.services import Entry, Ledger, Services

ORDERS = [f"order{number}" for number in range(5)]
FAULTS = ("crash", "crash", "storm", "partition", "partition", "days without power")
PARTITION_S = 600
STORM_S = 15
DAY_S = 86_400
SETTLE_S = 3 * 3600  # an undo may wait an hour for a `once` on a node that has lost its power


@dataclass
class History:
    source: str
    as_bytecode: bool
    entries: list[Entry] = field(default_factory=list)
    states: dict[str, str] = field(default_factory=dict)  # at the end, by order
    reasons: dict[str, str] = field(default_factory=dict)  # of the orders that are still open, or still undoing


class Story:
    def __init__(self, world: World, rng: Random, load) -> None:
        self.world = world
        self.rng = rng
        self.load = load
        self.ledger = Ledger(world)
        self.hosts = world.spawn(rng.choice([1, 3, 3, 3]), program=self.program)
        self.ids: dict[str, str] = {}
        world.run_for(3)

    def program(self, name: str, **options) -> Node:
        node = Node(name, secret="the secret of a shop", **options)
        services = Services(self.ledger, name)
        node.add(self.load(services))
        if name == "n1":
            node.add(services.bank())
        return node

    def play(self) -> None:
        rng, world = self.rng, self.world
        if rng.random() < 0.25:
            self.ledger.closed_until = world.now + rng.choice([20, 300])
        for order in ORDERS:
            host = rng.choice(self.hosts)
            self.ids[order] = world.run_in(host, host.node.submit(order, key=order)).id
            if rng.random() < 0.5:
                world.start(self.cancel(order, rng.choice([0.01, 1, 5, 20]) * rng.random()))
        for kind in rng.choices(FAULTS, k=rng.choice([0, 1, 1, 1, 2])):
            world.run_for(rng.choice([0.05, 1, 5, 30]) * rng.random())
            self.ledger.note("fault", kind)
            getattr(self, kind.replace(" ", "_"))()
            self.ledger.note("healed", kind)

    async def cancel(self, order: str, after: float) -> None:
        await asyncio.sleep(after)
        if hosts := [host for host in self.hosts if host.answers]:
            host = self.rng.choice(hosts)
            self.ledger.note("cancel", order, host.name)
            self.world.start_in(host, tolerate(host.node.task(self.ids[order]).cancel()))

    def crash(self) -> None:
        host = self.rng.choice(self.hosts)
        self.rng.choice([host.crash, host.kill])()
        self.ledger.note("down", node=host.name)
        self.world.run_for(self.rng.choice([0.1, 5, 100]))
        host.restart()

    def storm(self) -> None:
        classes = ["partition", "one_way", "clog", "pause", "crash", "kill", "latency", "loss", "duplicates"]
        nemesis = Nemesis(self.world, draw_plan(self.world, STORM_S, classes))
        nemesis.run(STORM_S)
        nemesis.end()

    def partition(self) -> None:
        """Meanwhile the customers' apps repeat their requests, on the side that is cut off."""
        alone, *others = self.rng.sample(self.hosts, len(self.hosts))
        if not others:
            return
        self.ledger.note("cut off", node=alone.name)
        with self.world.partition([alone], others):
            self.world.run_for(10)
            for order in ORDERS:
                self.world.start_in(alone, tolerate(alone.node.submit(order, key=order)))
            self.world.run_for(PARTITION_S - 10)

    def days_without_power(self) -> None:
        for host in self.hosts:
            host.crash()
        self.world.run_for(self.rng.choice([1, 3]) * DAY_S)  # twice that is less than a task is kept
        for host in self.rng.sample(self.hosts, len(self.hosts)):
            host.restart()
            self.world.run_for(self.rng.choice([0.1, 20]))

    def read(self, history: History) -> None:
        """Wait until every order has ended with its undos, and record how."""
        deadline = self.world.now + SETTLE_S
        pause = 5.0
        while True:
            self.world.run_for(pause)
            pause *= 1.5
            history.reasons = {}
            for order in ORDERS:
                self._read_order(order, history)
            if not history.reasons or self.world.now > deadline:
                break
        self.world.run_for(120)  # for an effect or an undo that comes when none should
        history.entries = list(self.ledger.entries)

    def _read_order(self, order: str, history: History) -> None:
        host = self.hosts[0]
        task = host.node.task(self.ids[order])
        try:
            self.world.run_in(host, task.refresh())
        except MeshError as error:
            history.reasons[order] = repr(error)
            return
        history.states[order] = str(task.state)
        if task.state not in ("completed", "failed", "canceled") or task.is_cleaning_up:
            history.reasons[order] = f"{task.state}: {task.reason}"


async def tolerate(request) -> None:
    """A request may be refused during a fault, or come too late."""
    with suppress(MeshError):
        await request


def run(seed: int, folder: Path, *, as_bytecode: bool | None = None) -> History:
    rng = Random(seed)
    history = History(draw_source(rng, ORDERS), seed % 2 == 1 if as_bytecode is None else as_bytecode)
    load = loader(install(history.source, folder, as_bytecode=history.as_bytecode))
    with World(seed, skip_idle=True, plan=Plan(seed=seed, is_storm=True)) as world:
        story = Story(world, rng, load)
        story.play()
        story.read(history)
        for fault in world.faults:
            fault.asked = False  # a drawn fault need not have an effect
    return history
