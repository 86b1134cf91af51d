"""Dangerous commands print what is lost, change nothing with ``--dry-run``, and ask no script."""

from __future__ import annotations

import pytest

from gossamer import AuditConfig, NodeConfig
from tests.mesh.cli.test_commands import gossamer
from tests.mesh.cli.test_exports import Capture, folder, serving

__all__ = ["folder"]


async def test_a_command_warns_and_acts_unless_it_is_a_dry_run(
    capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    async with serving(name="ann", config=NodeConfig(audit=AuditConfig(enabled=True))) as node:
        await node.voters.found("ann")
        node.space("orders").counter("n").increment()
        lease = await node.lock("deploy").acquire()
        for line, loss, event in (
            ("drop-space orders", "all members lose", "space.dropped"),
            (f"lock deploy --break {lease.token}", "ann loses its lease", "lock.broken"),
            (f"blob delete {await node.blobs.put(b'data')}", "all copies", "blob.deleted"),
        ):
            assert await gossamer(*line.split(), "--dry-run") == await gossamer("audit", "show") == 0
            printed = capsys.readouterr().out
            assert loss in printed and event not in printed
            assert await gossamer(*line.split()) == await gossamer("audit", "show") == 0
            printed, warned = capsys.readouterr()
            assert loss in warned and event in printed


async def test_the_only_voter_is_revoked_only_by_force(capsys: Capture) -> None:
    await gossamer("admin", "create", "--key", "admin.key")
    capsys.readouterr()
    await gossamer("invite", "hall", "--key", "admin.key")
    async with serving(invite=capsys.readouterr().out) as node:
        await node.voters.found("hall")
        revoke = ("revoke", "hall", "--key", "admin.key")
        assert await gossamer(*revoke) == 1
        assert "hall is the only voter" in capsys.readouterr().err
        assert await gossamer(*revoke, "--force", "--dry-run") == 0
        await node.kv("main").put("region", "eu")
        assert await gossamer(*revoke, "--force") == 0
