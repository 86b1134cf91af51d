"""The backup file: a ZIP archive, followed by one line with the SHA-256 of all that precedes it.

    ID/NAME        the files of each member's data directory, uncompressed
    manifest.json  ``Backup``

ZIP's own checksums cover only the content of files. The last line also covers their names, and shows that the file is
complete. An encrypted backup is the same content in the age format. All functions block.
"""

import hashlib
import os
import shutil
import tempfile
import zipfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from itertools import count
from pathlib import Path
from typing import IO, cast

import msgspec

from gossamer.mesh.base.errors import BackupError
from gossamer.mesh.base.lineage import continues
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.version import own_version
from gossamer.mesh.core.directory_copy import FILES, REQUIRED_FILES, is_data_directory
from gossamer.mesh.extensions.backup.age_keys import parse_recipients, read_identities
from gossamer.mesh.extensions.backup.encryption import DecryptingReader, EncryptingWriter, is_encrypted
from gossamer.mesh.migrations.obsolete_files import is_obsolete_in_backup
from gossamer.transport.system.files import rename_new, replace, sync_folder
from gossamer.transport.system.private_files import create_private, find_exposure

FORMAT = 1
MANIFEST = "manifest.json"
MANIFEST_BYTES_MAX = 16 << 20
TRAILER = b"\ngossamer backup sha256 "
TRAILER_BYTES = len(TRAILER) + 64 + 1
START_BYTES = 512
START_SIGNS = (b"PK\x03\x04", MANIFEST.encode(), b'"created"', b'"members"', b'"node.key"')  # in those first bytes
BLOCK_BYTES = 1 << 20
PARTIAL = ".partial"
PREVIOUS = ".previous"
SCRATCH_PREFIX = ".gossamer-backup-"
SPARE_BYTES = 128 << 20  # a copy leaves this much of a volume, so that the node can still write

log = escaping_logger("gossamer.backup")

type Progress = Callable[[str, int, int], object]
"""Receives the name of a stage, the bytes of it that are done, and their total."""


class BackupMember(msgspec.Struct, frozen=True):
    """One node in a backup. ``files`` has the size of each file in bytes.

    ``damaged_records`` were already damaged on the node's disk. A restore has all others. Each may
    stand for many records of a table. ``lineage`` is an opaque text, by which a later backup notices that the node has
    lost its database, or was put back to an earlier day.

    Before format 4, a data directory does not record the name of its node, so ``name`` may be that of the directory.
    """

    name: str
    id: str
    files: dict[str, int]
    damaged_records: int = 0
    lineage: str = ""

    @property
    def size(self) -> int:
        """The bytes that its restored directory needs."""
        return sum(self.files.values())


class Backup(msgspec.Struct, frozen=True):
    """The manifest of a backup. ``version`` is that of the gossamer that wrote it, and ``format`` that of the file.

    A backup of all members lacks those that the caller has ``skipped``, those that are ``diskless``, and those that
    have ``left`` in order and were not seen since. ``missing`` is empty unless the backup is partial. It then has
    a sentence for each member that could not be copied.
    """

    created: datetime
    members: tuple[BackupMember, ...]
    skipped: tuple[str, ...] = ()
    diskless: tuple[str, ...] = ()
    version: str = msgspec.field(default_factory=own_version)
    format: int = FORMAT
    left: tuple[str, ...] = ()
    missing: tuple[str, ...] = ()

    @property
    def size(self) -> int:
        """The total size of all members, in bytes."""
        return sum(member.size for member in self.members)


class _Format(msgspec.Struct):
    """The manifest fields that every future backup format must keep."""

    format: int


class Stage:
    """Reports the bytes of one stage to ``progress``."""

    def __init__(self, progress: Progress | None, name: str, total: int) -> None:
        self._progress = progress
        self._name = name
        self._total = total
        self._done = 0

    def advance(self, size: int) -> None:
        self._done += size
        if self._progress is not None:
            self._progress(self._name, self._done, max(self._done, self._total))

    def finish(self) -> None:
        """Report the end, if the total was estimated too high."""
        if self._done < self._total:
            self.advance(self._total - self._done)


def now() -> datetime:
    return datetime.now(UTC).replace(microsecond=0)


def incomplete(missing: Iterable[str], saved: str = "") -> BackupError:
    """The error of a backup that lacks members. ``saved`` names the file with the others."""
    return BackupError(
        f"no complete backup was written: {'; '.join(missing)}. {saved}"
        "To leave a member out, use --skip NAME (in Python, skip=)"
    )


@contextmanager
def explained(action: str) -> Iterator[None]:
    """Turn the errors of the disk into ``BackupError``."""
    try:
        yield
    except OSError as failed:
        raise BackupError(f"cannot {action}: {failed}. Check the path, its permissions and the free space") from failed


def _make_scratch(parent: Path) -> Path:
    """Create a private folder in ``parent``, and warn about those that earlier backups have left there."""
    for other in parent.glob(f"{SCRATCH_PREFIX}*"):
        log.warning("%s holds an unfinished backup, with keys. Delete it, unless that backup still runs", other)
    return Path(tempfile.mkdtemp(prefix=SCRATCH_PREFIX, dir=parent))


class _HashedOutput:
    """A file wrapper that hashes what is written. It cannot seek, so ``zipfile`` writes each byte once."""

    def __init__(self, file: IO[bytes] | EncryptingWriter) -> None:
        self._file = file
        self.digest = hashlib.sha256()
        self.flush = file.flush

    def write(self, block: bytes) -> int:
        self.digest.update(block)
        return self._file.write(block)


class BackupWriter:
    """Writes a backup: call ``begin``, ``write`` the files in manifest order, ``finish``, and always ``close``.

    ``path`` changes only in ``finish``. Until then the data is in ``scratch``, a private folder beside it. If members
    are missing, ``path`` stays as it is: ``finish`` writes PATH.partial, and raises ``BackupError``. A file that has a
    member which its replacement lacks is kept as PATH.previous, and one that is no backup is refused.

    An encrypted backup replaces no file. Without the private key, it cannot tell whether that file has more.
    """

    def __init__(self, path: str | os.PathLike[str], encrypt_to: str | Iterable[str] | None = None) -> None:
        self._recipients = [] if encrypt_to is None else parse_recipients(encrypt_to)
        self._path = Path(path).expanduser().resolve()
        if self._path.exists() and not self._path.is_file():
            raise BackupError(f"{path} is a folder or a device. Give the name of a file")
        if self._path.name.startswith(FILES) and is_data_directory(self._path.parent):
            raise BackupError(f"{path} belongs to a node. Give the backup another name")
        if not self._path.parent.is_dir():
            raise BackupError(f"the folder {self._path.parent} does not exist. Create it first")
        if self._recipients and self._path.exists():
            raise BackupError(f"{path} exists, and an encrypted backup replaces no file. Put the date into its name")
        _refuse_foreign(self._path)
        self.scratch = _make_scratch(self._path.parent)
        self._draft = self.scratch / "draft"
        self._opened = ExitStack()
        self._entry = ExitStack()
        self._left = 0  # bytes of the current entry

    def begin(self, backup: Backup) -> None:
        self._backup = backup
        self._file = self._opened.enter_context(create_private(self._draft))
        self._encryption: EncryptingWriter | None = None
        if self._recipients:
            self._encryption = self._opened.enter_context(closing(EncryptingWriter(self._file, self._recipients)))
        self._output = _HashedOutput(self._encryption or self._file)
        self._zip = self._opened.enter_context(zipfile.ZipFile(cast(IO[bytes], self._output), "w"))
        self._opened.push(self._entry)
        self._zip.writestr(zipfile.ZipInfo(MANIFEST), msgspec.json.format(msgspec.json.encode(backup)))
        self._expected = iter(_entries(backup).items())

    def write(self, block: bytes) -> None:
        """Write the next block, which must not span two files."""
        if not self._left:
            self._entry.close()
            name, self._left = next(self._expected)
            self._target = self._entry.enter_context(self._zip.open(name, "w", force_zip64=True))
        self._target.write(block)
        self._left -= len(block)

    def finish(self) -> None:
        if self._left or next(self._expected, None):
            raise BackupError("the data does not match its manifest, so no backup was written. Try again")
        self._entry.close()
        self._zip.close()
        self._output.write(_trailer(self._output.digest.hexdigest()))
        if self._encryption is not None:
            self._encryption.close()
        self._file.flush()
        os.fsync(self._file.fileno())
        if not self._recipients and find_exposure(self._draft, self._file.fileno()):
            log.warning("%s has keys, and this disk lets other users read it. Encrypt the backup", self._path)
        self._file.close()
        missing = self._backup.missing
        target = self._path.with_name(self._path.name + PARTIAL) if missing else self._path
        if self._recipients:
            if missing:
                target = _unused_name(target)
            rename_new(self._draft, target)
        else:
            if missing and _is_foreign(target):
                target = _unused_name(target)
            _refuse_foreign(target)  # it may have appeared during the backup
            self._keep_previous(target)
            replace(self._draft, target)
        sync_folder(target.parent)
        if missing:
            saved = ", ".join(member.name for member in self._backup.members)
            raise incomplete(missing, f"{target} has the other members: {saved}. ")

    def _keep_previous(self, path: Path) -> None:
        """Rename the file that is about to be replaced, if it may have data that the new one lacks.

        An absent member may be dead, or may have run since without reaching the others. No node can know that, so the
        last file that has the member is never destroyed.
        """
        if not path.exists() or not path.stat().st_size:
            return
        earlier = _manifest_of(path)
        if earlier is None:
            kept = self._set_aside(path, earlier)
            log.warning("the previous backup is encrypted or unreadable, and may have more. It is now %s", kept)
        elif lacking := _lacking_members(earlier, self._backup):
            kept = self._set_aside(path, earlier)
            log.warning(
                "this backup lacks members of the one before it, or data that they have lost since: %s. "
                "That one is now %s. Delete it once you no longer need their data",
                ", ".join(member.name for member in lacking),
                kept,
            )

    def _set_aside(self, path: Path, earlier: Backup | None) -> Path:
        """Rename ``path``, whose manifest is ``earlier``, to PATH.previous or a dated name. Returns the new name."""
        previous = path.with_name(path.name + PREVIOUS)
        if previous.exists():
            dated = _unused_name(previous.with_name(f"{previous.name}-{self._backup.created:%Y%m%d-%H%M%S}"))
            # A file that may lack data itself must not take the place of the last complete one.
            if earlier is None or any(member.damaged_records for member in earlier.members) or _is_foreign(previous):
                rename_new(path, dated)
                return dated
            oldest = _manifest_of(previous)
            if oldest is None or _lacking_members(oldest, earlier, self._backup):
                rename_new(previous, dated)
                log.warning("%s may have the only copy of a member, so it is now %s", previous, dated)
        replace(path, previous)
        return previous

    def close(self) -> None:
        with suppress(OSError):  # a full disk fails again, and the draft is discarded anyway
            self._opened.close()
        shutil.rmtree(self.scratch, ignore_errors=True)


@contextmanager
def read_backup(
    file: IO[bytes], identity: str | os.PathLike[str] | None, progress: Progress | None
) -> Iterator[BackupReader]:
    """Verify a plain or encrypted backup, and yield its reader. Raises ``BackupError`` and ``OSError``."""
    stage = Stage(progress, "verifying", os.fstat(file.fileno()).st_size - TRAILER_BYTES)
    if not is_encrypted(file):
        yield BackupReader(file, stage)
        return
    if identity is None:
        raise BackupError(
            f"{file.name} is encrypted. Give the file of its private key with --identity (in Python, identity=)"
        )
    with closing(DecryptingReader(file, read_identities(identity))) as plain:
        yield BackupReader(cast(IO[bytes], plain), stage)


class BackupReader:
    """A backup whose every byte has been checked. Raises ``BackupError``."""

    def __init__(self, file: IO[bytes], verifying: Stage) -> None:
        self._name = file.name
        self._check_sum(file, verifying)
        try:
            self._zip = zipfile.ZipFile(file)
            self.backup = self._read_manifest()
        except (zipfile.BadZipFile, KeyError, msgspec.MsgspecError) as wrong:
            raise self._damaged(f"its manifest cannot be read ({wrong})") from wrong
        sizes = {entry.filename: entry.file_size for entry in self._zip.infolist() if entry.filename != MANIFEST}
        if not sizes or sizes != _entries(self.backup) or not all(map(is_valid, self.backup.members)):
            raise self._damaged("its files do not match its manifest")

    def blocks(self, member: BackupMember, name: str) -> Iterator[bytes]:
        try:
            with self._zip.open(f"{member.id}/{name}") as entry:
                yield from iter(partial(entry.read, BLOCK_BYTES), b"")
        except (zipfile.BadZipFile, EOFError) as wrong:
            raise self._damaged(f"{name} cannot be read") from wrong

    def _check_sum(self, file: IO[bytes], stage: Stage) -> None:
        """Read the file once and in order, since seeking in an encrypted one is slow."""
        digest = hashlib.sha256()
        start = file.read(TRAILER_BYTES)
        trailer = start  # the last bytes so far, which are not hashed yet
        while block := file.read(BLOCK_BYTES):
            unhashed = trailer + block
            digest.update(memoryview(unhashed)[:-TRAILER_BYTES])
            trailer = unhashed[-TRAILER_BYTES:]
            stage.advance(len(block))
        stage.finish()
        if not trailer.startswith(TRAILER):
            if MANIFEST.encode() in start[:64]:
                raise self._damaged("the checksum at the end of the file is missing")
            raise BackupError(
                f"{self._name} is not a backup, or is damaged. Give a file of `gossamer backup`, "
                "and unpack it first if you have compressed it"
            )
        if trailer != _trailer(digest.hexdigest()):
            raise self._damaged("its checksum does not match")

    def _read_manifest(self) -> Backup:
        with self._zip.open(MANIFEST) as entry:
            raw = entry.read(MANIFEST_BYTES_MAX)
        if msgspec.json.decode(raw, type=_Format).format > FORMAT:
            raise BackupError(f"a newer gossamer wrote {self._name}. Upgrade gossamer")
        return msgspec.json.decode(raw, type=Backup)

    def _damaged(self, why: str) -> BackupError:
        return BackupError(f"{self._name} is damaged or incomplete: {why}. Copy it again, or use another backup")


def is_valid(member: BackupMember) -> bool:
    """Whether a member lists the files of a data directory, and no other. This also prevents path traversal."""
    names = {name for name in member.files if not is_obsolete_in_backup(name)}
    return set(REQUIRED_FILES) <= names <= set(FILES) and min(member.files.values()) > 0


def _unused_name(path: Path) -> Path:
    """Return ``path`` or, if that exists, the first of PATH-2, PATH-3 and so on that does not."""
    if not path.exists():
        return path
    numbered = (path.with_name(f"{path.name}-{number}") for number in count(2))
    return next(other for other in numbered if not other.exists())


def _manifest_of(path: Path) -> Backup | None:
    """Return a backup's manifest, unverified, or None if it is encrypted or unreadable."""
    try:
        with zipfile.ZipFile(path) as archive, archive.open(MANIFEST) as entry:
            return msgspec.json.decode(entry.read(MANIFEST_BYTES_MAX), type=Backup)
    except Exception:  # noqa: BLE001 - ``zipfile`` reports damage in many ways, and none may prevent a new backup
        return None


def _is_foreign(path: Path) -> bool:
    """Whether ``path`` has content, but neither the beginning nor the end of a backup."""
    if not path.is_file():
        return path.exists()
    try:
        with path.open("rb") as file:
            if is_encrypted(file):
                return False
            start = file.read(START_BYTES)
            file.seek(max(0, os.fstat(file.fileno()).st_size - TRAILER_BYTES))
            end = file.read()
    except PermissionError:  # such as the backup of another user, which is then renamed
        return False
    signs = sum(sign in start for sign in START_SIGNS)  # damage may have destroyed some
    return bool(start) and signs <= len(START_SIGNS) // 2 and not end.startswith(TRAILER)


def _refuse_foreign(path: Path) -> None:
    if _is_foreign(path):
        raise BackupError(f"{path} exists, and is not a backup. Give the backup another name, or delete that file")


def _lacking_members(backup: Backup, *others: Backup) -> list[BackupMember]:
    """Return the members of ``backup`` that may have data which none of the ``others`` has."""
    copies = [member for other in others for member in other.members]
    return [member for member in backup.members if not any(_succeeds(copy, member) for copy in copies)]


def _succeeds(later: BackupMember, earlier: BackupMember) -> bool:
    """Whether ``later`` is a copy of the same database as ``earlier``, without a new loss of data."""
    has_new_damage = later.damaged_records and not earlier.damaged_records
    return later.id == earlier.id and not has_new_damage and continues(later.lineage, earlier.lineage)


def _entries(backup: Backup) -> dict[str, int]:
    return {f"{member.id}/{name}": size for member in backup.members for name, size in member.files.items()}


def _trailer(checksum: str) -> bytes:
    return TRAILER + checksum.encode() + b"\n"
