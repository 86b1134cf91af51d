"""Runs the histories of many seeds: ``python -m tests.mesh.state.merges FIRST COUNT``. A count of 1 prints the history.

Exit code 0: all agree with a plain merge; 1: one does not.
"""

from __future__ import annotations

import gc
import logging
import sys
import time
import traceback
from collections import Counter

from tests.mesh.state.merges.history import INGREDIENTS, Differs, run_history


def main(first: int = 0, count: int = 40) -> int:
    if count > 1:
        logging.disable()  # each sleep and each restore logs a warning
    gc.freeze()  # or each collection would walk all modules
    seen: Counter[str] = Counter()
    failed = 0
    began = time.process_time()
    for seed in range(first, first + count):
        try:
            seen += run_history(seed, print) if count == 1 else run_history(seed)
        except Differs as differs:
            failed += 1
            print(f"seed {seed}, {differs}", flush=True)
        except Exception:  # noqa: BLE001 - the other seeds continue
            failed += 1
            print(f"seed {seed}, error: {traceback.format_exc(None if count == 1 else -2)}", flush=True)
        if (seed + 1 - first) % 50 == 0:
            print(f"{seed + 1 - first} run, {failed} failed", flush=True)
    seconds = (time.process_time() - began) / count
    for ingredient in ("edit", *INGREDIENTS) if count > 1 else ():
        print(f"{seen[ingredient]:7} {ingredient}")
    print(f"{count - failed} of {count} histories agree with a plain merge; each took {seconds:.2f} s of CPU time")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
