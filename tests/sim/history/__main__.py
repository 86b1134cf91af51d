"""Searches for historical bugs of well-known libraries: ``python -m tests.sim.history [NAME…]``.

Each must be found in the release that had it, and the release with the fix must pass. The workloads were written
knowing the reports, but place no fault. This needs uv, a package index and ``redis-server``.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).parent
SEARCH_SEEDS = 100


class Bug(NamedTuple):
    package: str
    bad: str
    fixed: str
    symptom: str
    needs: tuple[str, ...] = ()


BUGS = {
    "redis_cancelled_command": Bug("redis", "4.5.1", "4.5.5", "answer of another", ("async-timeout",)),
    "httpcore_pool_timeout": Bug("httpcore", "0.14.6", "0.14.7", "recovers did not hold", ("anyio==3.7.1",)),
    "aiohttp_lost_wake_up": Bug("aiohttp", "3.10.10", "3.10.11", "idle pool"),
    "anyio_dropped_item": Bug("anyio", "4.3.0", "4.4.0", "item was dropped"),
    "persist_queue_unacked": Bug("persist-queue", "0.4.0", "0.4.1", "all are done did not hold"),
    "filelock_clock_jump": Bug("filelock", "3.5.0", "3.5.1", "gave up early"),
    "arq_early_retry": Bug("arq", "0.26.1", "0.26.3", "before its time"),
    "pickledb_torn_dump": Bug("pickledb", "0.9.2", "1.3.2", "keys are gone|JSONDecodeError"),
    "datadog_lost_counts": Bug("datadog", "0.26.0", "0.29.3", "counts were lost|changed size", ("setuptools<80",)),
}


def first_failure(name, version, seeds):
    bug = BUGS[name]
    with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryDirectory() as project:
        packages = Path(folder, "site-packages")
        install = ["uv", "pip", "install", "--quiet", "--compile-bytecode", "--python", sys.executable]
        subprocess.run([*install, "--target", packages, f"{bug.package}=={version}", *bug.needs], check=True)
        swarm = [sys.executable, "-m", "gossamer", "sim", "swarm", HERE / f"{name}.py", f"--seeds={seeds}"]
        # The checkout comes first, since one of these releases installs a package called ``tests``.
        variables = {**os.environ, "PYTHONPATH": f"{HERE.parents[2]}{os.pathsep}{packages}"}
        done = subprocess.run(
            [*swarm, "--check=0", "--json"], cwd=project, env=variables, capture_output=True, text=True
        )
    if not done.stdout:
        sys.exit(f"{name} cannot run with {version}:\n{done.stderr}")
    return next(iter(json.loads(done.stdout)["broken"]), None)


def check(name, seeds):
    bug = BUGS[name]
    found = first_failure(name, bug.bad, SEARCH_SEEDS)
    if found is None or not re.search(bug.symptom, found["broke"]):
        print(f"{name}: NOT FOUND in {bug.bad}; the first failure was {found}")
        return False
    seeds = max(seeds, found["seed"] + 1)
    alarm = first_failure(name, bug.fixed, seeds)
    verdict = f"passes {seeds} seeds" if alarm is None else f"FAILS: {alarm['broke']}"
    print(f"{name}: found in {bug.bad} with seed {found['seed']}; {bug.fixed} {verdict}", flush=True)
    return alarm is None


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", default=BUGS)
    parser.add_argument("--seeds", type=int, default=30, help="how many each fixed release must pass")
    options = parser.parse_args()
    results = [check(name, options.seeds) for name in options.names]
    sys.exit(not all(results))
