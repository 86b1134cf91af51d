"""Where users wait, beside an earlier release and SQLite: starts, first queries, blocking calls and short commands.

``python -m bench.waits [GROUP...] [--writers] [--json]``, on Linux and in a checkout. The figures are CPU time, and the
sides take turns. ``--writers`` adds the start and the write after 1,000 former writers, whose visits take minutes.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

from bench.release_tree import RELEASE, ROOT, VERSION, source_of
from bench.table import Line, show

US = "gossamer"
ROUNDS = {"members": 5, "tables": 5, "keys": 5, "blocking": 15, "watches": 7, "command": 5}  # calls differ the most
SPEED_MIN = 0.9  # times that of the release, to allow for noise
GUARDED = {  # the figures that have this target
    "start after 90 writers have left",
    "join after 90 writers have left",
    "bulk load",
    "first SQL statement",
    "a third index",
    "a model gains a field",
    "blocking read",
    "blocking add",
    "blocking assignment",
    "blocking edit",
    "a command that writes one record",
}
GROWTHS = {  # a figure, the one with which it is compared, and how many times as long it may take
    "write beside 500 watched tables": ("write beside 1 watched table", 1.3),
    "id in keys(), of 30,000": ("id in keys(), of 3,000", 1.5),
    "first id, of 30,000": ("first id, of 3,000", 1.5),
    "key in map, of 30,000": ("key in map, of 3,000", 1.5),
    "start after 1,000 compacted writers": ("start after 10 compacted writers", 2.0),
    "write after 1,000 compacted writers": ("write after 10 compacted writers", 2.0),
}

Figures = dict[str, dict[str, list[float]]]  # milliseconds in each round, by figure and by side


@contextmanager
def worker(tree: Path, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    """Run ``wait_works`` with the source in ``tree``, in an empty folder."""
    command = [sys.executable, "-P", str(Path(__file__).with_name("wait_works.py")), *arguments]
    with tempfile.TemporaryDirectory() as home:
        env = {**os.environ, "PYTHONPATH": str(tree), "PYTHONDONTWRITEBYTECODE": "", "HOME": home}
        pipe = subprocess.PIPE
        with subprocess.Popen(command, cwd=home, env=env, stdin=pipe, stdout=pipe, text=True) as process:
            yield process


def ask(process: subprocess.Popen[str], work: str) -> dict[str, float]:
    assert process.stdin is not None and process.stdout is not None
    print(work, file=process.stdin, flush=True)
    seconds: dict[str, float] = json.loads(process.stdout.readline())
    return seconds


def measure(sides: dict[str, subprocess.Popen[str]], group: str, rounds: int) -> Figures:
    figures: Figures = defaultdict(lambda: defaultdict(list))
    for process in sides.values():
        ask(process, f"prepare_{group}")
    for number in range(rounds):
        for side in sorted(sides, reverse=bool(number % 2)):
            for name, seconds in ask(sides[side], group).items():
                figures[name][side].append(seconds * 1e3)
    return figures


def lines_of(figures: Figures) -> Iterator[Line]:
    for name, by_side in figures.items():
        beside = {side: median(rounds) for side, rounds in by_side.items() if side != US}
        times = {VERSION: SPEED_MIN} if name in GUARDED else {}
        at_most = None
        if name in GROWTHS:
            smaller, factor = GROWTHS[name]
            at_most = factor * median(figures[smaller][US])
        yield Line(name, by_side[US], "ms", at_most=at_most, beside=beside, times=times)


def main(groups: list[str]) -> None:
    if unknown := set(groups) - ROUNDS.keys():
        sys.exit(f"unknown group {min(unknown)}: choose from {', '.join(ROUNDS)}")
    lines: list[Line] = []
    with source_of(RELEASE, "waits") as tree, ExitStack() as running:
        sides = {
            US: running.enter_context(worker(ROOT)),
            VERSION: running.enter_context(worker(tree)),
            "SQLite": running.enter_context(worker(ROOT, "--sqlite")),
        }
        for group in groups or ROUNDS:
            lines += lines_of(measure(sides, group, ROUNDS[group]))
        if "--writers" in sys.argv:
            lines += lines_of(measure({US: sides[US]}, "compacted", 5))
    show("waits", lines, ["medians; tables have 30,000 records and two indexes"])


if __name__ == "__main__":
    main([word for word in sys.argv[1:] if not word.startswith("--")])
