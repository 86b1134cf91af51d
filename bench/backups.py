"""The CPU time and the memory of encrypted backups, beside plain ones, for nodes of two sizes.

Each figure is that of a whole command. It needs Linux and the extra age: ``python -m bench.backups [--json]``.
"""

import os
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pyrage

from bench.table import Line, show

SIZES_MIB = (50, 300)
ROUNDS = 3
CPU_RATIO_MAX = 1.5
# The node is filled in another process, since a child's peak memory begins at that of its parent.
FILL = """
import os, sys
from gossamer import Node
with Node("shop", data=sys.argv[1], listen="127.0.0.1:0", discovery=False) as node:
    for _ in range(int(sys.argv[2]) // 10):
        node.blobs.put(os.urandom(10 << 20))
"""


class Cost(NamedTuple):
    cpu_s: float
    memory_mb: float


def run(*arguments: str | Path) -> Cost:
    command = [sys.executable, "-m", "gossamer", *arguments]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise subprocess.CalledProcessError(os.waitstatus_to_exitcode(status), command)
    return Cost(usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024 / 1e6)


def measure(folder: Path, size_mib: int) -> Iterator[Line]:
    data = folder / "shop"
    subprocess.run([sys.executable, "-c", FILL, data, str(size_mib)], check=True)
    key = pyrage.x25519.Identity.generate()
    identity = folder / "key"
    identity.write_text(str(key))
    costs = defaultdict[tuple[str, str], list[Cost]](list)
    for _ in range(ROUNDS):
        for kind, options in (("plain", []), ("encrypted", ["--encrypt-to", str(key.to_public())])):
            with tempfile.TemporaryDirectory(dir=folder) as target:
                file = Path(target, "file")
                restored = Path(target, "restored")
                costs["backup", kind].append(run("backup", file, "--data", data, *options))
                costs["restore", kind].append(run("restore", file, "--data", restored, "--identity", identity))
    for action in ("backup", "restore"):
        what = f"encrypted {action} of {size_mib} MiB"
        cpu_s, memory_mb = zip(*costs[action, "encrypted"], strict=True)
        plain = Cost(*map(statistics.median, zip(*costs[action, "plain"], strict=True)))
        target_ratio = {"plain": 1 / CPU_RATIO_MAX} if action == "backup" else {}
        yield Line(f"{what}, CPU", cpu_s, "s", beside={"plain": plain.cpu_s}, times=target_ratio)
        yield Line(f"{what}, memory", memory_mb, "MB", beside={"plain": plain.memory_mb})


def main() -> None:
    lines: list[Line] = []
    for size_mib in SIZES_MIB:
        with tempfile.TemporaryDirectory() as folder:
            lines += measure(Path(folder), size_mib)
    show("backups", lines)


if __name__ == "__main__":
    main()
