"""Keeps machines from writing to the plain files that the test has opened, also by importing its app.

Their descriptors are older than the read-only view, so the kernel allows the write. And a buffer would take the data
now, and write it when the test closes the file. So each such file object gets methods of its own, which ask who calls.
Stand-ins for their classes would slow every ``print``, and move the places at which threads are preempted.
"""

import gc
import io
import logging
import os
import stat
import sys
import threading
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple
from weakref import ref

from gossamer.sim.base.errors import NotSimulated
from gossamer.sim.machine.folder import is_below
from gossamer.sim.machine.read_only import is_in_own_folder
from gossamer.sim.process.file_calls import scheduler_for_files
from gossamer.sim.process.open_files import raw_of
from gossamer.sim.process.real_sockets import all_descriptors
from gossamer.sim.process.scheduler import Scheduler

if sys.platform != "win32":
    import fcntl

_FILE_CLASSES = frozenset({io.BufferedWriter, io.BufferedRandom, io.TextIOWrapper})
_PATH_BYTES_MAX = 1024  # on macOS


class _RealFile(NamedTuple):
    path: str
    status: os.stat_result


_files: dict[int, _RealFile] = {}  # those that are open for writing, by descriptor
# The objects that the latest search has found for each of those, by its descriptor and path. SQLite's files have none.
_searched: dict[tuple[int, str], list[ref[Any]]] = {}
_is_outdated = False


def note_opening() -> None:
    """The test opens a file for writing."""
    global _is_outdated
    _is_outdated = True


def protect_open_files(*, is_new_world: bool) -> None:
    """Find the files that the test has opened since the last call. Call it before time passes."""
    global _is_outdated
    if not (_is_outdated or is_new_world):
        return
    _is_outdated = False
    found = {number: file for number in all_descriptors() if (file := _writable_file(number)) is not None}
    _files.clear()
    _files.update(found)
    if not all(_is_protected(number, file.path) for number, file in found.items()):
        _protect_objects()


def _is_protected(number: int, path: str) -> bool:
    """Whether it needs no new search, which takes a time in proportion to all objects of the process."""
    references = _searched.get((number, path))
    return references is not None and all(_descriptor_of(reference()) == number for reference in references)


def _protect_objects() -> None:
    _searched.clear()
    _searched.update({(number, file.path): [] for number, file in _files.items()})
    for file in _file_objects():
        if (number := _descriptor_of(file)) in _files:
            _searched[number, _files[number].path].append(ref(file))
            with suppress(ValueError, OSError):  # its buffer cannot be flushed
                _protect(file)


def _descriptor_of(file: Any) -> int:
    """Return -1 for None, and for a file object that is closed or has no descriptor."""
    with suppress(ValueError, OSError, AttributeError):
        raw = raw_of(file)
        if type(raw) is io.FileIO:
            return raw.fileno()
    return -1


def _writable_file(number: int) -> _RealFile | None:
    """Describe a descriptor if it can change a real file that has a name, and is not the test's output."""
    if sys.platform == "win32":
        return None
    try:
        status = os.fstat(number)
        if not stat.S_ISREG(status.st_mode) or not status.st_nlink:
            return None
        if fcntl.fcntl(number, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:
            return None
        if sys.platform == "darwin":
            path = os.fsdecode(fcntl.fcntl(number, fcntl.F_GETPATH, bytes(_PATH_BYTES_MAX)).rstrip(b"\0"))
        else:
            path = os.readlink(f"/proc/self/fd/{number}")  # noqa: PTH115 - the text is needed
    except OSError:
        return None
    is_output = any(os.path.samestat(status, output) for output in _outputs())
    return None if is_output or is_in_own_folder(path) else _RealFile(path, status)


def _outputs() -> list[os.stat_result]:
    """The files that get what the test prints, and the log file of pytest."""
    streams: list[Any] = [sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__]
    for handler in logging.root.handlers:
        if type(handler).__module__.startswith("_pytest."):
            streams.append(getattr(handler, "stream", None))
    outputs = []
    for stream in streams:
        with suppress(ValueError, OSError, AttributeError):
            outputs.append(os.fstat(stream.fileno()))
    return outputs


def _file_objects() -> list[Any]:
    was_frozen = gc.get_freeze_count() > 0
    gc.unfreeze()  # the search skips frozen objects, which are all those that a forked child has inherited
    files = [value for value in gc.get_objects() if type(value) in _FILE_CLASSES]
    if was_frozen:
        gc.freeze()
    return files


def _protect(file: Any) -> None:
    if type(file) is io.TextIOWrapper:
        if not file.write_through:
            file.reconfigure(write_through=True)  # so each write reaches the buffer, also that of a ``csv.writer``
        return
    for name in ("write", "truncate", "fileno"):  # compiled libraries ask for the descriptor, and write to it
        setattr(file, name, partial(_call_unless_refused, ref(file), name))


def _call_unless_refused(reference: ref[Any], name: str, *args: Any) -> Any:
    __tracebackhide__ = True
    file: Any = reference()
    if file is None:
        raise ValueError("I/O operation on closed file")
    if not file.closed:
        refuse_file_of_test(file.raw.fileno())
    return getattr(type(file), name)(file, *args)


def _scheduler_of_caller() -> Scheduler | None:
    """Like ``scheduler_for_files``, but the thread of a compiled library works for the process that has the turn."""
    thread = vars(threading)["_active"].get(threading.get_ident())  # ``current_thread`` would register it
    is_native = thread is None or isinstance(thread, vars(threading)["_DummyThread"])
    return Scheduler.running if is_native else scheduler_for_files()


def refuse_file_of_test(number: int) -> None:
    """Raise an error if the caller is a machine, and this descriptor is a real file that it must not change."""
    __tracebackhide__ = True
    file = _files.get(number)
    scheduler = None if file is None else _scheduler_of_caller()
    process = None if scheduler is None else scheduler.process
    if file is None or process is None:
        return
    try:
        is_same = os.path.samestat(os.fstat(number), file.status)
    except OSError:
        return  # the call itself reports that
    if is_same and not any(is_below(file.path, shared) for shared in process.machine.shared.paths):
        raise NotSimulated(
            f"a file object of the test would change the real file {file.path}: open it inside the program, or pass "
            f"the app's function itself to world.host, which loads its module anew. To change the real file, pass "
            f"share=[Path({file.path!r})]"
        )
