"""What a simulated mesh costs at a size and at ten times that size, each in a process of its own."""

import json
import os
import subprocess
import sys
import time
from typing import NamedTuple

from bench.memory import resident_mb

PROGRAM = "import sys; from bench.growth import main; main(*map(int, sys.argv[1:]))"


class Cost(NamedTuple):
    """The cost of simulating one mesh, including its start."""

    cpu_s: float
    memory_mb: float  # at the end, above what the process had before
    deliveries: int  # writes of one node that another one applied


def main(nodes: int, seconds: int, writes: int = 1, apart: int = 0) -> None:
    """Print the cost of ``nodes`` that each write ``writes`` times a second, all at once or evenly ``apart``."""
    from gossamer.sim import World

    with World(seed=1) as world:  # imports, and the key of the mesh's secret
        world.spawn(1)
    before = resident_mb()
    began = time.process_time()
    with World(seed=7) as world:
        world.spawn(nodes)
        for _ in range(seconds):
            for member in world.nodes * writes:
                member.node.counter("n").increment()
                if apart:
                    world.run_for(1 / (nodes * writes))
            if not apart:
                world.run_for(1.0)
        deliveries = nodes * (nodes - 1) * seconds * writes
        print(json.dumps(Cost(time.process_time() - began, resident_mb() - before, deliveries)))


def cost(nodes: int, seconds: int, writes: int = 1, apart: bool = False) -> Cost:
    """Run ``main`` in a new process, so that only this mesh's memory counts."""
    path = os.pathsep.join(folder or "." for folder in sys.path)
    command = [sys.executable, "-c", PROGRAM, str(nodes), str(seconds), str(writes), str(int(apart))]
    done = subprocess.run(command, env={**os.environ, "PYTHONPATH": path}, capture_output=True, text=True, check=True)
    return Cost(*json.loads(done.stdout.splitlines()[-1]))
