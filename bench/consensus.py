"""Linearizable puts on three voters, beside three members of etcd. All six are processes with a disk and defaults.

The same code writes to both, in turns: ``kv.put`` on a non-voting node. One such node has joined the voters, and
the other has ``consensus="etcd://…"`` with etcd's leader first. So on both sides a put goes straight to the leader.
Bare HTTP requests to that leader show how much of etcd's figure is the work of our backend.

``python -m bench.consensus [--json] [--brief]``. With ``--brief`` it only shows that everything runs.
"""

import asyncio
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from itertools import count, product
from pathlib import Path
from statistics import median
from typing import Any

import aiohttp
import msgspec

from bench import etcd_cluster
from bench.nodes import ROOT, SECRET
from bench.table import Line, show
from gossamer import Node, NoQuorum

COMMON: dict[str, Any] = {"secret": SECRET, "mesh": "bench-consensus", "listen": "127.0.0.1:0", "discovery": False}
IS_BRIEF = "--brief" in sys.argv
ROUNDS = 1 if IS_BRIEF else 7
KILLS = 1 if IS_BRIEF else 5
TURN_S = 1.0 if IS_BRIEF else 2.0
SIZE = 3  # voters
AT_ONCE = 100  # concurrent puts
KEYS = 1000
VALUE = bytes(100)
RETRY_S = 0.02  # after a kill a new put begins this often, so that none waits for a timeout
START_S = 60.0
BARE = "etcd by bare HTTP"


class Voters(etcd_cluster.Servers):
    """Processes of ``gossamer up`` that join ``node``."""

    def __init__(self, folder: Path, node: Node) -> None:
        super().__init__(SIZE)
        self.names = [f"voter{number}" for number in range(SIZE)]
        self._folder = folder
        self._node = node
        (folder / "secret").touch(0o600)
        (folder / "secret").write_text(SECRET)

    def start(self, number: int) -> None:
        name = self.names[number]
        command = [sys.executable, "-m", "gossamer", "up", name, "--mesh", COMMON["mesh"], "--no-discovery"]
        command += ["--listen", COMMON["listen"], "--join", self._node.addresses[0], "--log-level", "error"]
        command += ["--data", str(self._folder / name), "--secret-file", str(self._folder / "secret")]
        self.processes[number] = subprocess.Popen(command, stdout=subprocess.DEVNULL, cwd=ROOT)

    async def leader(self) -> int:
        """Wait until all voters answer and one leads, and return its number."""
        async with asyncio.timeout(START_S):
            while True:
                voters = await self._node.voters.list()
                if not any(voter.problem for voter in voters) and any(voter.leader for voter in voters):
                    return next(self.names.index(voter.name) for voter in voters if voter.leader)
                await asyncio.sleep(0.1)


@dataclass(frozen=True)
class Cluster:
    servers: etcd_cluster.Servers
    put: Callable[[str, bytes], Awaitable[object]]

    def processor_s(self) -> float:
        """The CPU time of the servers and of this process so far. Needs Linux."""
        threads = (used_ns for process in self.servers.processes.values() for used_ns in _threads(process.pid))
        return time.process_time() + sum(threads) / 1e9

    async def turn(self, at_once: int) -> tuple[float, float, float]:
        """Puts a second, the median of their milliseconds, and the microseconds of CPU time for one."""
        numbers = count()
        took: list[float] = []
        before = self.processor_s()
        first = time.perf_counter()

        async def write() -> None:
            while (began := time.perf_counter()) < first + TURN_S or not took:
                await self.put(str(next(numbers) % KEYS), VALUE)
                took.append(time.perf_counter() - began)

        await asyncio.gather(*(write() for _ in range(at_once)))
        rate = len(took) / (time.perf_counter() - first)
        return rate, median(took) * 1e3, (self.processor_s() - before) / len(took) * 1e6

    async def failover(self) -> float:
        """Milliseconds from ``kill -9`` of the leader to the next commit. Then the killed one starts again."""
        puts: list[asyncio.Task[None]] = []
        leader = await self.servers.leader()
        committed: asyncio.Future[float] = asyncio.Future()

        async def write() -> None:
            with suppress(NoQuorum):
                await self.put("after", VALUE)
                if not committed.done():
                    committed.set_result(time.perf_counter())

        await self.put("before", VALUE)
        began = time.perf_counter()
        self.servers.kill(leader)
        async with asyncio.timeout(START_S):
            while not committed.done():
                puts.append(asyncio.ensure_future(write()))
                await asyncio.wait([committed], timeout=RETRY_S)
        await asyncio.gather(*puts)
        self.servers.start(leader)
        await self.servers.leader()
        return (committed.result() - began) * 1e3


def _threads(pid: int) -> list[int]:
    """The nanoseconds that each thread of a process has run."""
    return [int(path.read_text().split()[0]) for path in Path(f"/proc/{pid}/task").glob("*/schedstat")]


async def start(stack: AsyncExitStack, folder: Path) -> dict[str, Cluster]:
    node = await stack.enter_async_context(Node("writer", **COMMON))
    voters = stack.enter_context(Voters(folder, node))
    await node.wait_for_members(SIZE + 1, timeout=START_S)
    await node.voters.found(*voters.names, timeout=START_S)
    await voters.leader()
    sides = {"we": Cluster(voters, node.kv("bench").put)}
    if not etcd_cluster.missing():
        etcd = stack.enter_context(etcd_cluster.EtcdCluster(folder, SIZE))
        leader = await etcd.leader()
        url = "etcd://" + ",".join(etcd.addresses[leader:] + etcd.addresses[:leader])
        other = await stack.enter_async_context(Node("writer", consensus=url, **COMMON))
        session = await stack.enter_async_context(aiohttp.ClientSession(raise_for_status=True))

        async def put_bare(key: str, value: bytes) -> None:
            body = msgspec.json.encode({"key": key.encode(), "value": value})
            await (await session.post(f"http://{etcd.addresses[leader]}/v3/kv/put", data=body)).read()

        sides |= {"etcd": Cluster(etcd, other.kv("bench").put), BARE: Cluster(etcd, put_bare)}
    return sides


async def main() -> None:
    seen = defaultdict[str, defaultdict[str, list[float]]](lambda: defaultdict(list))
    async with AsyncExitStack() as stack:
        sides = await start(stack, Path(stack.enter_context(tempfile.TemporaryDirectory())))
        for side in sides.values():
            await side.turn(AT_ONCE)  # to connect, and to warm up
        for _, at_once, name in product(range(ROUNDS), (1, AT_ONCE), sides):
            for figure, value in zip(("rate", "ms", "cost"), await sides[name].turn(at_once), strict=True):
                seen[f"{figure} {at_once}"][name].append(value)
        for _, name in product(range(KILLS), (name for name in sides if name != BARE)):
            seen["failover"][name].append(await sides[name].failover())

    def line(what: str, figure: str, unit: str, times: float | None = None) -> Line:
        beside = {name: median(rounds) for name, rounds in seen[figure].items() if name != "we"}
        return Line(what, seen[figure]["we"], unit, beside=beside, times={"etcd": times} if times else {})

    lines = [
        line("a put, one at a time", "ms 1", "ms", 0.667),
        line("its processor time, all processes together", "cost 1", "µs"),
        line(f"puts, {AT_ONCE} at once", f"rate {AT_ONCE}", "/s", 1.0),
        line("processor time of one of them", f"cost {AT_ONCE}", "µs"),
        line("from kill -9 of the leader to the next commit", "failover", "ms", 1.0),
    ]
    notes = [
        f"medians of {ROUNDS} turns of {TURN_S:g} s and of {KILLS} kills; values of {len(VALUE)} bytes; the data is "
        f"in {tempfile.gettempdir()}, so set TMPDIR if that is not on a disk",
        etcd_cluster.missing()
        or "etcd is reached through its JSON gateway and without TLS; with gRPC clients it has other figures",
    ]
    show("consensus", lines, notes)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # end the servers too
    asyncio.run(main())
