"""How fast 50,000 counter, set and map operations reach another node, signed and over TLS.

One reference is as many messages of 100 bytes over bare aiohttp, without signatures, storage or TLS. The other is the
rate at which one core can verify operations in frames of 256.
"""

import asyncio
import statistics
import tempfile
import time

from bench.memory import peak_mb
from bench.messages import bare
from bench.nodes import SECRET, peer
from bench.table import Line, show
from gossamer import Node
from gossamer.transport.identity import ED25519

OPERATIONS = 50_000


def write(node: Node, count: int) -> None:
    """Write an even mixture of ``count`` operations, each in its own transaction."""
    space = node.space("main")
    hits = space.counter("hits")
    tags = space.set("tags")
    lights = space.map("lights")
    for number in range(count // 3):
        hits.increment()
        tags.add(f"tag-{number}")
        lights[f"light-{number % 1000}"] = number
    for _ in range(count - count // 3 * 3):
        hits.increment()


async def replicate(disk: bool) -> float:
    """Operations a second, from the first write to equal clocks on the other process."""
    with tempfile.TemporaryDirectory() as here, tempfile.TemporaryDirectory() as there:
        async with (
            Node("writer", secret=SECRET, listen="127.0.0.1:0", discovery=False, data=here if disk else None) as node,
            peer(there if disk else None, tuple(node.addresses)) as other,
        ):
            await other.ask(do="members", count=2)
            await node.wait_for_members(2, timeout=10)
            began = time.perf_counter()
            arrived = asyncio.ensure_future(other.ask(do="until", count=OPERATIONS))
            await asyncio.sleep(0)
            for _ in range(50):  # a program that writes in bursts and lets the loop run between them
                write(node, OPERATIONS // 50)
                await asyncio.sleep(0)
            await arrived
            took = time.perf_counter() - began
            assert await other.ask(do="digest") == node.space("main").digest()
            return OPERATIONS / took


def verified() -> float:
    """Operations a second that one core can verify in frames of 256, if it does nothing else."""
    public, secret = ED25519.keypair(b"1" * 32)
    message = b"x" * 160
    signature = ED25519.sign(secret, message)
    began = time.perf_counter()
    for _ in range(2000):
        ED25519.verify(public, message, signature)
    return 2000 * 256 / (time.perf_counter() - began)


async def main() -> None:
    """Measure each case three times, in turns."""
    memory = []
    disk = []
    plain = []
    for _ in range(3):
        memory.append(await replicate(False))
        disk.append(await replicate(True))
        plain.append(await bare(OPERATIONS))
    beside = {"bare aiohttp": statistics.median(plain), "Ed25519 alone": verified()}
    lines = [
        Line("replicated, in memory", memory, "/s", beside=beside),
        Line("replicated, with disks", disk, "/s", beside=beside),
        Line("writer's peak memory", [peak_mb()], "MB"),
    ]
    show("replication", lines, [f"medians of {len(memory)} rounds of {OPERATIONS:,} operations, in turns"])


if __name__ == "__main__":
    asyncio.run(main())
