"""Files from Windows are read everywhere."""

import contextlib
import json
import ssl
from datetime import datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from hypothesis import given
from hypothesis import strategies as st

from gossamer import Node
from gossamer.mesh.base.urls.tls import load_context
from gossamer.mesh.cli.input.editor import edited
from gossamer.mesh.cli.output.values import ascii_json
from gossamer.mesh.extensions.http.tls import Tls
from gossamer.sim import World
from gossamer.transport.mesh_keys import new_secret, spelled
from tests.fuzz.trust import INVITE

ENCODINGS = ("utf-8", "utf-16-le", "utf-16-be")


def from_windows(text: str, encoding: str) -> bytes:
    return ("\ufeff" + text.replace("\n", "\r\n")).encode(encoding)


@pytest.mark.parametrize("encoding", ENCODINGS)
@pytest.mark.parametrize("code_page", ["cp1250", "cp1251", "cp1252"])
def test_a_secret_that_was_read_by_a_code_page_is_the_same(encoding: str, code_page: str, tmp_path: Path) -> None:
    for secret in (new_secret(lambda count: bytes(range(count))), "correct horse battery"):
        (tmp_path / "secret").write_bytes(from_windows(secret + "\n", encoding))
        text = (tmp_path / "secret").read_text(code_page)
        assert spelled(text) == spelled(text.strip()) == secret.encode()


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_a_node_takes_a_secret_or_an_invitation_that_was_read_by_a_code_page(encoding: str) -> None:
    def read(text: str) -> str:
        return from_windows(text + "\n", encoding).decode("cp1252")

    assert Node(invite=read(INVITE.text)).name == INVITE.invitation.name
    with World() as world:
        world.spawn(secret="correct horse")
        (till,) = world.spawn(secret=read("correct horse"))
        world.run_in(till, till.node.wait_for_members(2, timeout=10))


def test_a_phrase_that_only_begins_like_a_byte_order_mark_is_unchanged() -> None:
    assert spelled("яюэьыъ") == "яюэьыъ".encode()


@pytest.mark.parametrize(
    ("base", "encoding"),
    [("café", "utf-8-sig"), ("café", "utf-16"), ("café", "utf-16-le"), ("\ufeffcafé", "utf-8"), ("a\0b\0c", "utf-8")],
)
def test_an_edit_changes_only_what_was_typed(base: str, encoding: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("click.edit", lambda filename: Path(filename).write_bytes(f"{base}!".encode(encoding)))
    with edited(base) as text:
        assert text == f"{base}!"


@given(st.dictionaries(st.text(), st.text()))
def test_json_in_ascii_has_the_same_value(value: dict[str, str]) -> None:
    assert json.loads(ascii_json(json.dumps(value, ensure_ascii=False)).encode("ascii")) == value


@pytest.mark.parametrize("encoding", [*ENCODINGS, "utf-32-le"])
def test_certificates_from_windows_serve_both_ends_of_tls(encoding: str, tmp_path: Path) -> None:
    key = Ed25519PrivateKey.generate()
    name = x509.Name.from_rfc4514_string("CN=shop")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, datetime(2000, 1, 1), datetime(2999, 1, 1))
    pem = builder.sign(key, None).public_bytes(Encoding.PEM)
    pem += key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    file = tmp_path / "shop.pem"
    file.write_bytes(from_windows(pem.decode(), encoding))

    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = Tls(file, clients=file).context().wrap_bio(up, down, server_side=True)
    client = load_context(file, file, None).wrap_bio(down, up, server_hostname="shop")
    for end in (client, server, client, server):
        with contextlib.suppress(ssl.SSLWantReadError):
            end.do_handshake()
    assert server.getpeercert()["subject"] == ((("commonName", "shop"),),)
