"""Functions under ``gossamer run`` can use ``multiprocessing``."""

from __future__ import annotations

import json
import multiprocessing
import os
import signal
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.mesh.cli.nodes import Nodes

PROGRAM = """
import multiprocessing, signal
from concurrent.futures import ProcessPoolExecutor
from gossamer import Agent

agent = Agent("pools")

def square(x):
    return x * x

def idle(began):
    began.set()
    signal.pause()

@agent.capability("pool")
def pool(method: str) -> list[int]:
    context = multiprocessing.get_context(method)
    (worker := context.Process(target=signal.pause)).start()
    worker.terminate()
    worker.join(60)
    worker.kill()
    with ProcessPoolExecutor(1, context) as workers:
        return [worker.exitcode, workers.submit(square, 3).result()]

@agent.capability("fork")
def fork() -> int:
    context = multiprocessing.get_context("fork")
    (worker := context.Process(target=idle, args=[began := context.Event()])).start()
    began.wait()
    return worker.pid
"""


@pytest.fixture
def program(nodes: Nodes) -> str:
    (file := nodes.folder / "pools.py").write_text(PROGRAM)
    return str(file)


def listening(pid: int) -> set[str]:
    """The listening sockets of a process: see proc_net(5)."""
    tcp, unix = (map(str.split, Path(f"/proc/net/{each}").read_text().splitlines()) for each in ("tcp", "unix"))
    inodes = [row[9] for row in tcp if row[3] == "0A"] + [row[6] for row in unix if row[3] == "00010000"]
    held = set()
    for each in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # closed meanwhile
            held.add(str(each.readlink()))
    return held & {f"socket:[{each}]" for each in inodes}


def call(nodes: Nodes, *arguments: str):
    done = nodes.run("call", *arguments, "--timeout", "120")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_workers_find_the_functions_of_the_file_and_can_be_terminated(nodes: Nodes, program: str) -> None:
    node = nodes.start("ann", program=program)
    for method in multiprocessing.get_all_start_methods():
        assert call(nodes, "pool", f"method={method}") == [-signal.SIGTERM, 9]
    node.terminate()
    assert node.wait() == 0


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_a_worker_that_outlives_its_node_does_not_listen_in_its_place(nodes: Nodes, program: str) -> None:
    node = nodes.start("ann", "--web", "127.0.0.1:0", program=program)
    worker = call(nodes, "fork")
    nodes.callback(os.kill, worker, signal.SIGKILL)
    assert listening(node.pid) and not listening(worker)
    node.kill()
    node.wait()
    nodes.start("ann", program=program)
