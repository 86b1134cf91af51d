"""Switches threads at calls in the app's code, where Python may switch real threads too.

Otherwise a thread runs until it waits or takes a lock, so code that has forgotten its lock is never interrupted.

A seed must give the same run whatever the Python process has done before. So no thread is switched inside a shared
library, whose calls depend on its caches. And each draw is a hash of the place and the time, which does not shift if
other calls come or go. The hook is ``sys.setprofile``, since coverage.py and debuggers need ``sys.settrace``.

A place is named by the text of its line. A replay switches only at the recorded places, since a switch at an added
``print`` would take time, and so change all later draws.
"""

import bdb
import inspect
import linecache
import sqlite3
import sys
import threading
import traceback
import zlib
from collections.abc import Callable
from functools import cache
from random import Random
from types import CodeType, FrameType
from typing import Any

from gossamer.sim.base.faults import Fault
from gossamer.sim.base.place import is_of_library, text_of_line
from gossamer.sim.base.plan import Plan
from gossamer.sim.process.scheduler import Hook, Scheduler, SimThread
from gossamer.sim.process.stand_ins import Function, stand_in

# Each seed picks one of these as the chance of a switch at a call. The hook slows all calls, so many seeds go without.
CHANCES = (0.0, 0.0, 0.0, 0.05, 0.2, 0.5)
# Limits between two waits of a thread. Beyond them it is not preempted, so that a computation takes no virtual time.
SWITCHES_MAX = 20
CALLS_MAX = 10_000
# No thread is switched below these. How often they run depends on hashes, log handlers and earlier imports.
_IMPLICIT_METHODS = frozenset({"__del__", "__eq__", "__hash__", "__repr__", "__str__"})
_ATOMIC_MODULES = frozenset({"logging", "importlib._bootstrap", "gossamer.sim.process.sqlite"})
_DEBUGGER_CALLS = frozenset({"breakpoint", "set_trace"})  # the debugger stops in whatever runs next


class Preemption:
    """The thread switches of one world. They count as one fault, which ``shrink`` may leave out."""

    def __init__(self, scheduler: Scheduler, register: Callable[[str, str], Fault], plan: Plan) -> None:
        self._scheduler = scheduler
        self._plan = plan
        self._register = register
        self._chance = Random(scheduler.seed.digest("preemption")).choice(CHANCES)
        self._fault: Fault | None = None
        self._lines: dict[tuple[str, CodeType, int], str] = {}  # their names, which are slow to compute
        self.places: set[str] = set()  # the checksums of those at which a switch was drawn

    def install(self) -> None:
        if self._chance and self._plan.preemptions != frozenset():
            self._scheduler.preemption = self._hook_for

    def _hook_for(self, thread: SimThread) -> Hook:
        """Return the profile function of ``thread`` until its next wait. Each place gets one draw in that time."""
        assert thread.process is not None
        app = getattr(thread.process.globals, "app", None)
        is_of_app: dict[str, bool] = thread.process.locals.setdefault(Preemption, {})  # by file
        visited: set[tuple[CodeType, int, str]] = set()
        calls = 0
        switches = 0

        def is_own(frame: FrameType) -> bool:
            file = frame.f_code.co_filename
            if file not in is_of_app:
                is_named = app is not None and app.is_named(str(frame.f_globals.get("__name__")))
                is_of_app[file] = not file.startswith("<") and (is_named or not is_of_library(file))
            return is_of_app[file]

        def on_event(frame: FrameType, event: str, argument: object) -> None:
            nonlocal calls, switches
            if event == "return":
                caller = frame.f_back
                if caller is None or not is_own(caller) or is_own(frame) or not _is_explicit_call(frame, caller):
                    return
                callee = frame.f_code.co_name
                frame = caller
            elif event == "c_call" or not is_own(frame):
                return
            else:
                callee = getattr(argument, "__name__", "")  # empty at the start of one of the app's functions
            calls += 1
            place = frame.f_code, frame.f_lineno, callee
            if place not in visited and callee not in _DEBUGGER_CALLS and self._may_switch(thread, frame):
                visited.add(place)
                if self._is_drawn(*place):
                    switches += 1
                    self._switch(thread, frame)
            if calls >= CALLS_MAX or switches >= SWITCHES_MAX:
                thread.set_hook(None)

        return on_event

    def _may_switch(self, thread: SimThread, frame: FrameType) -> bool:
        if Scheduler.here() is not self._scheduler or self._scheduler.current is not thread or thread.is_dead:
            return False
        callbacks = self._scheduler.locals.get(_note_callback, ())
        return not any(
            call.f_code.co_name in _IMPLICIT_METHODS
            or call.f_globals.get("__name__") in _ATOMIC_MODULES
            or call.f_code in callbacks
            for call, _ in traceback.walk_stack(frame)
        )

    def _is_drawn(self, code: CodeType, line: int, callee: str) -> bool:
        scheduler = self._scheduler
        place = f"{self._name_of(code, line)}/{callee}"
        digest = scheduler.seed.digest(f"preemption/{place}/{scheduler.loop.now}", 4)
        if int.from_bytes(digest, "big") >= self._chance * (1 << 32):
            return False
        checksum = f"{zlib.crc32(ascii(place).encode()):08x}"
        if self._plan.preemptions is not None and checksum not in self._plan.preemptions:
            return False
        self.places.add(checksum)
        return True

    def _name_of(self, code: CodeType, line: int) -> str:
        if self._plan.preempts_by == "numbers":
            return f"{code.co_name}+{line - code.co_firstlineno}"
        key = code.co_filename, code, line  # code objects of two files can be equal
        if key not in self._lines:
            linecache.checkcache(code.co_filename)  # the app may have been edited since an earlier run in this process
            self._lines[key] = f"{code.co_name} {text_of_line(code, line)}"
        return self._lines[key]

    def _switch(self, thread: SimThread, frame: FrameType) -> None:
        if self._fault is None:
            self._fault = self._register("preemption", "of threads at calls in the app, from here on")
            self._fault.asked = False
            self._fault.remove()  # an active fault would prevent the skipping of idle time
        if self._fault.muted:
            return
        self._fault.fire()
        self._scheduler.report("fault", f"{threading.current_thread().name} is preempted in {frame.f_code.co_name}")
        tracer = sys.gettrace()
        debugger = getattr(tracer, "__self__", None)
        is_stepping = isinstance(debugger, bdb.Bdb) and debugger.stop_here(sys._getframe())
        if is_stepping:
            sys.settrace(None)  # the step would lead into the simulator
        # Main threads share one real thread, which Python would otherwise take to be inside a hook all the while.
        sys.call_tracing(thread.preempt, ())
        if is_stepping:
            sys.settrace(tracer)


@stand_in(sqlite3.Connection, "create_function", "create_aggregate", "create_window_function", "create_collation")
def _note_callback(scheduler: Scheduler, original: Function, connection: Any, *args: Any, **options: Any) -> None:
    """Record what SQLite calls. It holds a real lock meanwhile, on which another thread would block for good."""
    if scheduler.preemption is not None:
        callbacks = scheduler.locals.setdefault(_note_callback, set())
        for given in filter(callable, (*args, *options.values())):
            methods = [method for _, method in inspect.getmembers(given, inspect.isroutine)]  # of a class or partial
            callbacks.update(getattr(function, "__code__", None) for function in (given, *methods))
    original(connection, *args, **options)


def _is_explicit_call(callee: FrameType, caller: FrameType) -> bool:
    """Whether the app calls this function of a library in each run, unlike an import hook or a cached function."""
    code = callee.f_code
    is_named = code.co_name in caller.f_code.co_names
    return is_named and not _is_cached(str(callee.f_globals.get("__name__")), code.co_qualname)


@cache
def _is_cached(module: str, qualified_name: str) -> bool:
    found: Any = sys.modules.get(module)
    for name in qualified_name.split("."):
        found = getattr(found, "__dict__", {}).get(name)
    return hasattr(getattr(found, "__func__", found), "cache_info")
