"""A script does slow work with the first result of a swarm. The workers must run the other seeds meanwhile."""

import sys
import time
from pathlib import Path

from gossamer.sim import swarm

SCENARIO = """
from pathlib import Path
from gossamer.sim import scenario

@scenario()
def idle(world):
    sum(range(30_000_000))  # Real work, so that one worker cannot finish all seeds before the other has started.
    with Path("runs.txt").open("a") as log:
        log.write("ran\\n")
"""

if __name__ == "__main__":
    Path("idle.py").write_text(SCENARIO)
    results = swarm("idle.py::idle", range(16), jobs=2)
    next(results)
    ends = time.monotonic() + 40
    while (runs := len(Path("runs.txt").read_text().split())) < 16 and time.monotonic() < ends:
        time.sleep(0.2)
    list(results)
    if runs < 16:
        sys.exit(f"the workers have run {runs} of 16 seeds while the caller was busy for 40 s")
