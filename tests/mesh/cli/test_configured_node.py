"""The variables that choose a node mean the same to all commands."""

from __future__ import annotations

from pathlib import Path

import pytest

from gossamer.mesh.control.machine.data_directories import announce
from tests.mesh.cli.test_commands import gossamer
from tests.mesh.cli.test_exports import folder, serving

__all__ = ["folder"]


async def test_a_command_acts_only_on_the_configured_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("GOSSAMER_DATA")
    for name, text in {"a": "mesh = 'staging'", "b": "data = 'other'", "own": "mesh = 'prod'\ndata = 'data'"}.items():
        Path(f"{name}.toml").write_text(text)  # noqa: ASYNC240
    async with serving(name="ann", mesh="prod") as node:
        announce(Path("data"))
        for variable, value, line, code in (
            ("MESH", "staging", "drop-space s", 3),
            ("MESH", "staging", "kv get k", 3),
            ("NAME", "bob", "drop-space s", 3),
            ("CONFIG", "a.toml", "drop-space s", 3),
            ("CONFIG", "b.toml", "drop-space s", 3),
            ("CONFIG", "own.toml", "drop-space s --mesh staging", 3),
            ("CONFIG", "own.toml", "drop-space s", 0),
            ("MESH", "staging", "drop-space s --mesh prod", 0),
            ("MESH", "prod", "drop-space s", 0),
            ("NAME", "ann", "drop-space s", 0),
            ("NAME", "of the app", "status", 0),
        ):
            node.space("s").counter("n").increment()
            with monkeypatch.context() as patch:
                patch.setenv(f"GOSSAMER_{variable}", value)
                assert await gossamer(*line.split()) == code, (variable, value, line)
