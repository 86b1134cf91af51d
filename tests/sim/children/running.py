"""Runs a program of ``programs/`` on a simulated host."""

import io
from contextlib import redirect_stdout
from pathlib import Path

from gossamer.sim import World

PROGRAMS = Path(__file__).with_name("programs")


def simulate(name, seed):
    """Return its output, and the hash of the trace with the number of steps."""
    with redirect_stdout(io.StringIO()) as output, World(seed) as world:
        host = world.host("app", PROGRAMS / f"{name}.py")
        world.run_until(lambda: host.exit_code is not None, within=30)
        return output.getvalue(), f"{world.trace_hash} {world.loop.steps}"
