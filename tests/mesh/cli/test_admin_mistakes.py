"""Commands of the administrator say so when they do less than was meant."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click
import pytest
from click.testing import CliRunner

from mesh.cli import admin_commands, audit_commands
from mesh.cli.grant_commands import grant
from mesh.cli.key_files import write_key
from mesh.core.diagnosis import _first_remedy
from mesh.trust.invite import Invite
from mesh.trust.trust import Trust
from tests.fuzz.trust import ADMIN, HALL, INVITE, MEMBERS


@pytest.fixture
def trust(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Trust:
    """The statements of the member that commands reach."""
    held = [ADMIN.charter, *MEMBERS]
    (made := Trust(ADMIN.charter)).add(held)
    answers = {"trust.statements": {"statements": held, "had_secret": False}, "trust.cut": b"", "members": []}

    def ask(request: str, statements: Any = (), **_: Any) -> Any:
        held.extend(statements)
        made.add(statements)
        return answers.get(request)

    monkeypatch.setattr(admin_commands, "client_of", lambda *_, **__: nullcontext(SimpleNamespace(ask=ask)))
    write_key(tmp_path / "key", ADMIN)
    monkeypatch.setenv("GOSSAMER_ADMIN_KEY", str(tmp_path / "key"))
    return made


def run(command: click.Command, line: str) -> str:
    result = CliRunner().invoke(command, line, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def test_an_id_is_revoked_also_with_unused(trust: Trust) -> None:
    assert not trust.is_revoked(HALL.id)
    run(admin_commands.revoke, f"{HALL.id.short} --unused")
    assert trust.is_revoked(HALL.id)


@pytest.mark.parametrize(("other", "stays"), [("--task re*", True), ("--namespace default", True), ("--task x", False)])
def test_a_right_that_outlives_its_withdrawal_is_named(trust: Trust, other: str, stays: bool) -> None:
    run(grant, f"give ann --task refund {other}")
    assert ("still has the task 'refund'" in run(grant, "withdraw ann --task refund")) == stays


def test_grants_that_do_not_mean_what_they_seem_to(trust: Trust) -> None:
    assert "repeat --task" in run(grant, "give ann --task a,b --namespace *")
    assert "still has the namespace 'hr'" in run(grant, "give ann --namespace hr --read-only")
    assert "exact name" in run(grant, "give kiosk-* --task a")


def test_a_misspelled_event_does_not_look_like_a_clean_log(monkeypatch: pytest.MonkeyPatch) -> None:
    entry = SimpleNamespace(seq=1, at_ms=0, event="access.denied", fields={})
    monkeypatch.setattr(audit_commands, "_open", lambda *_, **__: (None, [""]))
    monkeypatch.setattr("mesh.audit.chain.read_entry", lambda _: entry)
    assert "events are: access.denied" in run(audit_commands.show, "--event denyed")
    assert "no event" not in run(audit_commands.show, "--event denied --since 1d")


def test_a_path_or_two_lines_in_the_place_of_an_invitation() -> None:
    causes: dict[Any, str] = {"a.invite": "not a path", Path("a"): "not a path", f"{INVITE.text}\n" * 2: "several"}
    for given, cause in causes.items():
        with pytest.raises(ValueError, match=cause):
            Invite.parse(given)


def test_an_invited_node_is_not_told_to_use_a_secret() -> None:
    assert "--secret-file" in _first_remedy({"loopback_only": True}, [])
    assert "--secret-file" not in _first_remedy({"loopback_only": True}, [{"kind": "trust"}])
