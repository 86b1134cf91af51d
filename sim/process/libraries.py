"""Adapts libraries that keep threads or event loops of their own, or that ask a subprocess about the system."""

import _multiprocessing  # type: ignore[import-not-found]
import asyncio
import ctypes.util
import importlib
import os
import platform
import sys
from collections.abc import Iterable, Iterator, MutableSet
from functools import cache, partial
from typing import Any

from gossamer.sim.process.database_drivers import guard_drivers
from gossamer.sim.process.foreign_loops import refuse_foreign_loops
from gossamer.sim.process.native_files import adapt_native_files
from gossamer.sim.process.pids import adapt_psutil
from gossamer.sim.process.prometheus import watch_metrics
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.stand_ins import Function, change_in_place, dispatching, host_stand_in, stand_in

# These keep their steps, channels and callbacks in sets, whose order depends on hashes and memory addresses.
_ITERATE_OVER_SETS = ("celery.bootsteps", "kombu.asynchronous.hub", "kombu.transport.redis")
# These keep the class of real semaphores, if they were imported before the world.
_BIND_SEMAPHORES = ("loky.backend.synchronize", "joblib.externals.loky.backend.synchronize")


class _OrderedSet(MutableSet[Any]):
    """A set that iterates in the order of insertion."""

    def __init__(self, values: Iterable[Any] = ()) -> None:
        self._values = dict.fromkeys(sorted(values, key=str) if isinstance(values, set) else values)

    def __contains__(self, value: object) -> bool:
        return value in self._values

    def __iter__(self) -> Iterator[Any]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def add(self, value: Any) -> None:
        self._values[value] = None

    def discard(self, value: Any) -> None:
        self._values.pop(value, None)

    def update(self, values: Iterable[Any]) -> None:
        self._values.update(dict.fromkeys(values))

    def difference_update(self, values: Iterable[Any]) -> None:
        for value in [*values]:
            self.discard(value)

    def copy(self) -> _OrderedSet:
        return _OrderedSet(self)

    __copy__ = copy


def adapt_libraries() -> None:
    """Adapt the libraries that have been imported so far."""
    if kind := getattr(sys.modules.get("anyio._backends._asyncio"), "WorkerThreadPool", None):
        _separate_pools(kind)
    uvloop = sys.modules.get("uvloop")
    if hasattr(uvloop, "run"):
        _replace_loop(uvloop)
    if psutil := getattr(sys.modules.get("psutil"), "_psplatform", None):
        adapt_psutil(psutil)
    for name in _BIND_SEMAPHORES:
        module: Any = sys.modules.get(name)
        if hasattr(module, "_SemLock"):
            module._SemLock = _multiprocessing.SemLock
    adapt_native_files()
    guard_drivers()
    refuse_foreign_loops()


def adapt_reloaded(name: str, module: Any, of_test: Any) -> None:
    """Adapt a library that the calling process has just loaded for itself. ``of_test`` is the test's copy, or None."""
    if name == "prometheus_client":
        # These measure the real process, so a page of metrics would have another length in each run.
        module.PROCESS_COLLECTOR.collect = module.GC_COLLECTOR.collect = list
        watch_metrics(module, of_test)
    elif name in _ITERATE_OVER_SETS:
        module.set = _OrderedSet
    elif name == "django.utils.module_loading":
        # This looks into ``sys.modules`` without an import, and would find the test's copy of an add-on.
        module.cached_import = lambda path, attribute: getattr(importlib.import_module(path), attribute)
    elif name in ("duckdb", "lmdb", "h5py", "pyarrow"):  # named in ``reload``, or found outside of site-packages
        adapt_native_files()


@cache
def _separate_pools(kind: Any) -> None:
    """Give each process its own copy of AnyIO's global pool, which runs FastAPI's plain routes.

    Its older versions have a pool for each event loop instead.
    """

    def submit(scheduler: Scheduler, original: Function, _: object, *args: Any, **options: Any) -> Any:
        if kind not in scheduler.locals:
            scheduler.locals[kind] = kind()
        return original(scheduler.locals[kind], *args, **options)

    kind.submit = dispatching(submit, kind.submit)


@cache
def _replace_loop(uvloop: Any) -> None:
    def run(_: Scheduler, __: Function, main: Any, *, debug: bool | None = None, **options: object) -> Any:
        return asyncio.run(main, debug=debug)

    def new_event_loop(_: Scheduler, __: Function) -> Any:
        return asyncio.new_event_loop()

    for name, function in (("run", run), ("new_event_loop", new_event_loop)):
        original = getattr(uvloop, name)
        # A name that was imported earlier still refers to the original.
        change_in_place(original, partial(dispatching, function))
        setattr(uvloop, name, dispatching(function, original))


@host_stand_in(os, "getloadavg")
def _get_load(_: Scheduler, __: Function) -> tuple[float, float, float]:
    """Report no load, as simulated code takes no time. Celery sends the load, so the real one would change each run."""
    return 0.0, 0.0, 0.0


@stand_in(vars(platform)["_Processor"], "get")
@stand_in(platform, "_syscmd_file", "_syscmd_ver")
@stand_in(ctypes.util, "find_library")
def _ask_the_system(scheduler: Scheduler, original: Function, *args: Any, **options: Any) -> Any:
    """Allow the real subprocesses, such as ``uname``, that these functions run. Their output never changes."""
    with scheduler.loop.outside():
        return original(*args, **options)
