"""Tests a small site over days, with servers, a laptop, a branch behind NAT, scripts, and nightly shutdowns.

A *crew* is several nodes on one machine. The events of a day take a few simulated minutes. In the long form, each such
day begins a period that is otherwise idle. What was confirmed, paid and stored is recorded outside the nodes. At the
end one machine is lost permanently.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any, NamedTuple

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.extensions.blobs.blobs import BlobRef
from gossamer.mesh.extensions.storage.errors import UnknownBlob
from gossamer.mesh.extensions.tasks.execution.context import TaskContext
from gossamer.mesh.extensions.tasks.journal.errors import UnknownTask
from gossamer.mesh.node import Node
from gossamer.sim.base.verdict import Violated
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World

DAYS = 3
DAY_S = 86_400
INVOICES = 6  # of a period; each server submits all of them at each start
PERIOD_DAYS = 5  # two of them outlast the week for which tasks are kept, and absent members are awaited
READINGS = 50  # of a sensor, each day
READING_BYTES = 20_000
SCRIPT_RUNS = 2  # each day
SHORT_NIGHT_S = 20.0  # from one boot to the next, at most
LONG_NIGHT_S = 330.0  # long enough for the first servers to take the others for lost
UNSET_CLOCK_S = -7200.0
SETTLE_S = 120.0
CREW_MAX = 3  # nodes on one machine
LAST_ITEMS = 8  # blobs, and tasks, that are stored just before a machine is lost
DELIVERY_S = 20.0  # those tasks sleep this long

# A cost may reach this multiple of that of the new site, plus the logs that are not compacted yet, plus that of each
# run.
GROWTH = 3
UNFOLDED_BYTES = StateConfig().fold_bytes
BYTES_PER_RUN = 40


class Footprint(NamedTuple):
    """The bytes on the hub's disk, in its memory, and sent while a node joins."""

    disk: int
    memory: int
    join: int


def shop(paid: Counter[str], name: str, **options: Any) -> Node:
    """The program of all machines. Those with a disk pay invoices."""
    node = Node(name, secret="the secret of a site", **options)
    agent = Agent("shop")

    async def transfer(invoice: str) -> None:
        paid[invoice] += 1

    @agent.task("pay")
    async def pay(ctx: TaskContext, invoice: str) -> None:
        await ctx.once("transfer", transfer, invoice)

    @agent.task("deliver")
    async def deliver(ctx: TaskContext, parcel: str) -> None:
        await ctx.sleep(DELIVERY_S)
        await ctx.once("transfer", transfer, parcel)

    if options["data"] is not None:
        node.add(agent)
    return node


class Site:
    """The machines, and the answers that their users got."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.rng = world.seed.stream("site")
        self.paid = Counter[str]()  # how often each invoice or parcel was paid
        self.tasks: dict[str, str] = {}  # ids by invoice
        self.blobs: list[BlobRef] = []
        self.durable: set[str] = set()  # orders that were confirmed, or flushed on a disk
        self.wrong_answers: list[str] = []
        self.runs = 0  # of the script
        self.period = 0
        self.may_be_alone = self.rng.random() < 0.5

        spawn = partial(world.spawn, program=partial(shop, self.paid), alone=self.may_be_alone)
        self.servers = spawn(names=["hub"])
        self.hub = self.servers[0]
        self.crews: list[list[SimNode[Any]]] = []
        for machine in ("till", "store"):
            names = [f"{machine}-{number}" for number in range(self.rng.randint(1, CREW_MAX))]
            self.crews.append(spawn(names=names, machine=machine))
            self.servers += self.crews[-1]
        world.partition(["branch"], [*self.servers[1:], "laptop", "script", "clone"])
        if self.rng.random() < 0.5:
            world.firewall(["laptop", "script"])
        (self.branch,) = spawn(names=["branch"], bootstrap=self.hub.node.addresses, discovery=False)
        (self.laptop,) = spawn(names=["laptop"], keeper=self.rng.random() < 0.5)
        (self.script,) = spawn(names=["script"], data=None, alone=False)
        self.script.stop()
        world.run_for(5.0)

    # -- programs ----------------------------------------------------------------------------------------------------

    async def submit_invoices(self, node: Node) -> None:
        async def submit(invoice: str) -> None:
            with suppress(MeshError):
                task = await node.submit("pay", {"invoice": invoice}, key=invoice)
                self.tasks[invoice] = task.id

        first = self.period * INVOICES
        await asyncio.gather(*(submit(f"invoice-{number}") for number in range(first, first + INVOICES)))

    async def look_up(self, node: Node) -> None:
        """Look up all tasks and blobs. A lookup may fail, but must not claim that one does not exist."""
        lookups = [node.task(id).refresh() for id in self.tasks.values()]
        results = await asyncio.gather(*lookups, *map(node.blobs.get, self.blobs), return_exceptions=True)
        for result in results:
            if isinstance(result, UnknownTask | UnknownBlob):
                self.wrong_answers.append(f"{node.name} ({node.join_state}): {result}")
            elif isinstance(result, BaseException) and not isinstance(result, MeshError):
                raise result

    async def place_order(self, node: Node) -> None:
        order = f"order-{self.runs}"
        with suppress(MeshError):
            await node.space().ready(timeout=10, disks=1)
            if node.map("settings").get("tax") != 7:
                self.wrong_answers.append(f"run {self.runs} of the script was ready without the settings")
            node.set("orders").add(order)
            await node.space().confirm("quorum", timeout=10, disks=1)
            self.durable.add(order)

    def run_script(self) -> None:
        self.runs += 1
        self.script.restart()
        self.world.run_in(self.script, self.place_order(self.script.node))
        self.world.run_in(self.script, self.look_up(self.script.node))
        self.script.stop()

    def boot(self, machine: SimNode[Any], **options: Any) -> None:
        machine.restart(**options)
        self.world.start_in(machine, self.look_up(machine.node))
        self.world.start_in(machine, self.submit_invoices(machine.node))

    # -- days and nights ---------------------------------------------------------------------------------------------

    def open(self) -> None:
        node = self.hub.node
        node.map("settings")["tax"] = 7
        node.register("camera").set(self.rng.randbytes(READING_BYTES))
        self.world.run_in(self.hub, node.space().confirm("all"))
        self.blobs.append(self.world.run_in(self.hub, node.blobs.put(b"a price list")))
        self.begin_period(0)

    def begin_period(self, period: int) -> None:
        """Submit new invoices. The tasks of earlier ones may expire."""
        node = self.hub.node
        self.period = period
        self.tasks.clear()
        self.world.run_in(self.hub, self.submit_invoices(node))
        self.world.run_until(lambda: len(self.paid) == (period + 1) * INVOICES, within=SETTLE_S)

    def day(self, number: int) -> None:
        world = self.world
        if self.rng.random() < 0.5:
            self.move_laptop(number)
        sensor = self.rng.choice([*self.servers, self.branch])
        for _ in range(READINGS):
            sensor.node.register("camera").set(self.rng.randbytes(READING_BYTES))
            world.run_for(0.2)
        for _ in range(SCRIPT_RUNS):
            with world.latency(0.01, least=self.rng.choice([0.001, 0.15]), between=(self.script, self.servers)):
                self.run_script()

    def rest_until(self, period: int) -> None:
        self.world.run_for(period * PERIOD_DAYS * DAY_S - self.world.now)
        self.world.run_in(self.hub, self.look_up(self.hub.node))
        self.begin_period(period)

    def move_laptop(self, day: int) -> None:
        """Close the laptop without a clean stop. If it is closed, start it and take an order before it reconnects."""
        laptop = self.laptop
        if laptop.alive:
            laptop.crash("kept")
            return
        with self.world.partition([laptop]):
            self.boot(laptop, keeper=False)
            order = f"offline-{day}"
            laptop.node.set("orders").add(order)
            self.world.run_in(laptop, laptop.node.space().flush())
            self.durable.add(order)
            self.world.run_for(SHORT_NIGHT_S)

    def run_clone(self) -> None:
        """An image of a server's disk is started on another machine, and takes an order."""
        original = self.rng.choice(self.servers)
        keys = dict(original.machine.disk.keys)
        records = original.machine.disk.copy()

        def program(_: str, **options: Any) -> Node:
            disk = options["env"].process.machine.disk
            disk.keys.update(keys)
            disk.restore(records)
            return shop(self.paid, original.name, **options)

        (clone,) = self.world.spawn(names=["clone"], program=program)
        self.world.run_for(self.rng.uniform(0.0, 5.0))
        self.world.run_in(clone, self.order_on_two_disks(clone.node, "cloned"))
        clone.crash()

    async def order_on_two_disks(self, node: Node, order: str) -> None:
        with suppress(MeshError):
            node.set("orders").add(order)
            await node.space().confirm("one", timeout=1, disks=2)
            self.durable.add(order)

    def lose_machine(self) -> None:
        """A crew stores what it can, also after it is cut off. Then its machine is lost permanently."""
        world = self.world
        crew = self.rng.choice(self.crews)
        writer = crew[0]
        node = writer.node
        parcels = [f"parcel-{number}" for number in range(LAST_ITEMS)]
        for parcel in parcels:
            self.blobs.append(world.run_in(writer, node.blobs.put(parcel.encode())))
            world.run_in(writer, node.submit("deliver", {"parcel": parcel}))
        world.run_in(writer, self.order_on_two_disks(node, "connected"))
        with world.partition(crew):
            world.run_in(writer, self.order_on_two_disks(node, "unplugged"))
            for member in crew:
                member.crash()
                self.servers.remove(member)
        if "connected" not in self.durable:
            raise Violated("a whole site did not confirm a write on two disks")
        world.run_until(lambda: self.all_have_all_orders() and self.paid.keys() >= set(parcels), within=SETTLE_S)
        for blob in self.blobs:
            world.run_in(self.hub, self.hub.node.blobs.get(blob))

    def night(self) -> None:
        """The servers go down, and boot one after the other. After a power cut their clocks are set only later."""
        rng = self.rng
        is_power_cut = rng.random() < 0.5
        with ExitStack() as unset_clocks:
            for server in rng.sample(self.servers, len(self.servers)):
                if is_power_cut:
                    server.crash("lost")
                    unset_clocks.enter_context(server.skew(UNSET_CLOCK_S))
                else:
                    server.stop()
            self.run_script()
            for server in rng.sample(self.servers, len(self.servers)):
                self.boot(server)
                is_long = rng.random() < 0.1
                self.world.run_for(LONG_NIGHT_S if is_long else rng.uniform(0.0, SHORT_NIGHT_S))
        self.world.run_for(30.0)

    # -- checks ------------------------------------------------------------------------------------------------------

    def cost(self) -> Footprint:
        """Measure what the hub holds, and what all nodes send while a script fetches the state."""
        world = self.world
        world.run_for(SETTLE_S / 2)
        sent = world.stats["frames"]["bytes"]
        self.script.restart()
        world.run_in(self.script, self.script.node.space().ready())
        sent = world.stats["frames"]["bytes"] - sent
        self.script.stop()
        stats = self.hub.node.space().stats()
        return Footprint(self.hub.machine.disk.size(), stats["bytes"] + stats["changes"]["bytes"], sent)

    def check_cost(self, first: Footprint) -> None:
        for what, before, after in zip(Footprint.__match_args__, first, self.cost(), strict=True):
            if after > GROWTH * before + UNFOLDED_BYTES + BYTES_PER_RUN * self.runs:
                raise Violated(f"the cost in {what} grew from {before} to {after} bytes")

    def check_answers(self) -> None:
        if twice := [invoice for invoice, times in self.paid.items() if times > 1]:
            raise Violated(f"paid more than once: {', '.join(twice)}")
        if self.wrong_answers:
            raise Violated(self.wrong_answers[0])

    def all_have_all_orders(self) -> bool:
        machines = [*self.servers, self.branch, self.laptop]
        return all(self.durable.issubset(machine.node.set("orders")) for machine in machines)


def live(world: World, days: int, *, rests: bool = False) -> None:
    """Simulate ``days`` days of events. With ``rests`` they are ``PERIOD_DAYS`` apart."""
    site = Site(world)
    site.open()
    first = site.cost()
    site.run_clone()
    for day in range(days):
        site.day(day)
        site.night()
        if rests:
            site.rest_until(day + 1)
        site.check_answers()
    site.check_cost(first)
    if not site.laptop.alive:
        site.move_laptop(days)
    world.run_until(site.all_have_all_orders, within=SETTLE_S)
    site.lose_machine()
    site.check_answers()
    if len(site.durable) < days * SCRIPT_RUNS:
        raise Violated(f"only {len(site.durable)} orders were confirmed in {days} days")


@scenario(nodes=0)
def site(world: World) -> None:
    """Through nights, power cuts and absences no confirmed write is lost, nothing is paid twice, no call denies what
    exists, and disk, memory and the bytes of a join stop growing. The loss of a machine loses no blob, no task and no
    write that was confirmed with ``disks=2``."""
    live(world, DAYS)
