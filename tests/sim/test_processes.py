"""A process of a host behaves as a real one, and leaves nothing behind in the test's."""

import logging
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.sim import NodeFailed, NotSimulated, World

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the real system is the oracle")


@pytest.fixture(autouse=True, scope="module")
def _in_an_empty_project(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(tmp_path_factory.mktemp("project"))
        yield


def assert_runs_as_a_real_process(script):
    """Each of two starts on two hosts, which overlap in time, writes the same to ``out`` as real Python."""
    Path("app.py").write_text(f"import atexit, logging, logging.config, os, signal, sys, time, weakref\n{script}")
    subprocess.run([sys.executable, "-S", "app.py"], check=True)
    expected = Path("out").read_text()
    Path("out").unlink()
    with World() as world:
        hosts = [world.host(name, "app.py") for name in "ab"]
        world.run_for(5)
        for host in hosts:
            host.restart()
        world.run_for(5)
        assert [host.path("out").read_text() for host in hosts] == [expected * 2] * 2


LOGGING_STEPS = [
    "log.setLevel('INFO')",
    "log.setLevel('ERROR')",
    "log.propagate = False",
    "log.addHandler(logging.FileHandler('out'))",
    "log.handlers.append(logging.FileHandler('out'))",
    "log.handlers.clear()",
    "log.addFilter(lambda record: record.levelname == 'INFO')",
    "logging.basicConfig(filename='out', level='INFO')",
    "logging.config.dictConfig({'version': 1})",
    "logging.disable(logging.INFO)",
    "logging.setLoggerClass(type('Own', (logging.Logger,), {}))",
]


@pytest.mark.slow
@settings(max_examples=30, deadline=None)
@given(st.lists(st.tuples(st.sampled_from(["", "till", "till.a", "till.a.b"]), st.sampled_from(LOGGING_STEPS))))
def test_logging_is_configured_for_each_process_alone(steps):
    lines = ["open('out', 'a').close()"]
    for name, step in [*steps, ("", LOGGING_STEPS[7]), ("till.a.b", "")]:
        lines += [f"log = logging.getLogger({name!r})", step, "time.sleep(0)"]
        lines += ["log.info('info')", "log.warning(type(log).__name__)"]
    assert_runs_as_a_real_process("\n".join(lines))
    of_test = logging.getLogger("till.a.b")
    assert (type(of_test), of_test.handlers, of_test.filters, of_test.disabled) == (logging.Logger, [], [], False)
    assert not of_test.isEnabledFor(logging.INFO)


def test_the_test_still_captures_the_log_of_a_host(caplog):
    with caplog.at_level("INFO", logger="orders"), World() as world:
        world.host("app", lambda: logging.getLogger("orders").info("paid"))
    assert caplog.messages == ["paid"]


SCRIPTS = {
    "timers": """
ticks = []
signal.signal(signal.SIGALRM, lambda *_: ticks.append(1))
print(signal.alarm(1000), round(signal.alarm(0), -2), signal.alarm(-1), signal.alarm(0) != 0)
print(signal.setitimer(signal.ITIMER_REAL, 0.01, 0.02))
while len(ticks) < 3:
    signal.pause()
print(signal.setitimer(signal.ITIMER_REAL, 0)[1], signal.getitimer(signal.ITIMER_REAL))
""",
    "wakeup": """
import socket
reading, writing = socket.socketpair()
writing.setblocking(False)
signal.signal(signal.SIGUSR1, lambda *_: None)
print(signal.set_wakeup_fd(writing.fileno()))
os.kill(os.getpid(), signal.SIGUSR1)
print(reading.recv(1), os.path.exists(f"/proc/{os.getpid()}/status"))
""",
    "pipe": """
import select
reading, writing = os.pipe()
signal.signal(signal.SIGALRM, lambda *_: os.write(writing, b"x"))
signal.setitimer(signal.ITIMER_REAL, 0.01)
print(select.select([reading], [], [], 30)[0] == [reading])
""",
    "exit": """
weakref.finalize(sys, print, "finalized")
atexit.register(print, "at exit")
time.sleep(0.01)
""",
}


@pytest.mark.parametrize("name", SCRIPTS)
def test_signals_and_exit_handlers_work_as_in_a_real_process(name):
    stdout = sys.stdout
    assert_runs_as_a_real_process(f"sys.stdout = open('out', 'a')\n{SCRIPTS[name]}")
    assert sys.stdout is stdout


def test_no_clean_up_of_a_process_runs_after_its_world(tmp_path):
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages" / "telemetry.py").write_text(
        "import weakref\nfrom atexit import register\nkept = []\n"
        "def start(): register(print, 'atexit'); weakref.finalize(start, print, 'finalize')"
    )
    (tmp_path / "app.py").write_text(
        "import telemetry, time\nclass Result:\n    def __del__(self): print('del')\n"
        "telemetry.start(); telemetry.kept.append(Result()); time.sleep(60)"
    )
    test = (
        "import sys; sys.path.append('site-packages')\nimport telemetry\nfrom gossamer.sim import World\n"
        "with World() as world: world.host('a', 'app.py', share=['telemetry']).kill().remove()\n"
        "print(len(telemetry.kept)); telemetry.kept.clear()"
    )
    assert subprocess.check_output([sys.executable, "-c", test], cwd=tmp_path, text=True) == "2\n"


def test_pids_follow_the_seed_and_reach_the_living_processes_of_one_machine():
    def run(seed):
        pids = []

        def main():
            pids.append(os.getpid())
            time.sleep(60)

        def end_all():
            assert [Path(f"/proc/{pid}").exists() for pid in pids] == [False, False, True]
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, 15)

        with World(seed) as world:
            web, other = world.host("web", main), world.host("other", main)
            web.kill().remove()
            web.spawn(end_all)
            world.run_for(1)
            assert (web.exit_code, other.alive) == (-15, True)
        return pids

    assert run(1) == run(1)
    assert len({*run(1), *run(2), os.getpid()}) == 7


@pytest.mark.parametrize("call", ["flock", "lockf"])
@pytest.mark.parametrize("seed", range(5))
def test_a_file_lock_excludes_other_processes_until_its_holder_ends(call, seed):
    import fcntl
    import random

    holders = set()
    turns = []

    def main(index):
        while True:
            with Path("lock").open("a") as file:
                getattr(fcntl, call)(file, fcntl.LOCK_EX)
                assert not holders
                holders.add(index)
                turns.append(index)
                time.sleep(0.3)
                holders.remove(index)
            time.sleep(random.random())

    with World(seed) as world:
        host = world.host("web")
        programs = [host.spawn(partial(main, index)) for index in range(3)]
        for index in [0, 1, 2] * 5:
            world.run_for(1)
            holders.discard(index)
            programs[index].kill().remove()
    assert min(map(turns.count, range(3))) > 5


RECORD_LOCKS = """
import subprocess
LOCK = '''
import fcntl, struct, sys
def lock(command, kind, start, length):
    answer = fcntl.fcntl(file, command, struct.pack("hhqqi4x", kind, 0, start, length, 0))
    return struct.unpack("hhqqi4x", answer)
file = open("lock", "a+")
'''
HOLD = '''
lock(fcntl.F_SETLK, fcntl.F_WRLCK, 0, 20)
lock(fcntl.F_SETLK, fcntl.F_UNLCK, 10, 10)
fcntl.lockf(file, fcntl.LOCK_SH, 0, 30)
print(flush=True)
input()
print("ends", flush=True)
'''
holder = subprocess.Popen([sys.executable, "-c", LOCK + HOLD], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
holder.stdout.readline()
exec(LOCK)
out = open("out", "a", buffering=1)
for kind in (fcntl.F_RDLCK, fcntl.F_WRLCK):
    for start in (5, 15, 35):
        *found, pid = lock(fcntl.F_GETLK, kind, start, 1)
        print(found, pid == holder.pid, file=out)
        try:
            lock(fcntl.F_SETLK, kind, start, 1)
        except BlockingIOError:
            print("refused", file=out)
holder.stdin.write(b"\\n")
holder.stdin.close()
lock(fcntl.F_SETLKW, fcntl.F_WRLCK, 0, 0)
print(lock(fcntl.F_GETLK, fcntl.F_WRLCK, 0, 0), holder.stdout.readline(), holder.wait(), file=out)
"""


def test_the_locks_of_fcntl_exclude_as_between_real_processes():
    assert_runs_as_a_real_process(RECORD_LOCKS)


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_a_child_process_is_refused_with_the_recipes(method):
    import multiprocessing

    with pytest.raises(NodeFailed, match=r"gunicorn.*Celery.*rq.*dramatiq"), World() as world:
        child = multiprocessing.get_context(method).Process()
        world.host("app", lambda: child.start())


def test_a_failed_import_has_only_the_frames_of_the_program():
    """By this, ``flask run`` tells a missing ``wsgi.py`` from a broken one, before it tries ``app.py``."""
    assert_runs_as_a_real_process(
        "try:\n"
        "    import no_such_module\n"
        "except ImportError as error:\n"
        "    with open('out', 'a') as out:\n"
        "        print(error.__traceback__.tb_next, file=out)\n"
    )


@pytest.mark.parametrize("share", [[], ["carafe"]])
def test_the_add_ons_of_an_installed_program_use_the_same_copy_of_it(tmp_path, monkeypatch, share):
    """As Flask-SQLAlchemy must, under ``flask run``."""
    installed = tmp_path / "site-packages"
    installed.mkdir()
    (installed / "carafe.py").write_text(
        "context = object()\ndef main():\n    import carafe_sql\n    assert carafe_sql.context is context\n"
    )
    (installed / "carafe_sql.py").write_text("from carafe import context\n")
    monkeypatch.syspath_prepend(installed)
    try:
        with World() as world:
            hosts = [world.host(name, "carafe:main", share=share) for name in "ab"]
            world.run_for(1)
            assert [host.exit_code for host in hosts] == [0, 0]
    finally:
        for name in ("carafe", "carafe_sql"):
            sys.modules.pop(name, None)


THREAD_HELPERS = """
import _thread, concurrent.futures, ctypes, multiprocessing, threading
def say(*values):
    with open("out", "a") as out:
        print(*values, file=out)
def attempt(call):
    try:
        say(call())
    except (Exception, KeyboardInterrupt) as error:
        say(repr(error))
def start(call):
    thread = threading.Thread(target=attempt, args=[call])
    thread.start()
    return thread
def idle():
    while True:
        time.sleep(0.01)
main = threading.main_thread()
"""
THREADS_AND_SIGNALS = {
    "end of main": "say(main.is_alive()); start(lambda: (main.join(), main.is_alive()))",
    "late work": "pool = concurrent.futures.ThreadPoolExecutor(); start(lambda: (main.join(), pool.submit(int)))",
    "handler in a thread": "start(lambda: signal.signal(15, print))",
    "frame": "signal.signal(15, lambda _, frame: say(frame.f_lineno > 0)); signal.raise_signal(15)",
    "interrupt_main": "attempt(lambda: (threading.Timer(0.01, _thread.interrupt_main).start(), idle()))",
    "event": "done = multiprocessing.Event(); threading.Timer(0.01, done.set).start(); say(done.wait(4))",
    "asyncio's handler in a thread": """
import asyncio
async def serve():
    try:
        asyncio.get_running_loop().add_signal_handler(15, print)
    except RuntimeError:
        return "refused"
start(lambda: asyncio.run(serve())).join()
""",
    "mask": """
signal.signal(15, lambda *_: say("handled"))
before = signal.pthread_sigmask(signal.SIG_BLOCK, [15])
start(lambda: os.kill(os.getpid(), 15)).join()
say(15 in signal.sigpending())
signal.pthread_sigmask(signal.SIG_SETMASK, before)
say(signal.sigpending())
""",
    "time limit": """
began = []
thread = start(lambda: (began.append(True), idle()))
while not began:
    time.sleep(0.01)
found = ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident), ctypes.py_object(TimeoutError))
thread.join()
say(found)
""",
}


@pytest.mark.parametrize("name", THREADS_AND_SIGNALS)
def test_threads_and_signals_act_as_in_a_real_process(name):
    assert_runs_as_a_real_process(THREAD_HELPERS + THREADS_AND_SIGNALS[name])


@pytest.mark.parametrize("ending", ["raise OSError", "sys.exit(3)"])
@pytest.mark.parametrize(("seconds", "starts"), [(5, 1), (15, 2)])
def test_a_thread_delays_the_restart_of_a_failed_program(ending, seconds, starts):
    Path("app.py").write_text(f"import sys, threading\nthreading.Timer(10, int).start()\n{ending}")
    with World() as world:
        world.host("a", "app.py", restart=True)
        world.run_for(seconds)
    assert len(world.logged) == starts
    assert any("kept its process from exiting" in warning for warning in world.warnings)


def test_sigstop_is_refused_with_a_remedy():
    with World() as world:
        host = world.host("a", partial(time.sleep, 10))
        with pytest.raises(NotSimulated, match="pause"):
            host.signal(signal.SIGSTOP)
        assert host.alive
