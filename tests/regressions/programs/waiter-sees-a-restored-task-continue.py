"""A server is restored from a backup, so its open task is held until a person decides. A second node waits for the
task's result.

Right: it gets the result once the task is accepted and answered.
"""

import asyncio
import tempfile

from gossamer import Agent, Node, TaskContext, create_backup, restore_backup

OPTIONS = {"secret": "a secret for this program", "listen": "127.0.0.1:0", "discovery": False}


def server(data):
    agent = Agent("shop")

    @agent.task("order")
    async def order(ctx: TaskContext) -> bool:
        return await ctx.ask("Ship it?", returns=bool)

    node = Node("server", data=data, **OPTIONS)
    node.add(agent)
    return node


async def result_on_another_node(node, id):
    async with Node("app", bootstrap=node.addresses, **OPTIONS) as app:
        await app.wait_for_members(2, timeout=20)
        waiting = asyncio.ensure_future(app.task(id).result())
        await app.task(id).refresh()
        await node.task(id).resolve(accept=True)
        await node.task(id).answer(True)
        return await asyncio.wait_for(waiting, 60)


async def main(folder):
    async with server(f"{folder}/old") as node:
        task = await node.submit("order", {})
        while task.question is None:
            await asyncio.sleep(0.01)
            await task.refresh()
    create_backup(f"{folder}/backup", f"{folder}/old")
    restore_backup(f"{folder}/backup", f"{folder}/new")
    async with server(f"{folder}/new") as node:
        return await result_on_another_node(node, task.id)


with tempfile.TemporaryDirectory(dir=".") as folder:
    assert asyncio.run(main(folder)) is True
