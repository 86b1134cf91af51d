"""The key file: whole or absent, 0600, and refused when others can read it."""

from __future__ import annotations

import os
import stat
from pathlib import Path

import pytest

from gossamer.transport.errors import KeyFileUnsafe
from gossamer.transport.identity import Identity
from gossamer.transport.keyfile import KEY_FILE, load_or_create_seed, read_identity
from gossamer.transport.system.private_files import make_private


def drawn(count: int) -> bytes:
    return bytes(range(7, 7 + count))


@pytest.mark.posix
def test_made_once_with_0600_and_read_again(tmp_path: Path) -> None:
    path = tmp_path / "new" / "node.key"
    one = load_or_create_seed(path, drawn)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert stat.S_IMODE(path.parent.stat().st_mode) & 0o777 == 0o700  # a volume may hand on its group
    assert load_or_create_seed(path, lambda count: pytest.fail("a key was there")) == one
    assert [each.name for each in path.parent.iterdir()] == ["node.key"]
    assert read_identity(path.parent).id == Identity(one).id and str(Identity(one).id) in path.read_text()


@pytest.mark.skipif(os.name != "posix", reason="modes are POSIX")
@pytest.mark.parametrize("mode", [0o640, 0o660, 0o610, 0o670])
@pytest.mark.posix
def test_the_bits_of_a_group_are_taken_off_again(tmp_path: Path, mode: int) -> None:
    """Kubernetes adds them at each mount (``fsGroup``): the first start went well, and no other."""
    path = tmp_path / "node.key"
    seed = load_or_create_seed(path, drawn)
    path.chmod(mode)
    assert load_or_create_seed(path, drawn) == seed
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


@pytest.mark.skipif(os.name != "posix", reason="modes are POSIX")
@pytest.mark.parametrize(("mode", "owner"), [(0o755, 0), (0o777, 1000), (0o660, 0), (0o600, 1000)])
@pytest.mark.posix
def test_where_the_mount_gives_modes_and_owners_a_key_is_used_and_that_is_told(
    tmp_path: Path, mode: int, owner: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """SMB, vfat, folders shared with a virtual machine: not even the first start went well."""
    of_disk = os.fstat

    def fixed(handle: int) -> os.stat_result:
        real = list(of_disk(handle))
        real[0], real[4] = stat.S_IFREG | mode, owner
        return os.stat_result(real)

    monkeypatch.setattr(os, "fstat", fixed)
    monkeypatch.setattr(os, "fchmod", lambda handle, mode: None)
    seed = load_or_create_seed(tmp_path / "node.key", drawn)
    assert load_or_create_seed(tmp_path / "node.key", drawn) == seed
    assert "other users" in caplog.text
    assert [each.name for each in tmp_path.iterdir()] == ["node.key"]


@pytest.mark.skipif(os.name != "posix", reason="modes are POSIX")
@pytest.mark.parametrize("mode", [0o604, 0o666, 0o644])
@pytest.mark.posix
def test_refused_when_others_can_get_at_it(tmp_path: Path, mode: int) -> None:
    path = tmp_path / "node.key"
    load_or_create_seed(path, drawn)
    path.chmod(mode)
    with pytest.raises(KeyFileUnsafe, match="chmod 600") as caught:
        load_or_create_seed(path, drawn)
    assert caught.value.path == str(path)
    assert stat.S_IMODE(path.stat().st_mode) == mode  # nothing was changed behind the user's back


@pytest.mark.parametrize("damage", [b"", b"seed \n", b"\xff" * 9000, b"node x\nseed aaaa\n"])
def test_a_damaged_file_is_never_replaced_by_a_new_key(tmp_path: Path, damage: bytes) -> None:
    path = tmp_path / "node.key"
    path.write_bytes(damage)
    make_private(path)
    with pytest.raises(KeyFileUnsafe, match="backup"):
        load_or_create_seed(path, drawn)
    assert path.read_bytes() == damage


def test_every_flipped_character_of_the_seed_is_noticed(tmp_path: Path) -> None:
    path = tmp_path / "node.key"
    load_or_create_seed(path, drawn)
    text = path.read_text()
    start = text.index("seed ") + 5
    for at in range(start, len(text) - 1):
        path.write_text(text[:at] + ("a" if text[at] != "a" else "b") + text[at + 1 :])
        with pytest.raises(KeyFileUnsafe):
            read_identity(path.parent)


def test_the_seed_shows_in_no_error(tmp_path: Path) -> None:
    path = tmp_path / "node.key"
    load_or_create_seed(path, drawn)
    seed = path.read_text().split()[-1]
    path.write_text(path.read_text().replace("node ", "node a"))
    with pytest.raises(KeyFileUnsafe) as caught:
        read_identity(path.parent)
    assert seed not in str(caught.value) + repr(caught.value)


def test_the_first_of_two_that_create_it_at_once_wins(tmp_path: Path) -> None:
    path = tmp_path / "node.key"
    other: list[bytes | None] = []

    def entropy(count: int) -> bytes:
        if not other:  # the other process gets in between our look and our link
            other.append(None)
            other.append(load_or_create_seed(path, lambda count: bytes([9]) * count))
        return drawn(count)

    mine = load_or_create_seed(path, entropy)
    assert mine == other[1]


@pytest.mark.posix
def test_a_directory_or_a_pipe_is_no_key(tmp_path: Path) -> None:
    pipe = tmp_path / KEY_FILE
    os.mkfifo(pipe, 0o600)
    with pytest.raises(KeyFileUnsafe, match="regular"):
        read_identity(tmp_path)
