"""``gossamer exec`` and ``each`` on three nodes, beside GNU parallel: ``python -m bench.commands [ITEMS] [--json]``.

The nodes listen on loopback, and offer two cores each. GNU parallel gets six jobs. The figures are wall time, from the
start of the command line to its end, and the sides take turns. An item sleeps, so that this machine's cores stand in
for those of three.
"""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

from bench.table import Line, show
from tests.lan.lan import Loopback

MACHINES = 3
CORES = 2
TURNS = 3


def seconds(command: list[str], folder: Path) -> float:
    began = time.perf_counter()
    subprocess.run(command, cwd=folder, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    return time.perf_counter() - began


def figures(nodes: Loopback, folder: Path, count: int) -> Iterator[Line]:
    def typed(verb: str, *words: str) -> float:
        shutil.rmtree(folder / "out", ignore_errors=True)
        return seconds([*nodes.hosts[0].gossamer, verb, "--data", str(nodes.hosts[0].data), *words], folder)

    yield Line("exec -- true on three machines", [typed("exec", "--", "true") for _ in range(9)], "s", at_most=1)
    names = [f"in/{number}" for number in range(count)]
    (folder / "in").mkdir()
    for name in names:
        (folder / name).write_bytes(os.urandom(10_000))
    for pause, ratio_max in (("0.5", 1.15), ("0", None)):
        script = folder / "job.sh"
        script.write_text(f'#!/bin/sh\nsleep {pause}; cp "$1" "$1.copy"\n')
        script.chmod(0o755)
        ours, theirs = [], []
        for _ in range(TURNS):
            ours.append(typed("each", *names, "--send", "job.sh", "--to", "out", "--", "./job.sh"))
            theirs.append(seconds(["parallel", "-j", str(MACHINES * CORES), "./job.sh", ":::", *names], folder))
        ratios = [our / their for our, their in zip(ours, theirs, strict=True)]
        note = f"{median(ours):.1f} s, GNU parallel {median(theirs):.1f} s"
        yield Line(f"each, {count} items of {pause} s", ratios, "x", at_most=ratio_max, note=note)
    with (folder / "large").open("wb") as file:
        file.writelines(os.urandom(1 << 20) for _ in range(256))
    words = ("large", "--on", "h1", "--to", "out", "--", "cp", "{}", "copy")
    yield Line("256 MiB there and back", [typed("each", *words) for _ in range(TURNS)], "s")


def main() -> None:
    if shutil.which("parallel") is None:
        sys.exit("this bench needs GNU parallel")
    count = int(next((word for word in sys.argv[1:] if word.isdecimal()), 200))
    with tempfile.TemporaryDirectory() as home:
        folder = Path(home)
        nodes = Loopback(MACHINES, folder)
        try:
            nodes.start("--allow-exec", "--set", f"exec.cores_max={CORES}")
            nodes.all_alive(10)
            show("commands", [*figures(nodes, folder, count)])
        finally:
            nodes.leave()


if __name__ == "__main__":
    main()
