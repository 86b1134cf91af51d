"""Encrypted backups: nothing plain is beside them, and a failure changes nothing."""

from __future__ import annotations

import errno
import io
import os
import sys
import threading
import tracemalloc
import zipfile
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from gossamer import BackupError, create_backup, restore_backup, verify_backup
from gossamer.mesh.core.stopped_node import read_space
from gossamer.mesh.extensions.backup import encryption
from gossamer.mesh.extensions.backup.age_keys import read_identities
from gossamer.mesh.extensions.backup.encryption import DecryptingReader, EncryptingWriter
from tests.mesh.extensions.backup.test_files import contents, node_in

pyrage = pytest.importorskip("pyrage")

KEY = pyrage.x25519.Identity.generate()
OTHER = pyrage.x25519.Identity.generate()
PRIVATE = str(KEY)
PUBLIC = str(KEY.to_public())
KEY_FILE = f"# für das Büro\n# public key: {PUBLIC}\n{PRIVATE}\n"
SAVED_KEYS = {
    **{name: KEY_FILE.encode(name) for name in ("utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32", "cp1252")},
    "crlf": KEY_FILE.replace("\n", " \r\n").encode(),
    "one line": KEY_FILE.replace("\n", " ").encode(),
    "quoted": f'KEY="{PRIVATE}"'.encode(),
    "from paper": f"{PRIVATE[:30]}\N{NO-BREAK SPACE}{PRIVATE[30:50]}\n  {PRIVATE[50:]}".lower().encode(),
    "second key": f"{OTHER}\n\n{KEY_FILE}".encode(),
}


@pytest.fixture
async def file(tmp_path: Path) -> Path:
    """An encrypted backup of the stopped node in ``a``."""
    async with node_in(tmp_path / "a") as node:
        node.map("customers")["1"] = "Plain-Name"
        await node.store("own").put("large", os.urandom(200_000))
    create_backup(tmp_path / "file", tmp_path / "a", encrypt_to=PUBLIC)
    return tmp_path / "file"


async def test_each_recipient_restores_it_and_nothing_plain_is_ever_beside_it(file: Path, tmp_path: Path) -> None:
    def check_folder(*_) -> None:
        assert not any(node_key in raw or b"SQLite format" in raw for raw in contents(stick).values() if raw)

    stick = tmp_path / "stick"
    stick.mkdir()
    node_key = (tmp_path / "a/node.key").read_bytes()
    options = {"encrypt_to": [PUBLIC, f"{OTHER.to_public()}\r\n"], "progress": check_folder}
    before = contents(tmp_path / "a")
    create_backup(stick / "stopped", tmp_path / "a", **options)
    assert contents(tmp_path / "a") == before
    async with node_in(tmp_path / "a") as a, node_in(tmp_path / "b", bootstrap=a.addresses) as b:
        await b.wait_for_members(2)
        await b.backup(stick / "all", all=True, **options)
    for name, key in (("stopped", KEY), ("all", OTHER)):
        plain = zipfile.ZipFile(io.BytesIO(pyrage.decrypt((stick / name).read_bytes(), [key])))
        assert plain.read(f"{a.id}/node.key") == node_key
        restore_backup(stick / name, tmp_path / name, member="a", identity=str(key), progress=check_folder)
        assert read_space(tmp_path / name, "main").document.map("customers").value == {"1": "Plain-Name"}


def test_a_wrong_key_or_any_damage_is_refused_and_changes_nothing(file: Path, tmp_path: Path) -> None:
    whole = file.read_bytes()
    cases = [
        (whole, None, "is encrypted.*--identity"),
        (whole, str(OTHER), "another key"),
        (whole, PRIVATE[:-1], "mistyped"),
        (whole, tmp_path / "absent", "cannot read the identity file"),
        (whole, tmp_path / "a/node.key", "has no private key"),
        (whole + b"\n", PRIVATE, "damaged"),
        (pyrage.encrypt(b"a letter", [KEY.to_public()]), PRIVATE, "not a backup"),
    ]
    for at in (*range(0, 400, 13), *range(400, len(whole), 30_011), len(whole) - 1):
        cases.append((whole[:at], PRIVATE, "damaged"))
        cases.append((whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :], PRIVATE, "damaged"))
    for content, identity, reason in cases:
        file.write_bytes(content)
        with pytest.raises(BackupError, match=reason) as refused:
            restore_backup(file, tmp_path / "new", identity=identity)
        assert PRIVATE[20:40] not in str(refused.value)
        assert not (tmp_path / "new").exists()
    assert "gossamer-age" not in [thread.name for thread in threading.enumerate()]


def test_a_wrong_recipient_or_a_missing_extra_writes_nothing(file: Path, tmp_path: Path, monkeypatch) -> None:
    before = contents(tmp_path)
    for wrong in ("", [], PRIVATE, PUBLIC[:-1], [PUBLIC, "backup.pub"], Path("backup.pub")):
        with pytest.raises(BackupError, match="begins with age1") as refused:
            create_backup(tmp_path / "new", tmp_path / "a", encrypt_to=wrong)
        assert PRIVATE not in str(refused.value)
    monkeypatch.setitem(sys.modules, "pyrage", None)
    with pytest.raises(BackupError, match=r"pip install '\.\[age\]'"):
        create_backup(tmp_path / "new", tmp_path / "a", encrypt_to=PUBLIC)
    assert contents(tmp_path) == before


async def test_it_replaces_no_file(file: Path, tmp_path: Path) -> None:
    with pytest.raises(BackupError, match="replaces no file"):
        create_backup(file, tmp_path / "a", encrypt_to=PUBLIC)
    late = tmp_path / "late"
    with pytest.raises(BackupError, match="exists"):
        create_backup(late, tmp_path / "a", encrypt_to=PUBLIC, progress=lambda *_: late.write_text("other"))
    assert late.read_text() == "other"
    async with node_in(tmp_path / "b") as b:
        async with node_in(tmp_path / "a", bootstrap=b.addresses):
            await b.wait_for_members(2)
        for name in ("new.partial", "new.partial-2"):
            with pytest.raises(BackupError, match=f"{name} has the other members"):
                await b.backup(tmp_path / "new", all=True, encrypt_to=PUBLIC)
            assert verify_backup(tmp_path / name, identity=PRIVATE).missing


@pytest.mark.parametrize("form", SAVED_KEYS)
def test_an_identity_file_is_read_however_it_was_saved(tmp_path: Path, form: str) -> None:
    (tmp_path / "key").write_bytes(SAVED_KEYS[form])
    assert str(read_identities(tmp_path / "key")[-1]) == PRIVATE


@pytest.mark.parametrize("blocks", [1, 5000])
def test_a_full_disk_is_reported_even_at_the_last_write(blocks: int) -> None:
    class FullDisk(io.BytesIO):
        def write(self, block) -> int:
            raise OSError(errno.ENOSPC, "No space left")

    with pytest.raises(OSError, match="No space"), closing(EncryptingWriter(FullDisk(), [KEY.to_public()])) as writer:
        for _ in range(blocks):
            writer.write(bytes(1000))


def test_any_seeks_and_reads_give_what_the_plain_file_gives(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(encryption, "PIPE_BYTES", 20_000)
    monkeypatch.setattr(encryption, "LOOK_BACK_BYTES", 5000)
    rng = Random(1)
    size = 200_000
    plain = io.BytesIO(rng.randbytes(size))
    (tmp_path / "file").write_bytes(pyrage.encrypt(plain.getvalue(), [KEY.to_public()]))
    with (tmp_path / "file").open("rb") as source, closing(DecryptingReader(source, [KEY])) as reader:
        for _ in range(100):
            offset = rng.randrange(size)
            move = rng.choice([(offset, os.SEEK_SET), (-offset, os.SEEK_END), (offset % 100, os.SEEK_CUR)])
            wanted = rng.choice([-1, 0, 1, rng.randrange(size)])
            assert reader.seek(*move) == plain.seek(*move)
            assert reader.read(wanted) == plain.read(wanted)


def test_memory_does_not_grow_with_the_size(tmp_path: Path) -> None:
    tracemalloc.start()
    try:
        with (tmp_path / "file").open("w+b") as file:
            with closing(EncryptingWriter(file, [KEY.to_public()])) as writer:
                for _ in range(32):
                    writer.write(bytes(1 << 20))
            with closing(DecryptingReader(file, [KEY])) as reader:
                assert reader.seek(0, os.SEEK_END) == 32 << 20
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 10 << 20


async def test_a_plain_backup_keeps_an_encrypted_one_that_may_have_a_further_member(tmp_path: Path) -> None:
    file = tmp_path / "file"
    async with node_in(tmp_path / "a") as a:
        async with node_in(tmp_path / "b", bootstrap=a.addresses) as b:
            await a.wait_for_members(2)
            await b.wait_for_members(2)
            both = await a.backup(file, all=True, encrypt_to=PUBLIC)
            events = a.events()
        await anext(event async for event in events if event.name == "member.down")
        assert (await a.backup(file, all=True)).left == ("b",)
    assert verify_backup(f"{file}.previous", identity=PRIVATE) == both
