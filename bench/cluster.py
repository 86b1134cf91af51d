"""Two figures of a computing cluster, each in turns with its reference.

A blob is put on two disks over a relay that delays it, beside an earlier release. ``call_each`` runs items of one CPU
second on workers with one process each, beside a ``ProcessPoolExecutor`` with as many processes.
``python -m bench.cluster [COMMIT] [--json]``, in a checkout.
"""

import asyncio
import os
import subprocess
import sys
import tarfile
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing, suppress
from io import BytesIO
from multiprocessing import get_context
from pathlib import Path
from statistics import median
from typing import Any

from bench.table import Line, show
from gossamer import Agent, Node

ROOT = Path(__file__).parents[1]
COMMON: dict[str, Any] = {"secret": "bench-" + "0" * 26, "listen": "127.0.0.1:0", "discovery": False}
SELF = (sys.executable, "-P", __file__)
RELEASE = "2f9621c4b"  # as in release_tree.py; this file also runs without ``bench`` on its path
SPEED_MIN = 0.9  # times that of the release, to allow for noise
TURNS = 3
ROUND_TRIP_S = 0.02
BLOB_BYTES = 48 << 20
WORKERS = 2
ITEMS = 8


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """One direction of a link. The senders' flow control bounds what it holds."""
    loop = asyncio.get_running_loop()
    with suppress(OSError), closing(writer):
        while data := await reader.read(1 << 20):
            loop.call_later(ROUND_TRIP_S / 2, writer.write, data)


async def keep(data: str, address: str) -> None:
    """The second keeper, which reaches the first through a relay. It runs until its standard input ends."""

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection(*address.split(":"), limit=1 << 20)
        await asyncio.gather(forward(reader, far_writer), forward(far_reader, writer))

    server = await asyncio.start_server(relay, "127.0.0.1", 0)
    async with Node("far", data=data, bootstrap=f"127.0.0.1:{server.sockets[0].getsockname()[1]}", **COMMON):
        await asyncio.to_thread(sys.stdin.read)
        os._exit(0)  # a hand-over is not measured


async def put(data: str) -> None:
    """Print the rate of one put, in MB/s."""
    async with Node("near", data=f"{data}/near", **COMMON) as node:
        arguments = "--keep", f"{data}/far", node.addresses[0]
        keeper = await asyncio.create_subprocess_exec(*SELF, *arguments, stdin=subprocess.PIPE)
        await node.wait_for_members(2, timeout=60)
        await node.blobs.put(b"so that both nodes have loaded their code")
        content = os.urandom(BLOB_BYTES)
        began = time.perf_counter()
        ref = await node.blobs.put(content)
        took_s = time.perf_counter() - began
        if ref.copies != 2 or max(member.rtt_ms or 0 for member in node.members()) < 1000 * ROUND_TRIP_S:
            raise AssertionError("the blob has not crossed the relay")
        print(BLOB_BYTES / took_s / 1e6, flush=True)
        await keeper.communicate(b"\n")
        os._exit(0)


def put_rate(tree: Path) -> float:
    """That of the source in ``tree``."""
    with tempfile.TemporaryDirectory() as data:
        return float(subprocess.check_output([*SELF, "--put", data], env={**os.environ, "PYTHONPATH": str(tree)}))


def compute(number: int) -> int:
    until = time.process_time() + 1
    while time.process_time() < until:
        sum(range(10_000))
    return number


async def work(address: str) -> None:
    """A worker, until its standard input ends."""
    agent = Agent("worker")
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:

        @agent.capability("compute", max_concurrency=1)
        async def compute_in_pool(number: int) -> int:
            return await asyncio.wrap_future(pool.submit(compute, number))

        await compute_in_pool(0)
        async with Node(bootstrap=address, **COMMON) as node:
            node.add(agent)
            await asyncio.to_thread(sys.stdin.read)


async def job_times() -> tuple[list[float], list[float]]:
    """The seconds of each turn with ``call_each``, and with the pool."""
    ours: list[float] = []
    theirs: list[float] = []
    async with Node("desk", **COMMON) as node:
        command = *SELF, "--work", node.addresses[0]
        workers = [await asyncio.create_subprocess_exec(*command, stdin=subprocess.PIPE) for _ in range(WORKERS)]
        await node.wait_for_members(WORKERS + 1, timeout=60)
        with ProcessPoolExecutor(WORKERS, get_context("spawn")) as pool:
            await asyncio.to_thread(list, pool.map(compute, range(WORKERS)))
            for _ in range(TURNS):
                began = time.perf_counter()
                results = await node.call_each("compute", range(ITEMS))
                ours.append(time.perf_counter() - began)
                began = time.perf_counter()
                expected = await asyncio.to_thread(list, pool.map(compute, range(ITEMS)))
                theirs.append(time.perf_counter() - began)
                if results != expected:
                    raise AssertionError("the results differ")
        await asyncio.gather(*(worker.communicate(b"\n") for worker in workers))
    return ours, theirs


def main(release: str = RELEASE) -> None:
    archive = subprocess.run(["git", "archive", release], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        show("cluster", [], [f"not run: it needs a checkout that has the commit {release}"])
        return
    with tempfile.TemporaryDirectory() as tree, tarfile.open(fileobj=BytesIO(archive.stdout)) as files:
        files.extractall(tree, filter="data")
        rates, their_rates = zip(*((put_rate(ROOT), put_rate(Path(tree))) for _ in range(TURNS)), strict=True)
    times, pool_times = asyncio.run(job_times())
    pool = "ProcessPoolExecutor"
    lines = [
        Line(
            "a put over a 20 ms round trip",
            rates,
            "MB/s",
            beside={release: median(their_rates)},
            times={release: SPEED_MIN},
        ),
        Line("call_each", times, "s", beside={pool: median(pool_times)}, times={pool: 1 / 1.2}),
    ]
    notes = [f"medians of {TURNS} turns: a blob of {BLOB_BYTES >> 20} MiB; {ITEMS} items of 1 s on {WORKERS} processes"]
    show("cluster", lines, notes)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["--keep", data, address]:
            asyncio.run(keep(data, address))
        case ["--put", data]:
            asyncio.run(put(data))
        case ["--work", address]:
            asyncio.run(work(address))
        case words:
            main(*(word for word in words if word != "--json"))
