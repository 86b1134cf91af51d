"""Runs the cases of many seeds, or shows one. Exit code 0: all laws held; 1: a case failed."""

from __future__ import annotations

import argparse
import sys
import time
import traceback
from collections import Counter
from dataclasses import replace
from functools import partial
from multiprocessing import get_context

from tests.mesh.extensions.tasks.promises.case import Case, smaller
from tests.mesh.extensions.tasks.promises.generator import case_of
from tests.mesh.extensions.tasks.promises.laws import Violation, report, violations
from tests.mesh.extensions.tasks.promises.simulation import simulate
from tests.mesh.extensions.tasks.promises.situations import situations

SEEDS_PER_PROCESS = 50


def draw(options: argparse.Namespace, seed: int) -> Case:
    case = case_of(seed, simple=options.simple)
    return replace(case, faults=()) if options.no_faults else case


def judge(options: argparse.Namespace, seed: int) -> tuple[int, list[Violation], dict[str, bool], float]:
    """The seed, its violations, its situations, and its processor time."""
    began = time.process_time()
    try:
        history = simulate(draw(options, seed))
        return seed, violations(history), situations(history), time.process_time() - began
    except KeyboardInterrupt:
        raise
    except BaseException:  # noqa: BLE001 - also ``NotSimulated``; the other seeds continue
        return seed, [Violation("crash", traceback.format_exc(-2))], {}, time.process_time() - began


def run_many(options: argparse.Namespace) -> bool:
    failed, seconds, laws, reached = 0, {}, Counter[str](), Counter[str]()
    # Only a fork has the functions of a package's ``__main__``, which other start methods do not import.
    with get_context("fork").Pool(options.jobs, maxtasksperchild=SEEDS_PER_PROCESS) as pool:
        seeds = range(options.first, options.first + options.seeds)
        for seed, found, happened, took in pool.imap(partial(judge, options), seeds):
            names = list(dict.fromkeys(each.law for each in found))
            seconds[seed] = took
            laws.update(names)
            reached.update({name: int(each) for name, each in happened.items()})
            if found:
                failed += 1
                print(f"seed {seed} [{', '.join(names)}] {' '.join(found[0].text.split()):.200}", flush=True)
    for title, counts in (("cases that reached", sorted(reached.items())), ("cases that broke", laws.most_common())):
        print(f"\n{title}:", *(f"{count:6} {name}" for name, count in counts), sep="\n")
    slowest = max(seconds, key=seconds.get)
    print(f"\n{failed} of {len(seeds)} failed, in {sum(seconds.values()):.0f} s of processor time", end="; ")
    print(f"seed {slowest} took the most, {seconds[slowest]:.1f} s")
    return not failed


def shrink(case: Case, law: str) -> Case:
    """A case that breaks the same law, and has no part that can be removed."""
    at, misses = 0, 0
    while misses < len(variants := smaller(case)):
        variant = variants[at % len(variants)]
        if any(each.law == law for each in violations(simulate(variant))):
            case, misses = variant, 0
        else:
            at, misses = at + 1, misses + 1
    return case


def run_one(options: argparse.Namespace) -> bool:
    case = draw(options, options.seed)
    history = simulate(case)
    if options.shrink and (found := violations(history)):
        case = shrink(case, found[0].law)
        history = simulate(case)
    if options.verbose or options.shrink:
        print(case, *(history.entries if options.verbose else ()), sep="\n")
    found = violations(history)
    print(report(found) or "all laws held")
    return not found


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.mesh.extensions.tasks.promises", description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first of many seeds")
    parser.add_argument("--seeds", type=int, default=20, help="how many")
    parser.add_argument("--jobs", type=int, default=1, help="processes")
    parser.add_argument("--seed", type=int, help="run only this seed")
    parser.add_argument("-v", "--verbose", action="store_true", help="with --seed: print the case and its timeline")
    parser.add_argument("--shrink", action="store_true", help="with --seed: reduce the case first")
    parser.add_argument("--simple", action="store_true", help="sequential programs with plain values")
    parser.add_argument("--no-faults", action="store_true", help="omit the faults of each case")
    options = parser.parse_args()
    return 0 if (run_many if options.seed is None else run_one)(options) else 1


if __name__ == "__main__":
    sys.exit(main())
