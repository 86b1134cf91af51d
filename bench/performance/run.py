"""One run of the benches that the page shows, with the machine and the versions."""

import json
import os
import platform
import re
import shutil
import subprocess
import sys
from dataclasses import asdict, dataclass
from importlib.metadata import version
from pathlib import Path

ROOT = Path(__file__).parents[2]
SAVED = Path(__file__).with_name("run.json")
US = "gossamer"
ARGUMENTS = (
    "discovery", "broadcast", "replication", "join", "messages", "agents", "letters", "tasks", "consensus",
    "crdt rates states", "tables", "tables --large", "shared_folder", "embedded registers", "sim",
    "size --plots docs/reference/plots", "idle", "reads 100000", "writes", "orm guest", "commands", "cluster",
)  # fmt: skip
BENCHES = tuple(f"bench.{bench}" for bench in ARGUMENTS)
LIBRARIES = ("eclipse-zenoh", "pyzmq", "ray", "dbos", "temporalio", "pycrdt", "loro", "simloop", "sqlalchemy", "pandas")
SERVERS = ("etcd", "nats-server", "temporal")
LOAD_MAX = 0.5


@dataclass(frozen=True)
class Run:
    """``units`` and ``figures`` are by "bench: what". Each figure has a value for us and for each reference."""

    machine: str
    versions: str
    units: dict[str, str]
    figures: dict[str, dict[str, float]]

    @classmethod
    def measure(cls) -> Run:
        _check_machine()
        run = cls(_machine(), _versions(), {}, {})
        for bench in BENCHES:
            print(f"measuring: {bench}", file=sys.stderr)
            command = [sys.executable, "-m", *bench.split(), "--json"]
            output = subprocess.check_output(command, cwd=ROOT, text=True)
            for line in map(json.loads, re.findall(r'^\{"bench".*', output, re.MULTILINE)):
                name = f"{line['bench']}: {line['what']}"
                run.units.setdefault(name, line["unit"])
                # A variant, such as batches, has plain gossamer among its references.
                references = {who: figure for who, figure in line["beside"].items() if who != US}
                run.figures.setdefault(name, {US: line["seen"], **references})
        return run

    @classmethod
    def load(cls) -> Run:
        return cls(**json.loads(SAVED.read_text(encoding="utf-8")))

    def save(self) -> None:
        SAVED.write_text(json.dumps(asdict(self), indent=1) + "\n", encoding="utf-8")

    def text(self, name: str, who: str = US) -> str:
        """A figure with its unit, and two significant digits: the next run would differ in the third."""
        rounded = float(f"{self.figures[name][who]:.2g}")
        unit = self.units[name].replace("us", "µs")
        gap = "" if unit in ("", "x", "/s") else " "
        return f"{rounded:,.10g}{gap}{unit}"


def _check_machine() -> None:
    if absent := [program for program in (*SERVERS, "parallel") if shutil.which(program) is None]:
        sys.exit(f"put these on PATH first: {', '.join(absent)}")
    if (load := os.getloadavg()[0]) > LOAD_MAX:
        sys.exit(f"this machine has a load of {load:.1f}: end its other work, and try again in a minute")


def _machine() -> str:
    models = re.findall(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(encoding="utf-8"), re.MULTILINE)
    processor = models[0] if models else platform.machine()
    memory_gb = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 1e9
    return f"{os.cpu_count()} cores ({processor}), {memory_gb:.0f} GB, Linux and Python {platform.python_version()}"


def _versions() -> str:
    versions = {library: version(library) for library in LIBRARIES}
    for server in SERVERS:
        printed = subprocess.check_output([server, "--version"], text=True)
        of_server = printed.rpartition("(Server")[2]  # Temporal first names the version of its command
        versions[server] = re.findall(r"\d+\.\d+\.\d+", of_server)[0]
    return ", ".join(f"{name} {number}" for name, number in versions.items())
