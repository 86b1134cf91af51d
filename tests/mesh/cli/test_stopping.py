"""A node stops gracefully at the first signal, and at once at the second."""

from __future__ import annotations

import json
import logging
import signal
from asyncio import CancelledError
from collections.abc import Iterator
from subprocess import Popen

import pytest

from gossamer import NodeConfig
from gossamer.mesh.cli.input.options import GRACE_S
from gossamer.mesh.cli.process.up import is_worth_logging
from tests.lan.lan import NEVER_S
from tests.mesh.cli.nodes import LONG, SHOP, Nodes, read_until, until


def test_the_default_grace_period_is_that_of_a_node() -> None:
    assert NodeConfig().grace_s == GRACE_S


@pytest.mark.parametrize("grace", ["-1", "nan", "inf", "soon"])
def test_a_grace_period_that_is_no_time_is_refused(nodes: Nodes, grace: str) -> None:
    done = nodes.run("up", "--no-discovery", f"--grace={grace}")
    assert done.returncode == 2 and "--grace" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_running_step_finishes_and_another_node_continues(nodes: Nodes, number: int) -> None:
    ann = nodes.start("ann", "--grace", LONG)
    id = nodes.begin("work")
    nodes.start("bob")
    nodes.wait_for_all()
    ann.send_signal(number)
    assert json.loads(read_until(ann, '"stopping"'))["grace_s"] == float(LONG)
    ann.send_signal(signal.SIGHUP)  # a terminal that is closed now is no second request
    nodes.end_step()
    assert ann.wait() == 0
    task = nodes.show_when(id, lambda task: task["state"] == "completed")
    assert (task["result"], task["node"], nodes.effects) == (["charged", "done"], "bob", 1)


@pytest.mark.slow
def test_a_step_that_outlasts_the_grace_period_runs_again(nodes: Nodes) -> None:
    ann = nodes.start("ann", GOSSAMER_GRACE="0")
    id = nodes.begin("work")
    ann.terminate()
    assert ann.wait() == 0
    nodes.end_step()
    nodes.start("ann")
    nodes.show_when(id, lambda task: task["state"] == "completed")
    assert nodes.effects == 2


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_second_signal_stops_at_once(nodes: Nodes, number: int) -> None:
    ann = nodes.spawn("run", SHOP, "ann", "--no-discovery", "--listen", "127.0.0.1:0", GOSSAMER_GRACE=LONG)
    read_until(ann, "ready")
    nodes.begin("work")
    ann.send_signal(number)
    assert f"up to {LONG} s for running steps to finish" in read_until(ann, "waiting")
    ann.send_signal(number)
    assert ann.wait() == 128 + number


@pytest.mark.slow
def test_a_second_signal_stops_a_node_whose_loop_is_blocked(nodes: Nodes) -> None:
    ann = nodes.start("ann")
    nodes.spawn("task", "submit", "block", nodes.arguments)
    until((nodes.folder / "began").exists)
    assert until(lambda: ann.terminate() or ann.poll()) == 128 + signal.SIGTERM


STUBBORN = """
import asyncio, contextlib, os, threading
from gossamer.mesh.cli.process import stopping
from tests.mesh.cli.shop import agent, effect

stopping.LINGER_S, stopping.REPORT_S = float(os.environ["LINGER_S"]), 3600.0

@agent.task("ignore")
async def ignore(folder: str) -> None:
    threading.Thread(target=asyncio.run, args=[effect(folder)], name="own", daemon=False).start()
    asyncio.get_running_loop().run_in_executor(None, asyncio.run, effect(folder))
    while True:
        with contextlib.suppress(asyncio.CancelledError):
            await hang()

async def hang() -> None:
    await asyncio.Event().wait()  # a poll could be running during the report, and then has no awaiting frame
"""


def start_stubborn(nodes: Nodes, linger_s: str) -> Popen[str]:
    """A shop with a task that no cancellation ends. The process waits ``linger_s`` for it."""
    (file := nodes.folder / "stubborn.py").write_text(STUBBORN)
    local = ("--no-discovery", "--listen", "127.0.0.1:0")
    ann = nodes.spawn("run", str(file), "ann", *local, "--grace", "0", LINGER_S=linger_s)
    read_until(ann, "ready")
    return ann


def test_the_process_ends_although_its_functions_do_not(nodes: Nodes, capfd) -> None:
    ann = start_stubborn(nodes, "0.2")
    nodes.begin("ignore")
    until(lambda: nodes.effects >= 2)
    ann.terminate()
    assert ann.wait(NEVER_S) == 0
    said = capfd.readouterr().err
    assert "without waiting" in said and "coroutine hang (" in said and "thread own" in said


def test_a_second_signal_ends_the_wait_for_a_thread(nodes: Nodes) -> None:
    ann = start_stubborn(nodes, LONG)
    nodes.begin("linger")
    ann.terminate()
    read_until(ann, "a function that still runs")
    ann.terminate()
    assert ann.wait() == 128 + signal.SIGTERM


@pytest.mark.parametrize(("error", "is_logged"), [(None, True), (ValueError(), True), (CancelledError(), False)])
def test_a_request_that_the_stop_cancels_prints_no_traceback(error: BaseException | None, is_logged: bool) -> None:
    record = logging.makeLogRecord({"exc_info": error and (type(error), error, None)})
    assert is_worth_logging(record) == is_logged


@pytest.mark.slow
def test_leave_returns_when_the_node_has_stopped(nodes: Nodes) -> None:
    ann = nodes.start("ann", "--grace", LONG)
    nodes.begin("work")
    leave = nodes.spawn("leave")
    read_until(ann, '"stopping"')
    assert leave.poll() is None
    nodes.end_step()
    assert (leave.communicate()[0], leave.returncode) == ("left\n", 0)
    nodes.start("ann")  # its data directory is free


@pytest.fixture
def crew(nodes: Nodes) -> Iterator[Popen[str]]:
    """The shop, which is in a step, and a process that has nothing to wait for."""
    (nodes.folder / "idle.py").write_text("from gossamer import Agent\nagent = Agent('idle')")
    file = nodes.folder / "crew.toml"
    file.write_text(f"[agents.idle]\nfile = 'idle.py'\n[agents.shop]\nfile = '{SHOP}'")
    crew = nodes.spawn("run", str(file), "--no-discovery", "--grace", LONG)
    try:
        assert read_until(crew, "ready") and read_until(crew, "ready")
        nodes.begin("work", "--data", "shop")
        yield crew
    finally:
        nodes.end_step()
        crew.terminate()  # a kill would leave its processes behind
        crew.wait()


@pytest.mark.slow
def test_a_crew_waits_for_its_slowest_process(nodes: Nodes, crew: Popen[str]) -> None:
    crew.terminate()
    read_until(crew, f"shop  waiting up to {LONG} s")
    until(lambda: nodes.run("status", "--data", "idle").returncode == 3)
    assert crew.poll() is None
    nodes.end_step()
    assert crew.wait() == 0
    nodes.start("shop")
    until(lambda: nodes.json("task", "list", "--state", "completed"))
    assert nodes.effects == 1


@pytest.mark.slow
def test_a_second_signal_kills_a_crew(crew: Popen[str]) -> None:
    crew.terminate()
    read_until(crew, "shop  waiting")
    crew.terminate()
    assert crew.wait() == 0


EXITING = """
import asyncio, sys
from gossamer import Agent
agent = Agent("worker")

async def give_up():
    sys.exit(3)

@agent.on_start
async def start():
    await asyncio.gather(give_up())
"""


def test_a_sys_exit_that_ends_the_node_is_logged_with_its_place(nodes: Nodes, capfd) -> None:
    (program := nodes.folder / "exiting.py").write_text(EXITING)
    node = nodes.spawn("run", str(program), "--no-discovery", "--listen", "127.0.0.1:0")
    assert node.wait() == 3
    assert "in give_up" in capfd.readouterr().err.partition("sys.exit(3) has ended the node")[2]
