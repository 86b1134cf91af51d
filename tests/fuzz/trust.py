"""Statements, invitations and credentials: no bytes crash a parser, or give more than an administrator has signed."""

from __future__ import annotations

from contextlib import suppress
from functools import cache
from random import Random

import msgspec

from gossamer.mesh.trust.admin_key import AdminKey
from gossamer.mesh.trust.gate import Gate, read_credential
from gossamer.mesh.trust.invite import PREFIX, Invite
from gossamer.mesh.trust.key_text import from_text, to_text
from gossamer.mesh.trust.statements import (
    PURPOSE,
    Certificate,
    Closure,
    Grant,
    Privacy,
    Revocation,
    Withdrawal,
    parse,
    sign,
)
from gossamer.mesh.trust.trust import Trust
from gossamer.transport.errors import HandshakeError
from gossamer.transport.identity import Identity

_entropy = Random(0).randbytes
ADMIN, SPARE = AdminKey.create("home", _entropy)
ISSUER, HALL = Identity(_entropy(32)), Identity(_entropy(32))
INVITE = ADMIN.invite("hall", "reader", 1, _entropy)
MEMBERS = [*ADMIN.invite("office", "admin", 1, _entropy).accept(ISSUER, 2), *INVITE.accept(HALL, 2)]
CERTIFICATE = sign(ISSUER, ADMIN.charter_id, Certificate(HALL.id, 9))


def _trust(*statements: bytes) -> Trust:
    (trust := Trust(ADMIN.charter)).add(statements)
    return trust


@cache
def statements() -> list[bytes]:
    grant = ADMIN.sign(Grant("hall", "space", "lamps.*", "write", 3))
    others = (Withdrawal(parse(grant).id, b""), Privacy("hr"), Closure(b""), Revocation("hall", 4, (), b""))
    return [
        *MEMBERS,
        CERTIFICATE,
        grant,
        *map(ADMIN.sign, others),
        *SPARE.replace_admins(_trust(*MEMBERS), _entropy)[1],
    ]


def statement(raw: bytes) -> None:
    """As they come, and signed by an issuer, which can make nothing but certificates."""
    trust, body = _trust(*MEMBERS), raw[96:]
    before = dict(trust.invitees)
    added = trust.add([ISSUER.id + ISSUER.sign(PURPOSE, trust.id, body) + body])
    assert all(isinstance(each.statement, Certificate) for each in added) and trust.invitees == before
    assert not trust.add([raw]) or raw in statements()
    trust.describe(HALL.id)


def invitations() -> list[bytes]:
    return [INVITE.text.encode(), msgspec.msgpack.encode(from_text(PREFIX, INVITE.text))]


def invitation(raw: bytes) -> None:
    """As a line, and as the content of a line with a correct checksum."""
    texts = [raw.decode(errors="replace")]
    with suppress(msgspec.MsgspecError, ValueError):
        texts.append(to_text(PREFIX, *msgspec.msgpack.decode(raw, type=tuple[bytes, list[bytes]])))
    for text in texts:
        with suppress(ValueError):
            assert Invite.parse(text).invitation == INVITE.invitation


def credentials() -> list[bytes]:
    return [Gate(HALL, _trust(*MEMBERS, CERTIFICATE), bytes(16), lambda: 5).credential()]


def credential(raw: bytes) -> None:
    gate = Gate(ISSUER, _trust(*MEMBERS[:3]), bytes(16), lambda: 5)
    with suppress(HandshakeError):
        gate.check(HALL.id, raw or b"\0", dialed=False, is_for_client=False)
        assert set(MEMBERS[-2:]) <= set(read_credential(raw).chain)
    assert HALL.id not in gate.trust.invitees
