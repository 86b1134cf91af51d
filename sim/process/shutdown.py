"""What Python does between the end of a program's main thread and the end of its process."""

import threading
from collections.abc import Mapping
from weakref import WeakKeyDictionary

from gossamer.sim.machine.machine import Process
from gossamer.sim.process.modules import close_log_handlers
from gossamer.sim.process.open_files import OpenFiles
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.signals import Signals, run_finalizers
from gossamer.sim.process.stand_ins import Function, host_stand_in
from gossamer.sim.process.threads import join_all


def stop_library_threads(process: Process) -> None:
    signals: Signals = process.locals[Signals]
    while signals.before_joining:
        signals.before_joining.pop()()


@host_stand_in(threading, "_shutdown")  # a child of ``multiprocessing`` calls it
def finish_threads(scheduler: Scheduler, _: Function | None = None) -> None:
    assert scheduler.process is not None
    stop_library_threads(scheduler.process)
    join_all(scheduler)


def run_exit_handlers(process: Process) -> None:
    signals: Signals | None = process.locals.get(Signals)
    while signals is not None and signals.at_exit:
        signals.at_exit.pop()()
    run_finalizers(process)
    if process.is_hosted:
        close_log_handlers()
    OpenFiles.of(process).flush()


def disarm_at_end(process: Process | None, value: object, /, **attributes: object) -> None:
    """Mark an object as closed when its process ends. Its finalizer would warn, or use a real descriptor's number."""
    if process is not None:
        process.locals.setdefault(_disarm, WeakKeyDictionary())[value] = attributes
        process.on_end.setdefault(_disarm, None)


def _disarm(process: Process) -> None:
    armed: Mapping[object, Mapping[str, object]] = process.locals[_disarm]
    for value, attributes in [*armed.items()]:
        for name, closed in attributes.items():
            process.loop.graveyard.append(getattr(value, name, None))  # freeing it would run its finalizer now
            setattr(value, name, closed)
