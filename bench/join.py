"""How long a new node takes to fetch 20,000 operations, and how many bytes each takes on the wire.

The reference is the size of the operations themselves, which no transfer can undercut without compression.
"""

import asyncio
import tempfile
import time

from bench.nodes import SECRET, peer
from bench.replication import write
from bench.table import Line, show
from gossamer import Node
from gossamer.crdt import Change, Document

OPERATIONS = 20_000


def loopback_bytes() -> int:
    """Bytes this machine's loopback has carried so far: TLS, TCP and IP headers included."""
    with open("/proc/net/dev") as table:  # noqa: PTH123
        return next(int(line.split()[1]) for line in table if line.strip().startswith("lo:"))


def floor_bytes() -> float:
    """The mean size of an operation, without frame, signature and transport."""
    made: list[Change] = []
    doc = Document("a" * 64, on_change=made.append, keep_history=False)
    for number in range(OPERATIONS // 3):
        doc.counter("hits").increment()
        doc.set("tags").add(f"tag-{number}")
        doc.map("lights")[f"light-{number % 1000}"] = number
    return sum(len(change.item()) for change in made) / len(made)


async def join() -> tuple[float, float, float]:
    """Return the seconds from first contact to equal state, the bytes per operation, and the seconds before contact."""
    with tempfile.TemporaryDirectory() as here:
        async with Node("writer", secret=SECRET, listen="127.0.0.1:0", discovery=False, data=here) as node:
            write(node, OPERATIONS)
            await node.space("main").flush()
            before = loopback_bytes()
            began = time.perf_counter()
            async with peer(None, tuple(node.addresses)) as other:
                await other.ask(do="members", count=2)
                met = time.perf_counter()
                await other.ask(do="until", count=OPERATIONS)
                took = time.perf_counter() - met
                assert await other.ask(do="digest") == node.space("main").digest()
            return took, (loopback_bytes() - before) / OPERATIONS, met - began


async def main() -> None:
    took, size, began = zip(*[await join() for _ in range(3)], strict=True)
    lines = [
        Line("its process starts and shakes hands", began, "s"),
        Line("then it is equal after", took, "s"),
        Line("an operation, TLS and TCP included", size, "B", beside={"by itself": floor_bytes()}),
    ]
    show("join", lines, [f"medians of {len(took)} rounds of {OPERATIONS:,} operations"])


if __name__ == "__main__":
    asyncio.run(main())
