"""The CPU time of pushing and pulling 10,000 small files, beside rsync and another installation of gossamer.

One member pushes and another pulls, and both keep a copy. A figure is the sum over both nodes and both commands.
``rsync --fsync`` makes one local copy, without encryption. It needs Linux:
``python -m bench.small_files [--files N] [--beside PYTHON] [--json]``.
"""

import argparse
import io
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, redirect_stdout
from pathlib import Path
from random import Random

from bench.table import Line, show
from tests.mesh.extensions.folders.machines import Machine

ROWS = ("first push and pull", "after one file has changed")
SETTLE_S = 2.1  # no tool may trust a younger timestamp


def write_source(source: Path, files: int) -> None:
    """Write slices of Python code, of 200 to 8,000 bytes."""
    rng = Random(1)
    text = Path(argparse.__file__).read_bytes()
    for number in range(files):
        path = source / f"{number // 500}/{number // 25}/{number}.py"
        path.parent.mkdir(parents=True, exist_ok=True)
        start = rng.randrange(len(text) - 8000)
        path.write_bytes(b"# %d\n" % number + text[start : start + rng.randrange(200, 8000)])


def cpu_s(running: Sequence[int]) -> float:
    """The CPU time of the child processes that have ended, and of those with the ids ``running``."""
    times = os.times()
    total = times.children_user + times.children_system
    for pid in running:
        user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
        total += (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")
    return total


def measure(root: Path, files: int, copy: Callable[[], object], running: Sequence[int] = ()) -> dict[str, float]:
    write_source(root / "source", files)
    seconds = {}
    for row in ROWS:
        (root / "source/main.py").write_text(row)
        time.sleep(SETTLE_S)
        began = cpu_s(running)
        copy()
        seconds[row] = cpu_s(running) - began
        subprocess.run(["diff", "-r", "-x", ".gossamer-folder", "source", "target"], cwd=root, check=True)
    return seconds


def with_gossamer(python: str, root: Path, files: int) -> dict[str, float]:
    root.mkdir()
    # A machine prints its log when it stops.
    with redirect_stdout(io.StringIO()), ExitStack() as cleanup:
        desk = Machine(root / "desk", cleanup, python)
        attic = Machine(root / "attic", cleanup, python)
        running = [desk.start().pid, attic.start(join=desk).pid]

        def copy() -> None:
            desk.run("folder push code ../source", timeout_s=None)
            attic.run("folder pull code ../target", timeout_s=None)

        return measure(root, files, copy, running)


def with_rsync(root: Path, files: int) -> dict[str, float]:
    command = ["rsync", "-a", "--fsync", "source/", "target/"]
    return measure(root, files, lambda: subprocess.run(command, cwd=root, check=True))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=10_000)
    parser.add_argument("--beside", type=Path, metavar="PYTHON", help="the interpreter of another installation")
    options, _ = parser.parse_known_args()
    if sys.platform != "linux":
        show("small_files", [], ["not run: it needs Linux"])
        return
    # All files stay until the end, since ext4 is slow to create files after many were removed.
    with tempfile.TemporaryDirectory(prefix="gossamer-") as folder:
        ours = with_gossamer(sys.executable, Path(folder, "ours"), options.files)
        others = {}
        if options.beside:
            others["other release"] = with_gossamer(
                str(options.beside.absolute()), Path(folder, "other"), options.files
            )
        if shutil.which("rsync"):
            others["rsync"] = with_rsync(Path(folder, "rsync"), options.files)
    lines = []
    for row in ROWS:
        beside = {name: seconds[row] for name, seconds in others.items()}
        lines.append(Line(f"{options.files:,} files, CPU time: {row}", [ours[row]], "s", beside=beside))
    show("small_files", lines)


if __name__ == "__main__":
    main()
