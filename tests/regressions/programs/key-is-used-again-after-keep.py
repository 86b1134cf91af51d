"""A key is submitted again after its task's `keep`, by a node with a slow clock, and then while a keeper is down.

Right: each time it makes a new task, which runs once.
"""

from gossamer import Agent, Node, TaskContext
from gossamer.sim import World

agent = Agent("payroll")
paid = []


@agent.task("salary", keep=20)
async def salary(ctx: TaskContext, month: int) -> None:
    await ctx.once("pay", paid.append, month)


def make(name, **options):
    node = Node(name, **options)
    node.add(agent)
    return node


def pay(machine, month):
    task = world.run_in(machine, machine.node.submit("salary", month, key="ann"))
    world.run_in(machine, task.result())
    world.run_for(25)


with World(seed=1) as world:
    first, second, third = world.spawn(3, program=make)
    world.run_for(3)
    pay(first, 1)
    second.skew(-40)
    pay(second, 2)
    third.crash()
    pay(second, 3)
    third.restart()
    pay(third, 4)
assert paid == [1, 2, 3, 4], paid
