"""The file that ``gossamer run`` is given."""

from __future__ import annotations

import importlib.util
import queue
import sys
from pathlib import Path

import pytest

from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.extensions.agents.cli.program import agents_in

AGENT = """
from queue import SimpleQueue
from beside import NAME
from gossamer import Agent
agent = Agent(NAME)
"""


def test_a_file_may_have_the_name_of_a_module(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])
    (tmp_path / "beside.py").write_text("NAME = 'one'")
    for name in ("queue", "this"):  # loaded already, and not yet
        (tmp_path / f"{name}.py").write_text(AGENT)
    assert [each.name for each in agents_in(tmp_path / "queue.py")] == ["one"]
    assert sys.modules["queue"] is queue
    found = importlib.util.find_spec("this")
    assert found is not None and not str(found.origin).startswith(str(tmp_path))


@pytest.fixture
def project(tmp_path, monkeypatch):
    """An empty current folder, whose modules are forgotten afterwards."""
    monkeypatch.setattr(sys, "path", [each for each in sys.path if each])
    monkeypatch.chdir(tmp_path)
    before = set(sys.modules)
    yield tmp_path
    for name in set(sys.modules) - before:
        if name.startswith(("bakery", "agent_")):
            del sys.modules[name]


@pytest.mark.parametrize(
    ("package", "has_init", "typed", "module"),
    [
        ("bakery", True, "bakery/ovens/worker.py", "bakery"), ("bakery", True, "bakery.ovens.worker", "bakery"),
        ("bakery", False, "bakery/ovens/worker.py", "bakery"), ("bakery", False, "bakery.ovens.worker", "bakery"),
        ("src/bakery", True, "src/bakery/ovens/worker.py", "bakery"),
        ("json", True, "json/ovens/worker.py", "agent_json"), ("json", False, "json.ovens.worker", "agent_json"),
    ],
)  # fmt: skip
def test_a_module_of_a_package_is_loaded_once(project, package: str, has_init: bool, typed: str, module: str) -> None:
    (project / package / "ovens").mkdir(parents=True)
    files = {
        "settings.py": "NAME = 'baker'",
        "ovens/worker.py": "from gossamer import Agent\nfrom ..settings import NAME\nagent = Agent(NAME)",
        **({"__init__.py": "", "ovens/__init__.py": ""} if has_init else {}),
    }
    for name, text in files.items():
        (project / package / name).write_text(text)
    assert agents_in(Path(typed)) == (importlib.import_module(f"{module}.ovens.worker").agent,)


def test_an_installed_module_and_a_missing_one(project) -> None:
    assert [each.name for each in agents_in(Path("tests.mesh.cli.shop"))] == ["shop"]
    with pytest.raises(ControlError, match=r"module bakery\.worker"):
        agents_in(Path("bakery.worker"))


@pytest.mark.parametrize("name, said", [("a.txt", "not a Python"), ("gone.py", "no file"), ("empty.py", "no agent")])
def test_what_is_wrong_with_it_is_said(tmp_path, monkeypatch, name: str, said: str) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])
    (tmp_path / "a.txt").write_text("")
    (tmp_path / "empty.py").write_text("")
    with pytest.raises(ControlError, match=said):
        agents_in(tmp_path / name)


@pytest.mark.parametrize("cycle", ["from bakery import NAME", "import bakery; bakery.NAME"])
def test_a_file_may_be_in_an_import_cycle_like_a_script(project, cycle: str) -> None:
    (project / "bakery_oven.py").write_text(cycle)
    (project / "bakery.py").write_text("import bakery_oven, gossamer\nNAME = 'baker'\nagent = gossamer.Agent(NAME)")
    assert [each.name for each in agents_in(Path("bakery.py"))] == ["baker"]


def test_the_former_name_of_a_file_hides_no_module(project) -> None:
    (project / "agent_bakery.py").write_text("from gossamer import Agent\nagent = Agent('baker')")
    (project / "bakery.py").write_text("from agent_bakery import agent")
    assert [agent.name for agent in agents_in(Path("bakery.py"))] == ["baker"]
