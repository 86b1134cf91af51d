"""A node of ``test_merges.py``, on either release: ``merges_node.py NAME [ADDRESS]...``.

Each line of its input is a call of ``Editor`` in JSON, which it answers with a line. It stops at the end of its input.
"""

import asyncio
import json
import sys
from dataclasses import asdict, dataclass, field
from random import Random
from typing import Annotated

from gossamer import Counter, Node, NodeConfig, StateConfig, Text

GC_INTERVAL_S = 0.25
TROUBLE = ("SpaceStalled", "PeerMisbehaved", "StateDiverged", "WritesLost", "WritesRefused", "LogForked")
SEQUENCES = ("text", "list")
NAMES = "ab"


@dataclass
class Order:
    count: Annotated[int, Counter] = 0
    remark: Annotated[str, Text] = ""
    stops: list[str] = field(default_factory=list)


def view(doc) -> dict:
    orders = {id: asdict(order) for id, order in doc.table("orders", Order).items()}
    return {
        "text": doc.text("text").value,
        "list": doc.list("list").value,
        "counters": doc.map("counters").value,
        "set": sorted(doc.set("set", remove_wins=True)),
        "orders": orders,
    }


def splice(items, removed: str | None, at: int, new: str) -> None:
    """Remove an item by its value, so that the same one goes where the order is another. Then insert ``new``."""
    if removed is not None:
        del items[list(items).index(removed)]
    for item in new:
        items.insert(min(at, len(items)), item)


def perform(doc, verb: str, name: str, *arguments) -> None:
    """Make an edit in a space or in a plain document."""
    orders = doc.table("orders", Order)
    match verb:
        case "splice":
            splice(doc.text(name) if name == "text" else doc.list(name), *arguments)
        case "increment":
            doc.map("counters").counter(name).increment(*arguments)
        case "reset":
            doc.map("counters").pop(name, None)
        case "add":
            doc.set("set", remove_wins=True).add(name)
        case "discard":
            doc.set("set", remove_wins=True).discard(name)
        case "store":
            (items,) = arguments
            orders[name] = Order(1, items, list(items))
        case "delete":
            del orders[name]
        case "expire":
            orders.expire(before=name + "~")
        case "count":
            with orders.edit(name) as order:
                order.count += 1
        case "stops":
            with orders.edit(name) as order:
                splice(order.stops, *arguments)
        case "remark":
            with orders.edit(name) as order:
                letters = list(order.remark)
                splice(letters, *arguments)
                order.remark = "".join(letters)


def choose(shown: dict, rng: Random, new: str) -> list:
    """Return a random edit of what is ``shown``. ``new`` has three characters that no other edit writes."""

    def choose_splice(items) -> list:
        if items and rng.random() < 0.5:
            return [rng.choice(items), 0, ""]
        return [None, rng.randint(0, len(items)), new[0]]

    name = rng.choice(NAMES)
    kind = rng.choice((*SEQUENCES, "counters", "set", "orders", "orders"))
    if kind in SEQUENCES:
        return ["splice", kind, *choose_splice(shown[kind])]
    if kind == "counters":
        return rng.choice((["increment", name, rng.randint(1, 9)], ["reset", name]))
    if kind == "set":
        return [rng.choice(("add", "discard")), name]
    if name not in shown["orders"]:
        return ["store", name, new]
    verb = rng.choice(("stops", "remark") * 3 + ("count", "count", "delete", "expire"))
    return [verb, name, *(choose_splice(shown["orders"][name][verb]) if verb in ("stops", "remark") else ())]


class Editor:
    def __init__(self, node: Node, trouble: list[str]) -> None:
        self.node = node
        self.space = node.space()
        self.trouble = trouble

    async def identity(self) -> dict:
        return {"id": self.node.id.hex(), "actor": self.space.actor, "addresses": list(self.node.addresses)}

    async def meet(self, count: int) -> None:
        await self.node.wait_for_members(count)

    async def cut(self, id: str) -> None:
        self.node.chaos_cut([member.id for member in self.node.members() if member.id.hex() == id])

    async def heal(self) -> None:
        self.node.chaos_heal()

    async def state(self) -> dict:
        space = self.space
        trouble = [*self.trouble, *map(repr, space.rejected_writes())]
        return {"clock": space.clock, "digest": space.digest(), "shown": view(space), "trouble": trouble}

    async def edit(self, *edit) -> dict:
        """Make an edit. Return it with the state before it, and the count of own operations after it."""
        before = await self.state()  # which does not yield to the event loop
        perform(self.space, *edit)
        actor = self.space.actor
        count = self.space.clock.get(actor, 0)
        await self.space.flush()
        await asyncio.sleep(0.002)  # so that the next edit has a later timestamp, on any node
        return {"edit": edit, "before": before, "actor": actor, "count": count}

    async def edit_randomly(self, seed: float, new: str) -> dict:
        return await self.edit(*choose(view(self.space), Random(seed), new))


async def main(name: str, *addresses: str) -> None:
    config = NodeConfig(state=StateConfig(gc_interval_s=GC_INTERVAL_S))
    options = {"secret": "a secret for this test", "listen": "127.0.0.1:0", "discovery": False}
    node = Node(name, data=name, bootstrap=addresses, config=config, **options)
    trouble: list[str] = []
    node.observe(lambda event: trouble.append(repr(event)) if type(event).__name__ in TROUBLE else None)
    async with node:
        editor = Editor(node, trouble)
        while line := await asyncio.to_thread(sys.stdin.buffer.readline):
            method, *arguments = json.loads(line)
            async with asyncio.timeout(120):
                print(json.dumps(await getattr(editor, method)(*arguments)), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
