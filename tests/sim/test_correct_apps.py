"""A correct app neither hangs a world nor fails in it."""

import asyncio
import gc
import logging
import os
import platform
import socket
import sqlite3
import subprocess
import sys
import threading
import time
import weakref
from contextlib import contextmanager, suppress
from datetime import datetime
from itertools import pairwise
from pathlib import Path

import aiohttp
import pytest
from greenlet import greenlet
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer import Node
from gossamer.sim import Nemesis, NodeFailed, World, draw_plan

# -- dead code ---------------------------------------------------------------------------------------------------------


LIBRARY = """
import asyncio, contextlib, time

@contextlib.asynccontextmanager
async def connection():
    try:
        yield await asyncio.sleep(60)
    except BaseException as error:
        raise OSError("its clean-up fails") from error

def blocking_call():
    try:
        time.sleep(60)
    except BaseException as error:
        raise OSError("its clean-up fails") from error
"""


def stubborn_programs(seen):
    library = {}
    exec(compile(LIBRARY, "site-packages/library.py", "exec"), library)
    connection, blocking_call = library["connection"], library["blocking_call"]

    @contextmanager
    def guard():
        try:
            yield
        finally:
            seen.append("guard")

    async def task():
        while len(seen) < 1000:
            try:
                with guard():
                    async with connection():
                        pass
            except Exception:  # noqa: BLE001
                seen.append("task")

    def thread():
        while len(seen) < 1000:
            try:
                with guard():
                    blocking_call()
            except Exception:  # noqa: BLE001
                seen.append("thread")

    async def blocked():
        thread()

    return {
        "task": task,
        "blocked task": blocked,
        "thread": lambda: asyncio.to_thread(thread),
        "greenlet": lambda: asyncio.to_thread(lambda: greenlet(thread).switch()),
    }


@pytest.mark.parametrize("place", ["host", "spawned"])
@pytest.mark.parametrize("kind", stubborn_programs([]))
def test_no_code_runs_after_a_crash(kind, place):
    seen, threads = [], threading.active_count()
    with World() as world:
        machine = world.host("a") if place == "host" else world.spawn()[0]
        world.start_in(machine, stubborn_programs(seen)[kind]())
        world.run_for(1)
        machine.crash().remove()
    del world, machine
    gc.collect(1)
    assert not seen and threading.active_count() <= threads


def test_nor_when_python_exits():
    program = """
import asyncio, time
from gossamer.sim import World
async def main():
    try: await asyncio.to_thread(work)
    finally: print("task")
def work():
    try: time.sleep(9)
    finally: print("thread")
with World() as world: world.host("a", main).crash()
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


@pytest.mark.parametrize("place", ["host", "spawned", "test"])
@pytest.mark.parametrize("kind", stubborn_programs([]))
def test_a_world_is_closed_although_a_loop_swallows_its_end(kind, place):
    seen, threads, tracer = [], threading.active_count(), sys.gettrace()
    with World() as world:
        machine = world.host("a") if place == "host" else world.spawn()[0]
        program = stubborn_programs(seen)[kind]()
        world.start(program) if place == "test" else world.start_in(machine, program)
        world.run_for(1)
    assert len(seen) <= 200 and threading.active_count() <= threads and sys.gettrace() is tracer


@pytest.mark.parametrize("in_thread", [True, False])
@pytest.mark.parametrize("waits", [True, False])
def test_a_clean_up_that_never_ends_is_abandoned(in_thread, waits):
    def thread():
        try:
            time.sleep(60)
        finally:
            while True:
                with suppress(BaseException):
                    waits and time.sleep(1)

    async def task():
        try:
            await asyncio.sleep(60)
        finally:
            while True:
                with suppress(BaseException):
                    waits and await asyncio.sleep(1)

    with World() as world:
        world.host("a", thread if in_thread else task)
        world.run_for(1)
    events, tracer = [], sys.gettrace()
    sys.settrace(lambda frame, event, argument: events.append(event))
    (lambda: None)()
    sys.settrace(tracer)
    assert events == ["call"], "debuggers still work"


@pytest.mark.parametrize("kind", ["task", "asyncio.run", "thread", "blocked task"])
def test_a_running_app_releases_what_it_shares_with_later_worlds(kind, tmp_path, monkeypatch):
    held = []

    @contextmanager
    def pid_file():
        descriptor = os.open("app.pid", os.O_CREAT | os.O_EXCL | os.O_WRONLY)
        held.append(descriptor)
        try:
            yield
        finally:
            with suppress(FileNotFoundError):
                Path("absent").unlink()
            os.close(descriptor)
            Path("app.pid").unlink()
            held.pop()

    async def task():
        with pid_file():
            node = Node(secret="the secret of this test", data="data")
            async with node, aiohttp.ClientSession(), asyncio.timeout(100), asyncio.TaskGroup() as group:
                await group.create_task(asyncio.sleep(60))

    def work():
        with pid_file():
            time.sleep(60)

    async def blocked():
        work()

    programs = {
        "task": task,
        "asyncio.run": lambda: asyncio.run(task()),
        "thread": lambda: threading.Thread(target=work).start(),
        "blocked task": blocked,
    }
    monkeypatch.chdir(tmp_path)
    with World() as world:
        world.host("a", programs[kind])
        world.run_for(1)
        assert held
    assert not held and not [*tmp_path.iterdir()]


def test_a_hosts_node_can_be_read_after_its_world():
    async def main():
        async with Node(secret="the secret of this test") as node:
            node.counter("visits").increment()
            await asyncio.sleep(60)

    with World() as world:
        host = world.host("a", main)
        world.run_for(3)
    assert host.node.counter("visits").value == 1


def test_a_world_without_an_apps_code_is_freed():
    with World() as world:
        world.spawn(2)
        world.run_in(world.host("a"), asyncio.to_thread(int))
        freed = weakref.ref(world.loop)
    del world
    gc.collect()
    assert freed() is None


@pytest.mark.skipif(sys.platform != "linux", reason="it counts descriptors in /proc")
def test_dead_processes_keep_a_bounded_number_of_descriptors(tmp_path, monkeypatch):
    def main():
        _held = open("file"), sqlite3.connect("app.db")  # noqa: PTH123, SIM115
        time.sleep(60)

    monkeypatch.chdir(tmp_path)
    (tmp_path / "file").touch()
    descriptors = Path("/proc/self/fd")
    before = len([*descriptors.iterdir()])
    with World() as world:
        host = world.host("a", main)
        for _ in range(120):
            host.kill().remove()
    assert len([*descriptors.iterdir()]) <= before


def test_a_host_frees_its_closed_event_loops():
    loops = weakref.WeakSet()

    async def work():
        loops.add(asyncio.get_running_loop())
        await asyncio.sleep(0.1)

    def main():
        while True:
            asyncio.run(work())

    with World() as world:
        world.host("a", main)
        world.run_for(5)
        gc.collect()
        assert len(loops) == 1


# -- clocks ------------------------------------------------------------------------------------------------------------

CLOCKS = {
    "time": time.time,
    "monotonic": time.monotonic,
    "perf_counter": time.perf_counter,
    "datetime": lambda: datetime.now().timestamp(),
    "loop": lambda: asyncio.get_running_loop().time(),
}


@settings(max_examples=30)
@given(name=st.sampled_from([*CLOCKS]), count=st.integers(1, 50), seconds=st.integers(1, 9), blocks=st.booleans())
def test_no_reading_repeats_and_a_sleep_lasts_what_was_asked(name, count, seconds, blocks):
    async def main():
        readings = [CLOCKS[name]() for _ in range(count)]
        time.sleep(seconds) if blocks else await asyncio.sleep(seconds)  # noqa: ASYNC251
        return readings, CLOCKS[name]()

    with World() as world:
        readings, after = world.run_in(world.host("a"), main())
    assert all(earlier < later for earlier, later in pairwise(readings))
    assert after - readings[-1] == pytest.approx(seconds, abs=5e-7)


def test_a_timer_that_is_set_again_until_its_deadline_has_passed_ends():
    async def main():
        loop, passed = asyncio.get_running_loop(), asyncio.Event()
        deadline = loop.time() + 0.01

        def look():
            passed.set() if loop.time() > deadline else loop.call_at(deadline, look)

        look()
        await passed.wait()

    with World() as world:
        world.run_in(world.host("a"), main(), within=0.011)


def test_the_level_of_logging_does_not_change_the_run():
    async def main(level):
        for _ in range(5):
            logging.getLogger("shop").log(level, "sold")
        await asyncio.sleep(1)

    def end(level):
        with World() as world:
            world.run_in(world.host("a"), main(level))
            return world.now

    assert end(logging.DEBUG - 1) == end(logging.WARNING)


# -- libraries ---------------------------------------------------------------------------------------------------------


@pytest.fixture
def library(tmp_path, monkeypatch):
    folder = tmp_path / "site-packages"
    folder.mkdir()
    (folder / "installed.py").write_text("""
import random
names = set()
def draw(generator=random.Random()): return generator.random()
def register(name):
    if name in names: raise ValueError("already defined")
    names.add(name)
""")
    monkeypatch.syspath_prepend(folder)
    monkeypatch.chdir(tmp_path)
    yield
    sys.modules.pop("installed", None)


def test_the_generator_of_a_library_follows_the_seed_whenever_it_was_imported(library):
    async def draw():
        return __import__("installed").draw()

    def run(seed):
        with World(seed) as world:
            return world.run_in(world.host("a"), draw())

    assert run(1) == run(1) != run(2)


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_the_trace_has_the_lengths_of_an_apps_messages_and_not_their_bytes(kind):
    def trace(message):
        def main():
            with socket.create_server(("", 80)), socket.socket(type=kind) as sock:
                sock.connect(("a", 80))
                sock.sendall(message)

        with World() as world:
            world.host("a", main)
            world.run_for(1)
            return world.trace_hash

    assert trace(b"tea") == trace(b"key") != trace(b"milk")


def test_a_restart_gets_new_registries_unless_they_are_shared(library, tmp_path):
    def restart(script, **options):
        (tmp_path / "app.py").write_text(f"{script}; import time; time.sleep(60)")
        with World() as world:
            world.host("a", "app.py", **options).kill().remove()

    restart("import prometheus_client; prometheus_client.Counter('sales', 'All sales')")
    restart("import installed; installed.register('sales')")
    with pytest.raises(NodeFailed, match="already defined"):
        restart("import installed; installed.register('sales')", share=["installed"])


def test_only_a_read_of_a_hosts_own_metric_warns_and_names_share(tmp_path, caplog):
    from prometheus_client import REGISTRY

    script = tmp_path / "app.py"
    script.write_text("""
import prometheus_client, time
visits = prometheus_client.Counter("visits", "All visits")
visits.inc()
time.sleep(5)
prometheus_client.REGISTRY.unregister(visits)
""")
    with World() as world:
        world.host("a", script)
        world.run_for(1)
        assert REGISTRY.get_sample_value("other_total") is None
    with World() as world:
        assert REGISTRY.get_sample_value("visits_total") is None
        world.host("a", script, share=["prometheus_client"])
        world.run_for(1)
        assert REGISTRY.get_sample_value("visits_total") == 1
        world.run_for(10)
    assert "share=" not in caplog.text

    with World() as world:
        world.host("a", script)
        world.run_for(1)
    for _ in range(2):
        assert REGISTRY.get_sample_value("visits_total") is None
    assert caplog.text.count('share=["prometheus_client"]') == 1


def test_python_may_ask_a_subprocess_about_the_system(monkeypatch):
    monkeypatch.setattr(platform, "_uname_cache", None)
    with World() as world:
        found = world.run_in(
            world.host("a"), asyncio.to_thread(lambda: (platform.processor(), platform.architecture()))
        )
    assert found == (platform.processor(), platform.architecture())


def test_a_lost_connection_in_a_future_that_is_not_awaited_is_only_logged():
    async def main(error):
        asyncio.get_running_loop().create_future().set_exception(error)

    with World() as world:
        world.run_in(world.host("a"), main(ConnectionError()))
    assert len(world.logged) == 1
    with pytest.raises(NodeFailed, match="KeyError"), World() as world:
        world.run_in(world.host("a"), main(KeyError()))


def test_the_default_faults_end_no_host_for_good():
    for seed in range(60):
        with World(seed) as world:
            host = world.host("a")
            nemesis = Nemesis(world, draw_plan(world, 30))
            nemesis.run(30)
            nemesis.end()
            assert host.alive and not world.damage.lost_epochs
