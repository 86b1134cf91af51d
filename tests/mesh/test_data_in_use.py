"""A data directory that is opened twice: by a notebook cell, or under a reloader."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from gossamer import Node, StorageInUse
from gossamer.mesh.core.blocking import end
from gossamer.mesh.state.disk.sqlite import SqliteStorage
from tests.lan.lan import eventually
from tests.test_docs import blocks

quiet = partial(Node, listen="127.0.0.1:0", discovery=False)


async def test_a_node_whose_variable_was_overwritten_can_be_found_and_stopped(tmp_path: Path) -> None:
    await quiet("ann", data=tmp_path).start()
    second = quiet("ann", data=tmp_path)
    with pytest.raises(StorageInUse, match=r"notebook cell.*Node\.running"):
        await second.start()
    await Node.running(tmp_path / ".." / tmp_path.name).stop()
    assert Node.running(tmp_path) is None
    async with second:
        assert Node.running(tmp_path) is second


@pytest.mark.parametrize(("variable", "framework"), [("WERKZEUG_RUN_MAIN", "Flask"), ("RUN_MAIN", "Django")])
async def test_the_error_names_the_reloader(
    variable: str, framework: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(variable, "true")
    with closing(SqliteStorage(str(tmp_path))), pytest.raises(StorageInUse, match=f"{framework}'s reloader"):
        await quiet("ann", data=tmp_path).start()


def test_the_manual_starts_one_node_for_all_requests(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (code,) = [text for _, text in blocks("docs/guides/embedding.md") if text.startswith("# shared.py")]
    module: dict[str, Any] = {}
    exec(code.replace('data="state"', 'data="state", listen="127.0.0.1:0", discovery=False'), module)
    node = module["node"]()
    try:
        assert module["node"]() is node
    finally:
        end(node)


async def test_the_notebook_cell_of_the_manual_runs_twice_and_stores_while_the_loop_is_blocked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (code,) = [text for _, text in blocks("docs/tutorials/quick-start.md") if text.startswith("# cell.py")]
    notebook: dict[str, Any] = {}
    for _ in range(2):
        exec(code.replace('secret_file="mesh.secret"', 'listen="127.0.0.1:0", discovery=False'), notebook)
    log = tmp_path / "lab" / "state.db-wal"
    try:
        notebook["node"].register("result").set("a result of the long cell")
        eventually(lambda: b"a result of the long cell" in log.read_bytes(), 60)
    finally:
        end(notebook["node"])
