"""Each process has one copy of the program and its libraries, as a real one does, and a file is compiled once."""

import importlib
import subprocess
import sys
from functools import partial
from importlib.machinery import EXTENSION_SUFFIXES
from unittest import mock

import pytest

from gossamer.sim import World
from gossamer.sim.base.forks import CAN_FORK

# How an add-on reaches Django's class ``Signal``: its import, and an expression.
HOLDS = {
    "module": ("import django.dispatch", "django.dispatch.Signal"),
    "class": ("from django.dispatch import Signal", "Signal"),
    "instance": ("from django.core.signals import request_started", "type(request_started)"),
    "function": ("from django.dispatch import receiver", "receiver.__globals__['Signal']"),
    "other add-on": ("from addon_base import Event", "Event.__base__"),
}
SITE = """
import time
import addon
{pause}
from django.dispatch import Signal
from addon import part
while True:
    assert part.signal_class() is Signal
    assert addon.part is part
    time.sleep(0.3)
"""


@pytest.fixture
def installed(tmp_path, monkeypatch):
    folder = tmp_path / "site-packages"
    (folder / "addon").mkdir(parents=True)
    (folder / "addon" / "__init__.py").touch()
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(folder)
    monkeypatch.syspath_prepend(tmp_path)
    yield folder
    for name, module in [*sys.modules.items()]:
        if str(getattr(module, "__dict__", {}).get("__file__")).startswith(str(tmp_path)):
            del sys.modules[name]


@pytest.mark.parametrize("package_imported", ["with its module", "earlier", "by the test"])
@pytest.mark.parametrize("held", HOLDS)
def test_an_add_on_has_the_django_of_its_process(installed, held, package_imported):
    pytest.importorskip("django")
    statement, expression = HOLDS[held]
    (installed / "addon_base.py").write_text("from django.dispatch import Signal\nclass Event(Signal): pass\n")
    (installed / "addon" / "part.py").write_text(f"{statement}\ndef signal_class(): return {expression}\n")
    pause = "time.sleep(0.1)" if package_imported == "earlier" else "import addon.part"
    (installed.parent / "web.py").write_text(SITE.format(pause=pause))
    if package_imported == "by the test":
        importlib.import_module("addon")
    hashes = set()
    for _ in range(2):
        with World(1) as world:
            first, _ = (world.host(name, "web.py") for name in "ab")
            world.run_for(1)
            first.kill()
            first.restart()
            world.run_for(1)
        hashes.add(world.trace_hash)
    assert len(hashes) == 1


STORE = """
import enum, time
starts = []
class Mode(enum.Enum):
    FAST = 1
def send(): return "real"
class Mailer:
    def send(self): return "real"
    def run(self): main()
def main(mode=Mode.FAST):
    assert mode is Mode.FAST
    starts.append(1)
    with open("out", "a") as out:
        print(len(starts), send(), Mailer().send(), file=out)
    time.sleep(99)
def logged(function):
    return lambda: function()
mailer = Mailer()
decorated = logged(main)
"""


def lines_of_two_starts(main, **options):
    with World() as world:
        host = world.host("app", main, **options)
        world.run_for(1)
        host.kill().remove()
        world.run_for(1)
        return host.path("out").read_text().splitlines()


def write_store(folder, *, is_native=False):
    (folder / "store").mkdir()
    (folder / "store" / "__init__.py").write_text(STORE)
    if is_native:
        (folder / "store" / f"_speedups{EXTENSION_SUFFIXES[0]}").touch()
    importlib.invalidate_caches()
    return importlib.import_module("store")


SPELLINGS = {
    "function": lambda store: store.main,
    "partial": lambda store: partial(store.main, mode=store.Mode.FAST),
    "method": lambda store: store.mailer.run,
    "decorated": lambda store: store.decorated,
    "name": lambda store: "store:main",
}


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_no_global_of_a_program_survives_its_process(installed, spelling):
    store = write_store(installed.parent)
    assert lines_of_two_starts(SPELLINGS[spelling](store)) == ["1 real real"] * 2
    assert store.starts == []


@pytest.mark.parametrize(
    ("is_native", "options", "second"),
    [
        (False, {}, 1),
        (False, {"share": ["store"]}, 2),
        (True, {}, 2),
        (True, {"reload": ["store"]}, 1),
        (True, {"args": ["--app=store:main"]}, 1),
    ],
)
def test_an_installed_package_is_loaded_anew_if_it_is_pure_or_named(installed, is_native, options, second):
    write_store(installed, is_native=is_native)
    (installed / "server.py").write_text("import importlib\nimportlib.import_module('store').main()")
    assert lines_of_two_starts("server", **options) == ["1 real real", f"{second} real real"]


def test_a_module_of_the_test_is_loaded_anew_if_it_is_named_as_the_program(installed):
    (installed.parent / "test_store.py").write_text(STORE)
    main = importlib.import_module("test_store").main
    assert lines_of_two_starts("test_store:main") == ["1 real real"] * 2
    assert lines_of_two_starts(main) == ["1 real real", "2 real real"]


def test_an_installed_function_is_loaded_anew(installed):
    assert lines_of_two_starts(write_store(installed, is_native=True).main) == ["1 real real"] * 2


def test_a_function_of_the_test_keeps_only_the_modules_that_the_test_has(installed):
    def main():
        importlib.import_module("store").main()

    store = write_store(installed)
    assert lines_of_two_starts(main) == ["1 real real", "2 real real"]
    assert store.starts == [1, 1]
    del sys.modules["store"]
    assert lines_of_two_starts(main) == ["1 real real"] * 2


@pytest.mark.parametrize("autospec", [None, True])
def test_a_new_copy_has_the_patches_of_the_test(installed, monkeypatch, autospec):
    store = write_store(installed)
    monkeypatch.setattr(store.Mailer, "send", lambda _: "faked")
    with mock.patch("store.send", return_value="mocked", autospec=autospec) as send:
        assert lines_of_two_starts(store.main) == ["1 mocked faked"] * 2
    assert send.call_count == 2


def test_a_shared_package_keeps_no_module_of_a_process(installed):
    (installed / "state.py").touch()
    (installed / "addon" / "__init__.py").write_text("import state")
    (installed.parent / "web.py").write_text("import state, addon\nassert addon.state is not state")
    with World() as world:
        hosts = [world.host(name, "web.py", share=["addon"]) for name in "ab"]
        world.run_until(lambda: [host.exit_code for host in hosts] == [0, 0])


def test_the_tests_copy_of_a_library_raises_its_own_errors_on_a_host(installed):
    (installed / "addon" / "errors.py").write_text("class Refused(Exception): pass")
    (installed / "addon" / "__init__.py").write_text(
        "from .errors import Refused\nasync def ask():\n    from .errors import Refused\n    raise Refused"
    )
    (installed.parent / "web.py").write_text("import addon, asyncio\nasyncio.run(asyncio.sleep(99))")
    addon = importlib.import_module("addon")
    with World() as world, pytest.raises(addon.Refused):
        world.run_in(world.host("app", "web.py"), addon.ask())


BINDS_NAMES = """
from asyncio import new_event_loop
from fcntl import F_GETFD, fcntl
from socket import gethostname, socket
from threading import active_count
from uuid import getnode

class Client:
    count = staticmethod(active_count)

def facts(node=getnode):
    with socket() as client:
        flags = fcntl(client.fileno(), F_GETFD)
    loop = new_event_loop()
    loop.close()
    return flags, gethostname(), Client().count(), node(), type(loop)
"""


@pytest.mark.posix
def test_names_that_a_library_has_imported_before_the_world_are_simulated(installed):
    for name in ("early", "late"):
        (installed / f"{name}.py").write_text(BINDS_NAMES)
    early = importlib.import_module("early")
    real = early.facts()
    seen = []
    with World() as world:
        world.host("app", lambda: seen.extend([early.facts(), importlib.import_module("late").facts()]))
        world.run_for(1)
    assert seen[0] == seen[1] != real
    assert early.facts() == real


SWARM = """
import sys
from gossamer.sim import scenario, swarm

@scenario
def test_app(world):
    for name in "ab":
        world.host(name, "web.py")

def record(event, args):
    if event == "compile" and str(args[1]).endswith(("/web.py", "/tables.py")):
        print("compiled", file=stdout)

if __name__ == "__main__":
    stdout = sys.stdout  # a swarm discards what hosts print
    sys.addaudithook(record)
    assert [result.broke for result in swarm("seeds.py", range(3))] == [""] * 3
"""


@pytest.mark.skipif(not CAN_FORK, reason="seeds are forked only on Linux")
def test_forked_seeds_compile_each_file_once(tmp_path):
    for name, text in {"seeds.py": SWARM, "web.py": "import tables", "tables.py": ""}.items():
        (tmp_path / name).write_text(text)
    assert subprocess.check_output([sys.executable, "seeds.py"], cwd=tmp_path).split() == [b"compiled"] * 2


def test_a_misspelt_shared_name_fails_the_test_and_an_unused_module_does_not(installed):
    (installed.parent / "ledger.py").touch()
    (installed.parent / "web.py").write_text("import ledger")
    (installed / "unused.py").touch()
    with (
        pytest.raises(ValueError, match=r"not found: ledger\.db, legder, results\.txt\. For a file"),
        World(share=["ledger", "legder", "unused"]) as world,
    ):
        world.host("web", "web.py", share=["results.txt", "ledger.db"])
