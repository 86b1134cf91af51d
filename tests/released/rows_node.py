"""A node of ``test_rows.py``, on either release: ``rows_node.py NAME COMPACTS [ADDRESS]...``.

Each line of its input is a call of ``Shop`` in JSON, which it answers with a line. It stops at the end of its input.
"""

import asyncio
import json
import sys
from dataclasses import asdict, dataclass, field
from unittest.mock import patch

from gossamer import Node, NodeConfig, StateConfig

TROUBLE = ("SpaceStalled", "PeerMisbehaved", "StateDiverged")


@dataclass
class Sale:
    till: str
    cents: int
    note: str | None = None


@dataclass
class Basket:
    articles: list[int] = field(default_factory=list)


class Shop:
    def __init__(self, node: Node) -> None:
        self.node = node
        self.trouble: list[str] = []
        node.observe(lambda fact: self.trouble.append(repr(fact)) if type(fact).__name__ in TROUBLE else None)

    def sales(self, space: str):
        return self.node.space(space).table("sales", Sale, index=("till",))

    async def addresses(self) -> list[str]:
        return list(self.node.addresses)

    async def meet(self, count: int) -> None:
        await self.node.wait_for_members(count)

    async def create(self, space: str, replicas: int) -> None:
        await self.node.space(space, replicas=replicas).ready()

    async def store(self, space: str, sales: dict[str, dict]) -> bool:
        """Store these sales, and a basket with the cents of each tenth. Return whether the sales were packed."""
        doc = self.node.space(space)._doc
        with patch.object(doc, "on_change", wraps=doc.on_change) as on_change:
            self.sales(space).update({id: Sale(**fields) for id, fields in sales.items()})
        baskets = {id: Basket([fields["cents"], 1]) for id, fields in list(sales.items())[::10]}
        self.node.space(space).table("baskets", Basket).update(baskets)
        await self.node.space(space).flush()
        return any(type(call.args[0].what.ops).__name__ == "Creations" for call in on_change.call_args_list)

    async def delete(self, space: str, ids: list[str]) -> None:
        for id in ids:
            del self.sales(space)[id]
        await self.node.space(space).flush()

    async def retire(self, name: str) -> None:
        self.node.retire(name)

    async def digest(self, space: str) -> str:
        return self.node.space(space).digest()

    async def read(self, space: str) -> dict:
        return {"sales": {id: asdict(sale) for id, sale in self.sales(space).select().items()}, "trouble": self.trouble}

    async def stored(self, space: str) -> dict:
        """How the checkout has stored the space."""
        from gossamer.crdt.engine.paging import blocks_in
        from tests import inside

        state = inside.replica(self.node.space(space)).state
        formats = sorted({block.format for block in blocks_in(state.base.blocks.maps)})
        return {"formats": formats, "floor": state.own.floor.seq}


async def main(name: str, compacts: str, *addresses: str) -> None:
    limit = 1 if compacts == "True" else 1 << 30
    state = StateConfig(fold_bytes=limit, fold_frames=1 << 20, absent_log_bytes_max=limit, gc_interval_s=2.0)
    options = {"secret": "a secret for this test", "listen": "127.0.0.1:0", "discovery": False}
    async with Node(name, data=name, bootstrap=addresses, config=NodeConfig(state=state), **options) as node:
        shop = Shop(node)
        while line := await asyncio.to_thread(sys.stdin.buffer.readline):
            method, *arguments = json.loads(line)
            async with asyncio.timeout(120):
                print(json.dumps(await getattr(shop, method)(*arguments)), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
