"""A backup of all members: who may take it, and that it never lacks a member in silence."""

from __future__ import annotations

import asyncio
import os
import time
from contextlib import aclosing
from pathlib import Path

import pytest

from gossamer import AccessDenied, BackupError, Node, NodeConfig, restore_backup, verify_backup
from gossamer.mesh.core.stopped_node import read_space
from gossamer.mesh.extensions.audit.extension import AuditExtension
from gossamer.mesh.extensions.backup.control import BackUpAll
from gossamer.mesh.extensions.backup.extension import BackupExtension
from gossamer.mesh.extensions.backup.rights import BACKUP_REQUEST
from gossamer.mesh.trust.admin_key import AdminKey
from tests.mesh.extensions.backup.test_files import node_in


def names(folder: Path, pattern: str = "*") -> list[str]:
    return sorted(path.name for path in folder.glob(pattern))


async def test_it_has_each_member_with_a_disk_and_names_the_others(tmp_path: Path) -> None:
    file = tmp_path / "file"
    async with node_in(tmp_path / "a") as a, node_in(tmp_path / "b", bootstrap=a.addresses) as b:
        async with Node("script", listen="127.0.0.1:0", discovery=False, bootstrap=a.addresses) as script:
            await script.wait_for_members(3)
            await b.store("own").put("large", os.urandom(600_000))
            backup = await script.backup(file, all=True)
        assert ([member.name for member in backup.members], backup.diskless) == (["a", "b"], ("script",))
        assert not names(tmp_path, "*/.gossamer-copy-*")
        await b.stop()
        with pytest.raises(BackupError, match=r"written: b .*--skip"):
            await a.backup(file, all=True)
        assert verify_backup(file) == backup
        partial = verify_backup(f"{file}.partial")
        assert [member.name for member in partial.members] == ["a"] and partial.missing[0].startswith("b ")
        a.counter("unflushed").increment()
        assert (await a.backup(file, all=True, skip="b")).skipped == ("b",)
    restore_backup(file, tmp_path / "new")
    assert read_space(tmp_path / "new", "main").document.counter("unflushed").value == 1


@pytest.mark.parametrize("reason", ["serve_backups is off", "does not serve backups", "open mesh", "announced"])
async def test_a_member_that_does_not_give_its_data_fails_it(tmp_path: Path, reason: str, monkeypatch) -> None:
    async def ends_early(receiver: str):
        yield [("node.key", 2), ("state.db", 2)]
        yield b"12"

    config = NodeConfig(serve_backups=reason != "serve_backups is off")
    async with node_in(tmp_path / "a") as a, node_in(tmp_path / "b", bootstrap=a.addresses, config=config) as b:
        await a.wait_for_members(2)
        if reason == "does not serve backups":
            monkeypatch.setattr("gossamer.mesh.extensions.backup.collect.BACKUP_REQUEST", "mesh/unknown")
        elif reason == "open mesh":
            monkeypatch.setattr(Node, "is_loopback_only", False)
        elif reason == "announced":
            monkeypatch.setattr(BackupExtension.of(b), "own_data", ends_early)
        with pytest.raises(BackupError, match=f"b cannot be backed up: .*{reason}"):
            await a.backup(tmp_path / "file", all=True)
        if reason == "announced":  # it fails after the manifest was written
            assert names(tmp_path) == ["a", "b"]
        else:
            assert names(tmp_path) == ["a", "b", "file.partial"]


@pytest.mark.slow
async def test_a_link_that_closes_during_the_copy_does_not_fail_it(tmp_path: Path, monkeypatch) -> None:
    async def interrupted(receiver: str):
        monkeypatch.undo()
        b.chaos_cut([a.id])
        b.chaos_heal()
        yield await asyncio.Future()

    async with node_in(tmp_path / "a") as a, node_in(tmp_path / "b", bootstrap=a.addresses) as b:
        await a.wait_for_members(2)
        monkeypatch.setattr(BackupExtension.of(b), "own_data", interrupted)
        assert len((await a.backup(tmp_path / "file", all=True)).members) == 2


async def test_a_cancelled_backup_leaves_nothing_and_the_next_one_works(tmp_path: Path) -> None:
    async with node_in(tmp_path / "a") as a, node_in(tmp_path / "b", bootstrap=a.addresses) as b:
        await a.wait_for_members(2)
        await b.store("own").put("large", os.urandom(900_000))
        backup = asyncio.create_task(a.backup(tmp_path / "first", all=True, progress=lambda *_: backup.cancel()))
        await asyncio.wait([backup])
        await a.backup(tmp_path / "second", all=True)
        assert backup.cancelled() and names(tmp_path) == ["a", "b", "second"]
        assert not names(tmp_path, "*/.gossamer-copy-*")


async def test_only_an_admin_gets_the_data_of_another_member(tmp_path: Path, monkeypatch) -> None:
    key, _ = AdminKey.create("shop", os.urandom)

    def invited(role: str, **options) -> Node:
        return node_in(
            tmp_path / role, invite=key.invite(role, role, int(time.time() * 1000), os.urandom).text, **options
        )

    async with invited("admin") as admin, invited("writer", bootstrap=admin.addresses) as writer:
        await asyncio.gather(admin.wait_for_members(2), writer.wait_for_members(2))
        with pytest.raises(AccessDenied, match="role admin"):
            await writer.backup(tmp_path / "file", all=True)
        with monkeypatch.context() as altered, pytest.raises(AccessDenied, match="role admin"):
            altered.setattr(BackupExtension.of(writer).context.rights.guard, "require", lambda *_: None)
            async with aclosing(writer.stream("admin", BACKUP_REQUEST)) as items:
                await anext(items)
        assert len((await admin.backup(tmp_path / "file", all=True)).members) == 2
        log = AuditExtension.of(writer).log
        (entry,) = [line for line in log.lines(log.head.first, log.head.last) if b"backup.taken" in line]
        assert b'"by":"admin"' in entry


async def test_a_member_that_has_stopped_is_missed_after_restarts_until_it_is_retired(tmp_path: Path) -> None:
    file = tmp_path / "file"
    async with node_in(tmp_path / "a") as a:
        async with node_in(tmp_path / "b", bootstrap=a.addresses) as b:
            await asyncio.gather(a.wait_for_members(2), b.wait_for_members(2))
            await b.store("own").put("position", 7)
            events, short = a.events(), b.id.short
        await anext(event async for event in events if event.name == "member.down")
    async with node_in(tmp_path / "a") as a, node_in(tmp_path / "new", bootstrap=a.addresses) as new:
        await asyncio.gather(a.wait_for_members(2), new.wait_for_members(2))
        for asked in (a, new):
            with pytest.raises(BackupError, match=f"written: b .*retire {short}` on a"):
                await asked.backup(file, all=True)
        assert (await new.backup(file, all=True, skip="b")).skipped == ("b",)
        async with node_in(tmp_path / "replaced" / "b", bootstrap=a.addresses):
            await new.wait_for_members(3)
            assert len((await new.backup(file, all=True, skip="b")).members) == 3
            a.retire(short)
            assert len((await new.backup(file, all=True)).members) == 3


@pytest.mark.parametrize("keeps", ["nothing", "record", "letter", "vote"])
async def test_a_member_that_has_left_is_needed_only_for_what_it_keeps(tmp_path: Path, keeps: str) -> None:
    async def leave(keeps: str) -> None:
        async with node_in(tmp_path / "b", bootstrap=a.addresses) as b:
            await asyncio.gather(a.wait_for_members(2), b.wait_for_members(2))
            events = a.events()
            if keeps == "record":
                await b.store("own").put("position", 7)
            elif keeps == "letter":
                await b.send("a", "never handled", durable=True)
            elif keeps == "vote":
                await b.voters.found("b")
        await anext(event async for event in events if event.name == "member.down")

    async with node_in(tmp_path / "a") as a:
        await leave("nothing")
        await leave(keeps)  # what it said at its first stop no longer holds
    async with node_in(tmp_path / "a") as a:
        if keeps == "nothing":
            assert (await a.backup(tmp_path / "file", all=True)).left == ("b",)
        else:
            with pytest.raises(BackupError, match=r"b .* is offline"):
                await a.backup(tmp_path / "file", all=True)


async def test_the_last_file_with_a_member_that_has_left_is_kept(tmp_path: Path, caplog) -> None:
    """The member then runs alone, of which no other can know."""
    file, previous = tmp_path / "file", tmp_path / "file.previous"
    async with node_in(tmp_path / "a") as a:
        async with node_in(tmp_path / "b", bootstrap=a.addresses) as b:
            await asyncio.gather(a.wait_for_members(2), b.wait_for_members(2))
            await a.backup(file, all=True)
            await a.backup(file, all=True)
            assert not previous.exists()
            events = a.events()
        await anext(event async for event in events if event.name == "member.down")
    async with node_in(tmp_path / "b") as b:
        b.register("only on b").set(1)
    with_b = file.read_bytes()
    async with node_in(tmp_path / "a") as a:
        for _ in range(2):
            assert (await a.backup(file, all=True)).left == ("b",)
            assert previous.read_bytes() == with_b
    (warning,) = [message for message in caplog.messages if str(previous) in message]
    assert ": b." in warning


async def test_a_command_that_knows_no_partial_backups_gets_none(tmp_path: Path) -> None:
    config = NodeConfig(serve_backups=False)
    async with node_in(tmp_path / "a") as a, node_in(tmp_path / "b", bootstrap=a.addresses, config=config):
        await a.wait_for_members(2)
        with pytest.raises(BackupError, match=r"\bb cannot"):
            await anext(BackUpAll().items(a))
