"""Adapts the compiled libraries that open a path themselves, so that they use the machine's own files.

Their writes bypass the page cache, so a power cut loses none of them. Other libraries cannot write outside of
the machine's folder; see ``file_guard.py``.
"""

import glob
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import Any
from weakref import ref

from gossamer.sim.machine.machine import Process
from gossamer.sim.process.app_modules import spec_of
from gossamer.sim.process.file_calls import allow_new_constructor, dispatching_files
from gossamer.sim.process.paths import locate
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.stand_ins import Function, change_in_place


def adapt_native_files() -> None:
    """Adapt those that have been imported completely."""
    adapters = {
        "duckdb": _adapt_duckdb,
        "h5py": _adapt_h5py,
        "lmdb": _adapt_lmdb,
        "polars": _adapt_polars,
        "pyarrow": _adapt_pyarrow,
    }
    for name, adapt in adapters.items():
        module = sys.modules.get(name)
        if module is not None and (spec := spec_of(module)) and not getattr(spec, "_initializing", False):
            adapt(module)


def _replace(owner: Any, function: Function, *names: str) -> None:
    for name in names:
        original = getattr(owner, name, None)
        # The classes of an extension stay when its package is loaded anew, and have their stand-ins already.
        if original is not None and getattr(original, "__module__", None) != dispatching_files.__module__:
            setattr(owner, name, dispatching_files(function, None, original))


def _own_path(scheduler: Scheduler, path: Any) -> Any:
    """Return the real path of the machine's copy of a file or folder, and give that its content."""
    if scheduler.process is None or not isinstance(path, str | bytes | os.PathLike):
        return path
    target = locate(scheduler, path, use="write")
    if target.disk is not None:
        with scheduler.loop.outside():
            target.disk.folder.fill_all(target.real)
    return os.fsencode(target.real) if isinstance(path, bytes) else target.real


def _opening(parameter: str, translate: Callable[[Scheduler, Any], Any] = _own_path) -> Function:
    """Make the stand-in for a function that opens its first parameter, and returns something to close."""

    def call(scheduler: Scheduler, original: Function, /, *args: Any, **options: Any) -> Any:
        __tracebackhide__ = True
        if args:
            args = (translate(scheduler, args[0]), *args[1:])
        elif parameter in options:
            options[parameter] = translate(scheduler, options[parameter])
        opened = original(*args, **options)
        if (process := scheduler.process) is not None:
            process.locals.setdefault(_close_all, []).append(ref(opened, process.locals[_close_all].remove))
            process.on_end[_close_all] = None
        return opened

    return call


def _close_all(process: Process) -> None:
    """Release the locks and transactions of an ended process."""
    for reference in [*process.locals[_close_all]]:
        if (opened := reference()) is not None:
            with suppress(Exception), process.loop.outside():  # each library has its own error for a closed file
                opened.close()


# -- DuckDB ------------------------------------------------------------------------------------------------------------


@cache
def _adapt_duckdb(duckdb: Any) -> None:
    """Translate the path of a database. The paths in SQL lead to real files, which ``file_guard.py`` protects."""
    _replace(duckdb, _opening("database", _own_database), "connect")


def _own_database(scheduler: Scheduler, database: Any) -> Any:
    if isinstance(database, str):
        if database.startswith((":memory:", ":default:", "md:", "motherduck:")):
            return database
        database = os.path.expanduser(database)  # noqa: PTH111 - as DuckDB does, and "" stays a database in memory
    return _own_path(scheduler, database)


# -- LMDB, h5py and pyarrow --------------------------------------------------------------------------------------------


@cache
def _adapt_lmdb(lmdb: Any) -> None:
    real = lmdb.Environment
    _replace(lmdb, _opening("path"), "open")
    open_environment = lmdb.open

    class Proxy(type):
        """Stands for a class that allows no subclass, and opens its file in ``__new__``."""

        def __call__(cls, *args: Any, **options: Any) -> Any:
            return open_environment(*args, **options)

        def __instancecheck__(cls, instance: object) -> bool:
            return isinstance(instance, real)

        def __getattr__(cls, name: str) -> Any:
            return getattr(real, name)

    lmdb.Environment = Proxy("Environment", (), {})
    allow_new_constructor(real)
    _replace(real, _copy_environment, "copy")


def _copy_environment(scheduler: Scheduler, original: Function, env: Any, /, path: Any, *args: Any, **more: Any) -> Any:
    return original(env, _own_path(scheduler, path), *args, **more)


@cache
def _adapt_h5py(h5py: Any) -> None:
    _replace(h5py.h5f, _opening("name"), "open", "create")


@cache
def _adapt_pyarrow(pyarrow: Any) -> None:
    """Every path passes one of two helpers on its way to C++, which looks them up when it is called."""

    def translate(scheduler: Scheduler, original: Function, path: Any) -> Any:
        path = original(path)
        name = os.fsdecode(path).removeprefix("file://")
        if "://" in name:
            return path
        return _own_path(scheduler, os.fsencode(name) if isinstance(path, bytes) else name)

    _replace(pyarrow.lib, translate, "encode_file_path")
    change_in_place(pyarrow.util._stringify_path, partial(dispatching_files, translate, None))


# -- Polars ------------------------------------------------------------------------------------------------------------


@cache
def _adapt_polars(polars: Any) -> None:
    """Every path passes one helper on its way to Rust. A reader expands wildcards there."""

    def translate(scheduler: Scheduler, original: Function, path: Any, **options: Any) -> Any:
        name = original(path, **options).removeprefix("file://")
        if "://" in name:
            return name
        for match in glob.iglob(name, recursive=True, include_hidden=True):  # noqa: PTH207 - it may be absolute
            _own_path(scheduler, match)
        return _own_path(scheduler, name)

    change_in_place(polars._utils.various.normalize_filepath, partial(dispatching_files, translate, None))
