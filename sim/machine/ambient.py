"""Replaces the clocks, random numbers and threads that unmodified code uses in a simulated world.

``time.time`` shows the wall clock of the node whose code asks, skew and drift included; ``random``, ``Random()``
without a seed, ``uuid4``, ``secrets``, ``os.urandom`` and PyNaCl's key generation draw from a stream of that node;
``sim.process`` supplies threads, and subprocesses are refused; ``asyncio.as_completed`` yields in an order that no
address decides. What is logged with a traceback is kept, with whose it was.

Clocks and random numbers are replaced from a world's creation to its end, also where they were bound before
(``sim.loop.bound``, ``sim.loop.redirect``). The ways out are closed only while time passes, so the test's own lines
may use them. The order of sets of strings is not controlled; ``gossamer sim check-determinism`` finds that.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Iterable
from datetime import UTC, datetime, tzinfo
from functools import partial
from random import Random
from typing import Any, NamedTuple

from mesh.transport import frame
from sim.base.errors import NotSimulated
from sim.base.occurrence import OWNER
from sim.base.place import line_of
from sim.base.seed import Seed
from sim.loop.border import WAYS_OUT
from sim.loop.bound import assign, put, rebind
from sim.loop.clock import EPOCH
from sim.loop.loop import SimLoop
from sim.loop.redirect import bound_date_methods, can_redirect, copy_of, redirect
from sim.loop.step_timeout import Patience
from sim.machine import unsimulated
from sim.machine.generators import LibraryGenerators
from sim.machine.machine import Process

REPEATS_MAX = 20  # lines of one text that nodes log in one world; what follows is counted
TEXTS_MAX = 10_000  # different ones that are counted; others are all shown
LOGGED_MAX = 1000  # errors kept: the first ones
WRITTEN_MAX = 5  # real files that get a warning each
# Clocks that time the test itself, or its real waits. They are simulated only while the world's time passes.
STOPWATCHES = (
    ("_pytest.timing", "time"),
    ("_pytest.timing", "perf_counter"),
    ("hypothesis.internal.conjecture.junkdrawer", "_perf_counter"),
    ("queue", "time"),
    ("subprocess", "_time"),
    ("threading", "_time"),
)
# Libraries bind the built-in functions of these modules at their import, so the functions themselves are changed.
REDIRECTED = frozenset({"time", "random", "os", "io", "select", "sqlite3"})
_REAL_NOW = vars(datetime)["now"]


class Logged(NamedTuple):
    """An error that a node handled and logged with a traceback."""

    at: int  # ns
    node: str
    text: str
    error: str  # with its line


class Ambient:
    """One world's answers, and what it heard."""

    def __init__(self, loop: SimLoop, seed: Seed) -> None:
        self._loop = loop
        self._seed = seed
        self.generators = LibraryGenerators(seed)
        self.is_logging = False  # whether a record of ``logging`` is being made
        self.logged: list[Logged] = []
        self.warnings: dict[str, str] = {}  # by subject
        self._written: set[str] = set()
        self._said: dict[tuple[str, str], int] = {}  # what nodes logged, by logger and text, and how often

    def wall(self, clock: str = "") -> int:
        """Wall time in ns, as the asking node's machine shows it. ``clock`` names the function that the app calls."""
        owner = OWNER.get()
        if isinstance(owner, Process):
            return owner.machine.clock.read(self._reading(owner, clock))
        return EPOCH + self._loop.now

    def mono(self, clock: str) -> int:
        """Monotonic time in ns, as the asking machine shows it."""
        owner = OWNER.get()
        return self._reading(owner, clock) - owner.booted if isinstance(owner, Process) else self._loop.now

    def _reading(self, owner: Process, clock: str) -> int:
        readings, now = owner.machine.readings, self._loop.now
        return readings.take(clock, now) if clock and owner.is_hosted and not self.is_logging else readings.peek(now)

    @property
    def thread(self) -> int:
        """The thread that has the turn; 0 while real work is done, such as the import of a library."""
        return self._loop.thread

    def read(self, clock: int) -> int:
        return self.wall("time") if clock == time.CLOCK_REALTIME else self.mono("monotonic")

    def chance(self) -> Random:
        """The stream of the asking node; of the test itself, outside any."""
        owner = OWNER.get()
        if isinstance(owner, Process):
            return owner.ambient
        return self._seed.stream("ambient") if self._loop.is_running() else random._inst

    def entropy(self, count: int) -> bytes:
        """Bytes from a stream that ``random.seed`` does not reset."""
        owner = OWNER.get()
        streams = owner if isinstance(owner, Process) else self._seed
        return streams.stream("urandom").randbytes(count)

    def hardware_address(self) -> int:
        """The 48 bits that ``uuid1`` takes from the asking machine."""
        return int.from_bytes(self._seed.digest(f"hardware/{_machine_name()}", 6), "big")

    def on_refusal(self, error: NotSimulated) -> None:
        """Fail the run at its end, even if ``gather`` or an ``except`` hides the error."""
        owner = OWNER.get()
        is_of_test = owner is None and asyncio._get_running_loop() is not None
        task = asyncio.current_task() if is_of_test else None  # the test's own coroutine may expect the error
        self._loop.tasks.unhandled.add(owner, "the program needs what is not simulated", error, if_it_ends=task)

    def on_unsimulated(self, what: str, path: str = "") -> None:
        """List a machine's first use of real files, or of a C driver."""
        if (machine := _machine_name()) and what not in self.warnings:
            self.warnings[what] = unsimulated.describe(what, machine, path)

    def on_shared_write(self, path: str) -> None:
        """List the first write to each real file, for the first few of them."""
        if (machine := _machine_name()) and path not in self._written and len(self._written) < WRITTEN_MAX:
            subject = f"write {path}" if self._written else unsimulated.FILES  # the first replaces the general warning
            self.warnings[subject] = unsimulated.describe_write(machine, path)
            self._written.add(path)

    @property
    def steps(self) -> int:
        return self._loop.steps

    def is_repeated(self, record: logging.LogRecord) -> bool:
        """Whether nodes logged the same so often in this world that one more line says nothing new."""
        if record.levelno >= logging.ERROR or not record.name.startswith("gossamer"):
            return False
        what = record.name, record.getMessage()
        if what not in self._said and len(self._said) >= TEXTS_MAX:
            return False
        times = self._said[what] = self._said.get(what, 0) + 1
        return times > REPEATS_MAX

    def left_out(self) -> list[str]:
        """What was logged more often than shown, a line each."""
        return [
            f"{times - REPEATS_MAX} more times: {text}"
            for (_, text), times in self._said.items()
            if times > REPEATS_MAX
        ]

    def hear(self, record: logging.LogRecord) -> None:
        """A node logs: errors with a traceback are kept."""
        wrong = record.exc_info[1] if record.exc_info else None
        if wrong is None or record.levelno < logging.ERROR or len(self.logged) >= LOGGED_MAX:
            return
        name = _machine_name() or "the test"
        error = f"{type(wrong).__name__}: {wrong} ({line_of(wrong)})"
        self.logged.append(Logged(self._loop.now, name, record.getMessage(), error))
        owner = OWNER.get()
        # A web framework logs what a handler raises. That may be the effect of a fault, but an assertion never is.
        if isinstance(wrong, AssertionError) and isinstance(owner, Process) and owner.is_hosted:
            self._loop.failures.append((owner, "in a handler", wrong))


def _machine_name() -> str:
    """The machine whose code runs, or "" for the test."""
    owner = OWNER.get()
    return owner.machine.name if isinstance(owner, Process) else ""


FRAMES_MAX = 4096  # remembered as they were read, for the next node that reads them
FRAME_BYTES_MAX = 16 << 10  # larger ones are read anew: so that is 64 MB at most, while a world lasts


class _Replacements:
    """The replaced attributes: installed while any world is open, each asking which world runs now."""

    def __init__(self) -> None:
        self._open: list[Ambient] = []
        self._redirects: list[Callable[[], None]] = []  # each undoes one
        self._real: dict[int, Callable[..., Any]] = {}  # copies of the redirected built-ins, by the id of the original
        self._originals: list[tuple[Any, str, Any]] = []
        self._answers: dict[int, Any] = {}  # by the id of the original
        self._dates: dict[str, Any] = {}  # the real methods of ``datetime``
        self._modules = 0  # how many there were at the last look for who had bound one
        self._chances: list[tuple[Callable[[Any], object], Any]] = []  # how to set a generator back, and to what
        self._patience = Patience(lambda: self.running.steps if self.running and self.running.thread else None)
        self.running: Ambient | None = None
        self.stand_ins: Iterable[tuple[Any, str, Callable[..., Any]]] = ()  # of ``sim.process``, which lies above

    @property
    def _users(self) -> int:
        return len(self._open)

    def acquire(self, world: Ambient, seed: int, *, repeats_failure: bool) -> None:
        """A world of ``seed`` begins."""
        self._open.append(world)
        if self._users == 1:
            # These draw once in a process, which would make its first run differ from later ones.
            tempfile.gettempdir()
            next(tempfile._get_candidate_names())  # type: ignore[attr-defined]
            self._patience.begin(repeats_failure=repeats_failure)
            self._chances = [(random.setstate, random.getstate())]
            if numpy := sys.modules.get("numpy"):
                self._chances.append((numpy.random.set_state, numpy.random.get_state()))
            self._install()
        random._inst.seed(seed)  # for the test's own lines, and for libraries that have bound its methods
        if numpy := sys.modules.get("numpy"):
            numpy.random.seed(seed % (1 << 32))  # its own generator, in C: all nodes draw from it in turn

    def release(self, world: Ambient) -> None:
        self._open.remove(world)
        world.generators.restore()
        if self._users == 0:
            while self._redirects:
                self._redirects.pop()()
            for module, name, original in reversed(self._originals):
                assign(module, name, original)
            self._originals.clear()
            for name, original in self._dates.items():
                put(datetime, name, original)
            for restore, state in self._chances:
                restore(state)
            self._patience.end()

    def _here(self) -> Ambient | None:
        """The world that runs in this thread."""
        world = self.running
        return world if world is not None and world.thread == threading.get_ident() else None

    def _around(self) -> Ambient | None:
        """The world that runs in this thread, or else the last one that this thread has opened."""
        if (running := self._here()) is not None:
            return running
        return next((world for world in reversed(self._open) if world.thread == threading.get_ident()), None)

    def _set(self, module: Any, name: str, value: object) -> None:
        self._originals.append((module, name, getattr(module, name)))
        assign(module, name, value)

    def _replace(self, module: Any, name: str, make: Callable[[Callable[..., Any]], Callable[..., Any]]) -> None:
        original = getattr(module, name, None)
        if original is None:
            return  # not every system has it
        if getattr(module, "__name__", "") in REDIRECTED and can_redirect(original):
            real = self._real[id(original)] = copy_of(original)
            answer = make(real)
            self._redirects.append(redirect(original, answer))
        else:
            answer = self._answers[id(original)] = make(original)
            self._set(module, name, answer)

    def _install(self) -> None:
        clocks: dict[str, Callable[..., float]] = {
            "time": lambda world: world.wall("time") / 1e9,
            "time_ns": lambda world: world.wall("time"),
            "monotonic": lambda world: world.mono("monotonic") / 1e9,
            "monotonic_ns": lambda world: world.mono("monotonic"),
            "perf_counter": lambda world: world.mono("perf_counter") / 1e9,
            "perf_counter_ns": lambda world: world.mono("perf_counter"),
            "clock_gettime": lambda world, clock: world.read(clock) / 1e9,
            "clock_gettime_ns": Ambient.read,
        }
        for name, answer in clocks.items():
            self._replace(time, name, self._asking(answer))
        self._spare_stopwatches()
        for name, last in {"localtime": 0, "gmtime": 0, "ctime": 0, "asctime": 0, "strftime": 1}.items():
            self._replace(time, name, self._dating(last))
        for owner, name, why in WAYS_OUT:
            self._replace(owner, name, self._refusing(why))
        for owner, name, make in self.stand_ins:
            self._replace(owner, name, make)
        self._replace(os, "urandom", self._asking(Ambient.entropy))
        for name in ("supports_dir_fd", "supports_effective_ids", "supports_fd", "supports_follow_symlinks"):
            self._set(os, name, set(list(getattr(os, name))))  # noqa: C414 - a redirected function has another hash
        self._replace(uuid, "getnode", self._asking(Ambient.hardware_address))
        for name in ("_generate_time_safe", "_last_timestamp", "_last_timestamp_v6", "_last_timestamp_v7"):
            if hasattr(uuid, name):  # ids from the clock are made in Python, and do not follow those made before
                self._set(uuid, name, None)
        for driver in unsimulated.drivers():
            self._replace(driver, "connect", partial(self._listing, driver.__name__))
        self._set(NotSimulated, "_observer", self._on_refusal)
        for name in random.__all__:
            if isinstance(getattr(getattr(random, name), "__self__", None), Random):
                self._replace(random, name, self._drawing(name))
        self._replace(random.Random, "seed", self._seeding)
        for module in ("nacl.utils", "nacl.signing", "nacl.public"):
            if module in sys.modules and hasattr(sys.modules[module], "random"):
                self._replace(sys.modules[module], "random", self._asking(_salted))
        self._replace(asyncio, "as_completed", self._in_order)
        self._replace(asyncio.Runner, "run", self._elsewhere)
        self._replace(asyncio.BaseEventLoop, "run_until_complete", self._elsewhere)
        if len(sys.modules) != self._modules:  # each looks once: it takes a millisecond
            self._modules = len(sys.modules)
            rebind(self._answers)
        self._replace(logging.LogRecord, "__init__", self._without_tick)
        self._replace(logging.Logger, "handle", self._hearing)
        self._replace(logging.Handler, "format", _naming_machine)
        self._replace(frame, "_parse", _remembering)
        self._replace_dates()

    def _spare_stopwatches(self) -> None:
        def read(simulated: Callable[[], float], real: Callable[[], float]) -> float:
            return real() if self._here() is None else simulated()

        for module, name in STOPWATCHES:
            clock: Any = getattr(sys.modules.get(module), name, None)
            if id(clock) in self._real:
                self._set(sys.modules[module], name, partial(read, clock, self._real[id(clock)]))

    def _on_refusal(self, error: NotSimulated) -> None:
        if (world := self._here()) is not None:
            world.on_refusal(error)

    def _listing(self, what: str, original: Callable[..., Any]) -> Callable[..., Any]:
        def use(*args: Any, **options: Any) -> Any:
            if (world := self._around()) is not None:
                world.on_unsimulated(what)
            return original(*args, **options)

        return use

    def _asking(self, answer: Callable[..., Any]) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
        def make(original: Callable[..., Any]) -> Callable[..., Any]:
            def ask(*args: Any, **options: Any) -> Any:
                world = self._around()
                return original(*args, **options) if world is None else answer(world, *args, **options)

            return ask

        return make

    def _dating(self, last: int) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
        """For functions that ask C for the time where their argument number ``last`` is left out."""

        def make(original: Callable[..., Any]) -> Callable[..., Any]:
            is_broken_down = original.__name__ in ("asctime", "strftime")  # takes years, days and hours

            def show(*args: Any) -> Any:
                world = self._around()
                if world is not None and args[last:] in ((), (None,)):
                    now = world.wall() / 1e9
                    args = (*args[:last], time.localtime(now) if is_broken_down else now)
                return original(*args)

            return show

        return make

    def _drawing(self, name: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
        return self._asking(lambda world, *args, **options: getattr(world.chance(), name)(*args, **options))

    def _seeding(self, original: Callable[..., Any]) -> Callable[..., Any]:
        def seed(generator: Random, a: Any = None, version: int = 2) -> None:
            if a is None and (world := self._around()) is not None:
                a = int.from_bytes(world.entropy(32), "big")
            original(generator, a, version)

        return seed

    def _refusing(self, why: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
        def make(original: Callable[..., Any]) -> Callable[..., Any]:
            def refuse(*args: Any, **options: Any) -> Any:
                if self._here() is None:
                    return original(*args, **options)
                raise NotSimulated(why)

            return refuse

        return make

    def _replace_dates(self) -> None:
        """``datetime.now`` and ``utcnow`` ask C for the time."""
        bound = bound_date_methods()

        def now(kind: type[datetime], tz: tzinfo | None = None) -> datetime:
            world = self._around()
            if world is None:
                return _REAL_NOW.__get__(None, kind)(tz)  # type: ignore[no-any-return]
            seconds, ns = divmod(world.wall("datetime"), 1_000_000_000)
            return kind.fromtimestamp(seconds, tz).replace(microsecond=ns // 1000)

        def utcnow(kind: type[datetime]) -> datetime:
            return now(kind, UTC).replace(tzinfo=None)

        self._dates = {each.__name__: put(datetime, each.__name__, classmethod(each)) for each in (now, utcnow)}
        self._redirects += [redirect(method, getattr(datetime, method.__name__)) for method in bound]

    def _elsewhere(self, original: Callable[..., Any]) -> Callable[..., Any]:
        thread = threading.get_ident()

        def run(loop: Any, awaited: Any, **options: Any) -> Any:
            if threading.get_ident() != thread or (self._here() is not None and _machine_name()):
                return original(loop, awaited, **options)
            if asyncio.iscoroutine(awaited):
                awaited.close()
            raise NotSimulated(
                "asyncio.run, like an `async def` test, has a loop of its own, where nothing of this world happens: "
                "use world.run(coroutine), in a plain `def`"
            )

        return run

    def _in_order(self, original: Callable[..., Any]) -> Callable[..., Any]:
        def as_completed(fs: Iterable[Any], **options: Any) -> Any:
            if self._here() is not None:
                fs = [asyncio.ensure_future(each) for each in fs]  # tasks hash by number, bare coroutines by address
            return original(fs, **options)

        return as_completed

    def _without_tick(self, original: Callable[..., Any]) -> Callable[..., Any]:
        """A record reads the clock. If that moved it, the level of logging would change the run."""

        def make_record(*args: Any, **options: Any) -> None:
            if (world := self._here()) is None:
                original(*args, **options)
                return
            world.is_logging = True
            try:
                original(*args, **options)
            finally:
                world.is_logging = False

        return make_record

    def _hearing(self, original: Callable[..., Any]) -> Callable[..., Any]:
        def handle(logger: logging.Logger, record: logging.LogRecord) -> None:
            if machine := _machine_name():
                record.sim_machine = machine
            if (world := self._here()) is not None:
                world.hear(record)
                if world.is_repeated(record):
                    return
            original(logger, record)

        return handle


def _naming_machine(original: Callable[..., str]) -> Callable[..., str]:
    def format_line(handler: logging.Handler, record: logging.LogRecord) -> str:
        # Only where all machines write together. A log file or a queue is the app's own.
        is_console = getattr(handler, "stream", None) in (sys.stdout, sys.stderr)
        machine = getattr(record, "sim_machine", "")
        line = original(handler, record)
        if line.startswith("{"):
            return line  # JSON, which a program reads
        return f"[{machine}] {line}" if machine and (is_console or _is_of_pytest(handler)) else line

    return format_line


def _is_of_pytest(handler: logging.Handler) -> bool:
    return type(handler).__module__.startswith("_pytest")


def _remembering(read: Callable[[bytes], Any]) -> Callable[[bytes], Any]:
    frames: dict[bytes, Any] = {}  # by their last bytes: to hash a whole frame takes longer than to compare it

    def remembered(raw: bytes) -> Any:
        made = frames.get(raw[-16:])
        if made is None or made.raw != raw:
            made = read(raw)
            if len(raw) <= FRAME_BYTES_MAX:
                if len(frames) >= FRAMES_MAX:
                    frames.clear()
                frames[raw[-16:]], made.is_shared = made, True
        return made

    return remembered


def _salted(world: Ambient, size: int = 32) -> bytes:
    return world.entropy(size)


REPLACEMENTS = _Replacements()
