"""Gives a process its own copy of the globals in which ``multiprocessing`` and ``subprocess`` keep their children.

Each of them is swapped at every turn, so a program gets them only when it first uses one of these modules.
"""

import itertools
import subprocess
import sys
import threading
import weakref
from concurrent.futures import process as executors
from functools import partial
from multiprocessing import connection, context, heap, managers, pool, process, resource_sharer, util
from pathlib import Path
from types import ModuleType
from typing import Any

from gossamer.sim.process.modules import own_globals
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.signals import Signals
from gossamer.sim.process.stand_ins import Function, host_stand_in

# A finalizer that runs after its world looks for its number among the test's, and must not find one.
FIRST_FINALIZER = 1 << 40


class _MainProcess(process.BaseProcess):
    """What ``current_process()`` returns at first. ``multiprocessing`` deletes its own class for that."""

    def __init__(self, config: dict[str, Any]) -> None:
        vars(self).update(_identity=(), _name="MainProcess", _parent_pid=None, _popen=None, _closed=False)
        self._config = config

    def close(self) -> None:
        pass


class _MainAlias:
    """``sys.modules["__mp_main__"]`` as an attribute. A child pickles what its main script defines under that name."""

    @property
    def module(self) -> ModuleType:
        return sys.modules["__mp_main__"]

    @module.setter
    def module(self, module: ModuleType) -> None:
        sys.modules["__mp_main__"] = module


def separate_state(scheduler: Scheduler) -> None:
    """Give the calling process its own globals, unless it has them."""
    own = own_globals(scheduler)
    if own is None or separate_state in scheduler.locals:
        return
    scheduler.locals[separate_state] = True

    def assign(owner: object, **values: object) -> None:
        for name, value in values.items():
            own.attributes.claim(owner, name)
            setattr(owner, name, value)

    inherited = vars(process.current_process())["_config"]
    main = _MainProcess({name: inherited[name] for name in ("authkey", "semprefix")})
    assign(process, _current_process=main, _parent_process=None, _children=set(), _process_counter=itertools.count(1))
    assign(process, ORIGINAL_DIR=str(Path.cwd()))  # what "" in ``sys.path`` means to a child
    assign(util, _finalizer_registry={}, _finalizer_counter=itertools.count(FIRST_FINALIZER), _exiting=False)
    assign(util, _afterfork_registry=weakref.WeakValueDictionary())
    assign(context, _tls=threading.local())  # all main threads are one real thread
    assign(connection, _mmap_counter=itertools.count())
    assign(pool, job_counter=itertools.count())
    assign(managers.BaseProxy, _address_to_local={})
    assign(heap.BufferWrapper, _heap=heap.Heap())
    assign(resource_sharer, _resource_sharer=vars(resource_sharer)["_ResourceSharer"]())
    assign(executors, _threads_wakeups=weakref.WeakKeyDictionary(), _global_shutdown=False)
    assign(subprocess, _active=[], _USE_POSIX_SPAWN=False)
    assign(_MainAlias(), module=sys.modules["__main__"])
    if tracker := sys.modules.get("multiprocessing.resource_tracker"):
        assign(tracker._resource_tracker, _fd=None, _pid=None)
    signals: Signals = scheduler.locals[Signals]
    signals.before_joining.insert(0, partial(vars(executors)["_python_exit"]))
    signals.at_exit.insert(0, partial(_finalize_all, scheduler))


def _finalize_all(scheduler: Scheduler) -> object:
    """The exit handler of ``multiprocessing``. It would close a queue that the program shares with the test."""
    return None if scheduler.loop.kernels.table().is_alone else vars(util)["_exit_function"]()


@host_stand_in(process.BaseProcess, "__init__")
@host_stand_in(util.Finalize, "__init__")
@host_stand_in(util, "register_after_fork", "get_temp_dir")
@host_stand_in(managers.BaseProxy, "__init__")
@host_stand_in(managers.BaseManager, "__init__")
@host_stand_in(heap.BufferWrapper, "__init__")
@host_stand_in(connection, "arbitrary_address")
@host_stand_in(vars(resource_sharer).get("DupFd") or vars(resource_sharer)["DupSocket"], "__init__")
def _on_first_use(scheduler: Scheduler, original: Function, /, *args: Any, **options: Any) -> Any:
    __tracebackhide__ = True
    separate_state(scheduler)
    return original(*args, **options)


@host_stand_in(util.Finalize, "__call__")
def _finalize(scheduler: Scheduler, original: Function, finalizer: Any, reference: object = None) -> Any:
    assert scheduler.process is not None
    if finalizer._pid != scheduler.process.pid:
        return None  # its object was freed in the turn of another process
    return original(finalizer, reference, vars(util)["_finalizer_registry"])  # the default is the test's registry
