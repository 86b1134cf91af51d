"""A node sends 600 mails to a healthy member, whose handler takes a minute. It also submits an unrelated task.
The task must run. On 0.5, `submit` reports that the member does not answer, and mentions retiring it."""

import asyncio
import sys
from contextlib import suppress

from gossamer import Agent, MeshError, TaskContext
from gossamer.sim import World

agent = Agent("reports")


@agent.task("report")
async def report(ctx: TaskContext) -> str:
    return "done"


async def send_mails(node, to) -> None:
    for number in range(600):
        with suppress(MeshError):
            await node.send(to, number)


async def run_report(node) -> str:
    try:
        async with asyncio.timeout(25):
            return await (await node.submit("report"))
    except (MeshError, TimeoutError) as error:
        return repr(error)


with World(seed=1) as world:
    desk, server = world.spawn(2)
    server.node.add(agent)

    @server.node.on_message
    async def mail(message) -> None:
        await asyncio.sleep(60)

    world.run_for(3)
    world.start(send_mails(desk.node, server.node.id))
    world.run_for(1)
    outcome = world.run(run_report(desk.node))
is_wrong = outcome != "done"
print("wrong:" if is_wrong else "right:", f"the task gave {outcome}")
sys.exit(is_wrong)
