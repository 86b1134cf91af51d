"""Machines and callers as real processes on the hosts of a ``Lan``, each host with its own home and temporary files."""

import json
import os
import signal
import subprocess
import sys
import textwrap
import time
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path

from tests.lan.lan import NEVER_S

# A user's script. It evaluates the expressions that a test sends, and prints each value as JSON.
SCRIPT = """
import json, os, signal, sys
import dask, distributed, items
from gossamer.dask import MeshCluster

signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job of a shell ignores it

def outcome(function, *arguments, **options):
    try:
        return function(*arguments, **options)
    except Exception as error:
        return f"{type(error).__name__}: {error}"

def caught(function, *arguments):
    try:
        function(*arguments)
    except Exception as error:
        return error

def run(function, *arguments, **options):
    return outcome(client.submit(function, *arguments, pure=False, **options).result)

dask.config.set({"lab.shape": (2, 3), "distributed.worker.memory.target": 0.5, "temporary_directory": os.getcwd()})
dask.config.set({"distributed.comm.tls.worker.key": "desk.pem"})

with MeshCluster(**json.loads(sys.argv[1])) as cluster, cluster.get_client() as client:
    for line in sys.stdin:
        print(json.dumps(eval(line), default=str), flush=True)
"""

ITEMS = """
import ctypes, os, resource, subprocess, time
from pathlib import Path

def owner():
    from settings.user import NAME
    return NAME, __file__

def square(number):
    if number is None:
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        ctypes.string_at(0)
    return number * number

def hold(folder):
    subprocess.Popen(["sleep", "1000"], start_new_session=True)
    Path(folder, f"held-on-{Path.home().name}").touch()
    while not Path(folder, "released").exists():
        time.sleep(0.1)
    return Path.home().name
"""

# Without cached bytecode, each of the many processes would compile Dask.
PYTHON_DEFAULTS = {"PYTHONDONTWRITEBYTECODE": "", "PYTHONUNBUFFERED": ""}

_numbers = count()


def until(probe, within_s=NEVER_S):
    deadline = time.monotonic() + within_s
    while not (found := probe()):
        assert time.monotonic() < deadline, f"not within {within_s} s"
        time.sleep(0.2)
    return found


def write_files(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(textwrap.dedent(text))


class Process(subprocess.Popen):
    log: Path

    def said(self):
        return self.log.read_text()

    def wait_for_text(self, text):
        until(lambda: text in self.said() or self.poll() is not None)
        assert text in self.said(), self.said()

    def send(self, expression):
        print(expression, file=self.stdin, flush=True)

    def evaluate(self, expression):
        self.send(expression)
        line = self.stdout.readline()
        assert line, self.said()
        return json.loads(line)


class Lab(ExitStack):
    """Kills the processes that it has started when its block ends."""

    def __init__(self, lan):
        super().__init__()
        self.lan = lan
        self.desk, self.first, self.spare = lan.hosts
        self.secret = ("--secret-file", str(lan.secret_file))

    def python(self, host, *arguments, cwd=None, cores=None, logs_stdout=False, python=sys.executable, **variables):
        (host.data / "tmp").mkdir(parents=True, exist_ok=True)
        places = {"HOME": host.data, "XDG_STATE_HOME": host.data / "state", "TMPDIR": host.data / "tmp"}
        command = ["ip", "netns", "exec", host.space]
        if cores:
            command += ["taskset", "--cpu-list", ",".join(map(str, sorted(os.sched_getaffinity(0))[-cores:]))]
        log = host.data / f"{next(_numbers)}.log"
        with log.open("w") as file:
            process = Process(
                [*command, python, *arguments],
                cwd=cwd or host.data,
                env={**os.environ, **PYTHON_DEFAULTS, **places, **variables},
                stdin=subprocess.PIPE,
                stdout=file if logs_stdout else subprocess.PIPE,
                stderr=file,
                text=True,
            )
        process.log = log
        self.callback(lambda: print(host.name, *arguments[:4], "said:\n", process.said()))
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def gossamer(self, host, *arguments, **options):
        return self.python(host, "-m", "gossamer", *arguments, **options)

    def machine(self, host, *arguments, name=None, cores=1, **variables):
        command = ["run", "gossamer.dask", name or host.name, *(arguments or self.secret)]
        node = self.gossamer(host, *command, cores=cores, logs_stdout=True, **variables)
        node.wait_for_text("ready: ")
        return node

    def caller(self, user, variables=None, **options):
        folder = self.desk.data / user
        package = {"settings/__init__.py": "", "settings/user.py": f"NAME = {user!r}"}
        write_files(folder, {"job.py": SCRIPT, "items.py": ITEMS, **package})
        return self.python(self.desk, str(folder / "job.py"), json.dumps(options), **(variables or {}))


def inside(host, *command):
    return subprocess.check_output(["ip", "netns", "exec", host.space, *command], text=True)


def processes_on(host):
    """Ask the kernel for all processes in the host's namespace, whatever their parents and sessions are."""
    return set(map(int, subprocess.check_output(["ip", "netns", "pids", host.space]).split()))


def cluster_folders(host):
    return set((host.data / "tmp").glob("gossamer-dask-*"))


def cut_power(host):
    for pid in sorted(processes_on(host)):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def change_address(host, address, offline_s=0):
    """As DHCP does on another network. ``address`` is None for a host that stays offline."""
    inside(host, "ip", "-4", "addr", "flush", "dev", "eth0")
    time.sleep(offline_s)
    if address is not None:
        host.address = address
        host.lan.inside(host, f"addr add {address}/24 dev eth0", "route add default via 10.77.0.254 dev eth0")


def block_dask_ports(host):
    chain = "chain input { type filter hook input priority 0; iif eth0 tcp dport 17500-17999 tcp flags == syn drop; }"
    inside(host, "nft", f"table inet firewall {{ {chain}; }}")


def isolate(host, other):
    """As an access point does that keeps its clients apart. ``open_dask_ports`` ends it."""
    chain = f"chain input {{ type filter hook input priority 0; ip saddr {other.address} drop; }}"
    inside(host, "nft", f"table inet isolation {{ {chain}; }}")


def open_dask_ports(host):
    inside(host, "nft", "flush ruleset")
