"""Well-known libraries run unchanged under drawn faults. Those that ``requirements.txt`` names are optional."""

import asyncio
import os
import re
import shutil
import subprocess
import sys
import time
from importlib.util import find_spec
from pathlib import Path

import pytest
import trustme

from gossamer.sim import World
from tests.sim.libraries.stacks import STACKS, WORKERS

ROOT = Path(__file__).parents[3]


def need(module):
    """Skip without it. It is not imported here, since some libraries change the process at their import."""
    if find_spec(module) is None:
        pytest.skip(f"{module} is not installed")


@pytest.mark.timeout(3600)  # a seed of Celery or moto takes several seconds
@pytest.mark.parametrize("count", [pytest.param(4, marks=pytest.mark.slow), pytest.param(30, marks=pytest.mark.soak)])
@pytest.mark.parametrize("name", STACKS)
def test_no_false_alarm_and_equal_traces_in_any_order_of_seeds(name, count, tmp_path):
    need(STACKS[name].needs)
    if name in WORKERS and shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed")
    authority = trustme.CA()
    authority.issue_cert("server").private_key_and_cert_chain_pem.write_to_path(tmp_path / "server.pem")
    authority.cert_pem.write_to_path(tmp_path / "authority.pem")
    traces = []
    for hash_seed, seeds in ("1", range(count)), ("2", reversed(range(count))):
        command = [sys.executable, "-m", "tests.sim.libraries", name, *map(str, seeds)]
        variables = os.environ | {"PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)}
        done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
        assert (done.returncode, done.stderr) == (0, "")
        # Celery writes its own lines to the real descriptor.
        traces.append(sorted(re.findall("^[0-9]+ .*", done.stdout, re.MULTILINE)))
    assert [trace for trace in traces[0] if not re.fullmatch("[0-9]+ [0-9a-f]{32}", trace)] == []
    assert len(traces[0]) == count
    assert traces[0] == traces[1]


# The package, a command or else a script, and the remedy that its refusal names.
REFUSED = [
    ("gunicorn", ["gunicorn", "wsgiref.simple_server:demo_app"], "waitress"),
    ("celery", ["celery", "--broker=redis://redis", "worker"], "--pool=solo"),
    (
        "rq",
        "import fakeredis, rq; queue = rq.Queue(connection=fakeredis.FakeRedis()); queue.enqueue(print)\n"
        "rq.Worker([queue], connection=queue.connection).work()",
        "rq.SimpleWorker",
    ),
    ("grpc", "import grpc; grpc.server(None).start()", "grpclib"),
    ("grpc", "import grpc; grpc.insecure_channel('app:50051')", "grpclib"),
    ("grpc", "import grpc; grpc.insecure_channel('127.0.0.1:50051')", "grpclib"),
    ("grpc", "import grpc; grpc.aio.server()", "grpclib"),
    ("grpc", "import grpc; grpc.aio.insecure_channel('app:50051')", "grpclib"),
    ("gevent", "import gevent.socket; gevent.socket.socket()", "threads"),
    ("gevent", "import gevent; gevent.spawn(int).join()", "threads"),
    ("gevent", "from gevent import monkey; monkey.patch_all()", "threads"),
    ("uvloop", "import asyncio, uvloop; uvloop.Loop().run_until_complete(asyncio.sleep(0))", "uvloop.run"),
]
ON_A_HOST = """
import sys
from gossamer.sim import NodeFailed, World

try:
    with World() as world:
        world.host("app", sys.argv[1], args=sys.argv[2:], restart=True)
        world.run_for(1)
except NodeFailed as error:
    print("refused:", repr(error.__cause__), file=sys.__stdout__)
print(world.warnings, file=sys.__stdout__)
"""


@pytest.mark.slow
@pytest.mark.parametrize(("package", "program", "remedy"), REFUSED, ids=[row[0] for row in REFUSED])
def test_what_cannot_be_simulated_is_refused_at_once_with_a_remedy(package, program, remedy, tmp_path):
    need(package)
    is_script = isinstance(program, str)
    (tmp_path / "app.py").write_text(program if is_script else "")
    command = [sys.executable, "-c", ON_A_HOST, *(["app.py"] if is_script else program)]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert len(re.findall(f"refused: NotSimulated.*{remedy}", done.stdout)) == 1, done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("package", "program"),
    [
        ("dramatiq", ["dramatiq", "app", "--processes=2"]),
        ("trio", "import trio; trio.run(trio.sleep, 0.1)"),
        ("twisted", "from twisted.internet import reactor; reactor.callLater(0.1, reactor.stop); reactor.run()"),
    ],
)
def test_what_needs_a_whole_process_runs_on_a_host(package, program, tmp_path):
    need(package)
    is_script = isinstance(program, str)
    (tmp_path / "app.py").write_text(program if is_script else "")
    command = [sys.executable, "-c", ON_A_HOST, *(["app.py"] if is_script else program)]
    assert "refused: " not in subprocess.check_output(command, cwd=tmp_path, text=True)


def test_psutil_sees_the_processes_of_its_host(tmp_path, monkeypatch):
    psutil = pytest.importorskip("psutil")
    monkeypatch.chdir(tmp_path)

    def end_the_other():
        assert psutil.Process().memory_info().rss > 0
        (other,) = (process for process in psutil.process_iter() if process.pid != os.getpid())
        assert psutil.pid_exists(other.pid)
        other.terminate()
        other.wait(1)
        assert not psutil.pid_exists(other.pid)
        assert not other.is_running()

    with World() as world:
        host = world.host("app")
        monitor = host.spawn(end_the_other)
        world.run_until(lambda: (host.exit_code, monitor.exit_code) == (-15, 0))


def test_coverage_does_not_change_a_run_with_threads():
    def run():
        with World(1) as world:
            world.run_in(world.host("app"), asyncio.to_thread(lambda: time.sleep(0.01)))
            return world.now

    # The configuration of this project would measure all later child processes too.
    plain, measuring = run(), pytest.importorskip("coverage").Coverage(data_file=None, config_file=False)
    with measuring.collect():
        assert run() == plain


def test_a_program_that_asks_for_uvloop_gets_the_simulated_loop():
    uvloop = pytest.importorskip("uvloop")
    with World() as world:
        host = world.host("app", lambda: uvloop.run(asyncio.sleep(3600)))
        world.run_until(lambda: host.exit_code == 0, within=3700)


UVLOOP_BY_NAME = """
import asyncio
from uvloop import new_event_loop, run
from gossamer.sim import World

with World() as world:
    first = world.host("first", lambda: new_event_loop().run_until_complete(asyncio.sleep(3600)))
    second = world.host("second", lambda: run(asyncio.sleep(3600)))
    world.run_until(lambda: first.exit_code == second.exit_code == 0, within=3700)
assert type(new_event_loop()).__module__ == "uvloop"
assert run(asyncio.sleep(0, "real")) == "real"
"""


def test_functions_of_uvloop_that_were_imported_before_the_world_give_the_simulated_loop():
    need("uvloop")
    subprocess.run([sys.executable, "-c", UVLOOP_BY_NAME], check=True)  # here, an earlier world may have replaced them
