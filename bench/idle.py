"""What a node among ten costs while nothing happens, beside Zenoh; and what the writes of sensors cost a disk.

Each node is a process with its default discovery. All run in a network namespace that has only loopback, so the
kernel's counter of that interface has all their packets, headers included, and no others. That needs Linux.
"""

import asyncio
import os
import signal
import subprocess
import sys
import tempfile
import time
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

from bench.nodes import ROOT, SECRET
from bench.table import Line, show
from gossamer import Node

NODES = 10
SETTLE_S = 20.0  # discovery asks more often at first
MEASURE_S = 60.0
PATIENCE_S = 600.0  # for all nodes to start on a small or busy machine
SENSORS = 20
SENSOR_INTERVAL_S = 5.0
DAY_S = 86_400

NETWORK = "ip link set lo up multicast on && ip route add 224.0.0.0/4 dev lo"
ISOLATED = ("unshare", "--map-root-user", "--net", "sh", "-c", f'{NETWORK} && exec "$@"', "sh")

# Programs of their own, so that each loads only its library. They print a line when all have met.
OUR_PROGRAM = """
import asyncio, sys
from gossamer import MemberDown, Node

async def main(count, profile, data, secret):
    async with Node(secret=secret, data=data, profile=profile) as node:
        await node.wait_for_members(int(count), timeout=600)
        print(node.addresses[0], flush=True)
        await asyncio.to_thread(sys.stdin.readline)
        node.observe(lambda event: isinstance(event, MemberDown) and print("down", flush=True))
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main(*sys.argv[1:]))
"""
ZENOH_PROGRAM = """
import sys, time, zenoh

config = zenoh.Config()
config.insert_json5("listen/endpoints", '["tcp/127.0.0.1:0"]')
config.insert_json5("scouting/multicast/interface", '"lo"')
with zenoh.open(config) as session:
    while len(session.info.peers_zid()) < int(sys.argv[1]) - 1:
        time.sleep(0.1)
    print("met", flush=True)
    sys.stdin.read()
"""


class Cost(NamedTuple):
    """The mean of all nodes."""

    traffic: float  # MB a day, in and out
    wake_ups: float  # a second
    memory: float  # MB
    disk: float  # MB a day


def _field(path: Path, name: str) -> int:
    return next(int(line.split()[1]) for line in path.read_text().splitlines() if line.startswith(f"{name}:"))


def _loopback_bytes() -> int:
    counters = Path("/proc/net/dev").read_text().partition("lo:")[2]
    return int(counters.split()[0])


def _total(processes: list[Process], files: str, name: str) -> int:
    """The sum of a field in the ``/proc`` files of these processes."""
    return sum(_field(path, name) for process in processes for path in Path(f"/proc/{process.pid}").glob(files))


def _wake_ups(processes: list[Process]) -> int:
    return _total(processes, "task/*/status", "voluntary_ctxt_switches")


def _disk_bytes(processes: list[Process]) -> int:
    return _total(processes, "io", "write_bytes")


async def _next_line(process: Process) -> str:
    assert process.stdout is not None
    line = await asyncio.wait_for(process.stdout.readline(), PATIENCE_S)
    if not line:
        raise RuntimeError("a benchmark node exited; see its error above")
    return line.decode().strip()


@asynccontextmanager
async def _running(program: str, count: int, profile: str = "") -> AsyncIterator[list[Process]]:
    processes: list[Process] = []
    with tempfile.TemporaryDirectory() as folder:
        try:
            for number in range(count):
                command = (sys.executable, "-c", program, str(count), profile, f"{folder}/{number}", SECRET)
                processes.append(await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, cwd=ROOT))
            yield processes
        finally:
            for process in processes:
                if process.returncode is None:
                    process.kill()
                await process.wait()


async def idle_cost(processes: list[Process]) -> Cost:
    for process in processes:
        await _next_line(process)
    await asyncio.sleep(SETTLE_S)
    traffic = _loopback_bytes()
    wake_ups = _wake_ups(processes)
    disk = _disk_bytes(processes)
    await asyncio.sleep(MEASURE_S)
    node_seconds = len(processes) * MEASURE_S
    return Cost(
        traffic=2 * (_loopback_bytes() - traffic) / node_seconds * DAY_S / 1e6,  # a packet has two ends
        wake_ups=(_wake_ups(processes) - wake_ups) / node_seconds,
        memory=_total(processes, "status", "VmRSS") / len(processes) / 1024,
        disk=(_disk_bytes(processes) - disk) / node_seconds * DAY_S / 1e6,
    )


async def notice_s(processes: list[Process]) -> float:
    """Freeze one node. Seconds until all others report it as down."""
    frozen, *others = processes
    for process in others:
        assert process.stdin is not None
        process.stdin.write(b"report failures from now on\n")
    began = time.perf_counter()
    frozen.send_signal(signal.SIGSTOP)
    for process in others:
        await _next_line(process)
    return time.perf_counter() - began


async def sensor_write_kb(profile: str) -> float:
    """What a member writes to its disk for each write of a sensor. One node plays all sensors in turn, each in a space
    of its own, so that the member stores as many logs as for separate nodes."""
    async with _running(OUR_PROGRAM, 1, profile) as members:
        address = await _next_line(members[0])
        async with Node(secret=SECRET, bootstrap=address, discovery=False) as node:
            await node.wait_for_members(2, timeout=PATIENCE_S)
            before = _disk_bytes(members)
            writes = int(SENSORS * MEASURE_S / SENSOR_INTERVAL_S)
            for number in range(writes):
                space = node.space(f"sensor-{number % SENSORS}")
                space.map("readings")["temperature"] = number
                await asyncio.sleep(SENSOR_INTERVAL_S / SENSORS)
            await space.confirm("all")  # so that the last group is counted
            return (_disk_bytes(members) - before) / writes / 1000


async def lines_of(profile: str, others: dict[str, Cost]) -> list[Line]:
    async with _running(OUR_PROGRAM, NODES, profile) as processes:
        cost = await idle_cost(processes)
        noticed_s = await notice_s(processes)
    write_kb = await sensor_write_kb(profile)
    is_quiet = profile == "quiet"

    def compared(what: str, field: str, unit: str, **times: float) -> Line:
        beside = {name: getattr(other, field) for name, other in others.items()}
        return Line(f"{profile}: {what}", [getattr(cost, field)], unit, beside=beside, times=times)

    return [
        compared("traffic a day, in and out", "traffic", "MB", zenoh=2 if is_quiet else 0.5),
        compared("wake-ups a second", "wake_ups", ""),
        compared("memory", "memory", "MB"),
        compared("disk writes a day", "disk", "MB"),
        Line(f"{profile}: all notice a frozen node", [noticed_s], "s", at_most=None if is_quiet else 3),
        Line(f"{profile}: disk writes for a sensor's write", [write_kb], "kB", at_most=2 if is_quiet else None),
    ]


async def measure() -> None:
    others = {}
    if find_spec("zenoh") is not None:
        async with _running(ZENOH_PROGRAM, NODES) as processes:
            others["zenoh"] = await idle_cost(processes)
    lines = [*await lines_of("default", others), *await lines_of("quiet", others)]
    notes = [
        f"for each of {NODES} nodes, over {MEASURE_S:g} s; ours with TLS and a data directory, Zenoh's with neither",
        f"{SENSORS} sensors write every {SENSOR_INTERVAL_S:g} s; TMPDIR has to be on a disk, or no write is counted",
    ]
    show("idle", lines, notes)


def main() -> None:
    if "--isolated" in sys.argv:
        asyncio.run(measure())
        return
    try:
        subprocess.run([*ISOLATED, "true"], check=True)
    except OSError, subprocess.CalledProcessError:
        print("not run: it needs Linux with `unshare`, `ip` and the right to make a network namespace", file=sys.stderr)
        return
    os.execvp(ISOLATED[0], [*ISOLATED, sys.executable, "-m", "bench.idle", "--isolated", *sys.argv[1:]])


if __name__ == "__main__":
    main()
