"""What a simulated mesh costs at a size and at ten times that size, each in a process of its own."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from typing import NamedTuple

from gossamer.bench.memory import resident_mb

PROGRAM = "import sys; from gossamer.bench.growth import main; main(*map(int, sys.argv[1:]))"


class Cost(NamedTuple):
    """Of one mesh, from its start on."""

    cpu_s: float
    memory_mb: float  # at the end, above what the process had before
    deliveries: int  # writes of one node that another one applied


def main(nodes: int, seconds: int, writes: int = 1, apart: int = 0) -> None:
    """Run ``nodes`` that write so often a second each, at once or evenly ``apart``, and print the cost."""
    from sim import World

    with World(seed=1) as world:  # imports, and the key of the mesh's secret
        world.spawn(1)
    before, began = resident_mb(), time.process_time()
    with World(seed=7) as world:
        world.spawn(nodes)
        for _ in range(seconds):
            for each in world.nodes * writes:
                each.node.counter("n").increment()
                if apart:
                    world.run_for(1 / (nodes * writes))
            if not apart:
                world.run_for(1.0)
        deliveries = nodes * (nodes - 1) * seconds * writes
        print(json.dumps(Cost(time.process_time() - began, resident_mb() - before, deliveries)))


def cost(nodes: int, seconds: int, writes: int = 1, apart: bool = False) -> Cost:
    """The same in a new process, so that its memory is this mesh's alone."""
    path = os.pathsep.join(each or "." for each in sys.path)
    command = [sys.executable, "-c", PROGRAM, str(nodes), str(seconds), str(writes), str(int(apart))]
    done = subprocess.run(command, env={**os.environ, "PYTHONPATH": path}, capture_output=True, text=True, check=True)
    return Cost(*json.loads(done.stdout.splitlines()[-1]))
