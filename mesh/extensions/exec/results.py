"""The directory of ``gossamer each --to``. It has one directory for each input that is done, and a journal.

A result appears by one rename, after its line in the journal. That line has a digest of all that the result was made
from, and the names in it. So a second run skips an input only if its result is whole, and would be made the same way.
It replaces only what an earlier run has written for that input, and only if that is unchanged. It removes only what
the same command line has written, since the result of another one may be wanted beside this, or may be outdated.
"""

import json
import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from hashlib import blake2b, file_digest
from pathlib import Path
from typing import NamedTuple

from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.extensions.exec.files import FileProblem, Source, list_files, move_into, sendable
from gossamer.mesh.extensions.exec.item_output import FILE_NAME as STDOUT
from gossamer.transport.system.file_modes import make_directories
from gossamer.transport.system.files import folder_lock, replace

RECORDS = ".gossamer-each"


def digest_of_job(command: list[bytes], shared: Iterable[Source]) -> str:
    """It reads the files, since an editor or a checkout often writes a script again without changing it."""
    contents = []
    for source in shared:
        if not source.is_directory:
            with source.path.open("rb") as file:
                contents.append((source.name, file_digest(file, "blake2b").hexdigest()))
    return _digest([*map(os.fsdecode, command)], contents)


def digest_of_item(job: str, sources: Iterable[Source]) -> str:
    """Inputs may be large, so this does not read them."""
    return _digest(job, [(source.name, source.version) for source in sources])


def _digest(*values: object) -> str:
    return blake2b(json.dumps(values).encode(), digest_size=16).hexdigest()


class _Made(NamedTuple):
    """A line of the journal. ``content`` has the ``_stamp`` of each name, and a directory precedes its files."""

    origin: str
    digest: str
    content: dict[str, list[int]]
    command: str


def _stamp(path: Path) -> list[int]:
    status = path.stat()
    return [] if path.is_dir() else [status.st_size, status.st_mtime_ns]


def _refuse_removal(paths: Iterable[Path]) -> None:
    """This ends the job, since all other inputs would fail likewise, each after its work."""
    if file := next(filter(Path.is_file, paths), None):
        remedy = "choose another --to, or delete the earlier results"
        raise NotSo(sendable(f"{file} was made by another command, and this one would remove it: {remedy}"))


class Results:
    """The methods block, and raise ``OSError`` and ``FileProblem``. ``origin`` is the input as it was given."""

    def __init__(self, root: Path, command: list[bytes], umask: int) -> None:
        self._root = root
        self._command = _digest([*map(os.fsdecode, command)])
        self._umask = umask
        self._journal = root / RECORDS / "journal"
        self.partial = root / RECORDS / "partial"  # for the results that are arriving
        self._made: dict[str, _Made] = {}  # by the name of the input

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Raises ``NotSo`` if another job uses the directory."""
        make_directories(self._journal.parent, self._umask)
        with ExitStack() as held:
            try:
                held.enter_context(folder_lock(self._journal.parent))
            except BlockingIOError:
                raise NotSo(sendable(f"another `gossamer each` writes to {self._root}: stop that first")) from None
            yield

    def load(self) -> None:
        shutil.rmtree(self.partial, ignore_errors=True)  # of a node that was killed
        self.partial.mkdir(exist_ok=True)
        with suppress(FileNotFoundError), self._journal.open("rb") as lines:
            for line in lines:
                with suppress(ValueError, TypeError):  # a crash has cut it short
                    name, *fields = json.loads(line)
                    self._made[name] = _Made(*fields)

    def is_done(self, name: str, origin: str, digest: str) -> bool:
        """Raises ``NotSo`` if something else is in the place of the result."""
        path = self._root / name
        if name.split("/")[0] == RECORDS or os.path.lexists(path):
            made = self._made.get(name)
            if made is None or made.origin != origin:
                text = f"nothing has run, since {path} exists, and is no result of this input: choose another --to"
                raise NotSo(sendable(text))
            return made.digest == digest and all((path / inner).exists() for inner in made.content)
        return False

    def has_earlier(self, name: str) -> bool:
        return name in self._made and (self._root / name).exists()

    def commit(self, name: str, origin: str, digest: str, partial: Path) -> None:
        """Make ``partial/files`` the result. An outdated one goes first, or a crash could leave it as current."""
        path = self._root / name
        make_directories(path.parent, self._umask)
        content = {inner: _stamp(it.path) for inner, it in list_files([(".", partial / "files")]).sources.items()}
        if self.has_earlier(name):
            earlier = self._made[name].content
            for inner in earlier | content:
                if (path / inner).is_file() and _stamp(path / inner) != earlier.get(inner):
                    raise FileProblem(f"its result would replace {path / inner}, which you have written: move that")
            if self._made[name].command != self._command:
                _refuse_removal(path / inner for inner in earlier if inner not in content and inner != STDOUT)
            self._delete(path, [*earlier])
        with self._journal.open("ab", buffering=0) as journal:
            journal.write(b"\n" + json.dumps([name, *_Made(origin, digest, content, self._command)]).encode())
            os.fsync(journal.fileno())
        if path.exists():  # with the user's own files
            move_into(partial / "files", path)
        else:
            replace(partial / "files", path)

    def _delete(self, result: Path, content: list[str]) -> None:
        for path in (*(result / name for name in reversed(content)), result):
            if not path.is_dir():
                path.unlink(missing_ok=True)
            elif not any(path.iterdir()):
                path.rmdir()
