"""Where nodes keep their data."""

from __future__ import annotations

import subprocess
import sys
from itertools import islice
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.mesh.cli.__main__ import run
from gossamer.mesh.control.machine import data_directories

names = st.text(min_size=1, max_size=12)


@given(names, names)
def test_a_name_is_one_folder_of_its_own(one: str, other: str) -> None:
    folder = data_directories.folder_name(one)
    assert Path(folder).name == folder
    assert folder not in {".", ".."}
    assert not folder.startswith(".")
    assert (folder == data_directories.folder_name(other)) == (one == other)


def test_the_state_folder_is_the_users(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    assert data_directories.data_directory("lab", "ann") == tmp_path / "gossamer" / "lab" / "ann"
    assert data_directories.data_directory("../lab", "a/b") == tmp_path / "gossamer" / "%2e.%2flab" / "a%2fb"


def test_a_relative_state_folder_is_ignored(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """As its specification says: each folder would have nodes of its own."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("LOCALAPPDATA", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", "state")
    assert data_directories.state_folder().is_relative_to(tmp_path)


@pytest.fixture
def no_home(monkeypatch: pytest.MonkeyPatch) -> None:
    def home() -> Path:
        raise RuntimeError("Could not determine home directory.")

    monkeypatch.delenv("XDG_STATE_HOME", raising=False)
    monkeypatch.delenv("LOCALAPPDATA", raising=False)
    monkeypatch.setattr(Path, "home", home)


@pytest.mark.usefixtures("no_home")
@pytest.mark.parametrize("line", ["status", "id", "audit show", "task list"])
def test_without_a_home_a_command_asks_for_data_and_then_needs_no_home(line: str, tmp_path: Path, capsys) -> None:
    assert run(line.split()) != 0
    assert "use --data" in capsys.readouterr().err
    for data in (tmp_path, tmp_path / "missing"):
        assert run([*line.split(), "--data", str(data)]) != 0
        assert "home folder" not in capsys.readouterr().err
    assert data_directories.announce(tmp_path) is None


def test_names_follow_the_host() -> None:
    assert list(islice(data_directories.names_after("rack1.example.org"), 3)) == ["rack1", "rack1-2", "rack1-3"]


def test_a_node_elsewhere_is_found_by_its_announcement(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    data = tmp_path / "elsewhere"
    data.mkdir()
    (data / data_directories.SOCKET).touch()
    link = data_directories.announce(data)
    assert link is not None
    assert data_directories.data_directories() == [data]
    link.unlink()
    assert data_directories.data_directories() == []
    assert data_directories.announce(data_directories.data_directory("m", "n")) is None


@pytest.mark.posix
def test_announcements_of_dead_nodes_go(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with subprocess.Popen([sys.executable, "-c", ""]) as dead:
        pass
    old = tmp_path / "state" / "gossamer" / ".running" / str(dead.pid)
    old.parent.mkdir(parents=True)
    old.symlink_to(tmp_path)
    assert data_directories.announce(tmp_path / "elsewhere") is not None
    assert not old.is_symlink()


def test_a_node_with_another_state_folder_is_found_only_on_request(monkeypatch, tmp_path: Path) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("LOCALAPPDATA", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    data = data_directories.data_directory("lab", "ann")
    data.mkdir(parents=True)
    (data / data_directories.SOCKET).touch()
    data_directories.announce(data)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state of a test"))
    assert data_directories.relocated_directories() == []
    monkeypatch.delenv("XDG_STATE_HOME")
    assert data_directories.relocated_directories() == [data]
    assert data_directories.data_directories() == []
    (data / data_directories.SOCKET).unlink()
    assert data_directories.relocated_directories() == []
