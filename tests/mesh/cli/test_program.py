"""The file that ``gossamer run`` is given."""

from __future__ import annotations

import importlib.util
import queue
import sys

import pytest

from mesh.cli.program import agents_in
from mesh.control.errors import ControlError

AGENT = """
from queue import SimpleQueue
from beside import NAME
from mesh import Agent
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


@pytest.mark.parametrize("name, said", [("a.txt", "not a Python"), ("gone.py", "no file"), ("empty.py", "no agent")])
def test_what_is_wrong_with_it_is_said(tmp_path, monkeypatch, name: str, said: str) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])
    (tmp_path / "a.txt").write_text("")
    (tmp_path / "empty.py").write_text("")
    with pytest.raises(ControlError, match=said):
        agents_in(tmp_path / name)
