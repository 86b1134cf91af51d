"""A read-only view of the real file system, in which the kernel refuses the writes of compiled code.

The view is a mount namespace of Linux 5.12 or later, which needs the same privileges as the private network. No thread
joins that namespace, since the pool of a library would stay there for good, or be outside if it is older than the
world. Instead ``chroot`` moves all threads into the view at once, and back. Landlock and seccomp cannot be undone.
"""

import ctypes
import errno
import os
import struct
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial, wraps
from itertools import islice
from pathlib import Path
from typing import Any, ClassVar, Final

PROTECTED_MAX = 1000  # entries of one folder that stay read-only beside a shared file; each takes a mount
# SQLite spills its sorts into the first, and the C library keeps semaphores in the second.
_SCRATCH_FOLDERS: Final = ("/var/tmp", "/dev/shm")
# How the view refuses a call that the real file system may allow. Each writable folder is a mount of its own.
_REFUSALS: Final = (errno.EROFS, errno.EXDEV)

_CLONE_FS: Final = 0x200
_CLONE_NEWNS: Final = 0x2_0000
_OPEN_TREE: Final = 428  # the numbers of system calls, which glibc wraps only from 2.36 on
_MOVE_MOUNT: Final = 429
_MOUNT_SETATTR: Final = 442
_AT_FDCWD: Final = -100
_AT_EMPTY_PATH: Final = 0x1000
_AT_RECURSIVE: Final = 0x8000
_OPEN_TREE_CLONE: Final = 1
_MOVE_MOUNT_F_EMPTY_PATH: Final = 4
_MS_PRIVATE: Final = 1 << 18
_PATH_BYTES_MAX: Final = 4096

_own_folders: set[str] = set()  # the simulator's, which are writable in every view
_open_views: set[ReadOnlyView] = set()


@cache
def _libc() -> Any:
    """The functions of ``os`` have stand-ins, and would let other threads run between two calls."""
    return ctypes.PyDLL(None, use_errno=True)


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def _system_call(*args: int | bytes) -> int:
    return _checked(_libc().syscall(*(ctypes.c_long(arg) if isinstance(arg, int) else arg for arg in args)))


def _open(path: bytes) -> int:
    return _checked(_libc().open(path, os.O_RDONLY | os.O_CLOEXEC))


class ReadOnlyView:
    """Only the simulator's folders and ``shared`` are writable in it. Raises ``OSError`` if the system allows none."""

    entered: ClassVar[ReadOnlyView | None] = None

    def __init__(self, shared: Sequence[str]) -> None:
        self._is_inside = False  # whether the root of the process is that of the view
        self._lifts = 0  # the running blocks of ``lifted``, in all threads
        self._lock = threading.RLock()
        self._directory = ctypes.create_string_buffer(_PATH_BYTES_MAX)
        with ExitStack() as descriptors:
            self._real_root = _open(b"/")
            descriptors.callback(_libc().close, self._real_root)
            _in_own_thread(lambda: self._build(_writable_paths(shared), descriptors))
            self._descriptors = descriptors.pop_all()
        _open_views.add(self)

    def _build(self, paths: dict[str, bool], descriptors: ExitStack) -> None:
        _checked(_libc().chroot(b"/"))  # this takes a privilege of its own
        with ExitStack() as copies:
            writable = {}
            for path in paths:
                if paths[path]:
                    with suppress(FileNotFoundError):
                        writable[path] = copies.enter_context(_copy_of_mounts(path, is_writable=True))
            self._namespace = _open(b"/proc/thread-self/ns/mnt")
            descriptors.callback(_libc().close, self._namespace)
            self._root = _open(b"/")
            descriptors.callback(_libc().close, self._root)
            _detach_from_real_mounts(self._root, is_writable=False)
            for path in sorted(paths):  # a folder comes before its entries
                with suppress(FileNotFoundError):  # another process has just removed it
                    if path in writable:
                        _mount(writable[path], path)
                    else:
                        with _copy_of_mounts(path, is_writable=False) as copy:
                            _mount(copy, path)

    def _add_folder(self, folder: str) -> None:
        with _copy_of_mounts(folder, is_writable=True) as copy:
            _checked(_libc().setns(self._namespace, _CLONE_NEWNS))
            _mount(copy, folder)

    def enter(self) -> None:
        ReadOnlyView.entered = self
        self._count_lift(0)

    def leave(self) -> None:
        ReadOnlyView.entered = None
        self._count_lift(0)

    def _count_lift(self, change: int) -> None:
        """Add to the number of lifts, and give the process the root that it should have now."""
        _acquire(self._lock)
        try:
            self._lifts += change
            is_wanted = ReadOnlyView.entered is self and not self._lifts
            if is_wanted != self._is_inside:
                libc = _libc()
                has_directory = libc.getcwd(self._directory, _PATH_BYTES_MAX) != 0  # the test may have removed it
                self._is_inside = is_wanted
                _checked(libc.chroot(b"/proc/self/fd/%d" % (self._root if is_wanted else self._real_root)))
                if has_directory:
                    libc.chdir(self._directory)
        finally:
            _release(self._lock)

    def close(self) -> None:
        _open_views.discard(self)
        self._descriptors.close()


# The real methods, taken before ``locks.py`` replaces them.
_acquire = type(threading.RLock()).acquire
_release = type(threading.RLock()).release


@contextmanager
def lifted() -> Iterator[None]:
    """Run the block on the real file system. That holds for all threads, so keep it short."""
    view = ReadOnlyView.entered
    if view is None:
        yield
        return
    view._count_lift(1)
    try:
        yield
    finally:
        view._count_lift(-1)


def exempt(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a system call of Python, whose path the simulator has checked or the test has chosen."""

    @wraps(function)
    def call(*args: Any, **options: Any) -> Any:
        __tracebackhide__ = True
        view = ReadOnlyView.entered
        try:
            return function(*args, **options)
        except OSError as error:
            if error.errno not in _REFUSALS or (view is None and ReadOnlyView.entered is None):
                raise
        with lifted():
            return function(*args, **options)

    return call


def add_own_folder(folder: str) -> None:
    """Keep a temporary folder of the simulator writable. The caller must not be simulated."""
    _own_folders.add(folder)
    with lifted():
        for view in [*_open_views]:
            _in_own_thread(partial(view._add_folder, folder))


def forget_own_folder(folder: str) -> None:
    """Call this for a folder that is removed. The kernel then drops its mounts."""
    _own_folders.discard(folder)


def is_in_own_folder(path: str) -> bool:
    return any(path.startswith(folder + os.sep) for folder in [*_own_folders])


def _writable_paths(shared: Sequence[str]) -> dict[str, bool]:
    """Return the paths that need a mount, each with whether it is writable.

    A shared file may have to be created or replaced, and a database keeps its journal beside it. So its folder is
    writable, and the other entries of that folder are made read-only one by one.
    """
    folders = [*_own_folders, *(path for path in shared if Path(path).is_dir())]
    files = [path for path in shared if path not in folders]
    opened = {str(next(filter(Path.is_dir, Path(file).parents))) for file in files}
    opened.update(os.path.realpath(folder) for folder in _SCRATCH_FOLDERS if Path(folder).is_dir())
    companions = tuple(file + separator for file in files for separator in "-.")
    paths = {}
    for folder in opened:
        with suppress(PermissionError), os.scandir(folder) as entries:
            for entry in islice(entries, PROTECTED_MAX):
                is_shared = entry.path.startswith(companions) or any(map(Path(entry.path).is_relative_to, shared))
                if not is_shared and not entry.is_symlink():
                    paths[entry.path] = False
    return paths | dict.fromkeys((*folders, *opened), True)


def _in_own_thread(work: Callable[[], None]) -> None:
    """Run ``work`` in a thread with a root of its own, in a new copy of the real mounts."""
    errors: list[OSError] = []

    def run() -> None:
        try:
            _checked(_libc().unshare(_CLONE_FS | _CLONE_NEWNS))
            work()
        except OSError as error:
            errors.append(error)

    thread = threading.Thread(target=run, name="gossamer: mounts")
    thread.start()
    thread.join()
    if errors:
        raise errors[0]


@contextmanager
def _copy_of_mounts(path: str, *, is_writable: bool) -> Iterator[int]:
    """Yield the descriptor of a bind mount of ``path`` that is not attached yet."""
    copy = _system_call(_OPEN_TREE, _AT_FDCWD, os.fsencode(path), _OPEN_TREE_CLONE | _AT_RECURSIVE | os.O_CLOEXEC)
    try:
        _detach_from_real_mounts(copy, is_writable=is_writable)
        yield copy
    finally:
        _libc().close(copy)


def _detach_from_real_mounts(copy: int, *, is_writable: bool) -> None:
    """Make a tree of copied mounts private. Otherwise a mount inside of it would propagate to the real machine."""
    attributes = struct.pack("4Q", not is_writable, 0, _MS_PRIVATE, 0)  # struct mount_attr
    _system_call(_MOUNT_SETATTR, copy, b"", _AT_EMPTY_PATH | _AT_RECURSIVE, attributes, len(attributes))


def _mount(copy: int, path: str) -> None:
    _system_call(_MOVE_MOUNT, copy, b"", _AT_FDCWD, os.fsencode(path), _MOVE_MOUNT_F_EMPTY_PATH)
