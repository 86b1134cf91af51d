"""The start of a node beside an earlier release, in turns: the time to its first write, and its memory at rest.

Each turn starts a node alone, and then a second one that joins it. Bytecode is cached. Run it on Linux, in a checkout:
``python -m bench.start_release [COMMIT] [--json] [--lan]``. The nodes stay on loopback. With ``--lan`` they have the
default settings, so they listen and search on all interfaces: use that in a network namespace.
"""

import mmap
import os
import secrets
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from bench.release_tree import RELEASE, ROOT, source_of
from bench.table import Line, show

TURNS = 5
REST_S = 1.0  # by then discovery has loaded what it needs
FIGURES = (  # with the unit, and how many times as good as the release each should be
    ("from python to a first write", "ms", 0.9),
    ("the same, after joining a member", "ms", 0.9),
    ("idle memory", "MB", 0.95),
    ("the same, with a link", "MB", 0.95),
)

# It is not a function of this file, whose imports would be measured too.
PROGRAM = """
import asyncio
from gossamer import Node

async def main():
    async with Node(**{options!r}) as node:
        await node.wait_for_members({members}, timeout=20)
        node.counter("starts").increment()
        print(node.addresses[0], flush=True)
        await asyncio.sleep(60)

asyncio.run(main())
"""


class Started(NamedTuple):
    address: str
    start_ms: float
    memory_mb: float


@contextmanager
def running_node(tree: Path, members: int, **options: Any) -> Iterator[Started]:
    """Run a node from the source in ``tree``. It writes as soon as the mesh has ``members``."""
    if "--lan" not in sys.argv:
        options |= {"listen": "127.0.0.1:0", "discovery": False}
    command = [sys.executable, "-P", "-c", PROGRAM.format(options=options, members=members)]
    env = {**os.environ, "PYTHONPATH": str(tree), "PYTHONDONTWRITEBYTECODE": ""}
    began = time.perf_counter()
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            address = process.stdout.readline().strip()
            start_ms = (time.perf_counter() - began) * 1e3
            if not address:
                raise RuntimeError(f"the node from {tree} did not start")
            time.sleep(REST_S)
            _, resident_pages, *_ = Path(f"/proc/{process.pid}/statm").read_bytes().split()
            yield Started(address, start_ms, int(resident_pages) * mmap.PAGESIZE / 1e6)
        finally:
            process.kill()


def turn(tree: Path) -> list[float]:
    """Return the ``FIGURES`` of the source in ``tree``."""
    secret = secrets.token_hex()
    with (
        running_node(tree, 1, name="one", secret=secret) as alone,
        running_node(tree, 2, name="two", secret=secret, bootstrap=alone.address) as linked,
    ):
        return [alone.start_ms, linked.start_ms, alone.memory_mb, linked.memory_mb]


def main(release: str = RELEASE) -> None:
    if sys.platform != "linux":
        show("start_release", [], ["not run: it needs Linux"])
        return
    with source_of(release, "start_release") as tree:
        _compiles_bytecode, *turns = [(turn(ROOT), turn(tree)) for _ in range(1 + TURNS)]
    lines = []
    for index, (what, unit, target) in enumerate(FIGURES):
        rounds = [ours[index] for ours, _ in turns]
        released = median(theirs[index] for _, theirs in turns)
        lines.append(Line(what, rounds, unit, beside={release: released}, times={release: target}))
    show("start_release", lines, [f"medians of {TURNS} turns"])


if __name__ == "__main__":
    main(*(word for word in sys.argv[1:] if not word.startswith("--")))
