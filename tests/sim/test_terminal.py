"""The terminal belongs to the test: hosts neither take its Ctrl-C nor write into the output of a search."""

import ctypes
import json
import multiprocessing
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from gossamer.sim import World
from gossamer.sim.base.plan import TARGETED, Planned
from gossamer.sim.servers.scratch import Scratch
from gossamer.sim.tools.silence import silent_hosts

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="sends real signals")

NOISY = """
import logging, os, sys
logging.getLogger("app").addHandler(logging.StreamHandler(sys.__stderr__))
logging.getLogger("app").error("noise")
for stream in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__):
    print("noise", file=stream, flush=True)
    stream.writelines(["noise"])
os.write(sys.__stdout__.fileno(), b"noise")
"""


@pytest.fixture(autouse=True)
def _in_an_empty_project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("reaction", [lambda: None, lambda: sys.exit(1), lambda: time.sleep(100)])
def test_ctrl_c_ends_the_run_although_a_program_catches_it(reaction, request):
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    request.addfinalizer(lambda: signal.signal(signal.SIGINT, before))
    send_real_signal = ctypes.CDLL(None)["raise"]

    def server():
        time.sleep(1)
        with suppress(KeyboardInterrupt):
            send_real_signal(signal.SIGINT)
        reaction()

    with World() as world:
        world.host("web", server, restart=True)
        with pytest.raises(KeyboardInterrupt):
            world.run_for(10)
        assert world.now < 1.1
        assert signal.getsignal(signal.SIGINT) is signal.default_int_handler


def test_silenced_hosts_reach_no_standard_stream(capfd):
    Path("app.py").write_text(NOISY)
    with silent_hosts(), World() as world:
        world.host("app", "app.py")
        world.run_for(1)
        print("of the test", file=sys.__stdout__, flush=True)
    assert capfd.readouterr() == ("of the test\n", "")


@pytest.mark.slow
def test_a_search_prints_only_its_json():
    Path("app.py").write_text(NOISY)
    command = [sys.executable, "-m", "gossamer", "sim", "app", "app.py", "--seeds=1", "--json"]
    done = subprocess.run([*command, "--jobs=1"], capture_output=True, text=True, check=True)
    assert json.loads(done.stdout)
    assert "noise" not in done.stderr


def test_a_process_has_the_same_name_in_a_swarm_and_in_its_replay(monkeypatch):
    monkeypatch.setattr(multiprocessing.current_process(), "name", "SpawnPoolWorker-1")
    names = []
    with World() as world:
        world.host("app", lambda: names.append(multiprocessing.current_process().name))
    assert names == ["MainProcess"]


def test_a_fault_outside_the_lines_of_the_app_is_described_without_a_gap():
    fault = Planned(0, 1, "reset", ("worker", TARGETED, "after sending to redis in ", 0.0))
    assert str(fault).endswith("reset worker after sending to redis")


def test_an_exit_handler_may_remove_the_folder_of_a_server_again():
    scratch = Scratch({})
    scratch.remove()
    scratch.remove()
    assert not scratch.path.exists()
