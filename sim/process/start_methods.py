"""Starts the children of ``multiprocessing`` as "spawn" does, since a running stack cannot be copied as for "fork"."""

import sys
from concurrent.futures import ProcessPoolExecutor
from concurrent.futures import process as executors
from multiprocessing import context, heap, pool, popen_forkserver, popen_spawn_posix, process, spawn, util
from typing import Any

from gossamer.sim.base.errors import NotSimulated
from gossamer.sim.loop.border import NO_FORK
from gossamer.sim.process.children import Child
from gossamer.sim.process.descriptors import real_number
from gossamer.sim.process.modules import OWN_DEFAULTS, own_globals
from gossamer.sim.process.multiprocessing_state import separate_state
from gossamer.sim.process.pids import PIDS
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.shutdown import disarm_at_end
from gossamer.sim.process.stand_ins import Function, host_stand_in, is_on_host, stand_in
from gossamer.sim.process.threads import number_future
from gossamer.sim.sockets.real_files import open_null

WORKERS = 4  # of a pool without a size; Python's default depends on the cores of the real machine


_DEFAULT: Any = vars(context)["_default_context"]
OWN_DEFAULTS[_DEFAULT, "_actual_context"] = None


@stand_in(popen_forkserver, "Popen")
def _start_from_server(scheduler: Scheduler, _: Function, child: Any) -> Any:
    """Start it as "spawn" does. A child of a fork server does not inherit its parent's globals either."""
    if not is_on_host(scheduler):
        raise NotSimulated(NO_FORK)
    return popen_spawn_posix.Popen(child)


@stand_in(util, "spawnv_passfds")
def _spawn(scheduler: Scheduler, original: Function, *args: Any) -> Any:
    if not is_on_host(scheduler):
        raise NotSimulated(NO_FORK)
    return original(*args)


@host_stand_in(process.BaseProcess, "start")
def _start(scheduler: Scheduler, original: Function, child: Any) -> None:
    __tracebackhide__ = True
    if child._parent_pid not in PIDS:
        raise NotSimulated(f"this Process object is the test's: create it in the program. Also, {NO_FORK}")
    original(child)


@host_stand_in(spawn, "get_preparation_data")
def _prepare(scheduler: Scheduler, original: Function, name: str) -> Any:
    data = original(name)
    own = own_globals(scheduler)
    if own is None or own.shares_main:  # the child would run the test again
        data.pop("init_main_from_name", None)
        data.pop("init_main_from_path", None)
    return data


@host_stand_in(process.BaseProcess, "_bootstrap")
def _bootstrap(scheduler: Scheduler, original: Function, started: Any, *args: Any, **options: Any) -> Any:
    child: Child = scheduler.locals[Child]
    child.title = started.name
    run = started.run

    def run_and_record() -> None:
        try:
            run()
        except Exception as error:
            if child.process.alive:
                child.on_error(error)  # ``_bootstrap`` only prints it
            raise

    started.run = run_and_record
    return original(started, *args, **options)


@host_stand_in(util, "_close_stdin")
def _close_input(scheduler: Scheduler, _: Function) -> None:
    """Unlike the original, leave no real descriptor open after the process."""
    kernels = scheduler.loop.kernels
    number = open_null(kernels.current(), kernels.table()).add_under_real_number(kernels.table())
    sys.stdin = open(number, encoding="utf-8", closefd=False)  # noqa: SIM115


@host_stand_in(heap.Arena, "__init__")
def _map_memory(scheduler: Scheduler, original: Function, arena: object, size: int, fd: int = -1) -> None:
    original(arena, size, real_number(scheduler, fd))


# -- pools -------------------------------------------------------------------------------------------------------------


@host_stand_in(pool.Pool, "__init__")
def _new_pool(
    scheduler: Scheduler, original: Function, created: Any, processes: int | None = None, *args: Any, **options: Any
) -> None:
    separate_state(scheduler)
    disarm_at_end(scheduler.process, created, _state=vars(pool)["TERMINATE"])
    if processes is None and not isinstance(created, pool.ThreadPool):
        processes = WORKERS
    original(created, processes, *args, **options)


@host_stand_in(ProcessPoolExecutor, "__init__")
def _new_executor(
    scheduler: Scheduler, original: Function, executor: Any, max_workers: int | None = None, *args: Any, **options: Any
) -> None:
    separate_state(scheduler)
    original(executor, WORKERS if max_workers is None else max_workers, *args, **options)


@host_stand_in(vars(executors)["_ThreadWakeup"], "__init__")
def _new_wakeup(scheduler: Scheduler, original: Function, wakeup: object) -> None:
    disarm_at_end(scheduler.process, wakeup, _closed=True)
    original(wakeup)


@host_stand_in(ProcessPoolExecutor, "submit")
def _submit(scheduler: Scheduler, original: Function, /, *args: Any, **options: Any) -> Any:
    return number_future(scheduler, original(*args, **options))
