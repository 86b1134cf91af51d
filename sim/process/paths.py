"""Replaces the functions of ``os`` that take a path, to redirect each machine to its private copy of the files.

``open``, ``pathlib``, ``shutil`` and ``tempfile`` are built on them. A call that changes a file on the machine's disk
is also a place at which a fault may strike.
"""

import errno
import importlib
import os
import re
import ssl
import stat
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from importlib.machinery import SOURCE_SUFFIXES, FileFinder, ModuleSpec, SourceFileLoader
from importlib.util import find_spec
from pathlib import Path
from types import BuiltinFunctionType
from typing import Any, Literal, NamedTuple, Self, cast

from gossamer.sim.base.errors import NotSimulated
from gossamer.sim.base.place import is_of_library
from gossamer.sim.machine.file_system import FileSystem
from gossamer.sim.machine.folder import is_data, is_of_kernel, status_of
from gossamer.sim.machine.machine import Process
from gossamer.sim.process.bytecode import code_of
from gossamer.sim.process.file_calls import file_stand_in
from gossamer.sim.process.open_files import OpenFiles
from gossamer.sim.process.pids import real_proc_path
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.stand_ins import Function, is_on_host

# These functions act on a symbolic link itself, and not on its target.
_NEVER_FOLLOW = (
    "lstat",
    "readlink",
    "lchown",
    "lchmod",
    "lchflags",
    "mkfifo",
    "mknod",
    "_path_islink",
    "_path_lexists",
)
_READS = ("stat", "statx", "lstat", "access", "readlink", "statvfs", "pathconf", "getxattr", "listxattr")
_CHANGES = ("chmod", "lchmod", "chown", "lchown", "chflags", "lchflags", "utime", "setxattr", "removexattr")
_OPEN_DESCRIPTOR = re.compile(r"/dev/std(in|out|err)|/(dev|proc/self)/fd/\d+")

Use = Literal["read", "write", "change"]  # "write" opens the file for writing, and "change" is any other change


class Target(NamedTuple):
    """The file that a call is about."""

    given: Any  # the path or descriptor that the program has passed
    real: Any  # what the real function gets instead, with ``dir_fd``
    dir_fd: int | None = None
    path: str = ""  # absolute, as the machine knows it
    disk: FileSystem | None = None  # if the file is on one

    @property
    def name(self) -> str:
        """The file's name in reports."""
        return os.fsdecode(self.given) if self.disk is None else self.disk.folder.name_of(self.real)

    @property
    def is_data(self) -> bool:
        """Whether the file is the app's data, rather than code or a system file."""
        return self.disk is not None or (not isinstance(self.given, int) and is_data(os.fsdecode(self.given)))


def own_files(scheduler: Scheduler) -> OpenFiles | None:
    """Return the open files of the calling process, or ``None`` for a coroutine of the test."""
    process = scheduler.process
    return None if process is None else OpenFiles.of(process)


def locate(
    scheduler: Scheduler, path: Any, dir_fd: int | None = None, *, follow: bool = True, use: Use = "read"
) -> Target:
    """Translate a path of the calling process to the real file."""
    given = os.fspath(path) if isinstance(path, os.PathLike) else path
    files = own_files(scheduler)
    if files is None or not given or not isinstance(given, str | bytes):
        return Target(given, given, dir_fd)
    start = files.directory
    if dir_fd is not None and not os.path.isabs(given):
        start = _path_of_descriptor(scheduler, files, dir_fd)
    absolute = real_proc_path(scheduler, os.path.join(start, os.fsdecode(given)))
    with in_real_world(scheduler, Target(given, given)):
        real = files.disk.folder.locate(absolute, follow=follow, claim=use != "read")
        if use != "read" and is_of_kernel(real) and not (use == "write" and _is_stream(real)):
            raise PermissionError(errno.EACCES, "a simulated program cannot change the real machine's kernel", given)
    if not files.disk.folder.owns(real):
        return Target(given, real, None, absolute)
    note_use(scheduler.process, real)
    return Target(given, real, None, absolute, files.disk)


def is_real_for_machine(scheduler: Scheduler, path: str) -> bool:
    """Whether code that is not simulated may write to this path: it is shared, or leads into the machine's own disk."""
    real: str = locate(scheduler, path, use="write").real
    with scheduler.loop.outside():
        return os.path.realpath(real) == os.path.realpath(path)


def _is_stream(real: str) -> bool:
    """Whether a file of the kernel is one such as ``/dev/null``, which stores nothing."""
    if os.name == "nt" or _OPEN_DESCRIPTOR.fullmatch(real):
        return True
    return Path(real).is_char_device()


def _path_of_descriptor(scheduler: Scheduler, files: OpenFiles, descriptor: int) -> str:
    """Return the absolute path by which the process knows an open file or folder."""
    with scheduler.loop.outside():
        status = os.fstat(descriptor)
        with suppress(OSError):  # Linux knows it after a rename too
            return files.disk.folder.path_of(os.readlink(f"/proc/self/fd/{descriptor}"))
    for entry in reversed(files.descriptors.values()):  # ``os.dup`` gives a file another number
        if os.path.samestat(entry.status, status):
            return entry.path
    raise NotSimulated(f"the program did not open the descriptor {descriptor} by a path: pass the path instead")


@contextmanager
def in_real_world(scheduler: Scheduler, *targets: Target) -> Iterator[None]:
    """Run the block with the original functions of ``os``. Its errors name the paths that the program gave."""
    try:
        with scheduler.loop.outside():
            yield
    except OSError as error:
        for attribute, target in zip(("filename", "filename2"), targets, strict=False):
            if getattr(error, attribute) is not None:
                setattr(error, attribute, target.given)
        raise


@contextmanager
def changing(scheduler: Scheduler, call: str, *targets: Target) -> Iterator[None]:
    """Around a call that changes files: let faults strike before and after it, and list it in the report."""
    own = [target for target in targets if target.disk is not None]
    if own:  # a crash here would tear a real file that the test shares
        scheduler.before_call(call)
    yield
    for target in own:
        assert target.disk is not None
        note_use(scheduler.process, target.real)
        with scheduler.loop.outside():
            # A temporary file without a name is opened by the path of its folder.
            is_unchanged = os.path.isdir(target.real) if call == "open" else call == "link" and target is targets[0]
        if not is_unchanged:
            target.disk.note_write(target.real)
    if any(target.is_data for target in targets):
        scheduler.report("file", f"{call} {' to '.join(target.name for target in targets)}")
    if own:
        scheduler.after_call(call)


def touch(scheduler: Scheduler, file: str | int) -> None:
    """Give a real path or descriptor the time of the calling machine, instead of the real time."""
    if (process := scheduler.process) is not None:
        now = process.machine.clock.read(scheduler.loop.now)
        with scheduler.loop.outside(), suppress(OSError, TypeError):  # Windows takes no descriptor
            os.utime(file, ns=(now, now))


def note_use(process: Process | None, *reals: str) -> None:
    """Make changes to these files show the machine's time instead of the real time."""
    if process is not None:
        process.machine.files.note_use(process.machine.clock.read(process.loop.now), *reals)


def without_real_time(status: os.stat_result, like: os.stat_result | None = None) -> os.stat_result:
    """Return ``status`` with all times set to its ``mtime`` or that of ``like``. The others are the real clock's."""
    like = like or status
    _, (fields, named) = cast(Any, status.__reduce__())
    named = named | dict.fromkeys(("st_atime", "st_mtime", "st_ctime"), like.st_mtime)
    named |= dict.fromkeys(("st_atime_ns", "st_mtime_ns", "st_ctime_ns"), like.st_mtime_ns)
    return os.stat_result((*fields[: stat.ST_ATIME], *[like[stat.ST_MTIME]] * 3), named)


def names_a_folder(path: Any) -> bool:
    """Whether a path ends in a way that makes the kernel follow a link at its end."""
    return isinstance(path, str | bytes | os.PathLike) and os.fsdecode(path).endswith((os.sep, f"{os.sep}."))


def _options(target: Target, name: str = "dir_fd") -> dict[str, int]:
    return {} if target.dir_fd is None else {name: target.dir_fd}


# -- calls that change no name and no content --------------------------------------------------------------------------


@file_stand_in(os, *_READS)
def _on_path(scheduler: Scheduler, original: Function, /, *args: Any, **options: Any) -> Any:
    return _call_on_path(scheduler, original, "read", args, options)


@file_stand_in(os, *_CHANGES, "mkfifo", "mknod")
def _change_path(scheduler: Scheduler, original: Function, /, *args: Any, **options: Any) -> Any:
    return _call_on_path(scheduler, original, "change", args, options)


@file_stand_in(os, "fchmod", "fchown")
def _change_open_file(scheduler: Scheduler, original: Function, fd: int, *args: Any, **options: Any) -> None:
    path = _path_if_real(scheduler, fd)
    if path is None:
        original(fd, *args, **options)
    else:
        getattr(os, original.__name__.removeprefix("f"))(path, *args, **options)


def _path_if_real(scheduler: Scheduler, descriptor: int) -> str | None:
    """Claim an open file before a change. Returns its path if it is a real one, which is being read in place."""
    if (files := own_files(scheduler)) is None:
        return None
    with scheduler.loop.outside():
        status = os.fstat(descriptor)
    if not status.st_nlink or stat.S_ISFIFO(status.st_mode) or stat.S_ISSOCK(status.st_mode):
        return None
    path = _path_of_descriptor(scheduler, files, descriptor)
    target = locate(scheduler, path, use="change")
    with scheduler.loop.outside():
        found = status_of(target.real)
    return None if found is not None and os.path.samestat(found, status) else path


def _call_on_path(scheduler: Scheduler, original: Function, use: Use, args: Any, options: dict[str, Any]) -> Any:
    if own_files(scheduler) is None:
        return original(*args, **options)
    path, *rest = args or (options.pop("path", "."),)
    if use == "change" and isinstance(path, int):
        path = _path_if_real(scheduler, path) or path
    follow = options.get("follow_symlinks", original.__name__ not in _NEVER_FOLLOW) or names_a_folder(path)
    target = locate(scheduler, path, options.pop("dir_fd", None), follow=follow, use=use)
    if target.disk is not None:
        target.disk.restamp()
    with in_real_world(scheduler, target):
        result = original(target.real, *rest, **options, **_options(target))
    if target.disk is not None and isinstance(result, os.stat_result):
        return without_real_time(result)
    if original.__name__ == "utime" and not any(rest) and not options.get("times") and "ns" not in options:
        touch(scheduler, target.real)
    return os.fsencode(result) if isinstance(target.given, bytes) and isinstance(result, str) else result


for _name in ("exists", "lexists", "isdir", "isfile", "islink"):
    if isinstance(getattr(os.path, _name), BuiltinFunctionType):  # on Windows
        file_stand_in(os.path, _name)(_on_path)


@file_stand_in(os, "listdir")
def _list(scheduler: Scheduler, original: Function, path: Any = None) -> Any:
    if own_files(scheduler) is None:
        return original(path)
    with os.scandir(path) as entries:
        return [entry.name for entry in entries]


@file_stand_in(os, "scandir")
def _scan(scheduler: Scheduler, original: Function, path: Any = None) -> Any:
    if (files := own_files(scheduler)) is None:
        return original(path)
    target = locate(scheduler, "." if path is None else path)
    folder = locate(scheduler, ".", path) if isinstance(path, int) else target
    with in_real_world(scheduler, target):
        files.disk.folder.fill_names(folder.real)
        with original(target.real) as found:
            entries = sorted(found, key=lambda entry: entry.name)  # the real order differs between folders
    return _ScandirIterator(entries if isinstance(path, int) else [_DirEntry(entry, target.given) for entry in entries])


class _ScandirIterator(AbstractContextManager["_ScandirIterator"]):
    """The result of ``os.scandir``."""

    def __init__(self, entries: list[Any]) -> None:
        self._entries = iter(entries)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        return next(self._entries)

    def close(self, *_: object) -> None:
        self._entries = iter(())

    __exit__ = close


class _DirEntry:
    """An ``os.DirEntry`` with the path that the program knows."""

    def __init__(self, real: os.DirEntry[str], folder: Any) -> None:
        self._real = real
        self.name = os.fsencode(real.name) if isinstance(folder, bytes) else real.name
        self.path = os.path.join(folder, self.name)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)

    def __fspath__(self) -> Any:
        return self.path

    # A link may have an absolute target, which the real file system would look for among the real files.
    def stat(self, *, follow_symlinks: bool = True) -> os.stat_result:
        return os.stat(self, follow_symlinks=follow_symlinks)

    def is_dir(self, *, follow_symlinks: bool = True) -> bool:
        is_followed = follow_symlinks and self._real.is_symlink()
        return os.path.isdir(self) if is_followed else self._real.is_dir(follow_symlinks=False)

    def is_file(self, *, follow_symlinks: bool = True) -> bool:
        is_followed = follow_symlinks and self._real.is_symlink()
        return os.path.isfile(self) if is_followed else self._real.is_file(follow_symlinks=False)


# -- calls that change names -------------------------------------------------------------------------------------------


@file_stand_in(os, "mkdir", "rmdir")
def _change_folder(
    scheduler: Scheduler, original: Function, path: Any, *args: Any, dir_fd: int | None = None, **options: Any
) -> None:
    target = locate(scheduler, path, dir_fd, follow=False, use="change")
    with in_real_world(scheduler, target):
        if target.disk is not None and original.__name__ == "rmdir":
            target.disk.folder.detach(target.real)
        original(target.real, *args, **options, **_options(target))
        if target.disk is not None:
            target.disk.cache.store_name(target.real)
    if target.disk is not None and original.__name__ == "mkdir":
        touch(scheduler, target.real)


@file_stand_in(os, "symlink")
def _symlink(
    scheduler: Scheduler, original: Function, src: Any, dst: Any, *args: Any, dir_fd: int | None = None, **options: Any
) -> None:
    link = locate(scheduler, dst, dir_fd, follow=False, use="change")
    with changing(scheduler, "symlink", link), in_real_world(scheduler, Target(os.fspath(src), src), link):
        original(src, link.real, *args, **options, **_options(link))
        if link.disk is not None:
            link.disk.cache.store_name(link.real)


@file_stand_in(os, "remove", "unlink")
def _remove(scheduler: Scheduler, original: Function, path: Any, *, dir_fd: int | None = None) -> None:
    target = locate(scheduler, path, dir_fd, follow=False, use="change")
    remove = partial(original, target.real, **_options(target))
    with changing(scheduler, "remove", target), in_real_world(scheduler, target):
        if target.disk is None:
            remove()
        else:
            target.disk.cache.remove(target.real, remove)


@file_stand_in(os, "rename", "replace", "link")
def _rename(
    scheduler: Scheduler,
    original: Function,
    src: Any,
    dst: Any,
    *,
    src_dir_fd: int | None = None,
    dst_dir_fd: int | None = None,
    **options: Any,
) -> None:
    is_link = original.__name__ == "link"
    # If the real call followed a link, it could make a real file a part of the copy. Linux follows none by default.
    follow = is_link and options.get("follow_symlinks", sys.platform != "linux")
    if is_link and os.link in os.supports_follow_symlinks and scheduler.process is not None:
        options["follow_symlinks"] = False
    old = locate(scheduler, src, src_dir_fd, follow=follow, use="change")
    new = locate(scheduler, dst, dst_dir_fd, follow=False, use="change")
    call = partial(
        original, old.real, new.real, **options, **_options(old, "src_dir_fd"), **_options(new, "dst_dir_fd")
    )
    with changing(scheduler, "link" if is_link else "rename", old, new), in_real_world(scheduler, old, new):
        if old.disk is not None and new.disk is None:
            old.disk.cache.move_across(old.real, call)
        elif new.disk is None:
            call()
        elif old.disk is None:
            new.disk.cache.move_across(new.real, call)
        elif is_link:
            new.disk.folder.fill(old.real)
            call()
            new.disk.cache.created(new.real)
        else:
            new.disk.cache.rename(old.real, new.real, call)


@file_stand_in(os, "truncate")
def _truncate(scheduler: Scheduler, original: Function, path: Any, length: int) -> None:
    if scheduler.process is None:
        original(path, length)
    elif isinstance(path, int):
        os.ftruncate(path, length)
    else:
        with open(path, "r+b", buffering=0) as file:
            file.truncate(length)


# -- the working directory, and temporary files ------------------------------------------------------------------------


@file_stand_in(os, "getcwd", "getcwdb")
def _get_directory(scheduler: Scheduler, original: Function) -> Any:
    if (files := own_files(scheduler)) is None:
        return original()
    return files.directory if original.__name__ == "getcwd" else os.fsencode(files.directory)


@file_stand_in(os, "chdir", "fchdir")
def _change_directory(scheduler: Scheduler, original: Function, path: Any) -> None:
    if (files := own_files(scheduler)) is None:
        original(path)
        return
    if isinstance(path, int):
        path = _path_of_descriptor(scheduler, files, path)
    if not stat.S_ISDIR(os.stat(path).st_mode):
        raise OSError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), os.fspath(path))
    files.directory = os.path.realpath(os.fsdecode(path))


_masks_of_test: list[int] = []  # the umask, while a simulated process has changed it


@file_stand_in(os, "umask")
def _set_mask(scheduler: Scheduler, original: Function, mask: int) -> Any:
    """The real process has only one. It gets that of the test again when the caller ends."""
    former = original(mask)
    if (process := scheduler.process) is not None:
        _masks_of_test[:] = _masks_of_test or [former]
        process.on_end[_restore_mask] = None
    return former


def _restore_mask(_: object, umask: Function = os.umask) -> None:
    if _masks_of_test:
        umask(_masks_of_test.pop())


@file_stand_in(tempfile, "_gettempdir")
def _temporary_folder(scheduler: Scheduler, original: Function) -> Any:
    files = own_files(scheduler)
    if files is None:
        return original()
    with scheduler.loop.outside():
        return files.disk.folder.temporary_files


@file_stand_in(tempfile, "_get_candidate_names")
def _temporary_names(scheduler: Scheduler, original: Function) -> Any:
    """Give each process its own sequence of names, which then follows the seed."""
    if own_files(scheduler) is None:
        return original()
    return scheduler.locals.setdefault(tempfile, vars(tempfile)["_RandomNameSequence"]())


# -- code that opens files without ``os`` ------------------------------------------------------------------------------


def _with_real_paths(*parameters: str, use: Use = "read", follow: bool = True) -> Callable[..., Any]:
    """Translate the paths for a function in C. ``parameters`` names its first ones, with "" for each non-path."""

    def call(scheduler: Scheduler, original: Function, /, *args: Any, **options: Any) -> Any:
        def real(name: str, value: Any) -> Any:
            if not name or name not in parameters:
                return value
            target = locate(scheduler, value, follow=follow, use=use)
            if target.disk is not None:
                with scheduler.loop.outside():
                    target.disk.folder.fill_all(target.real)
            return target.real

        given = [*map(real, parameters, args), *args[len(parameters) :]]
        return original(*given, **{name: real(name, value) for name, value in options.items()})

    return call


file_stand_in(ssl.SSLContext, "load_cert_chain")(_with_real_paths("", "certfile", "keyfile"))
file_stand_in(ssl.SSLContext, "load_verify_locations")(_with_real_paths("", "cafile", "capath"))
# ``dbm.dumb`` is written in Python. But its finalizer writes, and that may run after the world.
for _name, _needs in {"dbm.dumb": "dbm", "dbm.gnu": "_gdbm", "dbm.ndbm": "_dbm"}.items():
    if find_spec(_needs):
        with suppress(ImportError):
            # The others take the name as the stem of their files.
            _open_dbm = _with_real_paths("file", use="write", follow=_name == "dbm.gnu")
            file_stand_in(importlib.import_module(_name), "open")(_open_dbm)


@file_stand_in(vars(importlib)["_bootstrap"], "_find_spec")
def _find_module(scheduler: Scheduler, original: Function, name: str, path: Any, *args: Any, **options: Any) -> Any:
    """Look for a module among the real files, unless the machine has written it."""
    own = _find_on_disk(scheduler, name, path)
    if own is not None and _is_written_code(scheduler, own.origin):
        return own
    with _importing(scheduler, is_installed=False):  # an import hook may load its own modules meanwhile
        return original(name, path, *args, **options) or own


def _find_on_disk(scheduler: Scheduler, name: str, path: Any) -> ModuleSpec | None:
    if scheduler.process is None or not scheduler.process.machine.files.written_code:
        return None
    for folder in sys.path if path is None else path:
        # Python's own finders remember the real folders, for all machines.
        finder = FileFinder(os.path.abspath(folder), (SourceFileLoader, SOURCE_SUFFIXES))
        if (spec := finder.find_spec(name)) is not None:
            return spec
    return None


def _is_written_code(scheduler: Scheduler, path: str | None) -> bool:
    written = () if scheduler.process is None else scheduler.process.machine.files.written_code
    return bool(written) and locate(scheduler, path).real in written


@file_stand_in(SourceFileLoader, "get_code")
def _load_code(scheduler: Scheduler, original: Function, loader: Any, fullname: str) -> Any:
    if _is_written_code(scheduler, loader.path):
        return loader.source_to_code(loader.get_data(loader.path), loader.path)
    with _importing(scheduler, is_installed=is_of_library(str(loader.path))):
        if type(loader) is not SourceFileLoader:  # a subclass may rewrite the code
            return original(loader, fullname)
        path = loader.get_filename(fullname)
        return code_of(path, loader.get_data(path), partial(original, loader, fullname))


@contextmanager
def _importing(scheduler: Scheduler, *, is_installed: bool) -> Iterator[None]:
    """Load modules from the real project. A host writes no bytecode there, so that it is unchanged.

    Installed packages get theirs, as in any other program.
    """
    writes_none = sys.dont_write_bytecode
    sys.dont_write_bytecode = writes_none or (is_on_host(scheduler) and not is_installed)
    try:
        with scheduler.loop.outside():
            yield
    finally:
        sys.dont_write_bytecode = writes_none
