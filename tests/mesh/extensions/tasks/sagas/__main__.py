"""Runs ``FIRST COUNT`` seeds, or shows the one seed ``FIRST``. Exit code 0: all laws held; 1: one was broken."""

import logging
import sys
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

from gossamer import MeshError
from gossamer.sim import SimError
from tests.mesh.extensions.tasks.sagas.laws import situations, violations
from tests.mesh.extensions.tasks.sagas.story import run


def main(first: int, count: int | None = None) -> int:
    if count is not None:
        logging.disable(logging.CRITICAL)
    failed, reached = 0, Counter()
    for seed in range(first, first + (count or 1)):
        try:
            with TemporaryDirectory() as folder:
                history = run(seed, Path(folder))
        except (SimError, MeshError) as error:
            if count is None:
                raise
            failed += 1
            print(f"seed {seed} [no node fails] {error!r}", flush=True)
            continue
        if count is None:
            print(history.source, *history.entries, history.states, sep="\n")
        reached.update(situations(history))
        found = list(violations(history))
        failed += bool(found)
        for text in found:
            print(f"seed {seed} {text}", flush=True)
    print(*(f"{seeds:6} {name}" for name, seeds in sorted(reached.items())), sep="\n")
    print(f"{failed} of {count or 1} seeds failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
