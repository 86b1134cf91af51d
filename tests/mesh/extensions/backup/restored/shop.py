"""A simulated shop whose members are backed up and restored. What it did to the outside world is never restored."""

from collections import Counter
from typing import Any, NamedTuple

from gossamer import Agent, Node, TaskContext
from gossamer.mesh.core.diagnosis import diagnose
from gossamer.mesh.state.disk.restore_mark import write_mark
from gossamer.sim.world import DATA


class Backup(NamedTuple):
    name: str
    keys: Any
    records: Any


def back_up(member):
    return Backup(member.node.name, dict(member.machine.disk.keys), member.machine.disk.copy())


def waits(member):
    """What `doctor` finds wrong because of a restore."""
    findings = diagnose({"id": ""}, [], member.node.explain())
    return " ".join(finding.text for finding in findings if finding.level == "bad" and "restored" in finding.text)


class Shop:
    def __init__(self, world, size, *, cron=None, **options):
        self.world = world
        self.effects = Counter()
        self.cron = cron
        self.members = world.spawn(size, program=self.program, **options)
        world.run_for(3)

    def program(self, name, **options):
        agent = Agent("shop")

        async def act(what):
            self.effects[what] += 1

        @agent.task("order")
        async def order(ctx: TaskContext, after: float) -> None:
            try:
                await ctx.sleep(after)
                await ctx.once("charge", act, ctx.id)
                await ctx.sleep(after)
            finally:
                await ctx.step("release", act, "clean-up")

        @agent.task("basket")
        async def basket(ctx: TaskContext) -> None:
            await (await ctx.submit(order, {"after": 5}))

        @agent.task("cart")
        async def cart(ctx: TaskContext) -> None:
            await ctx.sleep(2)
            for child in [await ctx.submit(order, {"after": 5}, name=f"order-{number}") for number in range(12)]:
                await child

        @agent.task("approval")
        async def approval(ctx: TaskContext) -> str:
            return await ctx.ask("ok?")

        @agent.task("report", cron=self.cron)
        async def report(ctx: TaskContext) -> None:
            await ctx.once("send", act, ctx.id)

        node = Node(name, **options)
        node.add(agent)
        return node

    def restore(self, backup, *, as_copy=False, is_marked=True, **options):
        """Start it on a new machine, and so at a new address."""

        def program(_, **options):
            disk = options["env"].process.machine.disk
            if not disk.keys:
                disk.keys.update(backup.keys)
                disk.restore(backup.records)
                if is_marked:
                    storage = disk.open(DATA)
                    write_mark(storage, as_copy=as_copy)
                    storage.close()
            return self.program(backup.name, **options)

        return self.world.spawn(program=program, **options)[0]

    def submit(self, member, name="order", **arguments):
        return self.world.run_in(member, member.node.submit(name, arguments)).id

    def task(self, member, id):
        async def read():
            task = member.node.task(id)
            await task.refresh()
            return task

        return self.world.run_in(member, read())
