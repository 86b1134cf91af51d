"""What the commands say around a restore, and to a node inside a program."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from gossamer import AuditConfig, ControlSocket, Node, NodeConfig, create_backup, restore_backup
from mesh.control.connection import Client
from mesh.control.errors import NoNode, Refused
from mesh.extensions.audit.extension import AuditExtension
from tests.mesh.cli.nodes import Nodes
from tests.mesh.extensions.backup.test_files import node_in


def test_a_node_in_a_program_takes_commands_with_the_extension_that_the_error_names(tmp_path: Path) -> None:
    data = tmp_path / "a"
    with node_in(data), pytest.raises(NoNode, match="a node uses") as refused:
        Client(data)
    assert "ControlSocket" in refused.value.remedy
    node = node_in(data, extensions=[ControlSocket])
    for _ in range(2):
        with node, Client(data) as client:
            with pytest.raises(Refused, match="stop that program"):
                client.leave()
            assert next(client.stream("backup"))["members"][0]["name"] == "a"
        assert not (data / "control.sock").exists()
    with pytest.raises(NoNode, match="no node runs"):
        Client(data)
    with (
        pytest.raises(ValueError, match="data="),
        Node(listen="127.0.0.1:0", discovery=False, extensions=[ControlSocket]),
    ):
        pass


@pytest.mark.parametrize("is_old", [False, True])
def test_restore_warns_that_an_earlier_release_holds_no_tasks(tmp_path: Path, is_old: bool) -> None:
    with node_in(tmp_path / "a") as node:
        node.counter("n").increment()
    if is_old:
        (tmp_path / "a/state.format").write_bytes(b"3\n")
    create_backup(tmp_path / "file", tmp_path / "a")
    done = Nodes(tmp_path).run("restore", str(tmp_path / "file"), "--data", str(tmp_path / "new"), "--json")
    assert done.returncode == 0 and ("holds nothing" in done.stderr) == is_old


async def test_audit_verify_names_the_restore_that_has_shortened_a_log(tmp_path: Path) -> None:
    config = NodeConfig(audit=AuditConfig(enabled=True))
    async with node_in(tmp_path / "a", config=config) as a:
        async with node_in(tmp_path / "b", config=config, bootstrap=a.addresses) as b:
            await b.wait_for_members(2)
            await b.backup(tmp_path / "file")
            for number in range(20):
                AuditExtension.of(b).record("task.submitted", task=number)
        restore_backup(tmp_path / "file", tmp_path / "new")
        async with node_in(tmp_path / "new", config=config, bootstrap=a.addresses, extensions=[ControlSocket]) as b:
            await b.wait_for_members(2)
            done = await asyncio.to_thread(Nodes(tmp_path).run, "audit", "verify", "--data", str(tmp_path / "new"))
    assert done.returncode == 1 and "shortened" in done.stdout and "from a restored backup at" in done.stdout


def test_a_backup_has_the_name_of_the_node_and_the_notes_of_its_directory(tmp_path: Path) -> None:
    data = tmp_path / "a"
    notes = {"ignores-GOSSAMER_NAME", "ignores-GOSSAMER_MESH-my%20shop"}
    with Node("ann", data=data, listen="127.0.0.1:0", discovery=False) as node:
        for note in notes:
            (data / note).touch()
        node.backup(tmp_path / "own")
        create_backup(tmp_path / "running", data)
    create_backup(tmp_path / "stopped", data)
    for file in ("own", "running", "stopped"):
        restored = tmp_path / f"from-{file}"
        restore_backup(tmp_path / file, restored, member="ann")
        assert {path.name for path in restored.glob("ignores-*")} == notes
