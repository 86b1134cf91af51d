"""The set of statements, and the lines that carry keys."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path
from random import Random

import pytest

from gossamer.mesh.cli.input.key_files import read_invite, read_key, write_key
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.trust import statements as st
from gossamer.mesh.trust.admin_key import AdminKey
from gossamer.mesh.trust.invite import Invite
from gossamer.mesh.trust.trust import USES_MAX, Trust
from gossamer.transport.identity import Identity
from tests.core_node import QuickSuite
from tests.fuzz.trust import ADMIN, HALL, INVITE, ISSUER, MEMBERS, SPARE

ROOT = Path(__file__).parents[3]


@pytest.fixture
def trust() -> Trust:
    (made := Trust(ADMIN.charter)).add(MEMBERS)
    return made


@pytest.mark.parametrize("seed", range(20))
def test_any_order_of_arrival_gives_the_same_members(seed: int) -> None:
    rng, suite = Random(seed), QuickSuite()
    admin, spare = AdminKey.create("home", rng.randbytes, suite)
    source, made, expected, stolen = Trust(admin.charter, suite), [], {}, []
    for now in range(1, 25):
        name, role, key = rng.choice("abcd"), rng.choice(st.ROLES), Identity(rng.randbytes(32), suite)
        match rng.choice(("invite", "invite", "revoke", "replace", "thief")):
            case "revoke":
                made.append(admin.revoke(name, source, now, lambda keys: b""))
                expected = {id: each for id, each in expected.items() if each[0] != name}
            case "replace":
                stolen.append(admin)
                admin, statements = spare.replace_admins(source, rng.randbytes)
                made += statements
            case "thief" if stolen:
                made += stolen[-1].invite(name, role, now, rng.randbytes).accept(key, now)
                made.append(stolen[0].revoke(name, source, now, lambda keys: b""))
            case _:
                made += admin.invite(name, role, now, rng.randbytes).accept(key, now)
                made += [st.sign(key, source.id, st.Certificate(key.id, end)) for end in (5, 7)]
                expected[key.id] = name, role
        source.add(made)
    other = Trust(admin.charter, suite)
    for _ in range(4):  # the depth of a chain; what comes before its cause is sent again
        for raw in rng.sample(made, len(made)):
            other.add([raw])
    assert {key: (each.name, each.role) for key, each in other.invitees.items() if other.is_member(key)} == expected
    assert other.digest() == source.digest()


@pytest.mark.parametrize(
    ("statement", "signer"),
    [
        (st.Appointment(HALL.id), "spare"),
        (st.Dismissal(ADMIN.id, ()), "spare"),
        (st.Invitation("x", "admin", HALL.id, 1, 2), "admin"),
        (st.Revocation("hall", 5, (), b""), "admin"),
        (st.Grant("hall", "space", "*", "write", 1), "admin"),
        (st.Withdrawal(bytes(16), b""), "admin"),
        (st.Privacy("hr"), "admin"),
        (st.Closure(b""), "admin"),
        (st.Certificate(HALL.id, 9), "issuer"),
    ],
)
def test_only_the_right_key_signs_each_statement(trust: Trust, statement: st.Statement, signer: str) -> None:
    keys = {"issuer": ISSUER, "reader": HALL, "ticket": INVITE.ticket}
    signed = {name: st.sign(key, trust.id, statement) for name, key in keys.items()}
    signed |= {"admin": ADMIN.sign(statement), "spare": SPARE.sign(statement)}
    signed["for another mesh"] = st.sign(ISSUER, bytes(16), statement)
    right = signed.pop(signer)
    assert not trust.add(signed.values())
    assert trust.add([right])


def test_an_acceptance_needs_the_consent_of_its_key(trust: Trust) -> None:
    its_consent_to_another = st.parse(MEMBERS[2]).statement
    assert its_consent_to_another.key == ISSUER.id
    assert not trust.add([st.sign(INVITE.ticket, trust.id, its_consent_to_another)])


def test_members_cannot_make_the_set_grow_without_end(trust: Trust) -> None:
    before = len(trust.held)
    for number in range(20):
        trust.add([*INVITE.accept(Identity(bytes([number]) * 32), 1), *INVITE.accept(HALL, number)])
        trust.add([st.sign(ISSUER, trust.id, st.Certificate(HALL.id, number))])
    assert len(trust.held) == before + USES_MAX


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le"])
def test_an_invitation_is_read_however_it_was_saved(tmp_path: Path, encoding: str) -> None:
    line = INVITE.text
    for text in (line.upper(), f'# hall\nGOSSAMER_INVITE="{line}"\n', "\r\n> ".join(textwrap.wrap(line, 72))):
        (tmp_path / "hall.invite").write_bytes(text.encode(encoding))
        assert read_invite(str(tmp_path), "hall").text == read_invite(text).text == line
        assert Invite.parse(f"Hello,\n{text}\nBye, Zoë").text == line


def test_a_damaged_line_is_refused_and_not_quoted() -> None:
    line = INVITE.text
    changed = [line[:at] + ("b" if line[at] == "a" else "a") + line[at + 1 :] for at in range(len(line))]
    for text in ("", line[:-1], line + line, ADMIN.text, *changed):
        with pytest.raises(ValueError, match="whole line") as raised:
            Invite.parse(text)
        assert len(str(raised.value)) < 150


def test_a_key_file_is_private_and_never_overwritten(tmp_path: Path) -> None:
    write_key(path := tmp_path / "admin.key", ADMIN)
    with pytest.raises(ControlError, match="never overwritten"):
        write_key(path, SPARE)
    assert (read_key(path).id, path.stat().st_mode & 0o777) == (ADMIN.id, 0o600)


def test_the_list_of_security_promises_names_tests_that_exist() -> None:
    named = set(re.findall(r"`(test_\w+)`", (ROOT / "tests/mesh/trust/README.md").read_text()))
    source = "".join(each.read_text() for each in (ROOT / "tests").rglob("test_*.py"))
    assert named and not named - set(re.findall(r"def (test_\w+)", source))


def test_the_end_of_unused_invitations_leaves_a_caller_of_that_name_in() -> None:
    trust = Trust(ADMIN.charter)
    assert trust.add([ADMIN.revoke_unused("ann", trust, 1)]) and not trust.named("ann").is_revoked
    assert trust.add([ADMIN.revoke("ann", trust, 2, lambda _: b"")]) and trust.named("ann").is_revoked
