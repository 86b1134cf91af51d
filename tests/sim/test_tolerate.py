"""``world.tolerate`` logs the named errors of tasks, callbacks and threads, and hides no others."""

import asyncio
import importlib
import sys
import threading
from functools import partial

import pytest

from gossamer.sim import NodeFailed, World


def fail(error):
    raise error


async def fail_in_task(error):
    await asyncio.sleep(1)
    raise error


STARTS = {
    "task": lambda error: asyncio.create_task(fail_in_task(error)),
    "callback": lambda error: asyncio.get_running_loop().call_later(1, fail, error),
    "thread": lambda error: threading.Timer(1, fail, [error]).start(),
}
each_place = pytest.mark.parametrize("place", STARTS)


async def app(place, *errors):
    for error in errors:
        STARTS[place](error)
    await asyncio.sleep(1000)


def caused_by_assertion():
    error = ConnectionError()
    error.__cause__ = AssertionError()
    return error


@each_place
@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("is_host", [False, True])
def test_each_tolerated_error_is_logged_once_with_its_time(place, is_killed, is_host):
    main = partial(app, place, ConnectionResetError(), KeyError(), ExceptionGroup("", [KeyError(), BrokenPipeError()]))
    with World(1) as world:
        world.tolerate(ConnectionError)
        world.tolerate(KeyError)
        machine = world.host("app", main) if is_host else world.spawn(names=["app"])[0]
        if not is_host:
            world.start_in(machine, main())
        world.run_for(5)
        during = [*world.logged]
        if is_killed:
            machine.kill()
        world.run_for(5)
    assert [(entry.node, round(entry.at / 1e9)) for entry in during] == [("app", 1)] * 3
    assert world.logged == during


@each_place
@pytest.mark.parametrize(
    "make", [OSError, AssertionError, caused_by_assertion, lambda: ExceptionGroup("", [ConnectionError(), KeyError()])]
)
def test_other_errors_still_fail_the_run(place, make):
    error = make()
    with pytest.raises(NodeFailed) as failure, World(1) as world:
        world.tolerate(ConnectionError, AssertionError)
        world.host("app", partial(app, place, ConnectionError("tolerated"), error))
        world.run_for(5)
        assert len(world.logged) == 1
    assert failure.value.__cause__ is error


def test_many_tolerated_errors_do_not_displace_another():
    with pytest.raises(NodeFailed, match="KeyError"), World(1) as world:
        world.tolerate(ConnectionError)
        world.host("app", partial(app, "task", *map(ConnectionError, range(1100)), KeyError()))
        world.run_for(5)


@pytest.mark.parametrize("main", [fail, fail_in_task])
def test_an_error_of_the_main_thread_is_not_tolerated(main):
    with pytest.raises(NodeFailed, match="KeyError"), World(1) as world:
        world.tolerate(KeyError)
        world.host("app", partial(main, KeyError()))
        world.run_for(5)


def test_an_error_that_the_app_awaits_later_is_not_logged():
    async def careful():
        task = STARTS["task"](KeyError())
        await asyncio.sleep(5)
        await asyncio.gather(task, return_exceptions=True)

    with World(1) as world:
        world.tolerate(KeyError)
        world.host("app", careful)
        world.run_for(10)
    assert world.logged == []


def test_the_hook_of_the_app_runs_in_the_failed_thread_of_each_world():
    seen = []

    def hook(failure):
        seen.append((failure.exc_type, failure.thread is threading.current_thread()))

    def main():
        threading.excepthook = hook
        STARTS["thread"](KeyError())

    for seed in range(2):
        with World(seed) as world:
            world.tolerate(KeyError)
            world.host("app", main)
            world.run_for(5)
    assert seen == [(KeyError, True)] * 2


def test_a_class_of_a_reloaded_module_matches(tmp_path, monkeypatch):
    (tmp_path / "flaky_poller.py").write_text(
        "import threading\n"
        "class Lost(Exception): pass\n"
        "def poll(): raise Lost\n"
        "def main(): threading.Thread(target=poll).start()\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    with World(1) as world:
        world.tolerate(importlib.import_module("flaky_poller").Lost)
        world.host("app", "flaky_poller:main")
        world.run_for(1)
    del sys.modules["flaky_poller"]
    assert len(world.logged) == 1


@pytest.mark.parametrize("wrong", ["KeyError", KeyError(), [KeyError], int])
def test_only_exception_classes_are_accepted(wrong):
    with World(1) as world, pytest.raises(TypeError, match="exception classes"):
        world.tolerate(wrong)
