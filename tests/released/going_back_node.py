"""A node of ``test_going_back.py``, on either release: ``going_back_node.py NAME [ADDRESS]...``.

It writes all the time, and notes each flushed write and each effect of a task in a file outside its data directory.
Each line of its input is a call of ``Till`` in JSON, which it answers with a line. It stops at the end of its input.
"""

import asyncio
import json
import sys
import uuid
from dataclasses import dataclass
from pathlib import Path

from gossamer import Agent, Node, TaskContext

agent = Agent("shop")


@dataclass
class Sale:
    till: str


async def note(ledger: str, line: str) -> None:
    with Path(ledger).open("a") as file:
        file.write(f"{line}\n")


@agent.task("order")
async def order(ctx: TaskContext, name: str) -> str:
    await ctx.once("charge", note, "effects", f"charge {name}")
    await ctx.ask("Ship?")
    await ctx.once("ship", note, "effects", f"ship {name}")
    return name


class Till:
    def __init__(self, node: Node) -> None:
        self.node = node
        self.sales = node.table("sales", Sale, index=("till",))
        self.is_open = True
        self.selling = asyncio.create_task(self.sell())

    async def sell(self) -> None:
        while self.is_open:
            id = uuid.uuid4().hex
            self.sales.update({id: Sale(self.node.name), f"void {id}": Sale(self.node.name)})
            self.node.counter("sold").increment()
            del self.sales[f"void {id}"]
            await self.node.space().flush()
            await note("sales", id)
            await asyncio.sleep(0.05)

    async def close(self) -> None:
        self.is_open = False
        await self.selling

    async def addresses(self) -> list[str]:
        return list(self.node.addresses)

    async def read(self) -> dict:
        return {"ids": sorted(self.sales), "sold": self.node.counter("sold").value}

    async def has_joined(self) -> bool:
        """Whether all members are alive, and ``gossamer doctor`` would show nothing that waits after a restore."""
        is_waiting = any(row["waits"] for row in self.node.explain() if row["kind"] == "restored")
        return not is_waiting and [member.state for member in self.node.members()] == ["alive"] * 3

    async def submit(self, name: str) -> str:
        return (await self.node.submit("order", {"name": name}, key=name)).id

    async def state(self, id: str) -> str:
        return (await self.node.task(id).refresh()).state

    async def ship(self, id: str) -> str:
        task = self.node.task(id)
        await task.answer("yes")
        return await task


async def main(name: str, *addresses: str) -> None:
    options = {"secret": "a secret for this test", "listen": "127.0.0.1:0", "discovery": False}
    node = Node(name, data=name, machine=name, bootstrap=addresses, **options)
    node.add(agent)
    async with node:
        till = Till(node)
        while line := await asyncio.to_thread(sys.stdin.readline):
            method, *arguments = json.loads(line)
            async with asyncio.timeout(120):
                print(json.dumps(await getattr(till, method)(*arguments)), flush=True)
        await till.close()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
