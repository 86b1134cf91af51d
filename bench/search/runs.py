"""One search for one bug. It is not in ``__main__.py``, which the workers of a pool import only if they are forked."""

import argparse
import logging
import math
from collections.abc import Iterator
from itertools import count, islice
from pathlib import Path

from bench.search.bugs import BUGS, Bug
from gossamer.sim import Plan
from gossamer.sim.scenario import Scenario, find
from gossamer.sim.tools.sweep import run_trial

IS_STORM = {"default": None, "plain": False, "storm": True}
SEEDS_PER_BUG = 10_000  # each bug has its own seeds, so that one lucky plan cannot find several


def failures(scenario: Scenario, method: str, first_seed: int) -> Iterator[bool]:
    """Yield whether each run of the search fails, without end."""
    for seed in count(first_seed):
        if method == "sweep":
            listing = run_trial(scenario, seed, None)
            yield bool(listing.result.broke)
            yield from (bool(run_trial(scenario, seed, fault).result.broke) for fault in listing.faults)
        else:
            yield scenario.run(seed, plan=Plan(is_storm=IS_STORM[method])).broke is not None


def runs_until_find(options: argparse.Namespace, bug: Bug, method: str) -> float:
    """Return the number of the first run that fails, or infinity."""
    logging.disable()
    file = Path(__file__).with_name("bugs") / f"{bug.file}.py"
    scenario = find(f"{file}::{bug.name}_fixed" if options.twins else f"{file}::{bug.name}")
    runs = islice(failures(scenario, method, options.first + SEEDS_PER_BUG * BUGS.index(bug)), options.runs)
    return next((number for number, has_failed in enumerate(runs, 1) if has_failed), math.inf)
