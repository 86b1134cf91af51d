"""Asks Dask for a machine's cores and memory, in a process of its own, since a machine's node never imports Dask."""

import asyncio
import sys
from subprocess import DEVNULL, PIPE

from gossamer.mesh.integrations.dask.budget import Hardware
from gossamer.transport.system.processes import ProcessTree

MEASURE_S = 60.0
PROGRAM = "import dask.system, distributed.system; print(dask.system.CPU_COUNT, distributed.system.MEMORY_LIMIT)"


async def measure() -> Hardware:
    """Raises ``OSError``."""
    tree = await ProcessTree.start(sys.executable, "-P", "-c", PROGRAM, stdin=DEVNULL, stdout=PIPE, stderr=PIPE)
    try:
        output, errors = await asyncio.wait_for(tree.process.communicate(), MEASURE_S)
    except TimeoutError:
        raise OSError(f"it takes over {MEASURE_S:g} s to import Dask") from None
    finally:
        await tree.end()
    if tree.process.returncode:
        cause = errors.decode(errors="replace").strip().rpartition("\n")[2]
        raise OSError(f"it cannot import Dask ({cause}): install it again there")
    cores, memory_bytes = output.split()[-2:]
    return Hardware(int(cores), int(memory_bytes))
