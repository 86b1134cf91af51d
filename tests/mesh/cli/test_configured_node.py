"""The variables that choose a node mean the same to all commands, and take no node of 0.3 from its data."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from gossamer import Node
from gossamer.mesh.cli.commands.root import gossamer as root
from gossamer.mesh.control.data_directories import announce, data_directory, names_after
from tests.mesh.cli.test_commands import gossamer
from tests.mesh.cli.test_config import Parse, parse
from tests.mesh.cli.test_exports import LOCAL, Capture, folder, serving

__all__ = ["folder", "parse"]


def older_node(data: Path, mesh: str = "default") -> None:
    with Node(data=data, mesh=mesh, **LOCAL):
        pass
    (data / "state.format").write_text("3")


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


@pytest.mark.parametrize("flags", [(), ("--data=data",)])
def test_an_upgraded_node_keeps_its_name_and_mesh(flags: tuple[str, ...], parse: Parse, capsys: Capture) -> None:
    data = Path("data") if flags else data_directory("default", next(names_after(socket.gethostname())))
    older_node(data)
    for command in ("up", "run"):
        assert parse(*flags, command=command, NAME="web", MESH="prod") == parse(*flags, command=command)
        assert capsys.readouterr().err.count("is ignored") == 2
        (data / "state.format").write_text("4")
    assert parse(*flags, MESH="staging")["mesh"] == "staging"
    (data / "ignores-GOSSAMER_NAME").unlink()
    assert parse(*flags, NAME="web")["name"] == "web"


def test_variables_may_replace_flags_at_the_upgrade(parse: Parse) -> None:
    older_node(Path("data"), "prod")
    assert parse("--data=data", MESH="prod", NAME="web") == parse("web", "--data=data", "--mesh=prod")


def test_an_upgraded_crew_passes_its_mesh_on(monkeypatch: pytest.MonkeyPatch) -> None:
    older_node(Path("data/worker-1"))
    Path("crew.toml").write_text("[agents.worker]\nfile = 'a.py'\ncount = 2")
    monkeypatch.setenv("GOSSAMER_MESH", "prod")
    ctx = root.commands["run"].make_context("run", ["crew.toml"])
    assert ctx.meta["gossamer.configuration"].as_arguments() == ["--set=mesh=default"]
