"""Which files a job keeps that writes one backup file night after night."""

from __future__ import annotations

import os
import shutil
import zipfile
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from gossamer import BackupError, create_backup, restore_backup, verify_backup
from gossamer.mesh.base.lineage import RUNS_MAX, continues, record_run
from gossamer.mesh.extensions.backup.file import Backup, BackupMember, BackupWriter, now
from gossamer.mesh.state.disk.memory import MemoryStorage
from tests.mesh.extensions.backup.test_files import node_in


def member(name: str, id: str = "", size: int = 1000) -> BackupMember:
    return BackupMember(name, id or name, {"node.key": 1, "state.db": size - 1})


def back_up(folder: Path, *members: BackupMember, **absent: tuple[str, ...]) -> None:
    with closing(BackupWriter(folder / "file")) as writer:
        writer.begin(Backup(now(), members, **absent))
        for included in members:
            for size in included.files.values():
                writer.write(bytes(size))
        writer.finish()


def ids_by_file(folder: Path) -> dict[str, set[str]]:
    return {path.name: {found.id for found in verify_backup(path).members} for path in folder.iterdir()}


@pytest.mark.parametrize("seed", range(30))
def test_no_later_night_destroys_the_only_copy_of_a_lost_disk(tmp_path: Path, seed: int) -> None:
    """Beside the losses, a laptop comes and goes, and a new pod with the same data replaces the last one."""
    rng = Random(seed)
    shops = {name: member(name) for name in ("north", "south", "east")}
    skipped: list[str] = []
    seen: set[str] = set()
    for night in range(12):
        event = rng.choice(["nothing", "dies", "is emptied", "is retired"]) if night else "nothing"
        if event == "is retired":
            skipped.clear()
        elif event != "nothing" and shops:
            shop = shops.pop(rng.choice(sorted(shops)))
            if event == "dies":
                skipped.append(shop.name)
            else:
                shops[shop.name] = member(shop.name, f"{shop.name}-{night}")
        laptop = [member("laptop")] if rng.random() < 0.5 else []
        left = ("pod",) if laptop else ("pod", "laptop")
        back_up(tmp_path, *shops.values(), *laptop, member("pod", f"pod-{night}"), skipped=(*skipped,), left=left)
        files = ids_by_file(tmp_path)
        seen |= files["file"]
        assert seen == set().union(*files.values()), night


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("event", ["nothing", "loses its database", "is copied back", "is restored"])
async def test_the_file_is_kept_if_its_member_has_the_same_key_but_less_data(
    tmp_path: Path, event: str, is_running: bool
) -> None:
    till, file = tmp_path / "till", tmp_path / "file"
    async with node_in(till):
        pass
    shutil.copytree(till, tmp_path / "copy")
    async with node_in(till) as node:
        await node.backup(tmp_path / "older")
        node.counter("sales").increment(100)
        await node.backup(file)
    if event == "loses its database":
        for path in till.glob("state.db*"):
            path.unlink()
    elif event != "nothing":
        shutil.rmtree(till)
        if event == "is restored":
            restore_backup(tmp_path / "older", till)
        else:
            shutil.copytree(tmp_path / "copy", till)
    for _ in range(2):
        async with node_in(till) as node:
            if is_running:
                await node.backup(file, all=True)
        if not is_running:
            create_backup(file, till)

    kept = [name for name in os.listdir(tmp_path) if name.startswith("file.")]  # noqa: PTH208
    assert kept == ([] if event == "nothing" else ["file.previous"])
    restore_backup(tmp_path / (kept or ["file"])[0], tmp_path / "trial", as_copy=True)
    async with node_in(tmp_path / "trial") as node:
        assert node.counter("sales").value == 100


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_a_database_continues_all_its_earlier_runs(is_upgraded: bool) -> None:
    storage, rng = MemoryStorage(), Random(1)
    lineages = []
    for _ in range(RUNS_MAX + 3):
        record = record_run(storage, rng, is_upgraded=is_upgraded)
        storage.commit([record])
        lineages.append(record[2].decode())
    assert all(continues(lineages[-1], earlier) for earlier in lineages)
    assert not continues(lineages[0], lineages[1])
    assert continues(lineages[-1], "") == is_upgraded


def test_a_member_that_comes_and_goes_leaves_one_further_file(tmp_path: Path) -> None:
    for _ in range(4):
        back_up(tmp_path, member("office"), member("laptop"))
        back_up(tmp_path, member("office"), left=("laptop",))
    assert ids_by_file(tmp_path) == {"file": {"office"}, "file.previous": {"office", "laptop"}}


def test_a_replacement_that_leaves_does_not_displace_the_lost_member_of_its_name(tmp_path: Path) -> None:
    back_up(tmp_path, member("office"), member("till", "old"))
    back_up(tmp_path, member("office"), member("till", "new", 100))
    for _ in range(2):
        back_up(tmp_path, member("office"), left=("till",))
    assert sorted(map(sorted, ids_by_file(tmp_path).values())) == [["new", "office"], ["office"], ["office", "old"]]


@pytest.mark.parametrize(
    ("later", "is_kept"),
    [
        ([member("till", "new")], True),
        ([member("till", "new", 9000)], True),
        ([member("renamed", "till")], False),
        ([member("till"), member("shop")], False),
        ([member("till", size=100)], False),  # it was compacted after an erasure
        ([], True),  # it was retired
    ],
)
def test_the_file_is_kept_exactly_if_a_member_is_absent(tmp_path: Path, later, is_kept: bool, caplog) -> None:
    office = member("office", size=10)
    back_up(tmp_path, office, member("till"))
    for _ in range(2):
        back_up(tmp_path, office, *later)
        assert ids_by_file(tmp_path).get("file.previous") == ({"office", "till"} if is_kept else None)
    assert len(caplog.messages) == is_kept


def test_a_partial_file_is_kept_if_the_next_one_lacks_a_member(tmp_path: Path) -> None:
    for name in ("north", "south"):
        with pytest.raises(BackupError, match="no complete backup"):
            back_up(tmp_path, member(name), missing=("the other is offline",))
    assert ids_by_file(tmp_path) == {"file.partial": {"south"}, "file.partial.previous": {"north"}}


@pytest.mark.parametrize("kind", ["text", "zip", "late"])
def test_a_file_that_is_no_backup_is_refused(tmp_path: Path, kind: str) -> None:
    file = tmp_path / "file"
    if kind == "zip":
        with zipfile.ZipFile(file, "w") as archive:
            archive.writestr("manifest.json", '{"name": "an extension of a browser"}')
    elif kind == "text":
        file.write_text("a thesis")
    content = file.read_bytes() if file.exists() else b"a thesis"
    with pytest.raises(BackupError, match=r"not a backup.*another name"), closing(BackupWriter(file)) as writer:
        file.write_bytes(content)
        writer.begin(Backup(now(), ()))
        writer.finish()
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {"file": content}


def test_other_files_with_the_names_of_further_backups_stay(tmp_path: Path) -> None:
    others = [tmp_path / "file.previous", tmp_path / "file.partial"]
    for other in others:
        other.write_text("a thesis")
    (tmp_path / "file").touch()  # as `mktemp` leaves it
    back_up(tmp_path, member("north"))
    back_up(tmp_path, member("south"))
    with pytest.raises(BackupError, match=r"file\.partial-2 has"):
        back_up(tmp_path, member("east"), missing=("south is offline",))
    for other in others:
        assert other.read_text() == "a thesis"
        other.unlink()
    assert sorted(map(sorted, ids_by_file(tmp_path).values())) == [["east"], ["north"], ["south"]]


@pytest.mark.parametrize("kind", ["truncated", "encrypted"])
def test_a_backup_with_unknown_members_outlasts_later_nights(tmp_path: Path, kind: str) -> None:
    back_up(tmp_path, member("till"))
    file = tmp_path / "file"
    content = file.read_bytes()[:-400] if kind == "truncated" else b"age-encryption.org/v1\n-> X25519"
    file.write_bytes(content)
    for night in range(3):
        back_up(tmp_path, member("till", f"new-{night}"))
        assert content in [path.read_bytes() for path in tmp_path.iterdir()]


@pytest.mark.parametrize("seed", range(3))
def test_no_damage_to_the_old_file_prevents_a_backup(tmp_path: Path, seed: int) -> None:
    rng = Random(seed)
    for _ in range(60):
        back_up(tmp_path, member("till", size=2))
        with zipfile.ZipFile(tmp_path / "file") as archive:
            directory_at = archive.start_dir
        content = bytearray((tmp_path / "file").read_bytes())
        for _ in range(8):
            content[rng.randrange(rng.choice([0, directory_at]), len(content))] = rng.choice([1, 8, 12, 14, 255])
        (tmp_path / "file").write_bytes(content)


@pytest.mark.posix
@pytest.mark.parametrize("has_modes", [False, True])
async def test_a_disk_without_modes_causes_one_warning_that_names_the_backup(
    tmp_path: Path, has_modes: bool, monkeypatch, caplog
) -> None:
    async with node_in(tmp_path / "till"):
        stick = tmp_path / "stick"
        stick.mkdir()
    real_open = os.open

    def open_on_exfat(path, flags, *arguments, **options):
        descriptor = real_open(path, flags, *arguments, **options)
        if flags & os.O_CREAT and Path(path).is_relative_to(stick) and not has_modes:
            os.fchmod(descriptor, 0o755)
        return descriptor

    monkeypatch.setattr(os, "open", open_on_exfat)
    caplog.clear()
    create_backup(stick / "file", tmp_path / "till")
    assert [message.split()[0] for message in caplog.messages] == ([] if has_modes else [str(stick / "file")])
