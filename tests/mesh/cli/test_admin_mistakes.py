"""Commands of the administrator say so when they do less than was meant."""

from __future__ import annotations

import shlex
from contextlib import closing, nullcontext
from itertools import count
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import click
import pytest
from click.testing import CliRunner

from gossamer.mesh.cli.commands import admin as admin_commands
from gossamer.mesh.cli.commands.grants import grant
from gossamer.mesh.cli.input.key_files import write_key
from gossamer.mesh.cli.input.times import now_ms
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.core.diagnosis import _first_remedy
from gossamer.mesh.extensions.audit.cli import commands as audit_commands
from gossamer.mesh.state.disk.memory import open_storage
from gossamer.mesh.trust.invite import Invite
from gossamer.mesh.trust.statements import Grant, Privacy, Withdrawal
from gossamer.mesh.trust.trust import Trust
from gossamer.transport.identity import Identity
from tests.fuzz.trust import ADMIN, HALL, INVITE, MEMBERS


@pytest.fixture
def trust(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Trust:
    """The statements of the member that commands reach."""
    held = [ADMIN.charter, *MEMBERS]
    (made := Trust(ADMIN.charter)).add(held)
    statements = {"statements": held, "had_secret": False, "absent": [], "left": [], "now_ms": now_ms()}
    answers = {"trust.statements": statements, "trust.cut": b"", "members": [], "status": {}, "voters.status": []}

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


def test_unused_ends_a_leaked_invitation_and_no_member(trust: Trust) -> None:
    leaked = ADMIN.invite("hall", "writer", 5, Random(5).randbytes)
    with pytest.raises(ControlError, match="takes a name"):
        run(admin_commands.revoke, f"{HALL.id.short} --unused")
    assert f"stay members: {HALL.id.short}" in run(admin_commands.revoke, "hall --unused")
    trust.add(leaked.accept(thief := Identity(b"t" * 32), 6))
    assert trust.is_member(HALL.id) and trust.is_revoked(thief.id) and not trust.named("hall").is_revoked
    run(admin_commands.revoke, "hall")
    assert trust.is_revoked(HALL.id)


@pytest.mark.parametrize(("other", "stays"), [("--task re*", True), ("--namespace default", True), ("--task x", False)])
def test_a_right_that_outlives_its_withdrawal_is_named(trust: Trust, other: str, stays: bool) -> None:
    run(grant, f"give ann --task refund {other}")
    assert ("still has the task 'refund'" in run(grant, "withdraw ann --task refund")) == stays


def test_grants_that_do_not_mean_what_they_seem_to(trust: Trust) -> None:
    assert "repeat --task" in run(grant, "give ann --task a,b --namespace *")
    assert "still has the namespace 'hr'" in run(grant, "give ann --namespace hr --read-only")
    assert "role writer" in CliRunner().invoke(grant, "give ann --space gossamer.decisions").output
    assert "exact name" in run(grant, "give kiosk-* --task a")


def test_a_misspelled_event_does_not_look_like_a_clean_log(monkeypatch: pytest.MonkeyPatch) -> None:
    entry = SimpleNamespace(seq=1, at_ms=0, event="access.denied", fields={})
    monkeypatch.setattr(audit_commands, "_open", lambda *_, **__: (None, [""]))
    monkeypatch.setattr("gossamer.mesh.extensions.audit.chain.read_entry", lambda _: entry)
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


def test_a_clock_that_is_ahead_is_named_and_does_not_block_the_name(trust: Trust, monkeypatch) -> None:
    right_ms = now_ms()
    monkeypatch.setattr(admin_commands, "now_ms", lambda: right_ms + 365 * 86_400_000)
    assert "clocks" in run(admin_commands.revoke, "hall")
    trust.add(ADMIN.invite("hall", "writer", right_ms + 1, bytes).accept(new := Identity(b"n" * 32), right_ms))
    assert trust.is_revoked(HALL.id) and trust.is_member(new.id)


def test_an_old_name_does_not_revoke_the_member_that_had_it(trust: Trust) -> None:
    def join(name: str, identity: Identity, at_ms: int) -> None:
        with admin_commands.client_of(None, None) as client:
            invite = ADMIN.invite(name, "reader", at_ms, Random(at_ms).randbytes)
            client.ask("trust.publish", statements=invite.accept(identity, at_ms))

    def refusal(line: str) -> str:
        with pytest.raises(ControlError, match="called porch") as raised:
            run(admin_commands.revoke, line)
        return raised.value.remedy

    join("porch", HALL, 5)
    refusal("hall")
    join("hall", new := Identity(b"n" * 32), 6)
    run(admin_commands.revoke, refusal("hall").rpartition("gossamer revoke ")[2])
    run(admin_commands.revoke, "hall --unused")
    assert trust.is_member(HALL.id) and trust.is_revoked(new.id)


@pytest.mark.parametrize("words", ["--task a", "--all"])
def test_grants_change_also_through_a_node_that_is_behind(trust: Trust, words: str, monkeypatch) -> None:
    monkeypatch.setattr("gossamer.mesh.cli.commands.grants.now_ms", count(1000, 10).__next__)
    run(grant, "give ann --task a --task b")
    missed = [Withdrawal(each.id, b"", 1001, True) for each in trust.rights("ann")]
    only_at_office = [*map(ADMIN.sign, [*missed, Grant("ann", "task", "a", "write", 1002)])]
    with admin_commands.client_of(None, None) as client:
        client.ask("trust.statements")["absent"].append("office")
    for line in (f"withdraw ann {words}", "give ann --task b"):
        assert "unreachable now: office" in run(grant, line)
    with pytest.raises(ControlError, match="no grant") as raised:
        run(grant, "withdraw ann --task c")
    assert "grants: office" in raised.value.remedy
    statements = [*trust.statements(), *only_at_office]
    for seed in range(5):
        merged = Trust(ADMIN.charter)
        for each in Random(seed).sample(statements, len(statements)):
            merged.add([each])
            merged.rights("ann")
        assert [each.grant.pattern for each in merged.rights("ann") if not each.cutoffs] == ["b"]


def test_a_refused_cut_changes_nothing_without_force(trust: Trust, monkeypatch) -> None:
    with admin_commands.client_of(None, None) as client:
        answer = client.ask

    def ask(request: str, force: bool = False, **fields: Any) -> Any:
        if request == "trust.cut" and not force:
            raise ControlError("would be undone")
        return answer(request, **fields)

    monkeypatch.setattr(admin_commands, "client_of", lambda *_, **__: nullcontext(SimpleNamespace(ask=ask)))
    run(grant, "give hall --space orders --task a")
    run(grant, "withdraw hall --task a")
    for command, line in ((grant, "withdraw hall --space orders"), (admin_commands.revoke, "hall")):
        before = trust.digest()
        with pytest.raises(ControlError, match="undone"):
            run(command, line)
        assert trust.digest() == before
        run(command, f"{line} --force")
        assert trust.digest() != before


@pytest.mark.parametrize("what", ["--space main", "--namespace lab", "--namespace hr", "--space hr/s", "--topic hr.t"])
def test_a_limit_that_the_role_overrides_is_reported(trust: Trust, what: str) -> None:
    invited = ADMIN.invite("desk", "writer", 5, Random(5).randbytes).accept(Identity(b"d" * 32), 6)
    with admin_commands.client_of(None, None) as client:
        client.ask("trust.publish", statements=[*invited, ADMIN.sign(Privacy("hr", b"", ()))])
    for line in (f"give desk {what} --read-only", f"withdraw desk {what}"):
        assert ("role writer" in run(grant, line)) == ("hr" not in what)


def test_a_grant_counts_after_a_withdrawal_with_a_clock_that_was_ahead(trust: Trust, monkeypatch) -> None:
    monkeypatch.setattr("gossamer.mesh.cli.commands.grants.now_ms", iter([10, 9000, 20]).__next__)
    for verb in ("give", "withdraw", "give"):
        run(grant, f"{verb} hall --task a")
    assert trust.allows(HALL.id, "task", "a")


def test_the_log_of_a_node_inside_a_program_names_the_way_to_it(tmp_path: Path) -> None:
    with closing(open_storage(str(tmp_path))), pytest.raises(ControlError, match="a program") as raised:
        run(audit_commands.show, f"--data {shlex.quote(str(tmp_path))}")
    assert "--join" in raised.value.remedy
