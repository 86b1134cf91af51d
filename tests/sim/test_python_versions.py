"""The simulator follows the parts of the standard library that differ between versions of Python."""

import asyncio
import inspect
import os
import subprocess
import sys
import tomllib
import warnings
from asyncio.selector_events import BaseSelectorEventLoop
from contextvars import ContextVar
from pathlib import Path

import pytest

from gossamer import Node
from gossamer.sim import World
from gossamer.sim.base import python_version
from gossamer.sim.sockets.loop import KernelLoop

PROJECT = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text(encoding="utf-8"))["project"]


def test_only_the_simulator_warns_of_a_python_that_the_package_does_not_list(monkeypatch):
    assert "<" not in PROJECT["requires-python"]
    newest = max(int(line.rpartition(".")[2]) for line in PROJECT["classifiers"] if "Python :: 3." in line)
    with warnings.catch_warnings(action="error", category=UserWarning):
        monkeypatch.setattr(python_version, "version_info", (3, newest, 9))
        python_version.warn_of_unknown_python.cache_clear()
        with World():
            pass
        monkeypatch.setattr(python_version, "version_info", (3, newest + 1, 0))
        python_version.warn_of_unknown_python.cache_clear()
        with Node(listen="127.0.0.1:0", discovery=False):
            pass
    with pytest.warns(UserWarning, match=f"not been tested on Python 3.{newest + 1}"), World() as world:
        world.spawn(1)


def test_the_loop_accepts_every_keyword_of_the_methods_that_it_replaces():
    missing = []
    for name, real in inspect.getmembers(BaseSelectorEventLoop, inspect.isfunction):
        ours = inspect.getfullargspec(getattr(KernelLoop, name))
        if ours.varkw is None:
            keywords = set(inspect.getfullargspec(real).kwonlyargs)
            missing += [(name, keyword) for keyword in keywords - {*ours.args, *ours.kwonlyargs}]
    assert missing == []


def test_a_protocol_sees_the_same_context_variables_as_on_a_real_loop():
    place = ContextVar("place")
    seen = []

    async def main():
        loop = asyncio.get_running_loop()
        connected = loop.create_future()
        received = loop.create_future()

        class Receiver(asyncio.Protocol):
            def connection_made(self, transport):
                transport.pause_reading()
                connected.set_result(transport)

            def data_received(self, data):
                received.set_result(place.get())

        place.set("where it listened")
        async with await loop.create_server(Receiver, "127.0.0.1", 0) as server:
            client, _ = await loop.create_connection(asyncio.Protocol, *server.sockets[0].getsockname())
            accepted = await connected
            place.set("where it resumed")
            accepted.resume_reading()
            client.write(b"x")
            seen.append(await received)
            client.close()
            accepted.close()

    asyncio.run(main())
    with World() as world:
        world.host("app", main)
        world.run_for(1)
    real, simulated = seen
    assert simulated == real


def test_a_host_clears_only_its_own_environment(monkeypatch):
    monkeypatch.setenv("OF_THE_TEST", "kept")
    seen = []

    def main():
        os.environ.clear()
        seen.append(dict(os.environ))

    with World() as world:
        world.host("app", main)
        world.run_for(1)
    assert seen == [{}]
    child = [sys.executable, "-S", "-c", "import os; print(os.getenv('OF_THE_TEST'))"]
    assert subprocess.check_output(child, text=True) == "kept\n"


def test_each_host_imports_its_own_modules_also_if_imports_are_lazy(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("visits.py").write_text("times = []\n")
    Path("app.py").write_text(
        "__lazy_modules__ = ['time', 'visits']\n"  # has no effect before Python 3.15
        "import sys, visits\n"
        "from concurrent.futures import ThreadPoolExecutor\n"
        "from time import monotonic, sleep\n"
        "visits.times.append(monotonic())\n"
        "with ThreadPoolExecutor() as pool:\n"
        "    pool.submit(sleep, 600).result()\n"
        "with open(sys.argv[1], 'w') as file:\n"
        "    print([round((monotonic() - time) / 60) for time in visits.times], file=file)\n"
    )
    with World() as world:
        hosts = [world.host(name, "app.py", args=[name]) for name in "ab"]
        world.run_for(700)
        assert [host.path(host.name).read_text() for host in hosts] == ["[10]\n", "[10]\n"]
