"""``python -m tests.sim.planted [--fixed] [--seeds N] [NAME…]`` counts the seeds with which each app fails."""

import argparse
import logging
import time

from tests.sim.planted import meshes, services, storage  # noqa: F401 - they fill ``APPS``
from tests.sim.planted.support import APPS, BugFound, scenario_of

parser = argparse.ArgumentParser()
parser.add_argument("names", nargs="*", default=list(APPS))
parser.add_argument("--fixed", action="store_true")
parser.add_argument("--seeds", type=int, default=100)
parser.add_argument("--first", type=int, default=0)
parser.add_argument("--enough", type=int, default=100, help="stop an app after this many failures")
options = parser.parse_args()
logging.disable()
for name in options.names:
    began, failed = time.process_time(), []
    for seed in range(options.first, options.first + options.seeds):
        outcome = scenario_of(name, fixed=options.fixed).run(seed)
        if outcome.error is not None:
            failed.append(seed)
            if not isinstance(outcome.error, BugFound):
                print(f"  false alarm: {outcome.explain()}")
        if len(failed) >= options.enough:
            break
    print(
        f"{name:28} {len(failed):3} of {seed - options.first + 1:3} {time.process_time() - began:5.1f} s  {failed[:5]}",
        flush=True,
    )
