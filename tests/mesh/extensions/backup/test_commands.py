"""What the commands say around a restore, and to a node inside a program."""

from __future__ import annotations

import asyncio
import os
import shutil
from dataclasses import dataclass
from pathlib import Path

import pytest

from gossamer import AuditConfig, ControlSocket, Node, NodeConfig, create_backup, restore_backup
from gossamer.mesh.control.errors import NoNode, Refused
from gossamer.mesh.control.machine.connection import Client
from gossamer.mesh.core import directory_copy
from gossamer.mesh.extensions.audit.extension import AuditExtension
from tests.mesh.cli.fake_node import eventually
from tests.mesh.cli.nodes import Nodes
from tests.mesh.extensions.backup.test_files import node_in


def test_a_node_in_a_program_takes_commands_with_the_extension_that_the_error_names(tmp_path: Path) -> None:
    data = tmp_path / "a"
    with node_in(data), pytest.raises(NoNode, match="node uses") as refused:
        Client(data)
    assert "ControlSocket" in refused.value.remedy
    node = node_in(data, extensions=[ControlSocket])
    for _ in range(2):
        with node, Client(data) as client:
            with pytest.raises(Refused, match="that program"):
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
    assert done.returncode == 1 and "shortened" in done.stdout and "restored backup" in done.stdout


async def test_a_backup_of_one_node_says_that_other_members_have_more(tmp_path):
    def back_up(data):
        done = Nodes(tmp_path).run("backup", str(tmp_path / "file"), "--data", str(data))
        assert done.returncode == 0, done.stderr
        return done.stdout

    crew = tmp_path / "crew"
    async with node_in(crew / "a") as a, node_in(crew / "b", bootstrap=a.addresses) as b:
        await asyncio.gather(a.wait_for_members(2), b.wait_for_members(2))
    assert "not included (--all adds them): 1 of the members" in back_up(crew / "a")
    assert "not included" not in back_up(crew)


def test_a_backup_has_the_name_of_the_node_and_no_obsolete_file(tmp_path: Path) -> None:
    data = tmp_path / "a"
    with Node("ann", data=data, listen="127.0.0.1:0", discovery=False) as node:
        (data / "ignores-GOSSAMER_NAME").touch()
        node.backup(tmp_path / "own")
        create_backup(tmp_path / "running", data)
    create_backup(tmp_path / "stopped", data)
    for file in ("own", "running", "stopped"):
        restored = tmp_path / f"from-{file}"
        restore_backup(tmp_path / file, restored, member="ann")
        assert not [*restored.glob("ignores-*")]


def test_a_stored_backup_with_notes_on_variables_is_restored(tmp_path: Path, monkeypatch) -> None:
    notes = ("ignores-GOSSAMER_NAME", "ignores-GOSSAMER_MESH-my%20shop")
    with node_in(tmp_path / "a") as node:
        node.counter("n").increment()

    def copy_with_notes(source: Path, target: Path, advance: object) -> None:
        shutil.copy(source, target)
        for note in notes:
            target.with_name(note).write_bytes(b"\n")

    with monkeypatch.context() as patch:
        patch.setattr(directory_copy, "_copy_file", copy_with_notes)
        patch.setattr(directory_copy, "FILES", (*directory_copy.FILES, *notes))
        create_backup(tmp_path / "file", tmp_path / "a")
    assert notes[0].encode() in (tmp_path / "file").read_bytes()
    restore_backup(tmp_path / "file", tmp_path / "new")
    with node_in(tmp_path / "new") as node:
        assert node.counter("n").value == 1


def test_a_start_removes_obsolete_indexes_and_copies(tmp_path: Path) -> None:
    obsolete = [tmp_path / "indexes/0a/sales-1f.db", tmp_path / "backup.tmp/state.db"]
    current = tmp_path / "indexes/0a/mirror.db"
    for path in (*obsolete, current):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    with node_in(tmp_path):
        assert current.exists() and not any(path.exists() for path in obsolete)


async def test_a_copied_key_is_logged_and_named_by_doctor_and_by_the_change_to_invitations(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def run(*words: str) -> str:
        done = await asyncio.to_thread(Nodes(tmp_path).run, *words)
        assert done.returncode == 0, done.stderr
        return done.stdout + done.stderr

    options = {"secret": "a secret for this test", "extensions": [ControlSocket]}
    async with node_in(tmp_path / "a", **options) as a, node_in(tmp_path / "b", bootstrap=a.addresses, **options):
        await a.wait_for_members(2)
        for _ in range(2):
            await a.backup(tmp_path / "file", all=True)
    assert caplog.text.count("a takes a backup of this node, with its private key") == 2

    key = str(tmp_path / "admin.key")
    await run("admin", "create", "--key", key)
    invites = {name: (await run("invite", name, "--key", key, "--role", "admin")).split()[0] for name in "ab"}
    async with (
        node_in(tmp_path / "a", invite=invites["a"], **options) as a,
        node_in(tmp_path / "b", invite=invites["b"], bootstrap=a.addresses, **options) as b,
    ):
        await asyncio.gather(a.wait_for_members(2), b.wait_for_members(2))
        await eventually((tmp_path / "b" / "control.sock").exists)
        findings = await run("doctor", "--data", str(tmp_path / "b"))
        assert "a has copied this node's private key in 2 backups" in findings
        closing = await run("admin", "close", "--key", key, "--data", str(tmp_path / "a"))
        assert f"keys of: b ({b.id.short}) by a — " in closing and "gossamer revoke" in closing


async def test_records_that_were_damaged_on_a_member_are_reported_to_the_caller(tmp_path: Path) -> None:
    async with node_in(tmp_path / "b") as b:
        await b.store("own").put("key", "precious")
    database = tmp_path / "b/state.db"
    database.write_bytes(database.read_bytes().replace(b"precious", b"previous"))
    create_backup(tmp_path / "stopped", tmp_path / "b")
    async with node_in(tmp_path / "a") as a, node_in(tmp_path / "b", bootstrap=a.addresses):
        await a.wait_for_members(2)
        await a.backup(tmp_path / "running", all=True)
    for file in ("stopped", "running"):
        done = Nodes(tmp_path).run("backup", "--verify", str(tmp_path / file))
        assert done.returncode == 1 and "intact" not in done.stdout and "disk of: b (1)" in done.stderr


@pytest.mark.posix
@pytest.mark.skipif(os.name == "nt" or os.geteuid() != 0, reason="it needs root")
@pytest.mark.parametrize(("mode", "owner"), [(0o700, 4321), (0o755, 0)])
def test_root_restores_for_the_user_of_a_service(tmp_path: Path, mode: int, owner: int) -> None:
    with node_in(tmp_path / "a"):
        create_backup(tmp_path / "file", tmp_path / "a")
    (service := tmp_path / "service").mkdir(mode)
    os.chown(service, 4321, 4321)
    done = Nodes(tmp_path).run("restore", str(tmp_path / "file"), "--data", str(service / "nodes/a"))
    assert done.returncode == 0 and {path.stat().st_uid for path in service.rglob("*")} == {owner}
    assert ("chown -R 4321" in done.stderr) == (owner == 0)


@dataclass
class Sale:
    cents: int


def test_sql_reads_a_restored_table_without_its_program(tmp_path: Path) -> None:
    with node_in(tmp_path / "a") as node:
        node.table("sales", Sale)["1"] = Sale(700)
    create_backup(tmp_path / "stopped", tmp_path / "a")
    restore_backup(tmp_path / "stopped", tmp_path / "b")
    with node_in(tmp_path / "b") as node:
        node.backup(tmp_path / "running")
    restore_backup(tmp_path / "running", tmp_path / "c")
    with node_in(tmp_path / "c", extensions=[ControlSocket]):
        rows = Nodes(tmp_path).json("sql", "SELECT cents FROM sales", "--data", str(tmp_path / "c"))
    assert rows == [{"cents": 700}]
