"""Threads that use a blocking node may finish after the main thread. After Ctrl-C, their time is limited."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

WAIT_S = 120.0  # only a failing test waits this long
CTRL_C = "signal.raise_signal(signal.SIGINT)"

PROGRAM = """
import asyncio, multiprocessing, signal, sys, threading
from contextlib import ExitStack
from gossamer import Agent, Closed, Node, NodeConfig
from gossamer.transport.system import program_end

program_end.GRACE_S = 0

agent = Agent("worker")
has_begun = threading.Semaphore(0)

@agent.task("job")
async def job(seconds: float) -> str:
    has_begun.release()
    while threading.main_thread().is_alive():
        await asyncio.sleep(0.01)
    await asyncio.sleep(seconds)
    return "done"

def new_node(grace_s=0):
    node = Node(listen="127.0.0.1:0", discovery=False, secret="a secret", config=NodeConfig(grace_s=grace_s))
    node.add(agent)
    return node

def open_node(grace_s=0):
    return ExitStack().enter_context(new_node(grace_s))

def poll(mesh):
    has_begun.release()
    while True:
        mesh.run(lambda _: None)

def wait(mesh):
    mesh.submit("job", 3600).result()

def finish(mesh):
    print(mesh.submit("job", 0.3).result())

def own_block(_):
    with new_node() as node:
        poll(node)

def start(mesh, *works):
    def run(work):
        try:
            work(mesh)
        except Closed:
            sys.stdout.write("closed\\n")
    for work in works:
        threading.Thread(target=run, args=(work,)).start()
        has_begun.acquire()

signal.signal(signal.SIGINT, signal.default_int_handler)
"""


def output_of(folder: Path, main: str) -> list[str]:
    (folder / "app.py").write_text(PROGRAM + main)
    command = [sys.executable, "app.py"]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=WAIT_S)
    assert "Exception in" not in done.stderr and "Exception ignored" not in done.stderr, done.stderr
    return done.stdout.split()


def test_ctrl_c_stops_the_node(tmp_path: Path) -> None:
    assert output_of(tmp_path, f"start(open_node(), wait, own_block, poll)\n{CTRL_C}") == ["closed"] * 3


def test_ctrl_c_leaves_time_for_last_writes(tmp_path: Path) -> None:
    assert output_of(tmp_path, f"program_end.GRACE_S = 3600\nstart(open_node(), finish)\n{CTRL_C}") == ["done"]


def test_ctrl_c_leaves_threads_the_longest_grace_of_the_nodes(tmp_path: Path) -> None:
    assert output_of(tmp_path, f"hasty = open_node()\nstart(open_node(3600), finish)\n{CTRL_C}") == ["done"]


def test_the_grace_of_a_closed_node_does_not_delay_ctrl_c(tmp_path: Path) -> None:
    main = f"with new_node(3600) as closed: pass\nstart(open_node(), poll)\n{CTRL_C}"
    assert output_of(tmp_path, main) == ["closed"]


def test_a_node_that_is_still_starting_stops_too(tmp_path: Path) -> None:
    main = """
class Slow(Node):
    async def start(self):
        await super().start()
        has_begun.release()
        while not program_end._grace_is_over.is_set():
            await asyncio.sleep(0.01)

config = NodeConfig(grace_s=0)
start(None, lambda _: poll(ExitStack().enter_context(Slow(listen="127.0.0.1:0", discovery=False, config=config))))
"""
    assert output_of(tmp_path, main + CTRL_C) == ["closed"]


@pytest.mark.parametrize(
    "end", ["", "sys.exit()", "raise KeyError", f"import code; code.InteractiveConsole(globals()).push({CTRL_C!r})"]
)
def test_any_other_end_lets_a_thread_wait_for_its_result(tmp_path: Path, end: str) -> None:
    assert output_of(tmp_path, f"start(open_node(), finish)\n{end}") == ["done"]


@pytest.mark.posix
def test_a_child_process_that_returns_lets_its_threads_finish(tmp_path: Path) -> None:
    main = "multiprocessing.get_context('fork').Process(target=lambda: start(open_node(), finish)).start()"
    assert output_of(tmp_path, main) == ["done"]
