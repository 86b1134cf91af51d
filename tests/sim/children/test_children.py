"""What the simulator decides about children: when they end, what fails a run, and what is refused."""

import _multiprocessing
import asyncio
import io
import multiprocessing
import os
import pickle
import signal
import subprocess
import sys
import textwrap
import time
from concurrent.futures import Executor, ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from contextlib import redirect_stdout
from multiprocessing.shared_memory import SharedMemory
from pathlib import Path

import pytest

from gossamer.sim import NodeFailed, NotReached, World
from gossamer.sim.process import scheduler
from tests import inside

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="children are simulated as on Linux")

IMPORTS = "import multiprocessing, os, socket, subprocess, sys, time\n"
SERVER = """
def serve():
    with socket.create_server(("", 80)):
        while True:
            with open("ticks", "a") as file:
                file.write("x")
            time.sleep(1)

if __name__ == "__main__":
    multiprocessing.get_context("spawn").Process(target=serve).start()
    time.sleep(1000)
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def host_of(world, source):
    Path("app.py").write_text(IMPORTS + textwrap.dedent(source))
    return world.host("app", "app.py")


def run(source):
    with World() as world:
        host = host_of(world, source)
        world.run_until(lambda: host.exit_code is not None, within=10)
    return world


@pytest.mark.parametrize("end", ["kill", "crash", "signal"])
def test_children_end_with_their_program_and_free_their_port(end):
    with World() as world:
        host = host_of(world, SERVER)
        world.run_for(1)
        assert len(host.machine.processes) == 2
        host.signal(signal.SIGTERM) if end == "signal" else getattr(host, end)()
        assert host.machine.processes == []
        host.restart()
        world.run_for(1)
        assert len(host.machine.processes) == 2
        assert not world.logged


def test_a_pause_of_a_program_freezes_its_children():
    with World() as world:
        host = host_of(world, SERVER)
        world.run_for(0.5)
        with host.pause():
            world.run_for(5)
            assert host.path("ticks").read_text() == "x"
        world.run_for(0.5)
        assert host.path("ticks").read_text() == "xx"


@pytest.mark.parametrize(
    "start",
    [
        "subprocess.run([sys.executable, '-c', 'import app; app.fail()'])",
        "multiprocessing.get_context('spawn').Process(target=fail).start()",
    ],
)
def test_only_a_failed_assertion_of_a_child_fails_the_run(start):
    source = "def fail():\n    {}\nif __name__ == '__main__':\n    " + start
    (logged,) = run(source.format("1 / 0")).logged
    assert "child 1" in logged.text and "ZeroDivisionError" in logged.error
    with pytest.raises(NodeFailed, match=r"child 1 .*AssertionError: lost"):
        run(source.format("assert False, 'lost'"))


def test_a_failure_lists_each_child_under_its_host():
    with pytest.raises(NotReached) as caught, World() as world:
        host_of(world, "if __name__ == '__main__': subprocess.run([sys.executable, '-c', '{}[1]'])\n" + SERVER)
        world.run_until(lambda: False, within=1)
    lines = caught.value.__notes__[1].splitlines()
    assert lines[1] == "  app: running"
    assert lines[3].startswith("    child 1 (python -c): exited with status 1")
    assert "KeyError: 1" in lines[4]
    assert lines[5] == "    child 2 (SpawnProcess-1): running"
    assert lines[6].startswith("      main thread waits at") and lines[6].endswith("in serve")


@pytest.mark.parametrize(
    ("source", "remedy"),
    [
        ("subprocess.run('true', shell=True)", "sys.executable"),
        ("subprocess.run([sys.executable, '-i'])", "-c CODE"),
        ("subprocess.run([sys.executable, '-c', ''], preexec_fn=print)", "start_new_session"),
        ("multiprocessing.get_context('fork').Process(target=print).start()", "'spawn'"),
        ("os.fork()", "'spawn'"),
    ],
)
def test_what_would_escape_is_refused_with_a_remedy(source, remedy):
    with pytest.raises(NodeFailed, match=f"NotSimulated.*{remedy}"):
        run(source)


@pytest.mark.parametrize("start", ["subprocess.run([sys.executable])", "multiprocessing.get_context('spawn').Pool(1)"])
def test_a_child_needs_a_host(start):
    async def main():
        exec(start, {"multiprocessing": multiprocessing, "subprocess": subprocess, "sys": sys})

    with pytest.raises(NodeFailed, match=r"NotSimulated.*[oO]n a host"), World() as world:
        world.start_in(world.spawn()[0], main())
        world.run_for(1)


def test_a_loop_that_polls_a_child_lets_it_run():
    world = run("child = subprocess.Popen([sys.executable, '-c', ''])\nwhile child.poll() is None: pass")
    assert world.named("app").exit_code == 0


def test_a_killed_program_leaves_nothing_in_the_real_dev_shm():
    held = []

    def hold():
        held.extend([multiprocessing.get_context("spawn").Lock(), SharedMemory(create=True, size=1)])
        time.sleep(10)

    def real_mappings():
        return {line for line in Path("/proc/self/maps").read_text().splitlines() if "/dev/shm/" in line}

    before = real_mappings()
    with World() as world:
        host = world.host("app", hold)
        world.run_for(1)
        host.kill()
    _lock, memory = held
    assert real_mappings() <= before
    assert not Path("/dev/shm", memory.name).exists()
    memory.close()


def test_a_real_wait_of_a_main_thread_ends_with_its_line(monkeypatch):
    monkeypatch.setattr(scheduler, "STUCK_S", 0.4)
    monkeypatch.setattr(sys, "gettrace", lambda: None)  # coverage.py would count as a debugger
    readable, writable = os.pipe()  # the test's, and so real
    with pytest.raises(NodeFailed, match=r"main thread, at .*has waited") as caught:
        run(f"os.read({readable}, 1)")
    assert "app.py:2, has waited" in str(caught.value)
    os.close(readable)
    os.close(writable)


def test_a_queue_of_the_test_outlasts_processes_and_worlds():
    queue = multiprocessing.SimpleQueue()

    def main():
        queue.put(b"x")
        time.sleep(1000)

    for end in ("kill", "crash"):
        with World() as world:
            host = world.host("app", main)
            world.run_for(1)
            getattr(host, end)()
            host.restart()
            world.run_for(1)
    assert [queue.get() for _ in range(4)] == [b"x"] * 4
    queue.close()


def test_the_test_opens_the_shared_memory_of_a_host():
    def main():
        memory = SharedMemory("of-a-host", create=True, size=1)
        memory.buf[0] = 7
        memory.close()

    with World() as world:
        world.host("app", main)
        world.run_for(1)
        memory = SharedMemory("of-a-host")
        assert memory.buf[0] == 7
        memory.close()
        memory.unlink()


def test_the_test_reads_and_unlinks_shared_memory_after_its_world():
    def main():
        memory = SharedMemory("of-a-host", create=True, size=1)
        memory.buf[0] = seed
        memory.close()

    open_descriptors = []
    for seed in range(4):  # no world sees what an earlier one has left, and only the last one's is kept
        with World(seed=seed) as world:
            world.host("app", main)
            world.run_for(1)
        open_descriptors.append(len([*Path("/proc/self/fd").iterdir()]))
    assert open_descriptors[-1] <= open_descriptors[0]
    memory = SharedMemory("of-a-host")
    assert memory.buf[0] == 3
    memory.close()
    memory.unlink()
    with pytest.raises(FileNotFoundError):
        SharedMemory("of-a-host")


def test_a_queue_of_the_test_outlasts_a_program_that_has_filled_it():
    results = multiprocessing.Queue()

    def main():
        results.put("done")
        time.sleep(1)

    with World() as world:
        world.host("worker", main)
        world.run_for(3)
    assert results.get(timeout=60) == "done"


@pytest.mark.parametrize(
    "closing",
    [
        "sys.stdout.close()",
        "sys.__stdout__.close()",
        "sys.stdout.buffer.close()",
        "io.TextIOWrapper(sys.stdout.detach()).close()",
        "with sys.stdout: pass",
    ],
)
def test_a_child_closes_only_its_own_output(closing, capsys):
    child = textwrap.dedent(f"""
        import io, sys
        print("child")
        {closing}
        try:
            print("lost")
        except ValueError:
            sys.stderr.write("closed")
    """)
    run(f"subprocess.run([sys.executable, '-c', {child!r}], check=True); print('parent')")
    print("test")
    assert capsys.readouterr() == ("child\nparent\ntest\n", "closed")


def test_the_output_of_a_child_goes_to_the_current_stream_of_the_test(capsys):
    child = "import time; print('early'); time.sleep(2); print('late')"
    with World() as world:
        host_of(world, f"subprocess.run([sys.executable, '-c', {child!r}])")
        world.run_for(1)
        with redirect_stdout(io.StringIO()) as redirected:
            world.run_for(2)
    assert capsys.readouterr().out == "early\n"
    assert redirected.getvalue() == "late\n"


def test_a_raw_semaphore_wakes_a_child_and_leaves_nothing_real_after_a_kill(capsys):
    name = f"gossamer-test-{os.getpid()}"
    source = f"""
    from _multiprocessing import SemLock

    def wait(*state):
        SemLock._rebuild(*state).acquire()
        print("acquired")

    if __name__ == "__main__":
        lock = SemLock(1, 0, 1, "/{name}", False)
        state = lock.handle, lock.kind, lock.maxvalue, lock.name
        multiprocessing.get_context("spawn").Process(target=wait, args=state).start()
        time.sleep(1)
        lock.release()
        time.sleep(1000)
    """
    with World() as world:
        host = host_of(world, source)
        world.run_for(2)
        host.kill()
    assert capsys.readouterr().out == "acquired\n"
    assert not Path(f"/dev/shm/sem.{name}").exists()


def test_a_real_semaphore_of_the_test_wakes_a_waiter_with_a_copy():
    lock = _multiprocessing.SemLock(1, 0, 1, f"/gossamer-test-{os.getpid()}", False)
    copy = inside.copy_of_semaphore(lock)
    _multiprocessing.sem_unlink(lock.name)
    with World() as world:
        host = world.host("app", lambda: copy.acquire())
        world.run_for(1)
        assert host.exit_code is None
        lock.release()
        world.run_until(lambda: host.exit_code == 0, within=1)


async def in_a_pool(work, *args):
    with ProcessPoolExecutor(1) as pool:
        return await asyncio.get_running_loop().run_in_executor(pool, work, *args)


def test_run_in_executor_uses_the_children_of_a_pool():
    with World() as world:
        host = world.host("app")
        assert world.run_in(host, in_a_pool(os.getppid)) == host.process.pid
        with pytest.raises(BrokenProcessPool):
            world.run_in(host, in_a_pool(os._exit, 1))


@pytest.mark.parametrize("is_host", [True, False])
def test_a_pool_of_processes_pickles_its_work(is_host):
    numbers = [1, 2]
    with World() as world:
        machine = world.host("app") if is_host else world.spawn()[0]
        assert world.run_in(machine, in_a_pool(list.pop, numbers)) == 2
        assert numbers == [1, 2]
        with pytest.raises((AttributeError, pickle.PicklingError), match="local object"):
            world.run_in(machine, in_a_pool(lambda: 1))


def test_run_in_executor_submits_to_an_executor_of_the_app():
    class Refusing(Executor):
        def submit(self, *_):
            raise RuntimeError("the queue is full")

    async def main():
        await asyncio.get_running_loop().run_in_executor(Refusing(), int)

    with World() as world, pytest.raises(RuntimeError, match="the queue is full"):
        world.run_in(world.host("app"), main())
