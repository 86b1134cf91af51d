"""A supervisor restarts a program, and several programs share one machine."""

import itertools
import os
import signal
import socket
import sqlite3
import sys
import time
from functools import partial

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer import Node
from gossamer.sim import NodeFailed, World


@pytest.fixture(autouse=True, scope="module")
def _in_an_empty_project(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(tmp_path_factory.mktemp("project"))
        yield


def idle():
    time.sleep(1e6)


@pytest.mark.parametrize("end", [lambda: None, lambda: sys.exit(3), lambda: 1 / 0, lambda: os._exit(2)])
def test_the_supervisor_backs_off_and_reports_each_kind_of_exit(end):
    starts = []

    def main():
        starts.append(time.monotonic())
        time.sleep(20 if len(starts) == 10 else 0)
        end()

    with World() as world:
        world.host("worker", main, restart=True)
        world.run_until(lambda: len(starts) == 11, within=100)
    gaps = [round(later - earlier, 1) for earlier, later in itertools.pairwise(starts)]
    assert gaps == [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 10, 10, 20.1]
    subject, _, details = world.warnings[0].partition(",")  # a swarm shows one line for each subject
    assert subject == "the supervised program of worker exited"
    assert "11 times" in details


def test_a_restart_may_come_after_that_of_the_supervisor():
    with World() as world:
        host = world.host("worker", idle, restart=True)
        with pytest.raises(ValueError, match="already running"):
            host.restart()
        host.kill()
        world.run_until(lambda: host.answers)
        host.restart()
        assert host.machine.epoch == 2


def wrapped_assertion():
    try:
        raise AssertionError("lost")
    except AssertionError:
        sys.exit(1)


@pytest.mark.parametrize("main", [wrapped_assertion, lambda: os.system("true"), lambda: pytest.fail("lost")])
def test_the_supervisor_hides_no_verdict(main):
    with pytest.raises(NodeFailed, match="worker/1"), World() as world:
        world.host("worker", main, restart=True)


def test_a_crash_loop_fails_the_run_unless_a_fault_explains_it():
    with pytest.raises(NodeFailed, match=r"30 times in a row.*ZeroDivisionError"), World() as world:
        world.host("worker", lambda: 1 / 0, restart=True)
        with world.host("db").crash():
            world.run_for(600)
        world.run_for(600)
    assert world.now > 600
    assert "ZeroDivisionError" in world.logged[0].error


def serve(port):
    with socket.create_server(("", port)) as server:
        while True:
            server.accept()[0].close()


async def listens(port):
    with socket.socket() as client:
        client.settimeout(0.5)
        return client.connect_ex(("web", port)) == 0


@settings(max_examples=40, deadline=None)
@given(
    supervised=st.lists(st.booleans(), min_size=3, max_size=3),
    steps=st.lists(st.tuples(st.sampled_from(["kill", "stop", "crash", "restart", "kill+crash"]), st.integers(0, 2))),
)
def test_the_open_ports_follow_a_model_of_the_programs(supervised, steps):
    with World() as world:
        web = world.host("web", partial(serve, 80), restart=supervised[0])
        programs = [web, *(web.spawn(partial(serve, 80 + index), restart=supervised[index]) for index in (1, 2))]
        running = {0, 1, 2}
        wanted = {0, 1, 2}
        is_on = True
        for action, index in steps:
            if (index in running) == (action == "restart") or (action == "kill+crash" and not supervised[index]):
                continue
            for method in action.split("+"):
                getattr(programs[index], method)()
            if action == "restart":
                wanted.add(index)
                running |= {index} if is_on else wanted
            elif action == "stop":
                wanted.remove(index)
                running.remove(index)
            elif action != "kill":
                running.clear()
            elif not supervised[index]:
                running.remove(index)
            is_on = "crash" not in action
            world.run_for(11)
            assert {index for index in range(3) if world.run(listens(80 + index))} == running
            assert any(fault.active for fault in world.faults if fault.kind == "crash") != is_on


def test_a_kill_releases_the_transaction_of_that_process_only():
    def write(name, seconds):
        db = sqlite3.connect("jobs.db", timeout=100)
        db.execute("CREATE TABLE IF NOT EXISTS job (name)")
        with db:
            db.execute("INSERT INTO job VALUES (?)", [name])
            time.sleep(seconds)
        assert db.execute("SELECT name FROM job").fetchall() == [(name,)]

    with World() as world:
        web = world.host("web", partial(write, "web", 1000))
        world.run_for(1)
        worker = web.spawn(partial(write, "worker", 0))
        web.spawn(idle).kill()
        world.run_for(10)
        assert worker.alive
        web.kill()
        world.run_until(lambda: worker.exit_code == 0)


def test_a_node_keeps_its_data_directory_when_another_process_ends():
    def count(data):
        with Node(secret=f"the secret of {data}", data=data) as node:
            while True:
                node.counter("ticks").increment()
                time.sleep(1)

    with World() as world:
        web = world.host("web", partial(count, "one"))
        worker = web.spawn(partial(count, "two"))
        worker.kill()
        worker.restart()
        world.run_for(11)  # a first write waits a second for members
        web.crash()
        web.restart()
        assert min(program.node.counter("ticks").value for program in (web, worker)) >= 10


def test_a_deploy_kills_the_program_that_outlasts_its_grace_period():
    def stubborn():
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        idle()

    ended = []
    with World() as world:
        web = world.host("web", idle, restart=True)
        worker = web.spawn(stubborn)
        world.run_for(1)
        web.terminate(5, lambda: ended.append(world.now))
        world.run_for(20)
        assert (ended, web.exit_code, worker.exit_code) == ([6], -15, -9)
        assert all(program.is_down for program in web.programs)
