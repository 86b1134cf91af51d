"""``gossamer run --reload``."""

from __future__ import annotations

from pathlib import Path

import pytest

from gossamer.mesh.extensions.agents.cli import reload
from tests.mesh.cli.nodes import Nodes, read_until, until

PROGRAM = """
from gossamer import Agent
from words import WORD
agent = Agent("greeter")
agent.capability("greet")(lambda: WORD)
"""


def test_only_the_sources_of_the_project_count(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    own = ["crew/crew.toml", "lib/deep/tool.py", "settings.py"]
    others = ["env/pyvenv.cfg", "env/lib.py", ".git/hook.py", "crew/log.txt", "crew/.#worker.py"]
    sources = reload.Sources(Path(own[0]))
    for name in (*own, *others):
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text("a")
    assert sources.changed() == [str(tmp_path / name) for name in own]
    assert sources.changed() == []
    Path(own[1]).unlink()
    Path(own[2]).write_text("ab")
    assert sources.changed() == [str(tmp_path / name) for name in own[1:]]


def test_a_large_folder_is_watched_in_part_with_one_warning(tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.setattr(reload, "ENTRIES_MAX", 2)
    (tmp_path / "deep").mkdir()
    (tmp_path / "a.py").touch()
    sources = reload.Sources(tmp_path / "a.py")
    for name in ("a.py", "deep/b.py"):
        (tmp_path / name).write_text("a")
    assert sources.changed() == [str(tmp_path / "a.py")]
    assert capsys.readouterr().err.count("watches only") == 1


@pytest.mark.slow
def test_a_node_follows_its_files_also_through_a_syntax_error(nodes: Nodes) -> None:
    words, log = nodes.folder / "words.py", nodes.folder / "log"
    words.write_text("WORD = 'one'")
    (nodes.folder / "app.py").write_text(PROGRAM)
    nodes.errors = nodes.enter_context(log.open("w"))
    process = nodes.start("ann", "--reload", program=str(nodes.folder / "app.py"))
    try:
        assert nodes.json("call", "greet") == "one"
        words.write_text("WORD = (")
        until(lambda: "starts again when a file changes" in log.read_text())
        words.write_text("WORD = 'two'")
        assert nodes.ready["ann"]["id"] in read_until(process, '"ready"')
        assert nodes.json("call", "greet") == "two"
    finally:
        process.terminate()  # a kill would leave the node behind
    assert process.wait() == 0 and nodes.run("status").returncode == 3
