"""Backs up, verifies and restores data directories of this machine. No node has to run."""

import os
import shutil
import tempfile
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from urllib.parse import unquote

from gossamer.mesh.base.errors import BackupError
from gossamer.mesh.core.directory_copy import DirectoryCopy, is_data_directory
from gossamer.mesh.core.directory_restore import require_empty, restoring
from gossamer.mesh.extensions.backup.file import (
    BLOCK_BYTES,
    SPARE_BYTES,
    Backup,
    BackupMember,
    BackupReader,
    BackupWriter,
    Progress,
    Stage,
    explained,
    now,
    read_backup,
)
from gossamer.transport.system.private_files import create_private


def create_backup(
    file: str | os.PathLike[str],
    data: str | os.PathLike[str],
    *,
    encrypt_to: str | Iterable[str] | None = None,
    progress: Progress | None = None,
) -> Backup:
    """Copy the data directory ``data`` to ``file``, and return the manifest. Its node may be running or stopped.

    The backup has all that was flushed before the call. For the folder of a crew it has each node. ``file`` holds
    private keys, so only its owner can read it. It is replaced only by a complete backup, and its folder needs twice
    the size of the data meanwhile. ``progress(stage, done, total)`` receives numbers of bytes.

    ``encrypt_to`` is one or more public keys of age, and needs ``gossamer[age]``. Then ``file`` must not exist, and the
    temporary copy is in ``data``, or else in the system's temporary folder.

    This blocks. Use ``Node.backup`` on an event loop, and for all members. Raises ``BackupError``, and ``StorageFault``
    if ``data`` is damaged.
    """
    return back_up_directories(file, directories_in(Path(data).expanduser()), encrypt_to, progress)


def directories_in(data: Path) -> dict[str, Path]:
    """The data directory ``data``, or those of the crew with that folder, by their names."""
    with explained(f"read {data}"):
        found = [data] if is_data_directory(data) else sorted(filter(is_data_directory, data.glob("[!.]*")))
    if not found:
        raise BackupError(f"{data} is not a data directory that this user can read. Give the folder that has state.db")
    return {unquote(directory.absolute().name): directory for directory in found}


def back_up_directories(
    file: str | os.PathLike[str],
    directories: Mapping[str, Path],
    encrypt_to: str | Iterable[str] | None,
    progress: Progress | None,
) -> Backup:
    """``create_backup`` for these directories. A key names the node if its directory does not."""
    with explained(f"make the backup {file}"), ExitStack() as opened:
        writer = opened.enter_context(closing(BackupWriter(file, encrypt_to)))
        created = now()
        copies = {name: opened.enter_context(closing(DirectoryCopy(path))) for name, path in directories.items()}
        for copy in copies.values():
            copy.begin()
        members = []
        for name, copy in copies.items():
            scratch = writer.scratch
            if encrypt_to is not None:
                scratch = _scratch_for_plain_copy(directories[name], copy.size)
            files = copy.take(scratch, Stage(progress, f"copying {name}", copy.size).advance)
            own_name = copy.node_name() or name
            members.append(BackupMember(own_name, copy.node_id(), files, copy.damaged_records, copy.lineage()))
        if len({member.id for member in members}) < len(members):
            raise BackupError(f"some of {', '.join(copies)} are copies of one node. Give one data directory")
        backup = Backup(created, tuple(members))
        writer.begin(backup)
        stage = Stage(progress, "writing", backup.size)
        for copy in copies.values():
            for block in copy.blocks(BLOCK_BYTES):
                writer.write(block)
                stage.advance(len(block))
        writer.finish()
    return backup


def _scratch_for_plain_copy(directory: Path, size: int) -> Path:
    """Prefer the data directory, which has the same data in plain. The system's temporary folder may be in memory."""
    with suppress(OSError):  # it may be read-only
        if shutil.disk_usage(directory).free >= size + SPARE_BYTES:
            tempfile.TemporaryFile(dir=directory).close()
            return directory
    return Path(tempfile.gettempdir())


def verify_backup(
    file: str | os.PathLike[str], *, identity: str | os.PathLike[str] | None = None, progress: Progress | None = None
) -> Backup:
    """Check every byte of a backup, and return its manifest. Raises ``BackupError`` if it is damaged or incomplete.

    An encrypted backup needs ``identity``: the path of a file that ``age-keygen`` wrote, or its content.

    Records that were already damaged on a node's disk are not an error: see ``BackupMember.damaged_records``.
    """
    with (
        explained(f"read {file}"),
        Path(file).expanduser().open("rb") as source,
        read_backup(source, identity, progress) as reader,
    ):
        return reader.backup


def restore_backup(
    file: str | os.PathLike[str],
    data: str | os.PathLike[str],
    *,
    member: str | None = None,
    as_copy: bool = False,
    identity: str | os.PathLike[str] | None = None,
    progress: Progress | None = None,
) -> BackupMember:
    """Make the data directory ``data`` from a backup, and return the member that it belongs to.

    ``data`` must be new or empty. ``member`` is a name or an id, and is needed if the backup has several. A node that
    starts there knows that it was restored, and holds its open tasks. With ``as_copy`` it cannot meet its mesh.
    An encrypted backup needs ``identity``, as in ``verify_backup``.

    A version of gossamer that writes format 3 or earlier knows no restores. It continues open tasks at once, which can
    repeat a ``once``.

    The whole file is verified before anything is written. This blocks. Raises ``BackupError`` and ``StorageFault``.
    """
    directory = Path(data).expanduser()
    with explained(f"restore {file} to {data}"), Path(file).expanduser().open("rb") as source:
        require_empty(directory)
        with read_backup(source, identity, progress) as reader:
            chosen = choose_member(reader.backup, member)
            with restoring(directory, as_copy=as_copy) as draft:
                unpack(reader, chosen, draft, progress)
    return chosen


def unpack(reader: BackupReader, member: BackupMember, folder: Path, progress: Progress | None) -> None:
    stage = Stage(progress, "restoring", member.size)
    for name in member.files:
        with create_private(folder / name) as target:
            for block in reader.blocks(member, name):
                target.write(block)
                stage.advance(len(block))


def choose_member(backup: Backup, wanted: str | None) -> BackupMember:
    """The member with that name or id, or the only one. Raises ``BackupError``."""
    found = [member for member in backup.members if wanted in (None, member.name, member.id, member.id[:8])]
    if len(found) == 1:
        return found[0]
    if not found and wanted in backup.left:
        raise BackupError(
            f"the backup has no member {wanted!r}, which had left and handed over its data. Start it empty, and it "
            "fetches the state from the others. With invitations, its invitation is used up, so first run "
            f"`gossamer retire {wanted}` on a writer, and invite it again with `gossamer invite {wanted}`. "
            "To keep its key, restore an earlier file, such as FILE.previous"
        )
    listed = ", ".join(f"{member.name} ({member.id[:8]})" for member in found or backup.members)
    problem = "several members" if found else f"no member {wanted!r}"
    raise BackupError(f"the backup has {problem}. Choose a name or an id with --member (in Python, member=): {listed}")
