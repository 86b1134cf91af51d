"""The failure of a world lists each program, with its last exit or the places where it waits."""

import signal
import sys
from pathlib import Path

import pytest

from gossamer.sim import NodeFailed, NotReached, World, scenario
from gossamer.sim.process.stacks import STACKS_MAX
from gossamer.sim.tools.record import Recorder
from gossamer.sim.tools.report import data_of

IMPORTS = "import asyncio, contextlib, os, queue, socket, sys, threading, time\n"
RUN = "\nasyncio.run(main())"
STREAM = "async def stream():\n    yield await asyncio.Future()  # here\n"
# The failure must name each line that has this comment.
WAITS = {
    "sleep": "time.sleep(99)  # here",
    "accept": "socket.create_server(('', 80)).accept()  # here",
    "thread": "def work():\n    queue.Queue().get()  # here\nthreading.Thread(target=work).start()",
    "task": "async def main():\n    await asyncio.Event().wait()  # here" + RUN,
    "blocked loop": "async def main():\n    time.sleep(99)  # here" + RUN,
    "pool": "def work():\n    time.sleep(99)  # here\nasync def main():\n    await asyncio.to_thread(work)  # here"
    + RUN,
    "async for": STREAM + "async def main():\n    async for _ in stream(): pass  # here" + RUN,
    "anext": STREAM + "async def main():\n    await anext(stream(), None)" + RUN,
    "async with": STREAM + "async def main():\n    async with contextlib.asynccontextmanager(stream)(): pass" + RUN,
    "awaitable": "async def get():\n    await asyncio.Future()  # here\n"
    "class Request:\n    def __await__(self): yield from get().__await__()\n"
    "async def main():\n    await Request()" + RUN,
    "loop in a thread": "async def main():\n    await asyncio.sleep(99)  # here\n"
    "threading.Thread(target=asyncio.run, args=[main()]).start()",
}


@pytest.fixture(autouse=True)
def _in_an_empty_project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def library(tmp_path, monkeypatch):
    """The file of an installed package."""
    file = tmp_path / "site-packages" / "courier" / "__init__.py"
    file.parent.mkdir(parents=True)
    monkeypatch.syspath_prepend(file.parents[1])
    yield file
    sys.modules.pop("courier", None)


def notes_after(source, act=lambda host: None, **options):
    Path("app.py").write_text(IMPORTS + source)
    with pytest.raises((NotReached, NodeFailed)) as caught, World() as world:
        host = world.host("app", "app.py", **options)
        world.run_for(1)
        act(host)
        world.run_until(lambda: False, within=1)
    return "\n".join(caught.value.__notes__)


@pytest.mark.parametrize("source", WAITS.values(), ids=WAITS)
def test_each_waiting_line_is_named_once(source):
    notes = notes_after(source)
    for number, line in enumerate(Path("app.py").read_text().splitlines(), 1):
        if line.endswith("# here"):
            assert notes.count(f"app.py:{number} in") == 1, notes
    assert "sim/" not in notes


def test_a_deep_stack_keeps_the_line_of_the_app_and_the_wait_in_the_library(library):
    library.write_text("import time\ndef get(depth):\n    if depth: get(depth - 1)\n    time.sleep(99)")
    notes = notes_after("import courier; courier.get(50)")
    assert "app.py:2 in <module> > courier/__init__.py:3 in get > ... > " in notes
    assert notes.endswith("courier/__init__.py:4 in get")


def test_a_deep_stack_keeps_the_line_at_which_one_library_calls_another(library):
    library.write_text("import wire\ndef get(): upgrade()\ndef upgrade(): wire.read(50)")
    wire = library.parent.with_name("wire.py")
    wire.write_text("import time\ndef read(depth): read(depth - 1) if depth else time.sleep(99)")
    assert "courier/__init__.py:3 in upgrade > ... > wire.py:2" in notes_after(
        "import courier; courier.get()", reload=["wire"]
    )


def test_a_program_with_an_error_comes_first():
    notes = notes_after("time.sleep(99)", lambda host: host.spawn({}.popitem, restart=True))
    assert notes.index("KeyError") < notes.index("app: running")


def test_equal_stacks_are_counted_and_different_ones_are_limited():
    source = "".join(f"async def f{number}(): await asyncio.Future()\n" for number in range(STACKS_MAX + 4))
    calls = "f0(), " * 99 + ", ".join(f"f{number}()" for number in range(STACKS_MAX + 4))
    notes = notes_after(f"{source}async def main(): await asyncio.gather({calls}){RUN}")
    assert "100 tasks wait at app.py:2 in f0" in notes
    assert notes.endswith("others wait at 6 more places")


@pytest.mark.parametrize(
    ("act", "expected"),
    [
        (lambda host: host.crash(), "app: lost power at 1.0"),
        (lambda host: host.kill(), "app: killed at 1.0"),
        (lambda host: host.pause(), "app: paused\n    main thread waits at app.py:2"),
        (lambda host: host.signal(signal.SIGTERM), "app: ended by SIGTERM at 1.0"),
        (lambda host: host.kill().remove(), "app: running, started 2 times; previous process killed at 1.0"),
        (lambda host: host.spawn(dict), "app (dict): exited with status 0 at 1.0"),
        (lambda host: (host.spawn("app.py"), host.crash()), "app (app.py): lost power at 1.0"),
    ],
)
def test_the_state_of_a_program_is_named(act, expected):
    assert expected in notes_after("time.sleep(99)", act)


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("from os import absent", "ImportError: cannot import name 'absent'"),
        ("def", "SyntaxError"),
        ("os._exit(200)", "exited with status 200"),
        ("sys.exit(-1)", "exited with status -1"),
        ("try: {}['url']\nexcept KeyError: sys.exit(3)", "KeyError: 'url' (app.py:2 in <module>)"),
        ("raise ExceptionGroup('all', [KeyError('url')])", "KeyError: 'url'"),
        ("raise ValueError('\\x1b[2J\\nb')", "ValueError: \\x1b[2J b"),
    ],
)
def test_the_error_that_ended_a_program_is_named(source, expected, restart):
    assert expected in notes_after(source, restart=restart)


def test_neither_a_restart_nor_a_kill_hides_the_last_error():
    notes = notes_after("time.sleep(0.85); {}['url']", lambda host: host.kill(), restart=True)
    assert "app: running, started 3 times; previous process killed" in notes
    assert "KeyError: 'url'" in notes


def test_the_terminal_and_the_report_list_the_programs():
    Path("app.py").write_text(IMPORTS + WAITS["task"])

    @scenario
    def fails(world):
        world.host("a", "app.py")
        world.host("b", "app.py")
        world.run_for(1)
        raise AssertionError("a wrong result")

    recorder = Recorder()
    outcome = fails.run(0, recorder=recorder)
    failure = data_of(fails, outcome, recorder, "")["broke"]
    assert outcome.explain().count("app.py:3 in main") == 1
    assert outcome.explain().endswith("waits at the same places as a")
    assert [program["name"] for program in failure["programs"]] == ["a", "b"]
    assert "app.py:3" not in failure["context"]
