"""A function of the test cannot carry the app's globals over a restart or to another host, unless they are harmless."""

import asyncio
import importlib
import sys
import time
from functools import partial
from types import SimpleNamespace
from unittest import mock

import pytest

from gossamer.sim import NodeFailed, NotSimulated, World

STORE = """
import argparse, enum, functools, itertools, logging, time, unittest.mock
from ledger import ROWS

class Table:
    instances = []
    def __init__(self): self.rows = {"a": []}
    @functools.cached_property
    def schema(self): return ["a"]

class Slotted:
    __slots__ = ("value",)

class Mode(enum.Flag):
    READ = 1
    WRITE = 2

class Lazy:
    def __getattribute__(self, name): raise AssertionError("woken")

class Server:
    def run(self): main()

DATA, COUNT, TABLE, SLOTTED, LAZY, NAN = [], 1000, Table(), Slotted(), Lazy(), float("nan")
BIG = dict.fromkeys(range(10_000))
log, ids, mailer = logging.getLogger("store"), itertools.count(), None

@functools.cache
def square(number): return number * number

def main(code="DATA.append(1)"):
    time.sleep(0.1)
    exec(code, globals())
    time.sleep(99)

app = argparse.Namespace(serve=main)

def put(): DATA.append(1)
def get(): return len(DATA)
def ping(): return square(2)
def check(config): assert config.mode is Mode.READ
def use(reader): reader.read()

class Reader:
    def read(self): return get()

class Config:
    mode = None

routes = unittest.mock.Mock(side_effect=get)  # stands for a framework
"""
RESULTS = []


@pytest.fixture
def store(tmp_path, monkeypatch):
    (tmp_path / "store.py").write_text(STORE)
    (tmp_path / "ledger.py").write_text("ROWS = []")
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("store")
    del sys.modules["store"], sys.modules["ledger"]


def crash_and_restart(main, meanwhile=lambda world: None, while_down=lambda: None, **options):
    with World(1) as world:
        host = world.host("db", main, **options)
        world.run_for(0.05)
        meanwhile(world)
        world.run_for(1)
        host.crash()
        while_down()
        host.restart()
        world.run_for(1)
        assert host.alive
    return world.trace_hash


def imports_the_app():
    import store

    store.main()


SPELLINGS = {
    "lambda": lambda store: lambda: store.main(),
    "function": lambda store: imports_the_app,
    "method": lambda store: store.Server().run,
    "imported function": lambda store: lambda main=store.main: main(),
    "object as an argument": lambda store: partial(store.Server.run, store.Server()),
    "object of a framework": lambda store: partial(lambda app: app.serve(), store.app),
}


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_a_restart_with_the_data_of_the_last_process_is_refused(store, spelling):
    remedies = r'store\.main or partial\(store\.main, 80\).*share=\["store"\]'
    with pytest.raises(NotSimulated, match=rf"global store\.DATA, which.*{remedies}"):
        crash_and_restart(SPELLINGS[spelling](store))


@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("COUNT += 1", "COUNT"),
        ("TABLE.rows['a'].append(1)", "TABLE"),
        ("Table.instances.append(1)", "Table.instances"),
        ("SLOTTED.value = 1", "SLOTTED"),
        ("BIG['new'] = 1", "BIG"),
        ("NEW = 1", "NEW"),
        ("del COUNT", "COUNT"),
    ],
)
def test_the_refusal_names_the_global(store, code, name):
    with pytest.raises(NotSimulated, match=f"global store.{name}, which"):
        crash_and_restart(lambda: store.main(code))


def test_a_restart_by_the_supervisor_is_refused(store):
    def run():
        with World(1) as world:
            world.host("db", lambda: store.main("DATA.append(1); raise SystemExit"), restart=True)
            world.run_for(10)

    with pytest.raises(NodeFailed, match=r"NotSimulated: db .* store\.DATA"):
        run()


def test_a_crash_without_a_restart_is_not_refused(store):
    with World(1) as world:
        host = world.host("db", lambda: store.main())
        world.run_for(1)
        host.crash()
    assert store.DATA == [1]


def test_both_remedies_work(store):
    crash_and_restart(partial(store.main, "DATA.append(1); assert DATA == [1]"))
    crash_and_restart(lambda: store.main(), share=["store"])
    assert store.DATA == [1, 1]


def test_an_object_of_a_shared_module_may_change_under_another_name(store):
    crash_and_restart(lambda: store.main("ROWS.append(1)"), share=["ledger"])
    assert store.ROWS == [1, 1]


@pytest.mark.parametrize(
    "code",
    [
        "log.setLevel('INFO'); log.info('started')",
        "square(3)",
        "next(ids)",
        "TABLE.schema",
        "Mode.READ | Mode.WRITE",
        "import json",
        "COUNT += 1; time.sleep(0.1); COUNT -= 1",
    ],
)
def test_harmless_changes_are_not_refused_and_leave_the_trace_alone(store, code):
    def main():
        store.main(code)

    assert crash_and_restart(main) == crash_and_restart(main, share=["store", "ledger"])


READERS = {
    "function": lambda store: lambda: store.get(),
    "global": lambda store: lambda: len(store.DATA),
    "imported function": lambda store: lambda get=store.get: get(),
    "class": lambda store: lambda: store.Reader().read(),
    "object as an argument": lambda store: partial(store.use, store.Reader()),
    "object of a framework": lambda store: lambda: store.routes(),
}


def run_two(first, second, **options):
    with World(1, **options) as world:
        world.host("a", first)
        world.host("b", second)
        world.run_for(1)


@pytest.mark.parametrize("reader", READERS)
def test_a_global_does_not_reach_another_host_unnoticed(store, reader):
    with pytest.raises(NotSimulated, match=r"b can see what a has put in the global store\.DATA, which"):
        run_two(lambda: store.put(), READERS[reader](store))
    run_two(lambda: store.put(), READERS[reader](store), share=["store"])
    run_two(store.put, READERS[reader](store))


def test_a_client_may_be_in_the_module_of_its_server(store):
    run_two(lambda: store.put(), lambda: store.ping())
    assert store.DATA == [1]


@pytest.mark.parametrize("kind", ["of the app", "of the library"])
def test_an_object_as_an_argument_has_the_classes_of_its_program(store, kind):
    config = store.Config() if kind == "of the app" else SimpleNamespace()
    config.mode = store.Mode.READ
    run_two(partial(store.check, config), partial(store.check, config=config))


def test_changes_by_the_test_and_by_other_hosts_are_not_refused(store):
    async def change():
        await asyncio.sleep(0.2)
        store.COUNT += 1

    def meanwhile(world):
        store.BIG.clear()
        world.host("other", lambda: store.main())
        world.run(change())

    crash_and_restart(lambda: store.main("pass"), meanwhile)
    assert (store.DATA, store.COUNT) == ([1], 1001)


def test_a_test_may_clear_the_globals_itself(store):
    crash_and_restart(lambda: store.main(), while_down=store.DATA.clear)
    assert store.DATA == [1]


class Mailer:
    def __init__(self):
        self.sent = []

    def send(self):
        self.sent.append(1)


@pytest.mark.parametrize("fake", [Mailer, mock.Mock])
def test_the_objects_of_the_test_may_collect_results(store, fake):
    def main():
        RESULTS.append(time.time())
        store.main("mailer.send()")

    RESULTS.clear()
    store.mailer = fake()
    crash_and_restart(main)
    assert len(RESULTS) == 2
