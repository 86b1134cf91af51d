"""A secret file gives the same keys in every release. Otherwise an upgraded node could not join its own mesh."""

from __future__ import annotations

from pathlib import Path

import pytest

from gossamer.mesh.base.secret_file import given_secret
from gossamer.mesh.cli.process.up import read_secret
from gossamer.mesh.control.errors import ControlError
from gossamer.transport.mesh_keys import admission

PHRASE = "Jiří Dvořák's café"
GENERATED = "zqxll-p6osm-5u4li-in7az-bq7d4-a"

# Release 0.8 computed these, so never change one. Each has the content of a file, and the start of the id of the mesh
# "shop" with ``secret_file=`` and with ``--secret-file``. None means that the command refuses the file.
VECTORS = [
    (PHRASE.encode("utf-8"), "a0675d229f7d4aac", "a0675d229f7d4aac"),
    (PHRASE.encode("utf-8-sig"), "a0675d229f7d4aac", "a0675d229f7d4aac"),
    (PHRASE.encode("utf-16-le"), "b222b9642f53030f", None),
    (PHRASE.encode("utf-16-be"), "a3ab465345641e52", None),
    (PHRASE.encode("utf-32-le"), "3258e8767d2d9376", None),
    (PHRASE.encode("utf-32-be"), "44ae09a646f281dc", None),
    (PHRASE.encode("cp1250"), "90bf59c98b7868fb", None),
    (f"{PHRASE}\r\n".encode(), "a0675d229f7d4aac", "a0675d229f7d4aac"),
    (f"{PHRASE}\xa0\n".encode(), "97e1c35fca64005f", "a0675d229f7d4aac"),
    (f"\ufeff{PHRASE}\r\n".encode("utf-16-le"), "a0675d229f7d4aac", "a0675d229f7d4aac"),
    (f"\ufeff{PHRASE}\r\n".encode("utf-16-be"), "a0675d229f7d4aac", "a0675d229f7d4aac"),
    (f"\ufeff{PHRASE}\r\n".encode("utf-32-le"), "b82a7304a3af3761", "b82a7304a3af3761"),
    (f"\ufeff{PHRASE}\r\n".encode("utf-32-be"), "d6c901fe9a96f62c", None),
    (f"\ufeff\ufeff{PHRASE}".encode(), "a0675d229f7d4aac", "a0675d229f7d4aac"),
    (f"\ufeff\ufeff{PHRASE}".encode("utf-16-le"), "a0675d229f7d4aac", "a0675d229f7d4aac"),
    (f"\ufeff\ufeff\ufeff{PHRASE}".encode(), "7755c22265ce4b01", "7755c22265ce4b01"),
    (f"\ufeff\ufeff\ufeff{PHRASE}".encode("utf-16-le"), "7755c22265ce4b01", "7755c22265ce4b01"),
    ("pässword\r\n".encode("cp1252"), "54b769c5fe21ef6c", None),
    ("pässword\r\n".encode("mac_roman"), "c6846190a1dcc18f", None),
    (b"one\r\ntwo\r\n", "1e5bfa1e3b4f8a64", "1e5bfa1e3b4f8a64"),
    (b"one\ntwo\n", "c8a1808ebccd7835", "c8a1808ebccd7835"),
    ("correct horse".encode("utf-16-le"), "9d35e2a637063359", "9d35e2a637063359"),
    ("correct horse".encode("utf-16-be"), "c5e7a57a6766aa3c", "c5e7a57a6766aa3c"),
    ("correct horse".encode("utf-32-le"), "bbc4d0ff918ee2cb", "bbc4d0ff918ee2cb"),
    (b"correct horse\x00", "f3826315ea3a01e5", "f3826315ea3a01e5"),
    (f"{GENERATED}\n".encode(), "a9555767852672c4", "a9555767852672c4"),
    (f"\ufeff{GENERATED}\r\n".encode("utf-16-le"), "a9555767852672c4", "a9555767852672c4"),
    (GENERATED.encode("utf-16-le"), "a9555767852672c4", "a9555767852672c4"),
    (f"\ufeff{GENERATED}".encode("utf-32-le"), "a9555767852672c4", "a9555767852672c4"),
    (b"\x8f\x00\x12\xc4\xfa\x01", "cccf034b04376fca", None),
    (b"\x00\x9cA\x07\xee ", "0cf5b5b8dd5c5ecd", None),
    (b"\xff\xfe\x01\xd8A", "39bc0a851df70a7a", None),
    (b"\xef\xbb", "88555074d185ea1b", None),
]


def mesh_id(secret: str | bytes | None) -> str:
    return admission("shop", secret=secret, open=False).id.hex()[:16]


@pytest.mark.parametrize(("content", "in_python", "in_command"), VECTORS, ids=range(len(VECTORS)))
def test_a_secret_file_keeps_its_key(content: bytes, in_python: str, in_command: str | None, tmp_path: Path) -> None:
    file = tmp_path / "mesh.secret"
    file.write_bytes(content)
    assert mesh_id(given_secret(None, file)) == in_python
    if in_command is None:
        with pytest.raises(ControlError, match=r"neither UTF-8 nor UTF-16 \(line 1\)"):
            read_secret(file)
    else:
        assert mesh_id(read_secret(file)) == in_command
