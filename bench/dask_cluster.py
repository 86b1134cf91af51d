"""The CPU time of a ``MeshCluster``, in turns with a Dask cluster that is started by hand with TLS.

A caller and two machines with a worker for each core run on hosts of their own. The figures count every process on
those hosts. The machines' nodes run before the start, as services do, and do not run beside the reference.
It needs Linux, root and the extra ``dask``: ``python -m bench.dask_cluster [--json]``.
"""

import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from importlib.util import find_spec
from pathlib import Path

from bench.table import Line, show
from gossamer.mesh.integrations.dask.certificate import new_credentials
from tests.lan.lan import Host, Lan, eventually

CALLER = Path(__file__).with_name("dask_caller.py")
ROUNDS = 3
RATIO_MAX = 1.2
SCHEDULER_PORT = 8786


class Turn(ExitStack):
    """The processes of one cluster. They end with the ``with`` block."""

    def __init__(self, lan: Lan) -> None:
        super().__init__()
        self._lan = lan
        home = self.enter_context(tempfile.TemporaryDirectory(dir=lan.folder))
        self.variables = {"PATH": os.environ["PATH"], "HOME": home, "TMPDIR": home}

    def python(self, host: Host, arguments: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            ["ip", "netns", "exec", host.space, sys.executable, *arguments.split()],
            cwd=self._lan.folder,
            env=self.variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.enter_context(process)
        self.callback(self._kill_all)
        return process

    def cpu_s(self) -> float:
        """Of all processes on the hosts, and of their children that have ended."""
        ticks = 0
        for pid in self._pids():
            with suppress(FileNotFoundError, ProcessLookupError):
                fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
                ticks += sum(map(int, fields[11:15]))  # utime, stime, cutime and cstime of proc_pid_stat(5)
        return ticks / os.sysconf("SC_CLK_TCK")

    def measure(self, caller: subprocess.Popen[str], before_s: float) -> dict[str, float]:
        """Return the CPU seconds of each phase of the caller."""
        assert caller.stdout is not None
        phases = {}
        for line in caller.stdout:
            after_s = self.cpu_s()
            phases[line.strip()] = after_s - before_s
            before_s = after_s
            print(file=caller.stdin, flush=True)
        if caller.wait() != 0:
            raise RuntimeError("the caller has failed: see its output above")
        return phases

    def _pids(self) -> Iterator[int]:
        for host in self._lan.hosts:
            yield from map(int, subprocess.check_output(["ip", "netns", "pids", host.space]).split())

    def _kill_all(self) -> None:
        def none_is_left() -> bool:
            pids = [*self._pids()]
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            return not pids

        eventually(none_is_left, within_s=30)


def start_machines(turn: Turn, lan: Lan) -> None:
    """Start a node on each host but the first, which is the caller's."""
    for host in lan.hosts[1:]:
        node = turn.python(host, f"-u -m gossamer run gossamer.dask {host.name} --secret-file mesh.secret")
        assert node.stdout is not None
        if not any(line.startswith("ready:") for line in node.stdout):
            raise RuntimeError("a node did not start: see its output above")


def on_the_mesh(lan: Lan) -> dict[str, float]:
    desk = lan.hosts[0]
    with Turn(lan) as turn:
        start_machines(turn, lan)
        before_s = turn.cpu_s()
        return turn.measure(turn.python(desk, CALLER.name), before_s)


def by_hand(lan: Lan) -> dict[str, float]:
    """With the settings of a ``MeshCluster``: its kind of key, few logs, and a dashboard only on the scheduler."""
    from dask.system import CPU_COUNT

    desk, *machines = lan.hosts
    scheduler = f"tls://{desk.address}:{SCHEDULER_PORT}"
    credentials = new_credentials()
    pem = lan.folder / "dask.pem"
    pem.write_text(credentials.certificate + credentials.key)
    with Turn(lan) as turn:
        for setting in ("CA_FILE", "SCHEDULER__CERT", "WORKER__CERT", "CLIENT__CERT"):
            turn.variables[f"DASK_DISTRIBUTED__COMM__TLS__{setting}"] = str(pem)
        turn.variables["DASK_DISTRIBUTED__COMM__REQUIRE_ENCRYPTION"] = "True"
        turn.variables["DASK_LOGGING__DISTRIBUTED"] = "error"
        turn.python(desk, f"-m dask scheduler --protocol tls --host {desk.address} --port {SCHEDULER_PORT}")
        for host in machines:
            turn.python(host, f"-m dask worker {scheduler} --nworkers {CPU_COUNT} --nthreads 1 --no-dashboard")
        return turn.measure(turn.python(desk, f"{CALLER.name} {scheduler}"), before_s=0.0)


def measure(lan: Lan, rounds: int) -> list[Line]:
    shutil.copy(CALLER, lan.folder)  # in its own folder, all other benches would travel with it
    turns = [(on_the_mesh(lan), by_hand(lan)) for _ in range(rounds)]
    ours, references = zip(*turns, strict=True)
    return [
        Line(
            f"CPU time of {phase}",
            [turn[phase] for turn in ours],
            "s",
            beside={"by hand": statistics.median(turn[phase] for turn in references)},
            times={"by hand": 1 / RATIO_MAX},
        )
        for phase in ours[0]
    ]


def main() -> None:
    if shutil.which("ip") is None or os.geteuid() != 0 or find_spec("distributed") is None:
        show("dask_cluster", [], ["not run: it needs Linux, root, iproute2 and the extra `dask`"])
        return
    with tempfile.TemporaryDirectory(prefix="gossamer-") as folder, Lan(3, Path(folder)) as lan:
        show("dask_cluster", measure(lan, ROUNDS))


if __name__ == "__main__":
    main()
