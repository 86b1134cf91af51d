"""Each process sees one copy of Django, as a real one does, and an unchanged file is compiled once."""

import importlib
import subprocess
import sys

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
    yield folder
    for name in ("addon", "addon.part", "addon_base"):
        sys.modules.pop(name, None)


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
