"""Many real nodes that start together on this machine, in turns with an earlier release. Linux only.

    unshare -rn sh -c 'ip link set lo up; python -m bench.many 300 --alone --turns 1'

No node stops before the end, so every suspicion and every verdict is false. The kernel counts connections, datagrams
and bytes, so these are shown only in a network namespace without other interfaces. The nodes of a process share its
event loop: if its stalls are long, the times describe this machine, and not the protocol.

It exits with 1 if the checkout's nodes did not all meet, declared a member down, or missed a write.
"""

import argparse
import asyncio
import json
import os
import secrets
import socket
import subprocess
import sys
import tarfile
import tempfile
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from io import BytesIO
from pathlib import Path
from statistics import median
from time import monotonic
from typing import Any

from bench.table import Line, show
from bench.task_release import RELEASE, ROOT, SPEED_MIN

WORKER = Path(__file__).with_name("many_worker.py")
WAYS = ("discovery", "address")
WRITE_LIMIT_S = 30.0
ANSWER_S = 120.0  # beyond the limit of a request, for a worker whose loop stalls

# The label and the unit of each figure. Joining includes the time to settle, so that postponed work counts too.
FIGURES = {
    "unmet": ("nodes that did not meet all", ""),
    "met_s": ("time until all have met", "s"),
    "met_cpu": ("CPU time until then, per node", "ms"),
    "join_cpu": ("CPU time until settled, per node", "ms"),
    "connections": ("connections until settled, per node", ""),
    "datagrams": ("datagrams read until settled, per node", ""),
    "suspect": ("false suspicions, as events on all nodes", ""),
    "down": ("false verdicts, as events on all nodes", ""),
    "stall_s": ("longest stall of an event loop", "s"),
    "idle_cpu": ("idle CPU, per node", "% of a core"),
    "idle_bytes": ("idle traffic, per node and second", "B"),
    "mb": ("memory, per node", "MB"),
    "write_ms": ("a write until all have it", "ms"),
    "missed": ("nodes that missed a write", ""),
}
FAILURES = ("unmet", "down", "missed")
OF_KERNEL = ("connections", "datagrams", "idle_bytes")

Figures = dict[str, float]


class Workers:
    """The processes of one turn."""

    def __init__(self, limit_s: float) -> None:
        self.processes: list[asyncio.subprocess.Process] = []
        self._timeout_s = limit_s + ANSWER_S

    async def ask(self, index: int, *request: object) -> Any:
        process = self.processes[index]
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(json.dumps(request).encode() + b"\n")
        line = await asyncio.wait_for(process.stdout.readline(), self._timeout_s)
        if not line:
            raise RuntimeError(f"a worker ended during {request[0]!r}")
        return json.loads(line)

    async def ask_all(self, *request: object) -> list[Any]:
        return await asyncio.gather(*(self.ask(index, *request) for index in range(len(self.processes))))

    async def totals(self) -> Figures:
        totals = defaultdict[str, float](float)
        for sample in await self.ask_all("sample"):
            for name, value in sample.items():
                totals[name] += value
        totals.update(kernel_counts(), at=monotonic())
        return totals


def kernel_counts() -> Figures:
    rows = [row.split() for row in Path("/proc/net/snmp").read_text(encoding="ascii").splitlines()]
    counts = {
        names[0]: dict(zip(names, values, strict=True)) for names, values in zip(rows[::2], rows[1::2], strict=True)
    }
    _, _, loopback = Path("/proc/net/dev").read_text(encoding="ascii").partition(" lo:")
    return {
        "connections": int(counts["Tcp:"]["ActiveOpens"]),
        "datagrams": int(counts["Udp:"]["InDatagrams"]),
        "bytes": int(loopback.split()[0]),
    }


@asynccontextmanager
async def start_workers(tree: Path, way: str, options: argparse.Namespace) -> AsyncIterator[Workers]:
    workers = Workers(options.limit)
    pipe = asyncio.subprocess.PIPE
    with tempfile.TemporaryDirectory() as folder:
        await asyncio.to_thread(Path(folder, "secret").write_text, secrets.token_hex(16))
        settings = json.dumps([folder, options.nodes, way == "discovery", options.disk])
        command = [sys.executable, "-P", str(WORKER), settings]
        env = {**os.environ, "HOME": folder, "PYTHONPATH": str(tree)}
        try:
            for _ in range(0, options.nodes, options.per_process):
                workers.processes.append(
                    await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, env=env)
                )
            await workers.ask_all("warm")
            yield workers
        finally:
            for process in workers.processes:
                if process.returncode is None:
                    process.kill()
            await asyncio.gather(*(process.wait() for process in workers.processes))


async def join(workers: Workers, way: str, options: argparse.Namespace) -> list[float]:
    """Start all nodes. Return when each had met all, for those that did so within the limit."""
    deadline = monotonic() + options.limit
    first = await workers.ask(0, "start", 0, None)
    address = first if way == "address" else None
    requests = []
    for index in range(len(workers.processes)):
        numbers = [number for number in range(1, options.nodes) if number // options.per_process == index]
        requests.append(workers.ask(index, "join", numbers, address, deadline))
    return [at for times in await asyncio.gather(*requests) for at in times]


async def measure_idle(workers: Workers, options: argparse.Namespace) -> Figures:
    before = await workers.totals()
    await asyncio.sleep(options.idle)
    after = await workers.totals()
    node_seconds = (after["at"] - before["at"]) * options.nodes
    return {
        "idle_cpu": 100 * (after["cpu_s"] - before["cpu_s"]) / node_seconds,
        "idle_bytes": (after["bytes"] - before["bytes"]) / node_seconds,
    }


async def measure_writes(workers: Workers, options: argparse.Namespace) -> Figures:
    took_s = []
    for value in range(options.writes):
        began = await workers.ask(value % len(workers.processes), "write", value)
        arrivals = [at for times in await workers.ask_all("arrivals", value, began + WRITE_LIMIT_S) for at in times]
        if len(arrivals) < options.nodes:
            return {"missed": options.nodes - len(arrivals)}
        took_s.append(max(arrivals) - began)
        await asyncio.sleep(0.5)
    return {"missed": 0, "write_ms": 1e3 * median(took_s)}


async def turn(tree: Path, way: str, options: argparse.Namespace) -> Figures:
    """Return the figures of the source in ``tree``. Most are missing if its nodes did not all meet."""
    nodes = options.nodes
    async with start_workers(tree, way, options) as workers:
        empty = await workers.totals()
        met_at = await join(workers, way, options)
        met = await workers.totals()
        figures: Figures = {"unmet": nodes - len(met_at)}
        if not figures["unmet"]:
            figures["met_s"] = max(met_at) - empty["at"]
            figures["met_cpu"] = 1e3 * (met["cpu_s"] - empty["cpu_s"]) / nodes
            await asyncio.sleep(options.settle)
            settled = await workers.totals()
            figures["join_cpu"] = 1e3 * (settled["cpu_s"] - empty["cpu_s"]) / nodes
            for name in ("connections", "datagrams", "mb"):
                figures[name] = (settled[name] - empty[name]) / nodes
            figures |= await measure_idle(workers, options)
            figures |= await measure_writes(workers, options)
        last = await workers.totals()
        figures["suspect"] = last["member.suspect"]
        figures["down"] = last["member.down"]
        figures["stall_s"] = max(await workers.ask_all("longest_stall"))
    return figures


def lines_of(way: str, ours: list[Figures], theirs: list[Figures], release: str) -> list[Line]:
    def rounds(turns: list[Figures], name: str) -> list[float]:
        values = [figures[name] for figures in turns if name in figures]
        is_count_of_faults = name in (*FAILURES, "suspect")
        return [max(values)] if values and is_count_of_faults else values  # a median would hide a bad turn

    has_own_network = len(socket.if_nameindex()) == 1
    lines = []
    for name, (label, unit) in FIGURES.items():
        own = rounds(ours, name)
        other = rounds(theirs, name)
        if own and (has_own_network or name not in OF_KERNEL):
            beside = {release: median(other)} if other else {}
            times = {release: SPEED_MIN} if other and name == "met_cpu" else {}
            at_most = 0 if name in FAILURES else None
            lines.append(Line(f"by {way}: {label}", own, unit, at_most=at_most, beside=beside, times=times))
    return lines


def unpack(release: str, folder: str) -> bool:
    """Put the source of ``release`` into ``folder``. Return False if the checkout lacks that commit."""
    archive = subprocess.run(["git", "archive", release], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        return False
    with tarfile.open(fileobj=BytesIO(archive.stdout)) as files:
        files.extractall(folder, filter="data")
    return True


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("nodes", type=int, nargs="?", default=100)
    parser.add_argument("--per-process", type=int, default=25, help="nodes in each process")
    parser.add_argument("--by", choices=WAYS, help="only by discovery, or only by the first node's address")
    parser.add_argument("--beside", default=RELEASE, metavar="COMMIT", help="the release to compare with")
    parser.add_argument("--alone", action="store_true", help="run only the checkout")
    parser.add_argument("--disk", action="store_true", help="give each node a data directory")
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--limit", type=float, default=300, help="seconds that the nodes get to meet")
    parser.add_argument("--settle", type=float, default=10, help="seconds between that and the idle phase")
    parser.add_argument("--idle", type=float, default=10, help="seconds of the idle phase")
    parser.add_argument("--writes", type=int, default=5)
    parser.add_argument("--json", action="store_true", help="print each figure as a line of JSON")
    options = parser.parse_args()
    if options.nodes < 2 or min(options.per_process, options.turns, options.writes) < 1:
        parser.error("nodes must be at least 2, and --per-process, --turns and --writes at least 1")
    return options


def main() -> int:
    options = parse_options()
    if sys.platform != "linux":
        show("many", [], ["not run: it needs Linux"])
        return 0
    import resource

    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    notes = [
        f"{options.nodes} nodes, {options.per_process} in each process; load average {os.getloadavg()[0]:.1f} before",
        f"turns: {options.turns}; faults are those of the worst turn, and the other figures are medians",
    ]
    has_failed = False
    with tempfile.TemporaryDirectory() as tree:
        has_release = not options.alone and unpack(options.beside, tree)
        if not (has_release or options.alone):
            notes.append(f"not compared: it needs a checkout that has the commit {options.beside}")
        for way in [options.by] if options.by else WAYS:
            ours = []
            theirs = []
            for _ in range(options.turns):
                ours.append(asyncio.run(turn(ROOT, way, options)))
                if has_release:
                    theirs.append(asyncio.run(turn(Path(tree), way, options)))
            show("many", lines_of(way, ours, theirs, options.beside), notes)
            has_failed |= any(figures.get(name) for figures in ours for name in FAILURES)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
