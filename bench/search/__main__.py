"""The runs until the default search, plain seeds, storms and sweeps first find each of the classic bugs in ``bugs/``.

``python -m bench.search [--runs N] [--first SEED] [--twins]`` prints a table. With ``--twins`` it runs the fixed
programs instead, and exits with 1 if one fails. The counts do not depend on the machine.
"""

import argparse
import math
from concurrent.futures import ProcessPoolExecutor
from statistics import median

from bench.search.bugs import BUGS, Bug
from bench.search.runs import runs_until_find

METHODS = ("default", "plain", "storm", "sweep")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=200, help="the limit for each bug and method")
    parser.add_argument("--first", type=int, default=0, help="is added to all seeds")
    parser.add_argument("--twins", action="store_true", help="run the fixed programs")
    parser.add_argument("--methods", nargs="+", choices=METHODS, default=METHODS)
    options = parser.parse_args()

    def print_row(title: str, needs: str, counts: list[float]) -> None:
        cells = [f"over {options.runs}" if runs == math.inf else f"{runs:g}" for runs in counts]
        print(f"| {' | '.join([title, needs, *cells])} |", flush=True)

    print(f"| bug | faults that it needs | {' | '.join(options.methods)} |")
    print("| --- " * (2 + len(options.methods)) + "|")
    rows: dict[Bug, list[float]] = {}
    with ProcessPoolExecutor() as pool:
        searches = {bug: [pool.submit(runs_until_find, options, bug, how) for how in options.methods] for bug in BUGS}
        for bug, futures in searches.items():
            rows[bug] = [future.result() for future in futures]
            print_row(bug.summary, "several" if bug.needs_several_faults else "one", rows[bug])
    for needs, is_several in (("several", True), ("one", False)):
        alike = [counts for bug, counts in rows.items() if bug.needs_several_faults == is_several]
        print_row("**median**", needs, [median(column) for column in zip(*alike, strict=True)])
    print_row("**median**", "any", [median(column) for column in zip(*rows.values(), strict=True)])
    if options.twins and any(min(counts) < math.inf for counts in rows.values()):
        raise SystemExit(1)


if __name__ == "__main__":
    main()
