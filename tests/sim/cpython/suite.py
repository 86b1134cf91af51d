"""Runs cases of the interpreter's own ``test`` package, each in a forked process: on a simulated host, or on Linux."""

import gc
import importlib
import inspect
import os
import re
import runpy
import shutil
import signal
import sys
import tempfile
import time
import unittest
from fnmatch import fnmatchcase
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

from gossamer.sim import NotReached, World

HERE = Path(__file__).parent
FUTURES = ("as_completed", "deadlock", "init", "process_pool", "shutdown", "thread_pool", "wait")
GROUPS = {
    **{name: [f"test.test_{name}"] for name in ("socket", "select", "selectors", "poll", "epoll", "subprocess")},
    "multiprocessing": ["tests.sim.cpython.multiprocessing_cases"],
    "concurrent_futures": [f"test.test_concurrent_futures.test_{name}" for name in FUTURES],
    **{f"asyncio_{name}": [f"test.test_asyncio.test_{name}"] for name in ("streams", "sock_lowlevel", "subprocess")},
}
# Never run: other address families and start methods, and whatever names another machine or changes this one.
OTHER_SYSTEMS = re.compile(
    "CAN|ISOTP|J1939|RDS|TIPC|VSOCK|Bluetooth|Qipcrtr|HyperV|Crypto|SCTP|UDPLITE|Forkserver|PoolFork|Win32"
)
OUTSIDE = re.compile(
    r"\w\.(org|net|com|de)\b|transient_internet|sethostname|gethostby|getfqdn|<broadcast>|ff02"
    r"|\b(?!127\.|0\.0\.0\.0)\d+\.\d+\.\d+\.\d+"
)
VIRTUAL_LIMIT_S = 400
REAL_LIMIT_S = 100  # longer than the simulator takes to end a real wait


class Difference(NamedTuple):
    """A row of ``differences.md``."""

    patterns: list[str]
    is_refused: bool  # whether the design refuses what its cases need


def differences():
    rows = [line.split(" | ") for line in (HERE / "differences.md").read_text().splitlines()[2:]]
    return [Difference(re.search("<!-- (.*) -->", text)[1].split(), kind == "| refused") for kind, text in rows]


def difference_of(name, known):
    return next((row for row in known if any(fnmatchcase(name, f"*.{pattern}") for pattern in row.patterns)), None)


def is_installed(group):
    """Many builds of Python come without its tests, and some with only a part."""
    module = "test._test_multiprocessing" if group == "multiprocessing" else GROUPS[group][0]
    try:
        return find_spec(module) is not None
    except ImportError:
        return False


def cases_of(group):
    names = []
    for module in GROUPS[group]:
        for case in _flatten(unittest.defaultTestLoader.loadTestsFromModule(importlib.import_module(module))):
            kind = type(case).__name__
            if not OTHER_SYSTEMS.search(kind) and not OUTSIDE.search(_source_of(case)):
                names.append(f"{module}.{kind}.{_method_of(case)}")
    return [*dict.fromkeys(names)]


def _flatten(suite):
    for item in suite:
        yield from _flatten(item) if isinstance(item, unittest.TestSuite) else [item]


def _method_of(case):
    return case.id().rpartition(".")[2]


def _source_of(case):
    try:
        return inspect.getsource(getattr(case, _method_of(case)))
    except OSError, TypeError:
        return ""


def on_linux(name):
    sys.argv = ["case.py", name]
    runpy.run_path(str(Path("case.py").absolute()), run_name="__main__")


def on_a_host(name):
    try:
        with World(seed=0) as world:
            # Where `test` comes from PYTHONPATH, each process would otherwise load its own copy, as it does of an app.
            host = world.host("app", "case.py", args=[name], share=["test", "tests"])
            world.run_until(lambda: host.exit_code is not None, within=VIRTUAL_LIMIT_S)
            verdict = host.path("verdict").read_text()
    except NotReached as error:
        verdict = f"hangs in virtual time: {error.__notes__}"
    except BaseException as error:  # noqa: BLE001 - the verdict
        verdict = f"differs {type(error).__name__}: {error}"
    Path("verdict").write_text(verdict)


def run_all(run, names, jobs):
    """Return the verdict of each case. Its first word is "passed", "skipped", "differs" or "hangs"."""
    with World():  # so that no case pays for the first world
        pass
    gc.freeze()
    waiting = [*reversed(names)]
    running = {}
    verdicts = {}
    while waiting or running:
        while waiting and len(running) < jobs:
            name = waiting.pop()
            folder = Path(tempfile.mkdtemp())
            running[_fork(run, name, folder)] = name, folder, time.monotonic() + REAL_LIMIT_S
        time.sleep(0.003)
        for pid, (name, folder, deadline) in [*running.items()]:
            is_late = time.monotonic() > deadline
            if is_late or os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                os.killpg(pid, signal.SIGKILL)
                os.waitpid(pid, 0)
                del running[pid]
                missing = "hangs in real time" if is_late else "differs: the interpreter ended"
                verdicts[name] = (folder / "verdict").read_text() if (folder / "verdict").exists() else missing
                shutil.rmtree(folder, ignore_errors=True)
    return verdicts


def _fork(run, name, folder):
    if pid := os.fork():
        return pid
    try:
        os.setsid()
        os.chdir(folder)
        null = os.open(os.devnull, os.O_RDWR)
        for number in range(3):
            os.dup2(null, number)
        shutil.copy(HERE / "case.py", folder)
        run(name)
    finally:
        os._exit(0)
