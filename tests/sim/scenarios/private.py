"""Tests a private namespace under faults, while outsiders with altered code relay its traffic and request its data."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.extensions.tasks.execution.context import TaskContext
from gossamer.mesh.node import Node
from gossamer.mesh.trust.statements import Access, Grant, Privacy, Statement, Withdrawal
from gossamer.sim.base.faults import Fault
from gossamer.sim.base.verdict import Violated
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.checkers.wiretap import Wiretap, mark

NAMESPACE = "hr"
SPACE = "pay"
ROUNDS = 4
CAPABILITY = mark("capability")
TASK = mark("task")
QUOTA = mark("quota")


def sign(world: World, at: SimNode, *statements: Statement) -> None:
    """Publish statements of the administrator through the node ``at``."""

    async def add() -> None:
        at.inside.trust.add(map(world.admin.sign, statements))

    world.run_in(at, add())


def grant(name: str, access: Access = "write", at_ms: int = 0) -> Grant:
    return Grant(name, "namespace", NAMESPACE, access, at_ms)


def withdraw(world: World, at: SimNode, name: str) -> None:
    """End all grants of ``name``."""
    trust = at.inside.trust

    async def cut() -> Any:
        return at.inside.spaces.cutoffs.of_keys(trust.keys(name))

    ends = world.run_in(at, cut())
    sign(world, at, *(Withdrawal(right.id, ends) for right in trust.rights(name)))


def clerk() -> Agent:
    agent = Agent(mark("agent"), namespace=NAMESPACE)

    @agent.capability(CAPABILITY, idempotent=True)
    async def answer(number: int, text: str) -> str:
        return mark("answer", number)

    @agent.task(TASK)
    async def work(ctx: TaskContext, number: int, text: str) -> str:
        await ctx.step("note", asyncio.sleep, 1.0, mark("step", number))
        child = await ctx.submit("part", {"number": number})
        return await child  # type: ignore[no-any-return]

    @agent.task("part")
    async def part(ctx: TaskContext, number: int) -> str:
        return mark("result", number)

    @agent.task(mark("schedule"), cron="* * * * *")
    async def tick(ctx: TaskContext) -> None:
        pass

    return agent


def pry(world: World, node: SimNode) -> None:
    """Make a running node believe that it has every right, so that it requests what an honest one would not."""
    trust = node.inside.trust
    permits = trust.permits

    async def alter() -> None:
        trust.permits = lambda found, *rest: (found is not None and found.name == node.name) or permits(found, *rest)
        trust.version += 1
        trust.on_change([trust.root])

    world.run_in(node, alter())


class Office:
    """Four members work in the namespace, and one of them is removed. ``spy`` and ``guest`` never have the right."""

    def __init__(self, world: World, *, is_private: bool, tap: Wiretap | None = None) -> None:
        self.world = world
        self.tap = tap or Wiretap(world)
        self._rng = world.seed.stream("story")
        self.inside = [self._spawn(name) for name in ("ann", "ben", "cal", "dan")]
        self.outside = [self._spawn("spy"), self._spawn("guest", "reader")]
        self.tasks: dict[int, str] = {}  # ids by round
        self.blobs: dict[int, str] = {}  # references by round
        self._settle()
        statements: list[Statement] = [grant(member.name) for member in self.inside]
        if is_private:
            statements.append(Privacy(NAMESPACE))
        sign(world, self.inside[0], *statements)
        world.run_for(1.0)
        for member in self.inside:
            self.add_agent(member)
        for member in self.outside:
            self.listen(member)
        self.inside[0].node.namespace(NAMESPACE).quota(QUOTA).grant(100)
        world.run_until(lambda: all(len(member.node.agents()) == 4 for member in self.inside))

    def _spawn(self, name: str, role: Any = "writer") -> SimNode:
        return self.world.spawn(names=[name], invite=self.world.invite(name, role))[0]

    def add_agent(self, node: SimNode) -> None:
        async def add() -> None:
            node.node.add(clerk())

        self.world.run_in(node, add())

    def _settle(self) -> None:
        nodes = [member for member in self.world.nodes if not self.inside[0].inside.trust.is_revoked(member.node.id)]
        names = {member.name for member in self.world.nodes}

        def alive(node: SimNode) -> int:
            members = node.node.members() if node.answers else []
            return sum(member.state == "alive" and member.name in names for member in members)

        self.world.run_until(lambda: all(alive(member) == len(nodes) for member in nodes), within=60.0)

    def listen(self, node: SimNode) -> None:
        async def read() -> None:
            async with node.node.subscribe("**") as messages:
                async for message in messages:
                    self.tap.search(node.name, repr(message).encode())

        pry(self.world, node)
        self.world.start_in(node, read())

    async def work(self, node: Node, number: int) -> None:
        team = node.namespace(NAMESPACE)
        team.space(SPACE).register(mark("key", number)).set(mark("value", number))
        await team.publish(mark("topic", number), mark("message", number))
        with suppress(MeshError):
            await team.call(CAPABILITY, {"number": number, "text": mark("call", number)})
        with suppress(MeshError):
            await team.quota(QUOTA).take(1)
        with suppress(MeshError):
            self.blobs[number] = str(await team.blobs.put(mark("blob", number).encode() * 100, 3))
        with suppress(MeshError):
            arguments = {"number": number, "text": mark("argument", number)}
            self.tasks[number] = (await node.submit(TASK, arguments, namespace=NAMESPACE)).id

    async def _ask_for_all(self, node: Node) -> None:
        async def ask(question: Callable[..., Awaitable[Any]], *arguments: Any) -> None:
            with suppress(MeshError, TimeoutError):
                async with asyncio.timeout(3.0):
                    self.tap.search(node.name, repr(await question(*arguments)).encode())

        # Imported here, so that the other scenarios can be listed without that extension.
        from gossamer.mesh.extensions.observe.metrics.control import AgentMetrics
        from gossamer.mesh.extensions.observe.tracing.control import ListTraces

        team = node.namespace(NAMESPACE)
        team.space(SPACE)
        team.agents()
        await asyncio.gather(
            ask(node.tasks),
            ask(ListTraces().answer, node),
            ask(AgentMetrics().answer, node),
            *(ask(node.request, member.node.id, "mesh/load") for member in self.inside),
            *(ask(node.task(id).refresh) for id in self.tasks.values()),
            *(ask(blobs.get, ref) for ref in self.blobs.values() for blobs in (team.blobs, node.blobs)),
        )

    def round(self, number: int) -> None:
        """One member works during a fault of another, and then the outsiders ask."""
        world = self.world
        rng = self._rng
        worker, victim = rng.sample(self.inside, 2)
        fault: Fault | None = None
        kind = rng.choice(["relay", "cut", "kill", "stop"])
        match kind:
            case "relay":
                fault = world.partition([worker], [member for member in self.inside if member is not worker])
            case "cut":
                side = [victim, self.outside[0]]
                fault = world.partition(side, [member for member in world.nodes if member not in side])
            case "kill":
                fault = victim.kill()
            case _:
                victim.stop()
        world.run_for(rng.choice([0.01, 6.0]))
        world.run_in(worker, self.work(worker.node, number))
        world.run_for(rng.choice([2.0, 8.0]))
        if fault is None:
            victim.restart()
        else:
            fault.remove()
        self._settle()
        if kind in ("kill", "stop"):
            self.add_agent(victim)
        world.run_for(3.0)
        for member in self.outside:
            world.run_in(member, self._ask_for_all(member.node))

    def remove(self) -> SimNode:
        """Withdraw the grant of one member, or revoke it. Its code is altered to ignore that."""
        world = self.world
        removed = self.inside.pop()
        self.check_work()
        self.listen(removed)
        if self._rng.random() < 0.7:
            withdraw(world, self.inside[0], removed.name)
        else:
            world.revoke(removed.name, at=self.inside[0])
        world.run_until(lambda: len({member.inside.trust.digest() for member in self.inside}) == 1)
        self.outside.append(removed)
        return removed

    def check_work(self) -> None:
        """Check that each member inside can read all that was acknowledged."""
        world = self.world
        spaces = [member.node.namespace(NAMESPACE).space(SPACE) for member in self.inside]
        written = {mark("key", number) for number in self.tasks}
        world.run_until(lambda: all(written <= {*space.live_keys()} for space in spaces), within=60.0)
        for member in self.inside:
            for number, id in self.tasks.items():
                if world.run_in(member, member.node.task(id).result(), within=120.0) != mark("result", number):
                    raise Violated(f"{member.name} reads another result of the task {number}")
            for ref in self.blobs.values():
                world.run_in(member, member.node.namespace(NAMESPACE).blobs.get(ref))


@scenario(seeds=range(20))
def private_namespace(world: World) -> None:
    """Nothing that outsiders receive or store has a value or a name from a private namespace. A removed member gets
    none that was written after the removal. The members inside lose nothing."""
    office = Office(world, is_private=True)
    for number in range(ROUNDS // 2):
        office.round(number)
    removed = office.remove()
    for number in range(ROUNDS // 2, ROUNDS):
        office.round(number)
    office.check_work()
    for member in office.outside:
        if leaked := office.tap.kinds(member.name, since=ROUNDS // 2 if member is removed else 0):
            raise Violated(f"private values of these kinds leaked to {member.name}: {', '.join(sorted(leaked))}")
    world.found(f"{len(office.tasks)} tasks and {len(office.blobs)} blobs stayed private")
