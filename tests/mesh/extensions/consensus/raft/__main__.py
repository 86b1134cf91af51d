"""``python -m tests.mesh.extensions.consensus.raft --seeds 2000`` runs the core under random faults.

``--mutants`` breaks it.
"""

from __future__ import annotations

import argparse
from collections import Counter

from tests.mesh.extensions.consensus.raft.chaos import Chaos
from tests.mesh.extensions.consensus.raft.mutants import MUTANTS


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=200)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--mutants", action="store_true", help="show the script and the first seed that find each")
    options = parser.parse_args()
    seeds = range(options.first, options.first + options.seeds)
    if options.mutants:
        missed = 0
        for name, mutant in MUTANTS.items():
            found = [each for each in (mutant.script and mutant.find(range(0)), mutant.find(seeds)) if each]
            print(name, *(found or ["NOT FOUND"]), sep="\n    ", flush=True)
            missed += not found
        return int(missed > 0)
    total: Counter[str] = Counter()
    for seed in seeds:
        try:
            total += Chaos(seed).run()
        except Exception as error:
            error.add_note(f"replay: python -m tests.mesh.extensions.consensus.raft --first {seed} --seeds 1")
            raise
    print(f"{len(seeds)} seeds passed:", ", ".join(f"{count} {what}" for what, count in total.items()))
    return 0


raise SystemExit(main())
