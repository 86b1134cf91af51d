"""The traffic of a push after one of 1,000 files of 100 KiB has changed, as a share of the folder's size.

Three real nodes run on hosts of their own, and two of them pull the folder. The figure is all that the hosts' network
interfaces send, with headers and gossip. It needs Linux and root: ``python -m bench.folder_push [--json]``.
"""

import json
import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

from bench.table import Line, show
from tests.lan.lan import Lan

FILES = 1000
FILE_BYTES = 100 << 10
ROUNDS = 3
SETTLE_S = 10.0  # keepers compare their copies a few seconds after a put, which counts too


def sent_bytes(lan: Lan) -> int:
    total = 0
    for host in lan.hosts:
        (link,) = json.loads(subprocess.check_output(["ip", "-n", host.space, "-s", "-j", "link", "show", "eth0"]))
        total += link["stats64"]["tx"]["bytes"]
    return total


def measure(lan: Lan, source: Path) -> tuple[float, float]:
    """Push, and pull on the other hosts. Returns the traffic in percent, and the seconds of the push."""
    desk, *others = lan.hosts
    before = sent_bytes(lan)
    began = time.perf_counter()
    desk.run("folder", "push", "data", str(source)).check_returncode()
    seconds = time.perf_counter() - began
    for host in others:
        copy = lan.folder / f"copy-{host.name}"
        host.run("folder", "pull", "data", str(copy)).check_returncode()
        assert all(file.read_bytes() == (copy / file.name).read_bytes() for file in source.iterdir())
    time.sleep(SETTLE_S)
    return 100 * (sent_bytes(lan) - before) / (FILES * FILE_BYTES), seconds


def main() -> None:
    if shutil.which("ip") is None or os.geteuid() != 0:
        show("folders", [], ["not run: it needs Linux, root and iproute2"])
        return
    with tempfile.TemporaryDirectory(prefix="gossamer-") as folder, Lan(3, Path(folder)) as lan:
        source = lan.folder / "source"
        source.mkdir()
        for number in range(FILES):
            (source / f"{number}.bin").write_bytes(os.urandom(FILE_BYTES))
        lan.start()
        lan.all_alive(within_s=30)
        first_share, first_s = measure(lan, source)
        rounds = []
        for number in range(ROUNDS):
            (source / f"{number}.bin").write_bytes(os.urandom(FILE_BYTES))
            rounds.append(measure(lan, source))
    shares, seconds = zip(*rounds, strict=True)
    traffic = Line("traffic after one changed file", shares, "%", at_most=2.0, beside={"first push": first_share})
    show("folders", [traffic, Line("time of that push", seconds, "s", beside={"first push": first_s})])


if __name__ == "__main__":
    main()
