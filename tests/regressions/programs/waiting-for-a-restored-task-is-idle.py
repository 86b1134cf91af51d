"""A server is restored from a backup, so its open task is held until a person decides. A second node waits for the
task's result.

Right: the wait is nearly idle, as it is for any other waiting task.
"""

import asyncio
import re
import sys
import tempfile

from gossamer import Agent, Node, TaskContext, create_backup, restore_backup

PINGS = 500
OPTIONS = {"secret": "a secret for this program", "listen": "127.0.0.1:0", "discovery": False}


def server(data):
    agent = Agent("shop")

    @agent.task("order")
    async def order(ctx: TaskContext) -> bool:
        return await ctx.ask("Ship it?", returns=bool)

    node = Node("server", data=data, **OPTIONS)
    node.add(agent)
    node.on("ping")(lambda request: None)
    return node


def requests(node):
    return float(re.search(r'messages_sent_total\{[^}]*kind="request"[^}]*\} (\S+)', node.metrics())[1])


async def cost_of_waiting(addresses, id):
    async with Node("app", bootstrap=addresses, **OPTIONS) as app:
        await app.wait_for_members(2, timeout=20)
        waiting = asyncio.ensure_future(app.task(id).result())
        # Other requests set the pace, so that the speed of the machine does not matter.
        for _ in range(PINGS):
            await app.request("server", "ping")
        cost = int(requests(app)) - PINGS
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)
        return cost


async def main(folder):
    async with server(f"{folder}/old") as node:
        task = await node.submit("order", {})
        while task.question is None:
            await asyncio.sleep(0.01)
            await task.refresh()
    create_backup(f"{folder}/backup", f"{folder}/old")
    restore_backup(f"{folder}/backup", f"{folder}/new")
    async with server(f"{folder}/new") as node:
        return await cost_of_waiting(node.addresses, task.id)


with tempfile.TemporaryDirectory(dir=".") as folder:
    sent = asyncio.run(main(folder))
if sent > 100:
    sys.exit(f"waiting for one held task sent {sent} requests")
